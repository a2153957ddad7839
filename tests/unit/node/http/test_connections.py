"""Connection handling: allowed hosts, limits, timeouts, the fast path for posts, and shutdown."""

from __future__ import annotations

import asyncio
import logging
import re
import socket
from contextlib import closing, suppress
from http.client import HTTPResponse
from pathlib import Path
from unittest.mock import MagicMock

import pytest
from aiohttp import web
from msgspec.structs import replace

from node.admission.queue import SubmitResult
from node.http import server
from node.http.connection import client_group
from tests.cluster.cluster import free_port
from tests.unit.node.http.conftest import Served
from tests.unit.waiting import NEVER_S, wait_until

GET = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n"


def rejected_connections(served: Served, reason: str) -> float:
    """Return the number of connections that the node has rejected or closed for a reason."""
    name = "mbi_http_rejected_total"
    return served.node.metrics.registry.get_sample_value(name, {"reason": reason}) or 0.0


def accepted_connection(served: Served) -> socket.socket:
    """Return a connection that the node has accepted, so its first timeout is already running."""
    connection = served.connect()
    # The node accepts connections in order, so a response on a later one proves it.
    assert b"200 OK" in served.exchange(GET + b"Connection: close\r\n\r\n")
    return connection


@pytest.mark.parametrize(
    ("headers", "is_allowed"),
    [
        ({"Host": "localhost:1"}, True),
        ({"Host": "192.0.2.1"}, True),
        ({"Host": "[::1]:80"}, True),
        ({"Host": "evil.example"}, False),
        ({"Host": "localhost.evil.example"}, False),
        ({"Host": "localhost", "Origin": "http://localhost"}, True),
        ({"Host": "localhost", "Origin": "http://evil.example"}, False),
        ({"Host": "localhost", "Origin": "null"}, False),
    ],
)
def test_requests_from_other_websites_are_rejected(
    served: Served, headers: dict[str, str], is_allowed: bool
) -> None:
    """This includes a website whose own domain name resolves to the node (DNS rebinding)."""
    response = served.api.request("GET", "/v1/status", None, **headers)
    assert response.status == (200 if is_allowed else 403)
    assert is_allowed or response.document["code"] == "forbidden_origin"


def test_explorer_has_a_strict_content_security_policy(served: Served) -> None:
    with served.connect(
        GET.replace(b"/healthz", b"/") + b"Connection: close\r\n\r\n"
    ) as connection:
        head = connection.recv(65536).decode()
    assert "default-src 'none'; script-src 'self'" in head
    assert "unsafe" not in head


def test_explorer_serves_no_file_outside_its_directory(served: Served, tmp_path: Path) -> None:
    (tmp_path / "private.html").write_text("private")
    assert served.api.request("GET", f"/explorer/{tmp_path}/private.html").status == 404


@pytest.mark.parametrize("sent", [b"", b"GET /heal", GET])
def test_connection_with_incomplete_headers_times_out(
    served: Served, monkeypatch: pytest.MonkeyPatch, sent: bytes
) -> None:
    with accepted_connection(served) as connection:
        monkeypatch.setattr("node.http.connection.IDLE_TIMEOUT_S", 0.2)
        assert served.exchange(sent) == b""
        # A complete first request does not extend the time allowed for the second.
        connection.sendall(GET + b"\r\n")
        assert b"200 OK" in connection.recv(65536)
        with suppress(ConnectionError):
            connection.sendall(sent or b"G")
            assert connection.recv(65536) == b""


