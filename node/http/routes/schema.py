"""Routes that describe the API itself: the OpenAPI document, the wire schema and error codes.

The first two are files in ``node/http``, which ``python -m tools.generate`` writes.
"""

from importlib.resources import files

from aiohttp import web

from node import PACKAGE
from node.http.problems import COMMON_HEADERS, NotFound, ProblemKind, problem_kinds
from node.http.routing import JSON_TYPE, ItemList, get
from node.node import Node


@get("/openapi.json")
async def openapi(node: Node) -> web.Response:
    """Get this OpenAPI document."""
    return _json_file("openapi.json")


@get("/v1/schema")
async def schema(node: Node) -> web.Response:
    """Get the binary encoding of all operations, events and state records.

    To encode and sign operations, copy their layouts into your program, because a node can falsify
    them.
    """
    return _json_file("schema.json")


def _json_file(name: str) -> web.Response:
    body = files(PACKAGE).joinpath("http", name).read_bytes()
    return web.Response(body=body, content_type=JSON_TYPE, headers=COMMON_HEADERS)


@get("/v1/problems")
async def problems(node: Node) -> ItemList[ProblemKind]:
    """List all error codes with their explanations."""
    return ItemList(list(problem_kinds().values()))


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
