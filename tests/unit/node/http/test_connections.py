"""The door: whom a node talks to, and whom it cuts."""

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
from tests.cluster.cluster import free_port
from tests.unit.node.http.conftest import Served
from tests.unit.waiting import NEVER_S, wait_until

GET = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n"


def refused(served: Served, reason: str) -> float:
    """Return how often the node has refused or cut a connection for a reason."""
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
def test_pages_of_other_sites_get_nothing(
    served: Served, headers: dict[str, str], is_allowed: bool
) -> None:
    """Also not by a name of their own that leads here (DNS rebinding)."""
    answer = served.api.request("GET", "/v1/status", None, **headers)
    assert answer.status == (200 if is_allowed else 403)
    assert is_allowed or answer.document["code"] == "forbidden_origin"


def test_explorer_may_load_nothing_from_elsewhere(served: Served) -> None:
    with served.connect(
        GET.replace(b"/healthz", b"/") + b"Connection: close\r\n\r\n"
    ) as connection:
        head = connection.recv(65536).decode()
    assert "default-src 'none'; script-src 'self'" in head
    assert "unsafe" not in head


def test_explorer_serves_no_file_from_elsewhere(served: Served, tmp_path: Path) -> None:
    (tmp_path / "private.html").write_text("not for everybody")
    assert served.api.request("GET", f"/explorer/{tmp_path}/private.html").status == 404


@pytest.mark.parametrize("sent", [b"", b"GET /heal", GET])
def test_slow_head_is_cut(served: Served, monkeypatch: pytest.MonkeyPatch, sent: bytes) -> None:
    with accepted_connection(served) as connection:
        monkeypatch.setattr(server, "SILENCE_S", 0.2)
        assert served.exchange(sent) == b""
        # A complete first request does not extend the time allowed for the second.
        connection.sendall(GET + b"\r\n")
        assert b"200 OK" in connection.recv(65536)
        with suppress(ConnectionError):
            connection.sendall(sent or b"G")
            assert connection.recv(65536) == b""


def test_stalled_reader_is_cut(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "WRITE_STALL_S", 0.1)
    before = refused(served, "write_stall")
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.connect((served.api.host, served.api.port))
        request = GET.replace(b"/healthz", b"/openapi.json") + b"\r\n"
        connection.sendall(request * 100)
        wait_until(lambda: refused(served, "write_stall") > before)
        answers = 0
        with suppress(ConnectionResetError):
            while data := connection.recv(65536):
                answers += data.count(b"200 OK")
    assert answers < 100


