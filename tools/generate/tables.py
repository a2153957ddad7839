"""Generate the tables in ``docs/protocol.md`` from the ledger's classes.

Each table lies between ``<!-- table NAME -->`` and ``<!-- end -->``. The command
``python -m tools.generate`` rewrites the tables, and a test checks that they are up to date.
"""

import json
import re
import types
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from typing import Annotated, Any, Final, NewType, Union, get_args, get_origin, get_type_hints

from msgspec import Meta, Struct
from msgspec.structs import fields

from ledger import block_rules, execution  # noqa: F401 - these modules define error classes
from ledger.errors import LedgerError
from ledger.genesis import GenesisSettings
from ledger.instruments.governance import Change
from ledger.json_codec import codec_for, field_types
from ledger.records import EpochRecord, Record
from ledger.registry import COLLECTIONS, EVENT_NAMES, OPERATIONS, RECORDS
from ledger.values import (
    Address,
    AmountField,
    Digest,
    PublicKey,
    Signature,
    TimeField,
    name_of,
)

NAMED: Final[dict[Any, str]] = {
    Address: "address",
    AmountField: "amount",
    Change: "change",
    Digest: "digest",
    PublicKey: "key",
    Signature: "signature",
    TimeField: "time",
}
"""The types that the protocol document defines under these names."""


def type_text(annotation: Any) -> str:
    """Describe a field's type with its range or length."""
    if annotation in NAMED:
        return NAMED[annotation]
    meta = Meta()
    if get_origin(annotation) is Annotated:
        annotation, *metas = get_args(annotation)
        meta = next((item for item in metas if isinstance(item, Meta)), meta)
        if annotation in NAMED:
            return NAMED[annotation]
    if get_origin(annotation) in (types.UnionType, Union):
        return f"{type_text(get_args(annotation)[0])} or nil"
    if get_origin(annotation) is tuple:
        length = _range(meta.min_length or 0, meta.max_length)
        return f"[{type_text(get_args(annotation)[0])}] {length}"
    if isinstance(annotation, NewType):
        annotation = annotation.__supertype__
        if get_origin(annotation) is Annotated:
            return type_text(annotation)
    if issubclass(annotation, (IntEnum, Struct)):
        return name_of(annotation)
    if annotation is bool:
        return "bool"
    if annotation is int:
        return _range(meta.ge or 0, meta.le)
    kind = "text" if annotation is str else "bytes"
    return f"{kind} {_range(meta.min_length or 0, meta.max_length)}"


def _range(low: float, high: float | None) -> str:
    if high is None:
        high = 2**64 - 1
    power = int(high + 1).bit_length() - 1
    end = f"2^{power}-1" if power > 20 and 2**power == high + 1 else str(high)
    return str(low) if str(low) == end else f"{low}..{end}"


def fields_text(structure: type[Struct], skip: int = 0) -> str:
    """Return the fields of a structure in wire order."""
    hints = get_type_hints(structure, include_extras=True)
    names = structure.__struct_fields__[skip:]
    return ", ".join(f"{name}: {type_text(hints[name])}" for name in names)


def meaning(kind: type) -> str:
    """Return the first line of a class's docstring."""
    return (kind.__doc__ or "").partition("\n")[0].removesuffix(".").replace("``", "`")


def _tagged(kinds: Iterable[type[Struct]], skip: int) -> Iterator[str]:
    yield "| Tag | Name | Fields | Meaning |\n|---|---|---|---|"
    for kind in kinds:
        tag = kind.__struct_config__.tag
        yield f"| {tag} | `{name_of(kind)}` | {fields_text(kind, skip)} | {meaning(kind)} |"


def _records() -> Iterator[str]:
    yield "| First byte | Rest of the key | Record | Fields | Meaning |\n|---|---|---|---|---|"
    for prefix, kind in sorted(RECORDS.items()):
        texts = name_of(kind), fields_text(kind), meaning(kind)
        yield f"| {prefix:02x} | {_key(kind)} | {' | '.join(texts)} |"


def _key(kind: type[Record]) -> str:
    """Describe the parts of a record's key that follow its prefix."""
    hints = get_type_hints(kind, include_extras=True)
    names = [name for name, _ in kind.key_only_fields]
    for name in kind.key_fields:
        is_number = not type_text(hints[name]).startswith(("address", "text"))
        names.append(f"u64({name})" if is_number else name)
    return " ‖ ".join(names)


