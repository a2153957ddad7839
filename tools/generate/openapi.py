"""Generates the OpenAPI 3.1 document from the route functions and their types.

The document is designed for client code generators: every struct is a named schema, every union of
structs has a discriminator, and every integer has a format. Descriptions come from docstrings.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum
from importlib import metadata
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, Final, Literal, NewType, get_args, get_origin, get_type_hints

from aiohttp import web
from msgspec import Struct
from msgspec.structs import fields

from ledger.json_codec import field_types, union_members
from ledger.records import Record
from ledger.values import Address, Amount, Height, Nonce, Wire, name_of
from node.http import server  # noqa: F401 - importing the server registers the routes
from node.http.periods import TIME_FORMATS, EndTime, Moment, StartTime
from node.http.problems import ProblemDocument
from node.http.routes.blocks import BlockReference
from node.http.routes.events import TOPIC_PATTERNS, TOPICS_MAX, Topics
from node.http.routes.schema import schema as schema_route
from node.http.routes.submission import submit_transaction
from node.http.routing import (
    HEIGHT_HEADER,
    HEIGHT_WAIT_S,
    JSON_TYPE,
    MSGPACK_TYPE,
    PAGE_ITEMS,
    PAGE_ITEMS_MAX,
    ROUTES,
    JsonResponse,
    KeyedRecord,
    Page,
    Parser,
    ResponseModel,
    Route,
)
from tools.generate.docstrings import class_description, field_description, route_documentation
from tools.generate.vectors import transactions
from tools.generate.wire_schema import WireSchema

Schema = dict[str, Any]

EXAMPLES_PATH: Final = Path(__file__).with_name("api_examples.json")
"""The example responses by route function name, which ``tools.generate.api_examples`` records."""

API_DESCRIPTION: Final = (
    "The HTTP API of an MBI node. Use it to submit signed transactions and to read the ledger.\n\n"
    "Amounts are whole numbers of an asset's minor unit. Amounts and nonces are decimal strings, "
    "because they can be too large for a JSON number. Heights and sizes are integers. Times are "
    "milliseconds since the Unix epoch. Hashes, keys and other bytes are lower-case hex. Addresses "
    "are bech32m strings that start with `mbi1`.\n\n"
    "An account's *sponsor* is the member organisation that is responsible for it. A *title* is an "
    "asset that represents unique property, such as land. Titles belong to a *register*, whose "
    "issuer is called the *registrar*. A *settlement* is an atomic exchange of assets. In each of "
    "its *legs*, a *giver* pays a receiver. The legs are delivered once all givers "
    "and witnesses have *affirmed* (agreed to) it. A *court order*, or *hold*, locks an account's "
    "assets on behalf of an enforcement agency.\n\n"
    "*Validators* are the nodes that vote on blocks. They form two *chambers*, government and "
    "commercial. An *epoch* is a period with a fixed set of validators. The *genesis* defines the "
    "initial state, and the *mempool* holds the transactions that are waiting for a block. "
    "Consensus proceeds in *views*, in each of which one validator may propose a block. Blocks are "
    "executed after they become final, so a later block *certifies* the result by including the "
    "state root in its header.\n\n"
    "Errors are problem documents (RFC 9457) with a stable `code`, which `/v1/problems/CODE` "
    "explains in JSON, and `/problems/CODE` in a browser. Paginated lists take the parameters "
    "`limit`, `cursor` and `order`.\n\n"
    "A transaction is executed at most once, so it is always safe to submit the same bytes again. "
    "Clients should ignore response fields that they do not know."
)
EXPLORER_MEDIA_TYPES: Final = ("text/html", "text/javascript")
"""Routes with these media types serve the explorer, and are left out of the document."""

RESOURCES: Final = {
    "Transactions": ("transactions", "idempotency-keys", "mempool"),
    "Accounts": ("accounts",),
    "Assets and titles": ("assets", "registers"),
    "Events and history": ("events", "history", "search"),
    "Settlements and orders": ("settlements", "orders"),
    "Documents": ("anchors", "attestations"),
    "Organisations": ("organisations", "licences"),
    "Blocks and state": ("blocks", "state", "genesis"),
    "Validators": ("consensus", "validators", "epochs", "parameters", "evidence"),
    "Development networks": ("dev",),
    "This API": ("openapi.json", "schema", "problems"),
    "This node": ("status", "stats", "peers", "snapshot", "healthz", "readyz", "metrics"),
}
"""The groups of routes, in the order of the API reference. Each becomes a tag. A route belongs to
the group that lists the first segment of its path after ``/v1``. A segment that is not listed
gets a group of its own, after these."""

PAGE_PARAMETERS: Final = {
    "limit": (
        f"The maximum number of items on the page. The default is {PAGE_ITEMS}, and the largest "
        f"allowed value is {PAGE_ITEMS_MAX}."
    ),
    "cursor": (
        "The `next_cursor` of the previous page. All other parameters except `limit` and "
        "`min_height` must be the same as for that page."
    ),
    "order": (
        "`asc` or `desc`. By default, blocks, transactions, the log of orders and the lines of a "
        "statement are listed newest first, and other records in ascending order of their keys."
    ),
}
"""The query parameters of every paginated route, with their descriptions."""
MIN_HEIGHT_DESCRIPTION: Final = (
    "Process the request only once this node has executed the block at this height. After "
    f"{HEIGHT_WAIT_S:g} seconds, or at once if no peer can bring the block, the request fails with "
    "`height_not_reached`. Pass the highest "
    f"`{HEIGHT_HEADER}` header that you have received, so that no node shows you an earlier state."
)
PARAMETER_DESCRIPTIONS: Final[dict[Any, str]] = {
    Address: "An account address, `mbi1...`.",
    BlockReference: "A block height, a block hash, or `latest`.",
    StartTime: f"The earliest block time to include: {TIME_FORMATS}.",
    EndTime: f"The end of the period: {TIME_FORMATS}. A time is excluded, and a date is included.",
    Moment: (
        f"Use the last block at or before this time, instead of `height`: {TIME_FORMATS}. A date "
        "means the end of that day."
    ),
    Topics: (
        f"Up to {TOPICS_MAX} topics, separated by commas: {', '.join(TOPIC_PATTERNS)}. "
        "The default is blocks."
    ),
}
"""The description of a parameter by its type, unless the route's docstring gives one."""

