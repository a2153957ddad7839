"""Generates the wire schema, which describes the binary encoding of operations, events and records.

On the wire, a struct is a msgpack array of its fields in order. With the wire schema, a client in
any language can encode and sign every operation without a hand-written list of operations.
``clients/js/mbi.js`` is an example.
"""

from __future__ import annotations

from enum import IntEnum
from functools import cache
from typing import Annotated, Any, Final, NewType, get_args, get_origin

from msgspec import Struct

from ledger.json_codec import field_types, union_members
from ledger.registry import EVENT_NAMES, OPERATIONS, RECORDS
from ledger.values import Address, Amount, Nonce, name_of
from node.http.docstrings import class_description, field_description
from node.http.routing import ResponseModel

_SCALAR_KINDS: Final[dict[Any, str]] = {
    Address: "address",
    Amount: "decimal",
    Nonce: "decimal",
    bytes: "bytes",
    bool: "boolean",
    int: "integer",
    str: "text",
}


class WireField(ResponseModel):
    """A field of a struct, which is encoded as one element of the struct's array."""

    name: str
    """The name of the field in the JSON form."""
    type: dict[str, Any]
    """The type of the field. Its `kind` is `address`, `bytes`, `decimal`, `integer`, `text`,
    `boolean`, `choice`, `list`, `record` or `union`. A choice is an enum, whose `names` map to
    numbers. A list has an `item` type. A record here is any nested struct, and has `fields`. A
    union has `members`, each of which is encoded as its `tag` followed by its `fields`. If
    `optional` is true, the value can be nil."""
    description: str


class WireStruct(ResponseModel):
    """The encoding of one type of operation, event or state record."""

    tag: int
    """The first element of an operation's or event's array, or the first byte of a record's key."""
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
        operations={name: _struct(_tag(cls), cls) for name, cls in OPERATIONS.items()},
        events={name: _struct(_tag(cls), cls) for cls, name in EVENT_NAMES.items()},
        records={name_of(cls): _struct(prefix, cls) for prefix, cls in RECORDS.items()},
    )


def _tag(struct_type: type[Struct]) -> int:
    return int(struct_type.__struct_config__.tag or 0)


@cache
def _struct(tag: int, struct_type: type[Struct]) -> WireStruct:
    fields = tuple(
        WireField(
            name=name,
            type=_describe_type(annotation),
            description=field_description(struct_type, name),
        )
        for name, annotation in field_types(struct_type).items()
    )
    return WireStruct(tag=tag, description=class_description(struct_type), fields=fields)


def _describe_type(annotation: Any) -> dict[str, Any]:
    """Return the value of ``WireField.type`` for a field's annotation."""
    origin = get_origin(annotation)
    if annotation in _SCALAR_KINDS:
        return {"kind": _SCALAR_KINDS[annotation]}
    if origin is Annotated:
        return _describe_type(get_args(annotation)[0])
    if isinstance(annotation, NewType):
        return _describe_type(annotation.__supertype__)
    members = union_members(annotation)  # None is left out, so one member means `X | None`.
    if len(members) == 1:
        return {**_describe_type(members[0]), "optional": True}
    if members:
        described = {name_of(cls): {"tag": _tag(cls), **_describe_type(cls)} for cls in members}
        return {"kind": "union", "members": described}
    if origin is tuple:
        return {"kind": "list", "item": _describe_type(get_args(annotation)[0])}
    if issubclass(annotation, IntEnum):
        names = {member.name.lower(): member.value for member in annotation}
        return {"kind": "choice", "names": names}
    fields = [
        {"name": name, "type": _describe_type(field_type)}
        for name, field_type in field_types(annotation).items()
    ]
    return {"kind": "record", "fields": fields}
