"""Pages for people: the explorer, a program of a few files that asks the routes beside it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from importlib.resources import files
from itertools import chain, islice
from typing import Annotated, Final

from aiohttp import web

from ledger.accounts import Account
from ledger.assets import Asset
from ledger.organisations import Organisation
from ledger.values import Address, Digest, format_address
from node.http.problems import NotFound, ProblemKind, problem_kinds
from node.http.records import LOOKED_AT_MAX
from node.http.web import Answer, Text, get
from node.node import Node
from storage.schema import TRANSACTION

FILES: Final = files("node.http").joinpath("explorer")
FILE_NAME: Final = re.compile(r"([\w-]+/)*[\w-]+\.\w+", re.ASCII)
TYPES: Final = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
PAGES: Final = (
    "tx|account|block|asset|title|settlement|orders|organisations|validators|developers|problems"
)
"""First part of the paths that the explorer draws."""
PAGE_HEADERS: Final = {
    "Server": "mbi",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
    "Referrer-Policy": "no-referrer",
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
}
"""Everything comes from this node, nothing from elsewhere."""
FOUND_MAX: Final = 8
BECH32: Final = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"


PathRest = Annotated[str, Text(str, "What the page is about.")]


@get("/explorer/{name:.+}", media_type="text/javascript")
async def explorer_file(node: Node, name: str) -> web.Response:
    """Return a file of the explorer."""
    place, suffix = FILES.joinpath(name), name[name.rfind(".") :]
    if not FILE_NAME.fullmatch(name) or suffix not in TYPES or not place.is_file():
        raise NotFound(f"the explorer has no file {name}")
    return web.Response(
        body=place.read_bytes(), content_type=TYPES[suffix], charset="utf-8", headers=PAGE_HEADERS
    )


@get("/", media_type="text/html")
async def explorer(node: Node) -> web.Response:
    """Show what happens on the network."""
    return await explorer_file(node, "index.html")


@get(f"/{{kind:{PAGES}}}{{rest:.*}}", media_type="text/html")
async def explorer_page(node: Node, kind: str, rest: PathRest = "") -> web.Response:
    """Show one page of the explorer."""
    return await explorer_file(node, "index.html")


# --- Search ---------------------------------------------------------------------------------------


class Found(Answer):
    """Something whose name, id or number begins with what was searched for."""

    kind: str
    name: str
    page: str
    """Where the explorer of this node shows it."""


@get("/v1/search")
async def search(node: Node, q: str) -> dict[str, list[Found]]:
    """Find blocks, transactions, accounts, organisations, assets and titles by beginnings."""
    found = islice(dict.fromkeys(_matches(node, q.strip())), FOUND_MAX)
    return {"items": [Found(kind=kind, name=name, page=page) for kind, name, page in found]}


def _matches(node: Node, text: str) -> Iterator[tuple[str, str, str]]:
    """Yield kind, name and page; only what is few is looked through by names."""
    digits = text.replace(",", "")
    height = int(digits) if re.fullmatch("[0-9]{1,15}", digits) else None
    if re.fullmatch("[0-9a-f]{64}", text):
        digest = Digest(bytes.fromhex(text))
        height = node.chain.height_of(digest)
        if node.mempool.get_by_id(digest):
            yield "Transaction", text, f"/tx/{text}"
    if height is not None and height <= node.progress.height:
        yield "Block", f"Block {height:,}", f"/block/{height}"
    for key in node.state.keys(Organisation.prefix):
        one = node.state.record(key)
        if isinstance(one, Organisation) and _fits(text, f"{one.id} {one.name}"):
            yield "Organisation", one.name, f"/organisations#{one.id}"
    for address, name in node.home.config.http.names.items():
        if _fits(text, name):
            yield "Account", name, f"/account/{address}"
    first = islice(node.state.keys(Asset.prefix), LOOKED_AT_MAX)
    exact = [Asset.key(text)] if node.state.asset(text) else []
    for key in chain(exact, islice(node.state.keys(Asset.key(text)), FOUND_MAX), first):
        if _fits(text, asset := key[1:].decode()):
            yield "Title" if ":" in asset else "Asset", asset, f"/asset/{asset}"
    if re.fullmatch(f"mbi1[{BECH32}]{{4,38}}", text):
        lowest = sum(BECH32.index(letter) << 155 - 5 * at for at, letter in enumerate(text[4:36]))
        for key in islice(node.state.keys(Account.prefix, lowest.to_bytes(20)[:-1]), FOUND_MAX):
            if (address := format_address(Address(key[1:]))).startswith(text):
                yield "Account", address, f"/account/{address}"
    if re.fullmatch("[0-9a-f]{6,64}", text):
        low, high = (TRANSACTION + bytes.fromhex(text.ljust(64, digit)) for digit in "0f")
        for key, _ in node.home.store.iterate(low, high + b"\0", limit=FOUND_MAX):
            yield "Transaction", key[1:].hex(), f"/tx/{key[1:].hex()}"


def _fits(wanted: str, name: str) -> bool:
    return re.search(rf"\b{re.escape(wanted)}", name, re.IGNORECASE) is not None


# --- Texts that explain an answer -----------------------------------------------------------------


@get("/v1/problems")
async def problems(node: Node) -> dict[str, list[ProblemKind]]:
    """List every error code."""
    return {"items": list(problem_kinds().values())}


@get("/v1/problems/{code}")
async def problem(node: Node, code: str) -> ProblemKind:
    """Say what an error code means and what to do."""
    kind = problem_kinds().get(code)
    if kind is None:
        raise NotFound("no such code; /v1/problems lists them all")
    return kind