_PAYMENT: Final = transactions()["transactions"][0]
"""A signed payment from the test vectors. It is well-formed, but belongs to another chain."""
_SIGNER: Final = _PAYMENT["json"]["signers"][0]
_RECIPIENT: Final = _PAYMENT["json"]["operations"][0]["to"]
REQUEST_EXAMPLES: Final = {
    "submit_transaction": {"tx": _PAYMENT["wire"]},
    "submit_batch": [_PAYMENT["wire"]],
    "simulate_transaction": {"tx": _PAYMENT["wire"]},
    "prepare_transaction": {
        "public_key": _SIGNER,
        "operations": [
            {"type": "transfer", "to": _RECIPIENT, "asset": "issuer/MYR", "amount": "500"}
        ],
        "idempotency_key": "invoice-17",
    },
    "look_up_idempotency_keys": {"sender": _PAYMENT["json"]["sender"], "keys": ["invoice-17"]},
    "faucet": {"public_key": _SIGNER, "amount": "1000"},
    "move_clock": {"now_ms": 1_924_992_000_000},
}
"""An example body for each POST route, by function name."""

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


class SignedTransaction(Struct):
    """A signed transaction, wrapped in JSON."""

    tx: bytes
    """The encoded and signed transaction, in hex."""


def openapi_document() -> Schema:
    """Return the OpenAPI document for all registered routes."""
    body_types = [_body_type(route) for route in ROUTES if route.method == "POST"]
    schemas = SchemaBuilder(
        request_types={struct for body in body_types for struct in _structs_in(body)}
    )
    paths: dict[str, Schema] = {}
    examples = json.loads(EXAMPLES_PATH.read_bytes())
    # The order of registration depends on the order of imports, which must not change the file.
    for route in sorted(ROUTES, key=lambda route: (route.path, route.method)):
        if route.media_type in EXPLORER_MEDIA_TYPES:
            continue
        path = re.sub(r":[^}]*", "", route.path)  # Turns aiohttp's "{id:.+}" into "{id}".
        example = examples.get(route.function.__name__)
        paths.setdefault(path, {})[route.method.lower()] = _operation(route, schemas, example)
    tags = dict.fromkeys([*RESOURCES, *map(_resource_of, paths)])
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "MBI node",
            "version": metadata.version("mbi-node"),
            "description": API_DESCRIPTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        # The URL is relative to this document, so it includes the path prefix of a proxy.
        "servers": [{"url": "."}],
        "tags": [{"name": name} for name in tags],
        "paths": paths,
        "components": {"schemas": dict(sorted(schemas.components.items()))},
    }


