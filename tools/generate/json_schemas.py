"""Converts the API's Python types to the JSON Schemas of the OpenAPI document.

The schemas are designed for client code generators: every struct is a named schema, every union of
structs has a discriminator, and every integer has a format. Descriptions come from docstrings.
"""

from collections.abc import Mapping
from enum import IntEnum
from types import NoneType
from typing import Annotated, Any, Final, Literal, NewType, get_args, get_origin

from msgspec import Struct
from msgspec.structs import fields

from ledger.json_codec import field_types, union_members
from ledger.records import Record
from ledger.registry import EVENT_NAMES, OPERATIONS
from ledger.values import Address, Amount, Nonce, name_of
from node.http import server  # noqa: F401 - importing the server registers the routes
from node.http.routing import (
    ItemList,
    JsonResponse,
    KeyedRecord,
    Page,
    Parser,
    ResponseModel,
)
from node.http.stream_models import PAYMENT_EVENTS, EventOrigin, PaymentOrigin
from tools.generate.docstrings import class_description, field_description

Schema = dict[str, Any]

_DECIMAL_SCHEMA: Final = {"type": "string", "pattern": "^[0-9]+$"}
_SCALAR_SCHEMAS: Final[dict[Any, Schema]] = {
    Address: {"type": "string", "pattern": "^mbi1[02-9ac-hj-np-z]+$"},
    Amount: _DECIMAL_SCHEMA,
    Nonce: _DECIMAL_SCHEMA,
    bytes: {"type": "string", "pattern": "^[0-9a-f]*$"},
    bool: {"type": "boolean"},
    int: {"type": "integer", "format": "int64"},
    float: {"type": "number", "format": "double"},
    str: {"type": "string"},
    Any: {},
}


def describe(text: str) -> Schema:
    """Return the `description` of a schema or an operation, or nothing if the text is empty."""
    return {"description": text} if text else {}


