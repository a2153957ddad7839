"""Generates the wire schema, which describes the binary encoding of operations, events and records.

On the wire, a struct is a msgpack array of its fields in order. With the wire schema, a client in
any language can encode and sign every operation without a hand-written list of operations.
``clients/js/codec.js`` is an example.
"""

from enum import IntEnum
from functools import cache
from typing import Annotated, Any, Final, NewType, get_args, get_origin

from msgspec import NODEFAULT, Meta, Struct
from msgspec.structs import fields

from ledger.json_codec import SAFE_INTEGER_MAX, codec_for, field_types, union_members
from ledger.registry import EVENT_NAMES, OPERATIONS, RECORDS
from ledger.values import UINT64_MAX, Address, Amount, AssetField, Nonce, name_of
from node.http.routing import ResponseModel
from tools.generate.docstrings import class_description, field_description

_SCALAR_KINDS: Final[dict[Any, str]] = {
    Address: "address",
    Amount: "decimal",
    Nonce: "decimal",
    bytes: "bytes",
    bool: "boolean",
    int: "integer",
    str: "text",
}
"""The kind of each simple type. A decimal is an integer that the JSON form writes as a string,
because it can be too large for a JSON number."""
_NO_LIMITS: Final = Meta()


class WireField(ResponseModel):
    """A field of a struct, which is encoded as one element of the struct's array."""

    name: str
    """The name of the field in the JSON form."""
    type: dict[str, Any]
    """The type of the field. Its `kind` is `address`, `bytes`, `decimal`, `integer`, `text`,
    `boolean`, `choice`, `list`, `record` or `union`.

    A `decimal` is an integer that the JSON form writes as a string. A `choice` is an enum, and its
    `names` maps each name to a number. Text whose `format` is `asset_id` is the id of an asset or
    title.

    A `list` has an `item` type. A `record` is any nested struct, not only a state record, and has
    `fields`. A `union` has `members`, each of which is encoded as its `tag` followed by its
    `fields`.

    Numbers have a `minimum` and a `maximum`, which are strings for a `decimal`. Bytes, text and
    lists have a `min_length` and a `max_length`. The length of text is counted in UTF-8 bytes.

    If `optional` is true, the value can be nil. A field with a `default` can be omitted from the
    JSON form."""
    description: str


class WireStruct(ResponseModel):
    """The encoding of one type of operation, event or state record."""

    tag: int
    """The number that identifies the type. For an operation or an event, it is the first element of
    the array. For a state record, it is the first byte of the record's key."""
    description: str
    fields: tuple[WireField, ...]
    """The fields in the order of their encoding."""


class WireSchema(ResponseModel):
    """The encodings of all operations, events and state records, by name."""

    operations: dict[str, WireStruct]
    events: dict[str, WireStruct]
    records: dict[str, WireStruct]


def wire_schema() -> WireSchema:
    """Return the schema of everything that the ledger defines."""
    return WireSchema(
        operations={name: _describe_struct(_tag(cls), cls) for name, cls in OPERATIONS.items()},
        events={name: _describe_struct(_tag(cls), cls) for cls, name in EVENT_NAMES.items()},
        records={name_of(cls): _describe_struct(prefix, cls) for prefix, cls in RECORDS.items()},
    )


def _tag(struct_type: type[Struct]) -> int:
    """Return the number that identifies a struct within a union, or 0 if the struct has none."""
    return int(struct_type.__struct_config__.tag or 0)


@cache
def _describe_struct(tag: int, struct_type: type[Struct]) -> WireStruct:
    wire_fields = tuple(
        WireField(name=name, type=field_type, description=field_description(struct_type, name))
        for name, field_type in _describe_fields(struct_type).items()
    )
    return WireStruct(tag=tag, description=class_description(struct_type), fields=wire_fields)


def _describe_fields(struct_type: type[Struct]) -> dict[str, dict[str, Any]]:
    """Return the value of ``WireField.type`` for each field of a struct, in wire order."""
    annotations = field_types(struct_type)
    described = {name: _describe_type(annotation) for name, annotation in annotations.items()}
    for field in fields(struct_type):
        # A default is declared as a value or as a factory. Without one, both are NODEFAULT.
        default = field.default if field.default_factory is NODEFAULT else field.default_factory()
        if default is not NODEFAULT:
            json_default = codec_for(annotations[field.name]).write(default)
            described[field.name]["default"] = json_default
    return described


def _describe_limits(kind: str, limits: Meta) -> dict[str, Any]:
    """Return the limits that ``ledger.json_codec`` enforces for a kind of value."""
    if kind == "decimal":
        return {"minimum": str(limits.ge or 0), "maximum": str(limits.le or UINT64_MAX)}
    if kind == "integer":
        return {"minimum": limits.ge or 0, "maximum": limits.le or SAFE_INTEGER_MAX}
    if kind in ("bytes", "text", "list"):
        maximum = limits.max_length or SAFE_INTEGER_MAX
        return {"min_length": limits.min_length or 0, "max_length": maximum}
    return {}


def _describe_type(annotation: Any, limits: Meta = _NO_LIMITS) -> dict[str, Any]:
    """Return the kind and the limits of a type."""
    origin = get_origin(annotation)
    if annotation in _SCALAR_KINDS:
        kind = _SCALAR_KINDS[annotation]
        return {"kind": kind, **_describe_limits(kind, limits)}
    if annotation == AssetField:
        return {**_describe_type(*get_args(annotation)), "format": "asset_id"}
    if origin is Annotated:
        return _describe_type(*get_args(annotation))  # The arguments are the type and its limits.
    if isinstance(annotation, NewType):
        return _describe_type(annotation.__supertype__, limits)
    # `union_members` leaves out None, so a single member means that the type is `X | None`.
    members = union_members(annotation)
    if len(members) == 1:
        return {**_describe_type(members[0]), "optional": True}
    if members:
        described = {name_of(cls): {"tag": _tag(cls), **_describe_type(cls)} for cls in members}
        return {"kind": "union", "members": described}
    if origin is tuple:
        item = _describe_type(get_args(annotation)[0])
        return {"kind": "list", "item": item, **_describe_limits("list", limits)}
    if issubclass(annotation, IntEnum):
        names = {member.name.lower(): member.value for member in annotation}
        return {"kind": "choice", "names": names}
    # The only remaining case is a nested struct.
    record_fields = [
        {"name": name, "type": field_type}
        for name, field_type in _describe_fields(annotation).items()
    ]
    return {"kind": "record", "fields": record_fields}
