"""A reverse proxy in front of a real node, which a test can make lose or change messages."""

import json
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlsplit

import msgpack

from ledger.transaction import transaction_id
from ledger.values import Digest
from mbi.sdk.sending.posting import LONG_POLL_S_MAX
from tests.cluster.waiting import DEADLINE_S

BATCH = "/v1/transactions/batch"
LONG_POLL_S = 8
"""How long the node may hold a batch. A command gives up on the request a few seconds later."""


@dataclass
class Reply:
    status: int
    body: bytes
    headers: dict[str, str] = field(default_factory=lambda: {"Content-Type": "text/html"})

    def edited(self, edit: Callable[[Any], object]) -> Reply:
        """Return this reply after ``edit`` has changed its JSON document in place."""
        document = json.loads(self.body)
        edit(document)
        return Reply(self.status, json.dumps(document).encode(), self.headers)


@dataclass
class Incoming:
    node_url: str
    target: str
    headers: dict[str, str]
    body: bytes

    @property
    def path(self) -> str:
        return self.target.partition("?")[0]

    def ids(self) -> list[str]:
        """Return the ids of the transactions in a batch."""
        status = json.loads(Incoming(self.node_url, "/v1/status", {}, b"").forward().body)
        chain_id = Digest(bytes.fromhex(status["chain_id"]))
        return [transaction_id(chain_id, wire).hex() for wire in msgpack.unpackb(self.body)]

    def forward(self) -> Reply:
        """Pass the request to the node. An event stream is cut in the middle of a message."""
        node = HTTPConnection(urlsplit(self.node_url).netloc, timeout=DEADLINE_S)
        headers = {name: value for name, value in self.headers.items() if name != "Host"}
        # After a slow block, the SDK would post its batch again and meet the rule for the next one.
        target = self.target.replace(f"timeout={LONG_POLL_S_MAX:.2f}", f"timeout={LONG_POLL_S}")
        with closing(node):
            node.request("POST" if self.body else "GET", target, self.body or None, headers)
            with node.getresponse() as response:
                if response.headers.get_content_type() == "text/event-stream":
                    body = b""
                    while body.count(b"\n\n") < 2:
                        body += response.readline()
                    body += b"id: cut\nevent: transferred\ndata: {"
                else:
                    body = response.read()
        names = ("Content-Type", "MBI-Height", "Retry-After")
        kept = {name: response.headers[name] for name in names if name in response.headers}
        return Reply(response.status, body, kept)


Rule = Callable[[Incoming], Reply | None]
"""Produces the reply to a request, or None to close the connection without one."""


class Proxy(ThreadingHTTPServer):
    request_queue_size = 128  # The default of 5 drops some of a benchmark's parallel connections.

    def __init__(self, node_url: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.node_url = node_url
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.rule: Rule = Incoming.forward
        self.seen: list[Incoming] = []

    def once(self, path: str, rule: Rule) -> None:
        """Apply a rule to the next request for a path, and the present rule to all others."""
        previous = self.rule
        unused = [rule]

        def apply(request: Incoming) -> Reply | None:
            chosen = unused.pop() if unused and request.path == path else previous
            return chosen(request)

        self.rule = apply

    def always(self, path: str, rule: Rule) -> None:
        """Apply a rule to all requests whose path starts in this way."""
        previous = self.rule
        self.rule = lambda request: (rule if request.path.startswith(path) else previous)(request)

    def bodies(self, path: str) -> list[bytes]:
        return [request.body for request in self.seen if request.path == path]


class _Handler(BaseHTTPRequestHandler):
    server: Proxy

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Incoming(self.server.node_url, self.path, dict(self.headers), body)
        self.server.seen.append(request)
        with suppress(OSError, HTTPException):
            reply = self.server.rule(request)
            if reply is None:
                return
            self.send_response(reply.status)
            for name, value in {**reply.headers, "Content-Length": len(reply.body)}.items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(reply.body)

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def proxy_for(node_url: str, tls: ssl.SSLContext | None = None) -> Iterator[Proxy]:
    with Proxy(node_url) as proxy:
        if tls is not None:
            proxy.socket = tls.wrap_socket(proxy.socket, server_side=True)
        thread = threading.Thread(target=proxy.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
            thread.join()


def lose_response(request: Incoming) -> None:
    request.forward()


def reporting(**fields: object) -> Rule:
    """Return a rule that passes a batch on, and replaces fields of each of its outcomes."""
    return lambda request: request.forward().edited(
        lambda document: [item.update(fields) for item in document["items"]]
    )


def refusing(code: str | None, **fields: object) -> Rule:
    """Return a rule that answers a batch as a node would, without passing it on."""
    item = {"status": "rejected", "code": code, "detail": "sent by the test", "retry_after_s": None}

    def rule(request: Incoming) -> Reply:
        items = [{"id": id_, **item, **fields} for id_ in request.ids()]
        body = json.dumps({"items": items}).encode()
        return Reply(200, body, {"Content-Type": "application/json"})

    return rule


def problem(status: int, code: str, **headers: str) -> Reply:
    body = json.dumps(
        {"type": f"/problems/{code}", "code": code, "detail": "sent by the test"}
    ).encode()
    return Reply(status, body, {"Content-Type": "application/problem+json", **headers})
