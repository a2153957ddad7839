"""Checks HTTP responses against the OpenAPI document, and forbids what it does not declare.

The published document allows further fields, so that a later release can add some. A generated
client drops such a field without a word, so the tests use a strict copy.
"""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from jsonschema_rs import Draft202012Validator, ValidationError

import node.http

DOCUMENT: Final = json.loads(Path(node.http.__file__).with_name("openapi.json").read_bytes())
OPERATIONS: Final = {
    (method.upper(), path): operation
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
}

TRANSPORT_HEADERS: Final = re.compile(
    "access-control-.*|allow|cache-control|connection|content-length|content-type|date|server|"
    "transfer-encoding|vary|x-accel-buffering|x-content-type-options"
)
"""The headers that are meant for HTTP libraries, browsers and proxies, and not for applications."""
UNDECLARED_FORMS: Final = {("block", "application/msgpack"), ("block_ids", "application/msgpack")}
"""The responses that need an `Accept` header. If they were declared, generated clients would get a
union of two types from these routes."""


@dataclass(frozen=True, slots=True)
class Exchange:
    """A request, and the part of its response that has been sent."""

    method: str
    target: str
    """The path and the query, as they were sent."""
    status: int
    headers: Mapping[str, str]
    """The response's headers, with names in lower case."""
    body: bytes | bytearray

    @property
    def operation(self) -> Any:
        """The document's entry for the request, or None."""
        path = urlsplit(self.target).path
        method = "GET" if self.method == "HEAD" else self.method
        matches = (
            OPERATIONS[method, template]
            for template, pattern in _path_patterns()
            if (method, template) in OPERATIONS and pattern.fullmatch(path)
        )
        return next(matches, None)

    @property
    def has_whole_body(self) -> bool:
        """False for HEAD, and if the client has left before the end of a long body."""
        length = int(self.headers.get("content-length", 0))
        return self.method != "HEAD" and len(self.body) >= length

    @property
    def declared_status(self) -> str:
        """The key of the response in the operation's entry."""
        return "default" if self.status >= 400 else str(self.status)


def check_exchange(exchange: Exchange) -> None:
    """Assert that the document declares a response's status, headers, media type and fields."""
    operation = exchange.operation
    media_type = exchange.headers.get("content-type", "").partition(";")[0]
    where = f"{exchange.method} {exchange.target[:100]} ({exchange.status}, {media_type})"
    if operation is None:
        if media_type != "application/problem+json":
            is_api = exchange.target.startswith(("/v1/", "/dev/")) and exchange.status == 200
            assert not is_api, f"{where}: the route is not declared"
            return  # This is a page of the explorer, a CORS preflight, or malformed HTTP.
        operation = OPERATIONS["GET", "/healthz"]  # All routes declare the same errors.
    if (operation["operationId"], media_type) in UNDECLARED_FORMS:
        return
    assert exchange.declared_status in operation["responses"], f"{where}: undeclared status"
    response = operation["responses"][exchange.declared_status]
    assert media_type in response["content"], f"{where}: undeclared media type"
    own_headers = {name for name in exchange.headers if not TRANSPORT_HEADERS.fullmatch(name)}
    undeclared = own_headers - {name.lower() for name in response["headers"]}
    assert not undeclared, f"{where}: undeclared headers {undeclared}"

    schema = response["content"][media_type]["schema"]
    if media_type == "text/event-stream":
        for message in stream_messages(bytes(exchange.body)):
            assert_matches_schema(schema, message, where)
    elif not media_type.endswith("json"):
        assert schema["type"] == "string", where
    elif exchange.has_whole_body:
        assert_matches_schema(schema, json.loads(exchange.body), where)


def stream_messages(stream: bytes) -> Iterator[dict[str, Any]]:
    """Yield each complete message of an event stream, with a field for each of its lines."""
    *messages, _incomplete = stream.decode().split("\n\n")
    for message in messages:
        lines = dict(line.split(": ", 1) for line in message.split("\n"))
        yield lines | {"data": json.loads(lines["data"])}


def assert_matches_schema(schema: Any, value: Any, where: str = "") -> None:
    """Assert that a value matches a schema of the document, and has no undeclared field."""
    errors = _strict_validator(json.dumps(schema)).iter_errors(value)
    found = [text for error in errors for text in _explain(error)]
    assert not found, f"{where}: {found}"


def _explain(error: ValidationError) -> list[str]:
    """Describe an error. For a union, describe those of the member that comes closest."""
    if members := getattr(error.kind, "context", None):
        return min(
            ([text for each in errors for text in _explain(each)] for errors in members), key=len
        )
    return [f"{error.instance_path}: {error.message[:300]}"]


@cache
def _strict_validator(schema: str) -> Draft202012Validator:
    return Draft202012Validator({**json.loads(schema), "components": _strict_components()})


@cache
def _strict_components() -> Any:
    """Return the named schemas, closed to further fields. Every struct has a named schema."""
    schemas = {
        name: schema | {"additionalProperties": False} if "properties" in schema else schema
        for name, schema in DOCUMENT["components"]["schemas"].items()
    }
    return {"schemas": schemas}


@cache
def _path_patterns() -> list[tuple[str, re.Pattern[str]]]:
    """Return the paths with their patterns. The one with the most fixed text comes first."""
    paths = sorted(DOCUMENT["paths"], key=lambda path: -len(re.sub(r"{\w+}", "", path)))
    return [(path, re.compile(re.sub(r"{\w+}", ".+", path))) for path in paths]