class SchemaBuilder:
    """Converts Python types to JSON Schemas, and collects the named schemas that they refer to."""

    def __init__(self, request_types: set[type[Struct]]) -> None:
        self._request_types = request_types
        """The structs that can appear in a request."""
        self.components: dict[str, Schema] = {}
        """The named schemas, for the ``components`` section of the document."""

    def schema_for(self, annotation: Any) -> Schema:
        """Return the schema of a type's JSON form."""
        origin = get_origin(annotation)
        arguments = get_args(annotation)
        if origin is Annotated:
            base_type, marker, *_ = arguments
            # A custom parser may accept text that the Python type does not suggest, such as a date
            # for an int. Its parameter is therefore documented as a string, unless it is a float.
            is_custom_text = isinstance(marker, Parser) and base_type is not float
            return self.schema_for(str if is_custom_text else base_type)
        if annotation in _SCALAR_SCHEMAS:
            return _SCALAR_SCHEMAS[annotation]
        if isinstance(annotation, NewType):
            return self.schema_for(annotation.__supertype__)
        if origin is Literal:
            return {"type": "string", "enum": list(arguments)}
        if origin in (KeyedRecord, JsonResponse):  # These wrappers do not appear in the JSON.
            return self.schema_for(arguments[0])
        if origin is ItemList:
            properties = {"items": {"type": "array", "items": self.schema_for(arguments[0])}}
            return self._add(f"{arguments[0].__name__}List", _object(properties))
        if origin is Page:
            return self._page(arguments[0])
        if origin in (tuple, list):
            return {"type": "array", "items": self.schema_for(arguments[0])}
        if origin is dict:
            return {"type": "object", "additionalProperties": self.schema_for(arguments[1])}
        members = union_members(annotation)  # The list omits None, and is empty for a non-union.
        if len(members) == 1:  # The type is `X | None`.
            return self._nullable(members[0])
        if str in members:
            # A discriminator needs a `type` property in every member, and a string has none. A
            # generated client that tried an integer before a float would cut off the fraction.
            kinds = [member for member in members if member is not int or float not in members]
            return {"anyOf": [self.schema_for(kind) for kind in kinds]}
        if members:
            return self._tagged_union(members, is_nullable=NoneType in arguments)
        if issubclass(annotation, IntEnum):
            return {"type": "string", "enum": [member.name.lower() for member in annotation]}
        return self._struct(annotation)

    def _struct(self, struct_type: type[Struct], tag: str | None = None) -> Schema:
        """Return a reference to a struct's schema.

        If the struct is a member of a union, ``tag`` is the value of its ``type`` property.
        """
        name = struct_type.__name__
        if name in self.components:
            return _reference(name)
        properties: dict[str, Schema] = {}
        if tag is not None:
            # Code generators for Go and Java validate an enum only if it is a named schema. The tag
            # is therefore a named enum, so that the generated code can distinguish the members of
            # a union without extra generator options.
            properties["type"] = self._add(f"{name}Type", {"type": "string", "enum": [tag]})
        if issubclass(struct_type, Record):
            # A state record stores some fields only in its database key. Its JSON includes them.
            for field, annotation in struct_type.key_only_fields:
                properties[field] = self.schema_for(annotation)
        properties |= self._properties(struct_type)

        # A response has every field, unless its struct omits defaults, but a request may omit some.
        # A struct that appears in both, such as an operation, has one schema, so that a client can
        # send what it has read.
        may_omit = struct_type in self._request_types or struct_type.__struct_config__.omit_defaults
        omissible = _omissible_fields(struct_type) if may_omit else []
        required = [field for field in properties if field not in omissible]
        schema = {
            "type": "object",
            "description": class_description(struct_type),
            "properties": properties,
            "required": required,
        }
        return self._add(name, schema)

    def _properties(self, struct_type: type[Struct]) -> dict[str, Schema]:
        return {
            field: self.schema_for(annotation) | describe(field_description(struct_type, field))
            for field, annotation in field_types(struct_type).items()
        }

    def stream_message(self, data_types: Mapping[str, Any]) -> Schema:
        """Return the union of the event stream's messages, each as an object of its lines.

        Args:
            data_types: The data's type for each type of message, apart from the ledger's events.
        """
        references = {}
        for tag, data_type in data_types.items():
            references[tag] = self._message(tag.capitalize(), [tag], self.schema_for(data_type))
        tags = list(EVENT_NAMES.values())
        references |= dict.fromkeys(tags, self._message("Event", tags, self._event_data()))
        return self._add("StreamMessage", _union(references, tag_field="event"))

    def _message(self, name: str, tags: list[str], data: Schema) -> Schema:
        event = self._add(f"{name}MessageType", {"type": "string", "enum": tags})
        schema = _object({"event": event, "data": data})
        schema["properties"]["id"] = self.schema_for(str)  # A `consensus` message has no id.
        return self._add(f"{name}Message", schema)

    def _event_data(self) -> Schema:
        """Return the union of the ledger's events, each with the fields that the stream adds.

        Each member repeats its event's fields, which is simpler for code generators than `allOf`.
        """
        references = {}
        for event, tag in EVENT_NAMES.items():
            self._struct(event, tag)
            plain = self.components[event.__name__]
            origin = PaymentOrigin if event in PAYMENT_EVENTS else EventOrigin
            schema = plain | _object(plain["properties"] | self._properties(origin))
            references[tag] = self._add(f"{event.__name__}Data", schema)
        return self._add("EventData", _union(references, tag_field="type"))

    def _nullable(self, annotation: Any) -> Schema:
        schema = self.schema_for(annotation)
        if "type" not in schema or "enum" in schema:
            return {"anyOf": [schema, {"type": "null"}]}
        nullable = {**schema, "type": [schema["type"], "null"]}
        nullable.pop("pattern", None)  # A generated client would also apply the pattern to null.
        return nullable

    def _tagged_union(self, members: list[Any], *, is_nullable: bool) -> Schema:
        references = {name_of(member): self._struct(member, name_of(member)) for member in members}
        schema = _union(references, tag_field="type")
        if is_nullable:  # A generated union rejects null unless null is one of its own members.
            schema["oneOf"].append({"type": "null"})
        # The union of all operations or all events has the name of their base class. Any other
        # union of A and B is named "AOrB".
        is_complete = set(members) in ({*OPERATIONS.values()}, {*EVENT_NAMES})
        parts = [members[0].__base__] if is_complete else members
        return self._add("Or".join(part.__name__ for part in parts), schema)

    def _page(self, item_type: Any) -> Schema:
        if get_origin(item_type) is KeyedRecord:
            (item_type,) = get_args(item_type)
        properties = {
            "items": self.schema_for(list[item_type]),
            "next_cursor": {
                **self.schema_for(str | None),
                "description": (
                    "The `cursor` for the next page, or null on the last page. A page before the "
                    "last one can have fewer than `limit` items, or none."
                ),
            },
            "first_height": {
                **self.schema_for(int),
                "description": (
                    "The first height that this node retains. If it is above 0, lists of blocks "
                    "and transactions omit the earlier history."
                ),
            },
            "latest_height": {
                **self.schema_for(int),
                "description": (
                    "The height of the latest block that this node could list when it chose the "
                    "items. A detail such as an order's outcome can be more recent."
                ),
            },
        }
        return self._add(f"{item_type.__name__}Page", _object(properties))

    def add_page_summary(self, item_type: type, summary_type: type[ResponseModel]) -> None:
        """Add the fields of a summary to the existing schema of a page of ``item_type``.

        A *summary* holds the extra fields that some routes return beside a page's items.
        """
        page = self.components[f"{item_type.__name__}Page"]
        page |= _object(page["properties"] | self._properties(summary_type))

    def _add(self, name: str, schema: Schema) -> Schema:
        """Store a named schema and return a reference to it."""
        self.components[name] = schema
        return _reference(name)


def _omissible_fields(struct_type: type[Struct]) -> list[str]:
    """Return the fields that have a default or can be null (see ``ledger.json_codec``)."""
    annotations = field_types(struct_type)
    return [
        field.name
        for field in fields(struct_type)
        if not field.required or NoneType in get_args(annotations[field.name])
    ]


def _object(properties: Schema) -> Schema:
    return {"type": "object", "properties": properties, "required": list(properties)}


def _union(references: Mapping[str, Schema], tag_field: str) -> Schema:
    """Return a union, given the member for each value of its tag. Values can share a member."""
    mapping = {tag: reference["$ref"] for tag, reference in references.items()}
    return {
        "oneOf": [{"$ref": member} for member in dict.fromkeys(mapping.values())],
        "discriminator": {"propertyName": tag_field, "mapping": mapping},
    }


def _reference(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}