def _resource_of(path: str) -> str:
    """Return the name of the resource to which a route's path belongs."""
    segment = path.removeprefix("/v1").split("/")[1]
    matches = (name for name, segments in RESOURCES.items() if segment in segments)
    return next(matches, segment.replace("-", " ").capitalize())


def _operation(route: Route, schemas: SchemaBuilder, example: Any) -> Schema:
    documentation = route_documentation(route.function)
    operation: Schema = {
        "operationId": route.function.__name__,
        "tags": [_resource_of(route.path)],
        "summary": documentation.summary,
        **_description(documentation.description),
        "parameters": list(_parameters(route, documentation.arguments, schemas)),
        "responses": _responses(route, schemas, example),
    }
    if route.method == "POST":
        operation["requestBody"] = {
            **_description(documentation.arguments.get("body", "")),
            "required": True,
            "content": _request_content(route, schemas),
        }
    return operation


def _parameters(
    route: Route, descriptions: Mapping[str, str], schemas: SchemaBuilder
) -> Iterator[Schema]:
    path_parameters = re.findall(r"{(\w+)", route.path)
    hints = {"min_height": Height, **get_type_hints(route.function, include_extras=True)}
    descriptions = {"min_height": MIN_HEIGHT_DESCRIPTION, **descriptions}
    for name, parameter in route.parameters.items():
        hint = hints[parameter.argument]
        (annotation,) = union_members(hint) or [hint]  # Reduce "X | None" to X.
        description = descriptions.get(
            parameter.argument, PARAMETER_DESCRIPTIONS.get(annotation, "")
        )
        yield {
            "name": name,
            "in": "path" if name in path_parameters else "query",
            "required": parameter.is_required,
            "schema": schemas.schema_for(annotation),
            **_description(description),
        }
    if route.is_paginated:
        for name, description in PAGE_PARAMETERS.items():
            schema = {"type": "integer" if name == "limit" else "string"}
            yield {"name": name, "in": "query", "description": description, "schema": schema}


def _body_type(route: Route) -> Any:
    """Return the type of the JSON body of a POST route."""
    hint = get_type_hints(route.function)["body"]
    return SignedTransaction if hint is bytes else hint


def _structs_in(annotation: Any) -> Iterator[type[Struct]]:
    """Yield the structs that a type consists of, at any depth."""
    parts: Iterable[Any] = get_args(annotation)
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        yield annotation
        parts = field_types(annotation).values()
    for part in parts:
        yield from _structs_in(part)


def _request_content(route: Route, schemas: SchemaBuilder) -> Schema:
    body_type = _body_type(route)
    name = route.function.__name__
    if name not in REQUEST_EXAMPLES:
        raise LookupError(f"add a body for {name} to REQUEST_EXAMPLES in {__file__}")
    example = REQUEST_EXAMPLES[name]
    content: Schema = {JSON_TYPE: {"schema": schemas.schema_for(body_type), "example": example}}
    if body_type in (
        SignedTransaction,
        list[bytes],
    ):  # Encoded transactions need not be wrapped in JSON.
        content[MSGPACK_TYPE] = {"schema": {"type": "string", "format": "binary"}}
    return content


