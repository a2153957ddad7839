"""A small HTTP server in the shape of a node's API, for tests of clients and commands."""

from __future__ import annotations

import json
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl

CHAIN_ID = "11" * 32
ID = "ab" * 32
SUBMIT, SIMULATE = "/v1/transactions", "/v1/transactions/simulate"


def raw(status: int, kind: str, body: bytes) -> bytes:
    """Return an answer as it travels."""
    head = f"HTTP/1.1 {status} X\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def problem(status: int, code: str, detail: str = "refused by the test") -> bytes:
    """Return the answer with a problem document."""
    body = {"status": status, "code": code, "detail": detail, "request_id": "r-1"}
    return raw(status, "application/problem+json", json.dumps(body).encode())


NOTHING, HALF = b"", raw(200, "application/json", b'{"id": "ab"}')[:-5]
"""Answers after which the connection breaks."""
NOT_READY = problem(503, "not_ready", "peers: 1")


class FakeNode:
    """What the fake answers, which tests change while it runs, and what it has heard."""

    def __init__(self, height: int = 7) -> None:
        self.url = self.last_query = ""
        self.posted: dict[str, list[bytes]] = defaultdict(list)
        self.status = {"chain_id": CHAIN_ID, "height": height, "ready": True, "reason": None}
        self.documents: dict[str, Any] = {
            "/readyz": {"ready": True},
            "/v1/status": self.status,
            "/v1/assets/issuer/MYR": {"asset": {"id": "issuer/MYR", "decimals": 2}},
            SUBMIT: {"id": ID, "status": "pending"},
            f"{SUBMIT}/{ID}": {"id": ID, "status": "pending"},
            SIMULATE: {"would_succeed": True, "code": "ok", "detail": None},
        }
        """By path. A list is given in pages, and bytes are the whole answer."""

    def answer(self, target: str, body: bytes) -> bytes:
        path, _, query = target.partition("?")
        if body:
            self.posted[path].append(body)
            self.last_query = query
        found = self.documents.get(path, problem(404, "not_found"))
        if isinstance(found, bytes):
            return found
        if isinstance(found, list):
            asked = dict(parse_qsl(query))
            start = int(asked.get("cursor", 0))
            end = start + int(asked["limit"])
            cursor = str(end) if end < len(found) else None
            found = {"items": found[start:end], "next_cursor": cursor}
        return raw(200, "application/json", json.dumps(found).encode())


@contextmanager
def serving(node: FakeNode) -> Iterator[FakeNode]:
    """Serve on a free loopback port, from another thread."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            answer = node.answer(self.path, body)
            self.wfile.write(answer)
            self.close_connection = answer in (NOTHING, HALF)

        def do_POST(self) -> None:
            self.do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        node.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.005}).start()
        try:
            yield node
        finally:
            server.shutdown()
