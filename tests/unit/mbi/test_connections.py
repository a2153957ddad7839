"""What the SDK's clients do with their HTTP connections, tested against small servers."""

import asyncio
import json
import os
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

import mbi
from mbi.sdk.transport import connections
from tests.unit.mbi.fake_node import NO_RESPONSE, TRUNCATED_RESPONSE, FakeNode, http_response

Post = Callable[..., Any]
REDIRECT = b"HTTP/1.1 307 X\r\nLocation: /readyz\r\nContent-Length: 0\r\n\r\n"


@pytest.fixture(params=["blocking", "asyncio"])
def post(request: pytest.FixtureRequest) -> Post:
    """Return a function that posts to a path, with each of the two clients."""

    def blocking(url: str, path: str, timeout: float = 30) -> Any:
        with mbi.Client(url, retry=False, timeout=timeout) as client:
            return client.post(path, {})

    async def asynchronous(url: str, path: str, timeout: float = 30) -> Any:
        async with mbi.AsyncClient(url, retry=False, timeout=timeout) as client:
            return await client.post(path, {})

    if request.param == "blocking":
        return blocking
    return lambda *arguments: asyncio.run(asynchronous(*arguments))


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (NO_RESPONSE, mbi.OutcomeUnknown),
        (TRUNCATED_RESPONSE, mbi.OutcomeUnknown),
        (REDIRECT, mbi.OutcomeUnknown),
    ],
)
def test_request_is_neither_repeated_nor_redirected(
    node: FakeNode, post: Post, response: bytes, error: type[Exception]
) -> None:
    node.documents["/action"] = response
    with pytest.raises(error):
        post(node.url, "/action")
    assert node.posted == {"/action": [b"{}"]}


@pytest.mark.parametrize(
    ("scheme", "listens", "error"),
    [
        ("http", False, mbi.Unreachable),
        ("https", False, mbi.Unreachable),
        ("https", True, mbi.Unreachable),  # The TLS handshake times out.
        ("http", True, mbi.OutcomeUnknown),
    ],
)
def test_outcome_is_unknown_only_if_the_request_was_sent(
    post: Post, scheme: str, listens: bool, error: type[Exception]
) -> None:
    with closing(socket.socket()) as server:
        server.bind(("127.0.0.1", 0))
        if listens:
            server.listen()
        with pytest.raises(error):
            post(f"{scheme}://127.0.0.1:{server.getsockname()[1]}", "/action", 0.3)


def test_proxy_settings_of_the_environment_are_ignored(
    node: FakeNode, post: Post, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    assert post(node.url, "/readyz")["ready"]


@contextmanager
def serving_http(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    """Yield the URL of a server that handles each connection in a thread of its own."""
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.005]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_negative_chunk_size_does_not_lift_the_limit_on_a_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The server keeps the connection open, so a client that reads to its end would time out."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n-1\r\n")
            self.wfile.write(bytes(2000))
            self.rfile.read()

    monkeypatch.setattr(connections, "RESPONSE_BYTES_MAX", 1000)
    with (
        serving_http(Handler) as url,
        mbi.Client(url, retry=False) as client,
        pytest.raises(mbi.Unreachable, match="exceeds"),
    ):
        client.get("/v1/status")


@pytest.fixture
def port_echo() -> Iterator[str]:
    """Yield the URL of a server that keeps connections open and responds with the client's port."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            body = json.dumps(self.client_address[1]).encode()
            self.wfile.write(http_response(200, "application/json", body))

    with serving_http(Handler) as url:
        yield url


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_connection_is_reused_until_it_is_closed_but_not_by_a_forked_process(
    port_echo: str,
) -> None:
    with mbi.Client(port_echo, retry=False) as client:
        port = client.get("/")
        child = os.fork()
        if child == 0:
            exit_code = 1
            try:
                exit_code = int(client.get("/") == port)
                client.close()
            finally:
                os._exit(exit_code)
        assert os.waitpid(child, 0)[1] == 0
        assert client.get("/") == port
        client.close()
        assert client.get("/") != port


def test_surplus_connections_are_closed_without_a_warning(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    thread_count = 4
    monkeypatch.setattr(connections, "IDLE_CONNECTIONS_MAX", 1)
    all_connected = threading.Barrier(thread_count)
    closed = threading.Semaphore(0)

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            all_connected.wait()
            self.wfile.write(http_response(200, "application/json", b"{}"))

        def finish(self) -> None:
            super().finish()
            closed.release()

    with (
        serving_http(Handler) as url,
        mbi.Client(url, retry=False) as client,
        ThreadPoolExecutor(thread_count) as threads,
    ):
        assert list(threads.map(client.get, ["/"] * thread_count)) == [{}] * thread_count
        assert closed.acquire(timeout=30)
    assert caplog.messages == []
