"""Routes that describe the API itself: the OpenAPI document, the wire schema and error codes."""

from __future__ import annotations

from aiohttp import web

from node.http.openapi import openapi_document
from node.http.problems import NotFound, ProblemKind, problem_kinds
from node.http.routing import JsonResponse, get
from node.http.wire_schema import WireSchema, wire_schema
from node.node import Node


@get("/openapi.json")
async def openapi(node: Node) -> web.Response:
    """Get this OpenAPI document."""
    return JsonResponse(openapi_document())


@get("/v1/schema")
async def schema(node: Node) -> WireSchema:
    """Get the binary encoding of all operations, events and state records.

    A client can use this schema to encode the operations of a transaction before signing it.
    """
    return wire_schema()


@get("/v1/problems")
async def problems(node: Node) -> dict[str, list[ProblemKind]]:
    """List all error codes with their explanations."""
    return {"items": list(problem_kinds().values())}


@get("/v1/problems/{code}")
async def problem(node: Node, code: str) -> ProblemKind:
    """Get the explanation of an error code.

    Args:
        code: The `code` of an error response or a failed transaction.
    """
    kind = problem_kinds().get(code)
    if kind is None:
        raise NotFound(f"there is no error code {code}; /v1/problems lists all codes")
    return kind