def _responses(route: Route, schemas: SchemaBuilder, example: Any) -> Schema:
    # The node serves the wire schema from a file, so its route does not know the type.
    return_type = WireSchema if route.function is schema_route else route.return_type
    is_untyped = return_type in (web.Response, web.StreamResponse)
    media = {} if is_untyped else {"schema": schemas.schema_for(return_type)}
    if route.summary_type is not None:
        item_type = get_args(route.return_type)[0]  # The route returns a `Page[item_type]`.
        schemas.add_page_summary(item_type, route.summary_type)
    content = {route.media_type: media}
    height_header = {
        "description": "The node's height. The response reflects no block after this one.",
        "schema": schemas.schema_for(int),
    }
    headers = {HEIGHT_HEADER: height_header}
    content_with_example = {
        route.media_type: media if example is None else {**media, "example": example}
    }
    responses: Schema = {
        "200": {
            "description": "The request succeeded.",
            "headers": headers,
            "content": content_with_example,
        }
    }
    if route.function is submit_transaction:
        responses["202"] = {
            "description": "The transaction was accepted, but its outcome is not known yet.",
            "headers": headers,
            "content": content,
        }
    retry_after = {
        "description": "The number of seconds to wait before retrying the request.",
        "schema": schemas.schema_for(int),
    }
    responses["default"] = {
        "description": "The request failed. The `code` field identifies the error.",
        "headers": {**headers, "Retry-After": retry_after},
        "content": {"application/problem+json": {"schema": schemas.schema_for(ProblemDocument)}},
    }
    return responses


def _description(text: str) -> Schema:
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
            # A discriminator needs a `type` property in every member, and a string has none.
            return {"anyOf": [self.schema_for(member) for member in members]}
        if members and type(None) in arguments:
            return {"anyOf": [self._tagged_union(members), {"type": "null"}]}
        if members:
            return self._tagged_union(members)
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
        for field, annotation in field_types(struct_type).items():
            description = field_description(struct_type, field)
            properties[field] = self.schema_for(annotation) | _description(description)

        # A response has every field, but a request may omit some. A struct that appears in both,
        # such as an operation, has one schema, so that a client can send what it has read.
        omissible = _omissible_fields(struct_type) if struct_type in self._request_types else []
        required = [field for field in properties if field not in omissible]
        schema = {
            "type": "object",
            "description": class_description(struct_type),
            "properties": properties,
            "required": required,
        }
        return self._add(name, schema)

    def _nullable(self, annotation: Any) -> Schema:
        schema = self.schema_for(annotation)
        if "type" not in schema or "enum" in schema:
            return {"anyOf": [schema, {"type": "null"}]}
        nullable = {**schema, "type": [schema["type"], "null"]}
        nullable.pop("pattern", None)  # A generated client would also apply the pattern to null.
        return nullable

    def _tagged_union(self, members: list[Any]) -> Schema:
        references = {name_of(member): self._struct(member, name_of(member)) for member in members}
        discriminator = {
            "propertyName": "type",
            "mapping": {tag: reference["$ref"] for tag, reference in references.items()},
        }
        # The union is named after the members' base class, such as Operation. Wire is too general
        # to be a name, so a union of its direct subclasses A and B is named "AOrB".
        base = members[0].__base__
        name = "Or".join(member.__name__ for member in members) if base is Wire else base.__name__
        return self._add(name, {"oneOf": list(references.values()), "discriminator": discriminator})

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
        schema = {"type": "object", "properties": properties, "required": list(properties)}
        return self._add(f"{item_type.__name__}Page", schema)

    def add_page_summary(self, item_type: type, summary_type: type[ResponseModel]) -> None:
        """Add the fields of a summary to the existing schema of a page of ``item_type``.

        A *summary* holds the extra fields that some routes return beside a page's items.
        """
        page = self.components[f"{item_type.__name__}Page"]
        for field, annotation in field_types(summary_type).items():
            description = field_description(summary_type, field)
            page["properties"][field] = self.schema_for(annotation) | _description(description)
            page["required"].append(field)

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


def _reference(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}
