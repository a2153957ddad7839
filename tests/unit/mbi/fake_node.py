"""A small HTTP server that imitates a node's API, for testing the client and the commands."""

import json
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import repeat
from typing import Any
from urllib.parse import parse_qsl, unquote

import msgpack

from ledger.transaction import transaction_id
from ledger.values import Digest

CHAIN_ID = "11" * 32
ID = "ab" * 32
SUBMIT = "/v1/transactions/batch"
"""Its document is the outcome that each submitted transaction gets."""
LOOKUP = f"/v1/transactions/{ID}"
SIMULATE = "/v1/transactions/simulate"


def http_response(status: int, content_type: str, body: bytes) -> bytes:
    """Return the bytes of an HTTP response."""
    headers = f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n"
    return f"HTTP/1.1 {status} X\r\n{headers}\r\n".encode() + body


def problem(status: int, code: str, detail: str = "rejected by the test") -> bytes:
    """Return an HTTP response that contains a problem document."""
    body = {"status": status, "code": code, "detail": detail, "request_id": "r-1"}
    body["type"] = f"/problems/{code}"
    return http_response(status, "application/problem+json", json.dumps(body).encode())


def too_many_requests(code: str) -> bytes:
    """Return a node's 429 whose ``Retry-After`` is ten minutes."""
    return problem(429, code).replace(b"\r\n", b"\r\nRetry-After: 600\r\n", 1)


# The server closes the connection after sending either of these two.
NO_RESPONSE = b""
TRUNCATED_RESPONSE = http_response(200, "application/json", b'{"id": "ab"}')[:-5]
NOT_READY = problem(503, "not_ready", "peers: 1")


class FakeNode:
    """The fake node's responses, which tests can change, and the requests that it received."""

    def __init__(self, height: int = 7) -> None:
        self.url = ""
        self.posted: dict[str, list[bytes]] = defaultdict(list)
        self.status = {"chain_id": CHAIN_ID, "height": height, "ready": True, "reason": None}
        self.status |= {"network": "test", "dev": False, "now_ms": time.time_ns() // 1_000_000}
        self.status["time_ms"] = self.status["first_time_ms"] = self.status["now_ms"]
        self.status["validity_window_ms"] = 600_000
        self.first_heights: Iterator[int] = repeat(0)
        """The ``first_height`` of each further page of a list."""
        self.documents: dict[str, Any] = {
            "/readyz": {"ready": True, "checks": []},
            "/v1/status": self.status,
            "/v1/peers": {"items": []},
            "/v1/licences": [],
            "/v1/assets/issuer/MYR": {"asset": {"id": "issuer/MYR", "decimals": 2}},
            SUBMIT: {"status": "finalized", "height": 4},
            LOOKUP: {"id": ID, "status": "pending"},
            SIMULATE: {"would_succeed": True, "code": "ok", "detail": None, "changes": []},
        }
        """Responses by path. A list is paginated, and bytes are sent as the raw HTTP response."""

    def list_epochs(self, *checkpoints: str) -> None:
        """Respond to ``/v1/epochs`` with these ``EPOCH:HASH`` values, in this order."""
        pairs = (checkpoint.split(":") for checkpoint in checkpoints)
        self.documents["/v1/epochs"] = [
            {"epoch": int(epoch), "hash": text} for epoch, text in pairs
        ]

    def _outcome(self, wire: bytes) -> dict[str, Any]:
        own_id = transaction_id(Digest(bytes.fromhex(str(self.status["chain_id"]))), wire).hex()
        return {"id": own_id, "code": None, "detail": None, "retry_after_s": None, "events": []}

    def respond(self, target: str, body: bytes) -> bytes:
        path, _, query = target.partition("?")
        bodies = msgpack.unpackb(body) if path == SUBMIT else [body]
        if body:
            self.posted[path] += bodies  # A transaction is recorded as its wire bytes.
        document = self.documents.get(unquote(path), problem(404, "not_found"))
        if isinstance(document, bytes):
            return document
        if path == SUBMIT:
            document = {"items": [self._outcome(wire) | document for wire in bodies]}
        if isinstance(document, list):
            parameters = dict(parse_qsl(query))
            start = int(parameters.get("cursor", 0))
            end = start + int(parameters["limit"])
            cursor = str(end) if end < len(document) else None
            document = {"items": document[start:end], "next_cursor": cursor}
            document["first_height"] = next(self.first_heights)
        return http_response(200, "application/json", json.dumps(document).encode())


@contextmanager
def serving(node: FakeNode) -> Iterator[FakeNode]:
    """Serve the fake node on a free loopback port in a background thread."""

    class Handler(BaseHTTPRequestHandler):
        def handle(self) -> None:
            # A client may hang up early. The traceback would land in a later command's stderr.
            with suppress(ConnectionError):
                super().handle()

        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            response = node.respond(self.path, body)
            self.wfile.write(response)
            self.close_connection = response in (NO_RESPONSE, TRUNCATED_RESPONSE)

        def do_POST(self) -> None:
            self.do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket.listen(128)  # The default of 5 drops some of a client's parallel connections.
        node.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.005}).start()
        try:
            yield node
        finally:
            server.shutdown()