def _parts(annotation: Any) -> Iterator[type]:
    """Yield the enumerations and structures that a type contains, innermost first."""
    if isinstance(annotation, type) and issubclass(annotation, IntEnum):
        yield annotation
    elif isinstance(annotation, type) and issubclass(annotation, Struct):
        for hint in get_type_hints(annotation, include_extras=True).values():
            yield from _parts(hint)
        yield annotation
    elif annotation not in NAMED:
        for part in get_args(annotation):
            yield from _parts(part)


def _all_parts() -> list[type]:
    tops = {*OPERATIONS.values(), *EVENT_NAMES, *RECORDS.values()}
    found = dict.fromkeys(
        part for top in (*OPERATIONS.values(), *RECORDS.values()) for part in _parts(top)
    )
    return sorted((part for part in found if part not in tops), key=lambda part: part.__name__)


def _enumerations() -> Iterator[str]:
    yield "| Enumeration | Values |\n|---|---|"
    for part in _all_parts():
        if issubclass(part, IntEnum):
            values = ", ".join(f"{member.value} {member.name.lower()}" for member in part)
            yield f"| {name_of(part)} | {values} |"


def _structures() -> Iterator[str]:
    yield "| Structure | Fields | Meaning |\n|---|---|---|"
    for part in _all_parts():
        if issubclass(part, Struct):
            yield f"| {name_of(part)} | {fields_text(part)} | {meaning(part)} |"


def _defaults() -> Iterator[str]:
    yield "| Structure | Defaults |\n|---|---|"
    structures = [part for part in _all_parts() if issubclass(part, Struct)]
    for kind in (*OPERATIONS.values(), *get_args(Change), *structures, *RECORDS.values()):
        if defaults := _defaults_text(kind):
            yield f"| {name_of(kind)} | {defaults} |"
    yield f"| genesis | {_defaults_text(GenesisSettings)} |"


def _defaults_text(structure: type[Struct]) -> str:
    """Return the fields that have a default, each with that default in JSON."""
    texts = []
    for field in fields(structure):
        if not field.required:
            value = codec_for(field_types(structure)[field.name]).write(field.default)
            texts.append(f"{field.name}: `{json.dumps(value)}`")
    return ", ".join(texts)


def _collections() -> Iterator[str]:
    yield "| List | Record | Fields from the key |\n|---|---|---|"
    for name, kind in COLLECTIONS.items():
        if kind is not EpochRecord:  # A genesis must not list epoch records.
            key_fields = ", ".join(f"`{field}`" for field, _ in kind.key_only_fields)
            yield f"| `{name}` | {name_of(kind)} | {key_fields} |"


def errors(base: type[LedgerError] = LedgerError) -> Iterator[type[LedgerError]]:
    """Yield every error class that defines a code."""
    for kind in base.__subclasses__():
        if "code" in vars(kind):
            yield kind
        yield from errors(kind)


def _errors() -> Iterator[str]:
    yield "| Code | Permanent | Meaning |\n|---|---|---|"
    for kind in sorted(errors(), key=lambda error: error.code):
        yield f"| `{kind.code}` | {'yes' if kind.permanent else 'no'} | {meaning(kind)} |"


TABLES: Final[dict[str, Callable[[], Iterable[str]]]] = {
    "operations": lambda: _tagged(OPERATIONS.values(), 1),
    "changes": lambda: _tagged(get_args(Change), 0),
    "events": lambda: _tagged(EVENT_NAMES, 0),
    "records": _records,
    "enumerations": _enumerations,
    "structures": _structures,
    "defaults": _defaults,
    "collections": _collections,
    "errors": _errors,
}


def with_tables(page: str, tables: dict[str, Callable[[], Iterable[str]]] = TABLES) -> str:
    """Return the document with its tables regenerated."""

    def table(found: re.Match[str]) -> str:
        rows = "\n".join(tables[found[2]]())
        return f"{found[1]}\n{rows}\n<!-- end -->"

    return re.sub(r"(<!-- table (\w+) -->)\n.*?<!-- end -->", table, page, flags=re.DOTALL)
