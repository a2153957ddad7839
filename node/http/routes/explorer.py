"""Routes that serve the explorer, the static web application in ``node/explorer``.

The explorer does its own routing in the browser, so every page URL returns the same ``index.html``.
Its ``<base>`` element holds the relative path to the home page, and all other URLs are relative to
that. The explorer therefore works under any sub-path of a reverse proxy, without configuration.
"""

import re
from pathlib import Path, PurePosixPath
from typing import Annotated, Final

from aiohttp import web

from node.http.problems import COMMON_HEADERS, UnknownPath
from node.http.routing import Parser, get
from node.node import Node

NODE_DIRECTORY: Final = Path(__file__).parents[2]
EXPLORER_DIRECTORY: Final = NODE_DIRECTORY / "explorer"
CLIENT_DIRECTORY: Final = NODE_DIRECTORY.parent / "clients" / "js"
"""The JavaScript client, which the explorer loads from ``/explorer/client/``."""
SAFE_FILE_NAME: Final = re.compile(r"([\w-]+/)*[\w-]{1,64}\.\w+", re.ASCII)
"""Matches a relative path that cannot leave the explorer's directory."""
MEDIA_TYPES: Final = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
}
PAGE_NAMES: Final = (
    "tx",
    "transactions",
    "account",
    "block",
    "blocks",
    "asset",
    "assets",
    "title",
    "settlement",
    "orders",
    "organisations",
    "validators",
    "developers",
    "problems",
    "verify",
)
"""The first path segment of each page. It must match PAGE_MODULES in ``node/explorer/app.js``."""
EXPLORER_HEADERS: Final = {
    **COMMON_HEADERS,
    "Cache-Control": "no-cache",
    "Referrer-Policy": "no-referrer",
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'self'; form-action 'none'; frame-ancestors 'none'"
    ),
}
"""The headers of the explorer's files. The policy lets pages load resources from this node only."""

AnyText = Annotated[str, Parser(str)]
"""A text parameter that may be empty, unlike a parameter declared as plain ``str``."""


@get("/explorer/{name:.+}", media_type="text/javascript")
async def explorer_file(node: Node, name: str) -> web.Response:
    """Get a static file of the explorer."""
    directory = CLIENT_DIRECTORY if name.startswith("client/") else EXPLORER_DIRECTORY
    file = directory / name.removeprefix("client/")
    media_type = MEDIA_TYPES.get(PurePosixPath(name).suffix)
    if not SAFE_FILE_NAME.fullmatch(name) or media_type is None:
        raise UnknownPath(f"the explorer has no file {name}")
    try:
        content = file.read_bytes()
    except OSError as error:
        raise UnknownPath(f"the explorer has no file {name}: {error.strerror}") from error
    return web.Response(
        body=content, content_type=media_type, charset="utf-8", headers=EXPLORER_HEADERS
    )


@get("/", media_type="text/html")
async def explorer(node: Node) -> web.Response:
    """Get the explorer's home page."""
    return await explorer_file(node, "index.html")


@get("/{kind:" + "|".join(PAGE_NAMES) + "}{rest:.*}", media_type="text/html")
async def explorer_page(
    node: Node, request: web.Request, kind: str, rest: AnyText = ""
) -> web.Response:
    """Get any other page of the explorer.

    Args:
        kind: One of ``PAGE_NAMES``.
        rest: The remainder of the path, which only the browser interprets.
    """
    response = await explorer_file(node, "index.html")
    # The browser does not count an escaped slash as a separator, so the raw path is used.
    depth = request.rel_url.raw_path.count("/") - 1
    assert response.text is not None
    response.text = response.text.replace('<base href="./">', f'<base href="./{"../" * depth}">')
    return response
