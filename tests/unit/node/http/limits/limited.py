"""A second HTTP server for the shared node, with its own limits, and raw clients for it.

Every address in 127.0.0.0/8 is local on Linux, so a test can act as many clients.
"""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPResponse
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from node.http import server
from node.http.limits.clients import Client, parse_ip_address
from node.http.limits.connection import ConnectionTable
from tests.cluster.api import Response
from tests.cluster.cluster import free_port
from tests.unit.node.http.conftest import Served
from tests.unit.waiting import DEADLINE_S, wait_until

TRUSTED = "127.0.0.1"
ATTACKER = "127.0.0.2"
HONEST = "127.0.0.3"
PROXY = "127.0.0.4"


def request_bytes(path: str, body: bytes | None = None, **headers: str) -> bytes:
    """Build a GET request, or a POST request with a msgpack body."""
    if body is not None:
        headers |= {"Content_Type": "application/msgpack", "Content_Length": str(len(body))}
    lines = [f"{'GET' if body is None else 'POST'} {path} HTTP/1.1", "Host: localhost"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode() + (body or b"")


def read_response(connection: socket.socket) -> Response:
    """Read the next response from a socket."""
    response = HTTPResponse(connection)
    response.begin()
    assert response.status != 429 or int(response.headers["Retry-After"]) >= 1
    return Response(
        response.status, response.headers.get_content_type(), response.read(), response.headers
    )


def read_until_closed(connection: socket.socket) -> bytes:
    """Return everything that arrives until the node closes the connection."""
    received = b""
    with suppress(ConnectionError):
        while data := connection.recv(65536):
            received += data
    return received


@dataclass
class LimitedServer:
    """A running server. The sockets that it opens are closed at the end of the test."""

    served: Served
    table: ConnectionTable
    sockets: ExitStack

    def connect(self, source: str, sent: bytes = b"") -> socket.socket:
        """Open a connection from an address, and send bytes."""
        connection = self.sockets.enter_context(socket.socket())
        connection.settimeout(DEADLINE_S)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        try:
            connection.bind((source, 0))
        except OSError:
            pytest.skip(f"this system does not route {source} to the loopback interface")
        connection.connect((TRUSTED, self.table.config.port))
        with suppress(ConnectionError):  # The node may evict the connection at any time.
            connection.sendall(sent)
        return connection

    def request(
        self, source: str, path: str, body: bytes | None = None, **headers: str
    ) -> Response:
        """Send one request on a new connection, and return its response."""
        with self.connect(source, request_bytes(path, body, **headers)) as connection:
            return read_response(connection)

    def client(self, address: str) -> Client:
        """Return the server's record of a client."""

        async def look_up() -> Client:
            return self.table.clients.client_at(parse_ip_address(address))

        return asyncio.run_coroutine_threadsafe(look_up(), self.served.loop).result(DEADLINE_S)

    def rejected(self, reason: str) -> float:
        """Return the value of ``mbi_http_rejected_total`` for a reason."""
        registry = self.served.node.metrics.registry
        return registry.get_sample_value("mbi_http_rejected_total", {"reason": reason}) or 0.0


@contextmanager
def limited_server(served: Served, **settings: Any) -> Iterator[LimitedServer]:
    """Do the same as :func:`running_server`, and check that closed connections leave nothing."""
    with running_server(served, **settings) as limited:
        yield limited
        limited.sockets.close()
        wait_until(lambda: len(limited.table) == 0)
        assert limited.table.memory_bytes == 0


@contextmanager
def running_server(served: Served, **settings: Any) -> Iterator[LimitedServer]:
    """Serve the shared node on another port, with some of the ``http`` settings changed."""
    home = served.node.home
    http = replace(home.config.http, port=free_port(1), **settings)
    table = ConnectionTable(http, served.node.metrics)

    async def start() -> asyncio.Task[None]:
        return asyncio.create_task(server.serve(served.node))

    async def stop() -> None:
        serving.cancel()
        await asyncio.wait([serving])

    def is_listening() -> bool:
        with socket.socket() as probe:
            if probe.connect_ex((TRUSTED, http.port)) != 0:
                return False
            # Wait until the server has seen and closed this connection.
            probe.shutdown(socket.SHUT_WR)
            return read_until_closed(probe) == b""

    with (
        patch.object(home, "config", replace(home.config, http=http)),
        patch.object(server, "ConnectionTable", return_value=table),
    ):
        serving = asyncio.run_coroutine_threadsafe(start(), served.loop).result(DEADLINE_S)
        wait_until(is_listening)
    try:
        wait_until(lambda: len(table.clients) == 1 and len(table) == 0)
        with ExitStack() as sockets:
            yield LimitedServer(served, table, sockets)
    finally:
        asyncio.run_coroutine_threadsafe(stop(), served.loop).result(DEADLINE_S)
