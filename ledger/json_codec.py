"""The human form of ledger values: JSON with one text for each value.

Amounts and nonces are decimal strings, because many JSON readers lose integers above 2^53;
addresses are bech32m, keys and hashes lower-case hex, enumerations lower-case names, times
integer milliseconds. The conversion follows the type annotations of the structures, so a new
operation needs no code here. Reading is strict: unknown, missing or mistyped fields are refused
with their path and what is allowed. Normative text: ``docs/protocol.md`` section 2, JSON form.
"""

from __future__ import annotations

import json
import re
import types
from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import cache
from typing import (
    Annotated,
    Any,
    Final,
    NamedTuple,
    NewType,
    NoReturn,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from msgspec import Meta, Struct

from ledger.errors import InvalidAddress, InvalidField, TooLarge
from ledger.operation import Operation
from ledger.records import Record
from ledger.registry import AnyOperation
from ledger.transaction import DecodedTransaction
from ledger.values import (
    ADDRESS_BYTES,
    DIGEST_BYTES,
    UINT64_MAX,
    Address,
    Amount,
    Digest,
    Nonce,
    TimeMs,
    format_address,
    name_of,
    parse_address,
)

S = TypeVar("S", bound=Struct)

_DECIMAL = re.compile(r"0|[1-9][0-9]{0,19}", re.ASCII)  # bounded: longer text is refused unread
_HEX = re.compile(r"(?:[0-9a-f]{2})*", re.ASCII)
_SHOWN_CHARACTERS: Final = 64
"""Of a refused text in an error message."""

_DECIMAL_LENGTH_MAX: Final = 20
"""Digits of 2^64 - 1; a longer number is refused before it is converted."""

# Values of every field type pass through forms: that is why they are typed Any.
FromJson = Callable[[Any, str], Any]


class _Form(NamedTuple):
    """How values of one type are written and read."""

    write: Callable[[Any], Any]
    read: FromJson


def _refuse(path: str, expected: str, value: object) -> NoReturn:
    # Containers and large numbers are named, not shown: their text could be of any size and depth.
    if isinstance(value, str):
        shown = repr(value[:_SHOWN_CHARACTERS])
    elif value is None or (isinstance(value, int) and abs(value) < 2**64):
        shown = repr(value)
    else:
        shown = type(value).__name__
    raise InvalidField(f"{path}: expected {expected}, got {shown}")


def parse_decimal(text: object, path: str, minimum: int = 0, maximum: int = UINT64_MAX) -> int:
    """Return the integer of a decimal string: ASCII digits only, no sign, no leading zero."""
    if type(text) is str and _DECIMAL.fullmatch(text):
        number = int(text)
        if minimum <= number <= maximum:
            return number
    _refuse(path, f"a decimal string from {minimum} to {maximum}", text)


def parse_hex(text: object, path: str, size: int) -> bytes:
    """Return the bytes that exactly ``2 * size`` lower-case hex digits name."""
    if type(text) is str and len(text) == 2 * size and _HEX.fullmatch(text):
        return bytes.fromhex(text)
    _refuse(path, f"{2 * size} lower-case hex digits", text)


def load_json(data: bytes, bytes_max: int) -> Any:  # JSON is whatever the sender wrote
    """Return the document in ``data``; raises TooLarge or InvalidField, never anything else.

    Refuses everything that two readers could understand differently: duplicate keys, fractions,
    NaN and infinities, encodings other than UTF-8, halves of characters, and byte order marks.
    """
    if len(data) > bytes_max:
        raise TooLarge(f"expected at most {bytes_max} bytes of JSON, got {len(data)}")
    try:
        document = json.loads(
            data.decode("utf-8"),
            object_pairs_hook=_distinct_keys,
            parse_float=_refuse_number,
            parse_constant=_refuse_number,
            parse_int=_parse_integer,
        )
        if b"\\u" in data:  # only an escape brings half a character, which no encoder takes
            json.dumps(document, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise InvalidField(f"$: not JSON: {error}") from error
    return document


def _distinct_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result = dict(pairs)
    if len(result) != len(pairs):
        raise InvalidField("$: expected distinct keys in every object, got a duplicate")
    return result


def _refuse_number(text: str) -> NoReturn:
    raise InvalidField(f"$: expected integers only, got the number {text[:32]}")


def _parse_integer(text: str) -> int:
    if len(text) > _DECIMAL_LENGTH_MAX:
        raise InvalidField(f"$: expected integers of at most {_DECIMAL_LENGTH_MAX} digits")
    return int(text)


# --- Forms of single types ------------------------------------------------------------------------


def _hex_form(size: int) -> _Form:
    return _Form(lambda value: value.hex(), lambda value, path: parse_hex(value, path, size))


def _read_address(value: object, path: str) -> Address:
    if type(value) is not str:
        _refuse(path, "an address mbi1...", value)
    try:
        return parse_address(value)
    except InvalidAddress as error:
        raise InvalidField(f"{path}: {error}") from error


def _decimal_form(meta: Meta) -> _Form:
    low, high = int(meta.ge or 0), int(meta.le or UINT64_MAX)
    return _Form(str, lambda value, path: parse_decimal(value, path, low, high))


def _plain_form(kind: type, expected: str, fits: Callable[[Any], bool] = lambda _: True) -> _Form:
    """Return the form of values that are in JSON what they are here."""

    def read(value: object, path: str) -> object:
        if type(value) is not kind or not fits(value):
            _refuse(path, expected, value)
        return value

    return _Form(kind, read)


def _integer_form(meta: Meta) -> _Form:
    low, high = int(meta.ge or 0), int(meta.le or 2**53 - 1)
    return _plain_form(int, f"an integer from {low} to {high}", lambda value: low <= value <= high)


def _sized_form(kind: type, what: str, meta: Meta) -> _Form:
    low, high = meta.min_length or 0, meta.max_length or UINT64_MAX
    return _plain_form(kind, what.format(low, high), lambda value: low <= len(value) <= high)


def _choice(choices: Mapping[str, Any]) -> FromJson:
    name = _plain_form(str, "one of " + ", ".join(choices), lambda value: value in choices)
    return lambda value, path: choices[name.read(value, path)]


def _enum_form(enum: type[IntEnum]) -> _Form:
    names = {member.name.lower(): member for member in enum}
    return _Form(lambda value: enum(value).name.lower(), _choice(names))


def _list_form(item: _Form, meta: Meta) -> _Form:
    whole = _sized_form(list, "a list of {} to {} items", meta)

    def read(value: object, path: str) -> tuple[Any, ...]:
        entries = enumerate(whole.read(value, path))
        return tuple(item.read(entry, f"{path}[{index}]") for index, entry in entries)

    return _Form(lambda value: [item.write(entry) for entry in value], read)


def _optional_form(form: _Form) -> _Form:
    return _Form(
        lambda value: None if value is None else form.write(value),
        lambda value, path: None if value is None else form.read(value, path),
    )


def union_members(annotation: Any) -> list[Any]:
    """Return the members of a union except None; of any other type, nothing."""
    is_union = get_origin(annotation) in (types.UnionType, Union)
    return [one for one in get_args(annotation) if is_union and one is not type(None)]


@cache
def field_types(structure: type[Struct]) -> Mapping[str, Any]:
    """Return the type of each field, in their order."""
    hints = get_type_hints(structure, include_extras=True)
    return {name: hints[name] for name in structure.__struct_fields__}


def codec_for(annotation: Any) -> _Form:  # annotations are run-time objects of many types
    """Return the form of a field's type."""
    meta = Meta()
    if get_origin(annotation) is Annotated:
        annotation, meta = get_args(annotation)
    if annotation is Address:
        return _Form(format_address, _read_address)
    if annotation in (Amount, Nonce):
        return _decimal_form(meta)
    if annotation in (int, TimeMs):
        return _integer_form(meta)
    if isinstance(annotation, NewType):
        return codec_for(annotation.__supertype__)
    if get_origin(annotation) is tuple:
        return _list_form(codec_for(get_args(annotation)[0]), meta)
    if members := union_members(annotation):
        return _optional_form(codec_for(members[0])) if len(members) == 1 else _union_form(members)
    if annotation is bytes and meta.max_length is not None:
        return _hex_form(meta.max_length)
    if annotation is bool:
        return _plain_form(bool, "true or false")
    if annotation is str:
        return _sized_form(str, "text of {} to {} characters", meta)
    if issubclass(annotation, IntEnum):
        return _enum_form(annotation)
    return _struct_form(annotation)


@cache
def _struct_form(structure: type[Struct]) -> _Form:
    forms = {name: codec_for(kind) for name, kind in field_types(structure).items()}

    def write(value: Struct) -> dict[str, Any]:
        return {name: form.write(getattr(value, name)) for name, form in forms.items()}

    def read(value: object, path: str) -> Struct:
        if type(value) is not dict:
            _refuse(path, "an object with " + ", ".join(forms), value)
        unknown = sorted(set(value) - set(forms))
        if unknown:
            raise InvalidField(f"{path}.{unknown[0]}: unknown field; allowed: " + ", ".join(forms))
        return structure(
            **{name: form.read(value.get(name), f"{path}.{name}") for name, form in forms.items()}
        )

    return _Form(write, read)


def _union_form(members: list[type[Struct]]) -> _Form:
    read_type = _choice({name_of(member): member for member in members})

    def write(value: Struct) -> dict[str, Any]:
        return {"type": name_of(type(value)), **_struct_form(type(value)).write(value)}

    def read(value: object, path: str) -> Any:
        if type(value) is not dict:
            _refuse(path, "an object with a type", value)
        kind = read_type(value.get("type"), f"{path}.type")
        rest = {key: item for key, item in value.items() if key != "type"}
        return _struct_form(kind).read(rest, path)

    return _Form(write, read)


# --- What others use ------------------------------------------------------------------------------


def to_json(value: Struct) -> dict[str, Any]:
    """Return the JSON object of any ledger structure that is not a tagged union."""
    result: dict[str, Any] = _struct_form(type(value)).write(value)
    return result


def from_json(structure: type[S], value: object, path: str = "$") -> S:
    """Return the structure that a JSON object describes; raises InvalidField with the path."""
    result: S = _struct_form(structure).read(value, path)
    return result


def record_to_json(key: bytes, record: Record) -> dict[str, Any]:
    """Return the JSON object of a record of the state, with what only its key names."""
    names: dict[str, Any] = {}
    rest = key[1:]
    for name, kind in record.key_only_fields:
        size = {Address: ADDRESS_BYTES, Digest: DIGEST_BYTES}.get(kind, len(rest))
        names[name] = codec_for(kind).write(rest[:size] if kind is not str else rest.decode())
        rest = rest[size:]
    return {**names, **to_json(record)}


def record_from_json(kind: type[Record], value: object, path: str) -> tuple[bytes, Record]:
    """Return key and record of what ``record_to_json`` wrote; raises InvalidField."""
    if type(value) is not dict:
        _refuse(path, f"an object of {name_of(kind)}", value)
    names = [
        codec_for(hint).read(value.get(name), f"{path}.{name}")
        for name, hint in kind.key_only_fields
    ]
    outside = {name for name, _ in kind.key_only_fields}
    record = from_json(kind, {k: v for k, v in value.items() if k not in outside}, path)
    return kind.key(*names, *(getattr(record, name) for name in kind.key_fields)), record


def operation_to_json(operation: Operation) -> dict[str, Any]:
    """Return ``{"type": name, ...fields}`` of an operation."""
    return {"type": name_of(type(operation)), **to_json(operation)}


def operation_from_json(value: object, path: str = "$") -> Operation:
    """Return the operation that a JSON object describes; an absent optional field is None.

    Raises InvalidField, or what the operation's own validation raises.
    """
    operation: Operation = codec_for(AnyOperation).read(value, path)
    operation.validate()
    return operation


def transaction_to_json(decoded: DecodedTransaction) -> dict[str, Any]:
    """Return the JSON object of a transaction with its id and wire hash."""
    return {
        "id": decoded.id.hex(),
        "wire_hash": decoded.wire_hash.hex(),
        **to_json(decoded.transaction),
    }