def test_connection_is_closed_if_the_client_stops_reading(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.http.connection.WRITE_STALL_S", 0.1)
    before = rejected_connections(served, "write_stall")
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.connect((served.api.host, served.api.port))
        request = GET.replace(b"/healthz", b"/openapi.json") + b"\r\n"
        connection.sendall(request * 100)
        wait_until(lambda: rejected_connections(served, "write_stall") > before)
        responses = 0
        with suppress(ConnectionResetError):
            while data := connection.recv(65536):
                responses += data.count(b"200 OK")
    assert responses < 100


def test_connection_over_the_limit_receives_503(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.api.get("/healthz")  # The client keeps this connection open.
    monkeypatch.setattr("node.http.connection.CONNECTIONS_LOOPBACK_MAX", 1)
    response = served.exchange(GET + b"\r\n")
    assert response.startswith(b"HTTP/1.1 503 ")
    assert b"Retry-After: " in response
    assert b'"code":"too_many_connections"' in response
    served.api.close()
    wait_until(lambda: b"200 OK" in served.exchange(GET + b"Connection: close\r\n\r\n"))


def test_connections_are_counted_per_ipv4_address_or_ipv6_network() -> None:
    """An IPv6 /64 counts as one client, and an IPv4-mapped address counts as the IPv4 address."""
    assert (
        client_group("2001:db8::1")
        == client_group("2001:db8::ffff")
        != client_group("2001:db8:0:1::1")
    )
    assert client_group("::ffff:192.0.2.1") == client_group("192.0.2.1")
    assert client_group("127.0.0.1")[1]
    assert client_group("::1")[1]


@pytest.mark.parametrize(
    "sent",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET http://[ HTTP/1.1\r\nHost: localhost\r\n\r\n",
        GET + b"Content-Length: -1\r\n\r\n",
        GET + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n",
        GET + b"X: " + b"x" * 20_000 + b"\r\n\r\n",
        b"GET /" + b"x" * 20_000 + b" HTTP/1.1\r\n\r\n",
        b"GET /%00%ff HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
        b"POST /v1/status HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
        b"BREW / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: [::1\r\nConnection: close\r\n\r\n",
    ],
    ids=range(11),
)
def test_malformed_request_logs_no_traceback(
    served: Served, sent: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.DEBUG):
        response = served.exchange(sent)
    assert re.match(rb"HTTP/1\.. 4", response), response[:200]
    assert [record for record in caplog.records if record.exc_info] == []


# --- The fast path for plain posts ----------------------------------------------------------------


def post(body: bytes, header: bytes = b"") -> bytes:
    """Build a request that takes the fast path, unless an extra header prevents that."""
    return (
        b"POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\n%s"
        b"Content-Type: application/msgpack\r\nContent-Length: %d\r\n\r\n%s"
    ) % (header, len(body), body)


def read_response(connection: socket.socket) -> str:
    """Read the next response as text, without the ids and the date, which differ every time."""
    response = HTTPResponse(connection)
    response.begin()
    text = (
        f"{response.status} {response.reason} {sorted(response.getheaders())} {response.read()!r}"
    )
    return re.sub(r"[0-9a-f]{16,}|\w+, [\w :]+ GMT", "", text)


def test_fast_path_gives_the_same_responses_as_aiohttp(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    finalized_wire = bytes.fromhex(served.api.get(f"/v1/transactions/{served.payment}")["wire"])

    def responses(header: bytes) -> list[str]:
        new = served.alice.transfer("issuer/NONE", served.bob, 1).wire
        found = []
        with served.connect() as connection:
            for body in (new[:-64] + bytes(64), new, finalized_wire, b"\r\n\r\n"):
                connection.sendall(post(body, header)[:-2])
                served.api.get("/healthz")  # Makes the node read the first part on its own.
                connection.sendall(body[-2:])
                found.append(read_response(connection))
        served.submit(new)
        return found

    aiohttp_responses = responses(b"Via: a proxy\r\n")
    assert [response[:3] for response in aiohttp_responses] == ["422", "202", "200", "400"]
    monkeypatch.setattr("node.http.connection.PLAIN_BODY_S", NEVER_S)
    monkeypatch.delattr("aiohttp.web.RequestHandler")  # New connections cannot use aiohttp.
    assert responses(b"") == aiohttp_responses


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (post(b"x", b"Origin: http://evil.example\r\n"), "403"),
        (post(b"x").replace(b"localhost", b"evil.example"), "403"),
        (post(b"x", b"Content-Encoding: gzip\r\n"), "415"),
        (post(b"x").replace(b"msgpack", b"xml"), "415"),
        (post(b"x", b"Content-Length: 0\r\n"), "400"),
        (post(b"x", b"Transfer-Encoding: chunked\r\n"), "400"),
        (post(b"x", b"Accept: a\nTransfer-Encoding: chunked\r\n"), "400"),
        (post(b"slow")[:-1], "408"),
    ],
    ids=range(8),
)
def test_request_after_a_plain_post_is_still_fully_validated(
    served: Served, monkeypatch: pytest.MonkeyPatch, sent: bytes, status: str
) -> None:
    monkeypatch.setattr("node.http.request_body.BODY_TIMEOUT_S", 0.1)
    with served.connect(post(b"x")) as connection:
        assert "malformed_encoding" in read_response(connection)
        connection.sendall(sent)
        response = read_response(connection)
    assert response.startswith(status)
    assert "malformed_encoding" not in response