def test_too_many_connections_are_told_so(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    served.api.get("/healthz")  # keeps one open
    monkeypatch.setattr(server, "CONNECTIONS_LOOPBACK_MAX", 1)
    answer = served.exchange(GET + b"\r\n")
    assert answer.startswith(b"HTTP/1.1 503 ")
    assert b"Retry-After: " in answer
    assert b'"code":"too_many_connections"' in answer
    served.api.close()
    wait_until(lambda: b"200 OK" in served.exchange(GET + b"Connection: close\r\n\r\n"))


def test_clients_are_told_apart_by_network() -> None:
    """One IPv6 network is one client, and IPv4 in IPv6 is IPv4."""
    group = server.client_group
    assert group("2001:db8::1") == group("2001:db8::ffff") != group("2001:db8:0:1::1")
    assert group("::ffff:192.0.2.1") == group("192.0.2.1")
    assert group("127.0.0.1")[1]
    assert group("::1")[1]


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
def test_malformed_request_leaves_no_trace_in_the_log(
    served: Served, sent: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.DEBUG):
        answer = served.exchange(sent)
    assert re.match(rb"HTTP/1\.. 4", answer), answer[:200]
    assert [record for record in caplog.records if record.exc_info] == []


# --- Plain posts, which the door answers itself ---------------------------------------------------


def post(body: bytes, header: bytes = b"") -> bytes:
    """Return a request that is plain, unless another header is given."""
    return (
        b"POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\n%s"
        b"Content-Type: application/msgpack\r\nContent-Length: %d\r\n\r\n%s"
    ) % (header, len(body), body)


def answer_on(connection: socket.socket) -> str:
    """Return the next answer without what differs each time: ids and date."""
    answer = HTTPResponse(connection)
    answer.begin()
    text = f"{answer.status} {answer.reason} {sorted(answer.getheaders())} {answer.read()!r}"
    return re.sub(r"[0-9a-f]{16,}|\w+, [\w :]+ GMT", "", text)


def test_plain_posts_get_the_answers_of_all_others(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    final = bytes.fromhex(served.api.get(f"/v1/transactions/{served.payment}")["wire"])

    def answers(header: bytes) -> list[str]:
        new, found = served.alice.transfer("issuer/NONE", served.bob, 1).wire, []
        with served.connect() as connection:
            for body in (new[:-64] + bytes(64), new, final, b"\r\n\r\n"):
                connection.sendall(post(body, header)[:-2])
                served.api.get("/healthz")  # the node has seen that part alone
                connection.sendall(body[-2:])
                found.append(answer_on(connection))
        served.submit(new)
        return found

    ordinary = answers(b"Via: a proxy\r\n")
    assert [answer[:3] for answer in ordinary] == ["422", "202", "200", "400"]
    monkeypatch.setattr(server, "PLAIN_BODY_S", NEVER_S)
    monkeypatch.delattr("aiohttp.web.RequestHandler")  # no new connection can go there
    assert answers(b"") == ordinary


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
def test_a_plain_post_opens_the_door_for_nothing_else(
    served: Served, monkeypatch: pytest.MonkeyPatch, sent: bytes, status: str
) -> None:
    monkeypatch.setattr("node.http.routes.transactions.BODY_S", 0.1)
    with served.connect(post(b"x")) as connection:
        assert "malformed_encoding" in answer_on(connection)
        connection.sendall(sent)
        answer = answer_on(connection)
    assert answer.startswith(status)
    assert "malformed_encoding" not in answer


def test_what_comes_before_the_answer_to_a_post_is_answered_after_it(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    last = GET + b"Connection: close\r\n\r\n"
    at_once = served.exchange(post(b"x") + last)
    monkeypatch.setattr("node.admission.control.BACKLOG_MAX", 0)  # the post waits for room
    monkeypatch.setattr("node.admission.control.CAPACITY_WAIT_S_MAX", NEVER_S)
    with served.connect() as connection, connection.makefile("rb") as answers:
        for part in (b"", post(b"x"), last[:9], last[9:]):
            connection.sendall(part)
            served.api.get("/healthz")
        monkeypatch.undo()
        for both in (at_once, answers.read()):
            assert re.findall(rb"HTTP/1.1 (\d+)", both) == [b"400", b"200"]


def test_silence_after_a_plain_post_is_cut(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "SILENCE_S", NEVER_S)
    with accepted_connection(served) as connection:
        monkeypatch.setattr(server, "SILENCE_S", 0.1)
        connection.sendall(post(b"x"))
        assert answer_on(connection).startswith("400 ")
        assert connection.recv(65536) == b""


@pytest.mark.parametrize("header", [b"", b"Via: a proxy\r\n"])
def test_a_request_ends_with_its_connection(
    served: Served, monkeypatch: pytest.MonkeyPatch, header: bytes
) -> None:
    """Only connections are counted: who hangs up again and again must leave nothing waiting."""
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
async def test_a_post_that_is_under_way_is_answered_before_the_server_ends(
    served: Served, monkeypatch: pytest.MonkeyPatch, header: bytes
) -> None:
    async def submit(wires: object) -> list[SubmitResult]:
        serving.cancel()
        assert await idle.read() == b"", "who has its answer is not waited for"
        return [SubmitResult(None, "rejected", "mempool_full")]

    async def connect() -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while True:
            with suppress(ConnectionRefusedError):
                return await asyncio.open_connection(http.host, http.port)

    monkeypatch.setattr(server, "STOP_S", NEVER_S)
    home = served.node.home
    http = replace(home.config.http, port=free_port(1))
    monkeypatch.setattr(home, "config", replace(home.config, http=http))
    monkeypatch.setattr(served.node.admission, "submit", submit)
    serving = asyncio.create_task(server.serve(served.node))
    (idle, silent), (answer, asking) = await connect(), await connect()
    with closing(silent), closing(asking):
        silent.write(GET + b"\r\n")
        await idle.readuntil(b"}")
        asking.write(post(b"x", header))
        await asyncio.wait([serving])
        assert (await answer.read()).startswith(b"HTTP/1.1 503 ")


@pytest.mark.parametrize("header", ["Host", "Origin"])
def test_name_that_is_no_text_is_refused(served: Served, header: str) -> None:
    assert served.api.request("GET", "/healthz", None, **{header: "\xff"}).status == 403


async def test_long_poll_holds_up_the_end_only_once(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Aiohttp waits twice for a request at shutdown; both waits together must fit in STOP_S."""
    monkeypatch.setattr(server, "STOP_S", 0.2)
    make_runner = MagicMock(wraps=web.AppRunner)
    monkeypatch.setattr(web, "AppRunner", make_runner)
    asked, port = asyncio.Event(), free_port(1)

    async def for_ever(_height: int) -> None:
        asked.set()
        await asyncio.Event().wait()

    node = MagicMock(progress=MagicMock(height=0, wait_above=for_ever))
    node.chain.head().height = 0
    node.home.config.http = replace(served.node.home.config.http, port=port)
    serving = asyncio.create_task(server.serve(node))
    await asyncio.to_thread(wait_until, lambda: is_listening(port))
    with socket.create_connection((served.api.host, port)) as client:
        client.sendall(GET.replace(b"healthz", b"v1/blocks/9/ids?timeout=30") + b"\r\n")
        await asked.wait()
        serving.cancel()
        await asyncio.wait([serving])
        assert await asyncio.to_thread(client.recv, 65536) == b"", "the poll was not cancelled"
    assert 2 * make_runner.call_args.kwargs["shutdown_timeout"] <= server.STOP_S


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
