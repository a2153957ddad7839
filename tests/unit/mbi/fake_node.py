"""A small HTTP server in the shape of a node's API, for tests of clients and commands."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

CHAIN_ID = "11" * 32
ASSETS = {"/v1/assets/issuer/MYR": {"asset": {"id": "issuer/MYR", "decimals": 2}, "parties": {}}}


@dataclass
class FakeNode:
    """What the fake answers; tests change it while it runs."""

    height: int = 7
    ready: bool = True
    role: str = "observer"
    statuses: dict[str, dict[str, Any]] = field(default_factory=dict)
    """Answer to a status query, by transaction id."""
    on_submit: Callable[[bytes], tuple[int, dict[str, Any]]] = lambda _: (
        202,
        {"id": "ab" * 32, "status": "pending"},
    )
    submitted: list[bytes] = field(default_factory=list)
    queries: list[str] = field(default_factory=list)
    url: str = ""
    is_development: bool = True
    gifts: list[dict[str, str]] = field(default_factory=list)
    """What the faucet was asked for."""
    blocks: dict[int, list[bytes]] = field(default_factory=dict)
    """Ids per height."""
    listing: list[dict[str, Any]] | None = None
    """Blocks, newest first; None for the heights alone."""
    documents: dict[str, Any] = field(default_factory=dict)
    """Answers to further GET routes, by path."""
    outcome: dict[str, Any] = field(
        default_factory=lambda: {"would_succeed": True, "code": "ok", "detail": None}
    )
    """Answer to a dry run."""
    simulated: list[bytes] = field(default_factory=list)
    cuts: dict[str, bytes] = field(default_factory=dict)
    """Paths whose requests arrive, and what of the answer is sent before the connection breaks."""
    proxied: dict[str, int] = field(default_factory=dict)
    """Paths at which something else answers, and its status."""


def problem(status: int, code: str, detail: str) -> web.Response:
    """Return a problem document."""
    body = {"status": status, "code": code, "detail": detail, "request_id": "r-1"}
    return web.json_response(body, status=status, content_type="application/problem+json")


async def answer(node: FakeNode, request: web.Request) -> web.StreamResponse:
    """Answer a request as a node would, or as what stands before it."""
    path, body = request.path, await request.read()
    if path in node.proxied:
        status = node.proxied[path]
        return web.Response(text="<html>", content_type="text/html", status=status)
    if path in node.cuts:
        response = web.StreamResponse(
            headers={"Content-Length": "1000", "Content-Type": "application/json"}
        )
        if node.cuts[path]:
            await response.prepare(request)
            await response.write(node.cuts[path])
        assert request.transport is not None
        request.transport.close()
        return response
    if request.method == "POST":
        return _take(node, request, body)
    if path == "/readyz" and not node.ready:
        return problem(503, "not_ready", "peers: 1")
    height = path.removeprefix("/v1/blocks/").removesuffix("/ids")
    ids = node.blocks.get(int(height)) if height.isdigit() else None
    if ids is not None and request.headers["Accept"] == "application/msgpack":
        packed = msgspec.msgpack.encode([int(height), 1000 * int(height), ids])
        return web.Response(body=packed, content_type="application/msgpack")
    found = _document(node, path, request.query)
    return (
        problem(404, "not_found", f"nothing at {path}")
        if found is None
        else web.json_response(found)
    )


def _take(node: FakeNode, request: web.Request, body: bytes) -> web.Response:
    """Answer a POST."""
    if request.path == "/v1/transactions/simulate":
        node.simulated.append(body)
        return web.json_response(node.outcome)
    if request.path == "/dev/faucet" and node.is_development:
        node.gifts.append(msgspec.json.decode(body))
        return web.json_response(
            {"outcome": node.documents.get(request.path, {"status": "finalized"})}
        )
    if request.path != "/v1/transactions":
        return problem(404, "not_found", f"nothing at {request.path}")
    node.queries.append(request.query_string)
    node.submitted.append(body)
    status, document = node.on_submit(body)
    if status >= 400:
        return problem(status, document["code"], "refused by the test")
    return web.json_response(document, status=status)


def _document(node: FakeNode, path: str, query: Mapping[str, str]) -> Any:
    """Return what is to be read at a path; None if there is nothing."""
    if path == "/readyz":
        return {"ready": True}
    if path == "/v1/status":
        return {
            "chain_id": CHAIN_ID,
            "height": node.height,
            "name": "gov-1",
            "version": "9",
            "network_height": node.height,
            "syncing": not node.ready,
            "ready": node.ready,
            "reason": None if node.ready else "peers: 1",
            "role": node.role,
        }
    if path == "/v1/blocks" and node.listing is None:
        start, end = int(query.get("cursor", "0")), node.height + 1
        stop = min(start + int(query["limit"]), end)
        items = [{"height": height} for height in range(start, stop)]
        return {"items": items, "next_cursor": str(stop) if stop < end else None}
    others = {"/v1/blocks": node.listing, **ASSETS, **node.documents}
    found = others.get(path, node.statuses.get(path.removeprefix("/v1/transactions/")))
    return {"items": found, "next_cursor": None} if isinstance(found, list) else found


@asynccontextmanager
async def serving(node: FakeNode) -> AsyncIterator[FakeNode]:
    """Serve on a free loopback port, on the running loop."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", partial(answer, node))
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    host, port = runner.addresses[0][:2]
    node.url = f"http://{host}:{port}"
    try:
        yield node
    finally:
        await runner.cleanup()


@contextmanager
def in_thread(server: Coroutine[Any, Any, None]) -> Iterator[None]:
    """Run a server in another thread, for blocking clients; it is cancelled in the end."""
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        loop = runner.get_loop()
        task = loop.create_task(server)
        thread = threading.Thread(target=loop.run_until_complete, args=(asyncio.wait([task]),))
        thread.start()
        try:
            yield
        finally:
            loop.call_soon_threadsafe(task.cancel)
            thread.join()