def test_request_pipelined_after_a_plain_post_is_answered_in_order(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    last = GET + b"Connection: close\r\n\r\n"
    pipelined_responses = served.exchange(post(b"x") + last)
    monkeypatch.setattr("node.admission.control.BACKLOG_MAX", 0)  # The post must wait.
    monkeypatch.setattr("node.admission.control.CAPACITY_WAIT_S_MAX", NEVER_S)
    with served.connect() as connection, connection.makefile("rb") as responses:
        for part in (b"", post(b"x"), last[:9], last[9:]):
            connection.sendall(part)
            served.api.get("/healthz")
        monkeypatch.undo()
        for both in (pipelined_responses, responses.read()):
            assert re.findall(rb"HTTP/1.1 (\d+)", both) == [b"400", b"200"]


def test_idle_connection_is_closed_after_a_plain_post(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.http.connection.IDLE_TIMEOUT_S", NEVER_S)
    with accepted_connection(served) as connection:
        monkeypatch.setattr("node.http.connection.IDLE_TIMEOUT_S", 0.1)
        connection.sendall(post(b"x"))
        assert read_response(connection).startswith("400 ")
        assert connection.recv(65536) == b""


@pytest.mark.parametrize("header", [b"", b"Via: a proxy\r\n"])
def test_request_is_cancelled_when_its_connection_closes(
    served: Served, monkeypatch: pytest.MonkeyPatch, header: bytes
) -> None:
    """Only connections are limited, so a client that keeps reconnecting must not pile up work."""
    waiting: list[object] = []

    async def wait(wires: object) -> None:
        waiting.append(wires)
        try:
            await asyncio.Event().wait()
        finally:
            waiting.clear()

    monkeypatch.setattr(served.node.admission, "submit", wait)
    with served.connect(post(b"x", header)):
        wait_until(lambda: bool(waiting))
    wait_until(lambda: not waiting)


@pytest.mark.parametrize("header", [b"", b"Via: a proxy\r\n"])
async def test_running_post_is_answered_before_the_server_stops(
    served: Served, monkeypatch: pytest.MonkeyPatch, header: bytes
) -> None:
    async def submit(wires: object) -> list[SubmitResult]:
        serving.cancel()
        assert await idle_reader.read() == b"", "an idle connection must be closed without waiting"
        return [SubmitResult(None, "rejected", "mempool_full")]

    async def connect() -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while True:
            with suppress(ConnectionRefusedError):
                return await asyncio.open_connection(http.host, http.port)

    monkeypatch.setattr(server, "SHUTDOWN_TIMEOUT_S", NEVER_S)
    home = served.node.home
    http = replace(home.config.http, port=free_port(1))
    monkeypatch.setattr(home, "config", replace(home.config, http=http))
    monkeypatch.setattr(served.node.admission, "submit", submit)
    serving = asyncio.create_task(server.serve(served.node))
    idle_reader, idle_writer = await connect()
    post_reader, post_writer = await connect()
    with closing(idle_writer), closing(post_writer):
        idle_writer.write(GET + b"\r\n")
        await idle_reader.readuntil(b"}")
        post_writer.write(post(b"x", header))
        await asyncio.wait([serving])
        assert (await post_reader.read()).startswith(b"HTTP/1.1 503 ")


@pytest.mark.parametrize("header", ["Host", "Origin"])
def test_non_ascii_host_or_origin_is_rejected(served: Served, header: str) -> None:
    assert served.api.request("GET", "/healthz", None, **{header: "\xff"}).status == 403


async def test_long_poll_delays_shutdown_by_at_most_the_timeout(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At shutdown, aiohttp waits twice for a request. Both waits together must fit the timeout."""
    monkeypatch.setattr(server, "SHUTDOWN_TIMEOUT_S", 0.2)
    make_runner = MagicMock(wraps=web.AppRunner)
    monkeypatch.setattr(web, "AppRunner", make_runner)
    is_polling = asyncio.Event()
    port = free_port(1)

    async def wait_forever(_height: int) -> None:
        is_polling.set()
        await asyncio.Event().wait()

    node = MagicMock(progress=MagicMock(height=0, wait_above=wait_forever))
    node.chain.head().height = 0
    node.home.config.http = replace(served.node.home.config.http, port=port)
    serving = asyncio.create_task(server.serve(node))
    await asyncio.to_thread(wait_until, lambda: is_listening(port))
    with socket.create_connection((served.api.host, port)) as client:
        client.sendall(GET.replace(b"healthz", b"v1/blocks/9/ids?timeout=30") + b"\r\n")
        await is_polling.wait()
        serving.cancel()
        await asyncio.wait([serving])
        assert await asyncio.to_thread(client.recv, 65536) == b"", "the poll was not cancelled"
    assert 2 * make_runner.call_args.kwargs["shutdown_timeout"] <= server.SHUTDOWN_TIMEOUT_S


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
