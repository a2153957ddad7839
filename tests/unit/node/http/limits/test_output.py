"""Unsent output stays within the limits, and a client that keeps reading receives all of it."""

import asyncio
import socket
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from http.client import HTTPResponse
from pathlib import Path

import pytest

from node.http import server
from node.http.limits import connection as limits
from node.http.routes import snapshot, statements
from tests.unit.node.http.conftest import Served
from tests.unit.node.http.limits.limited import (
    ATTACKER,
    HONEST,
    LimitedServer,
    limited_server,
    read_response,
    request_bytes,
    running_server,
)
from tests.unit.waiting import NEVER_S, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc/net/tcp")

SMALL = "/explorer/app.js"
"""A response that fits into the node's send queue, but not into the client's receive buffer."""
LARGE = "/openapi.json"
ESTABLISHED = "01"
"""The state in /proc/net/tcp of a socket that neither side has ended."""


@pytest.fixture(autouse=True)
def quick_measurements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OUTPUT_POLL_S", 0.01)
    monkeypatch.setattr(limits, "WRITE_STALL_S", NEVER_S)


def send_queues(limited: LimitedServer, *, only_ended: bool = False) -> list[int]:
    """Return the sizes of the server's send queues that are not empty, also of closed sockets."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    sizes = [
        int(queues.partition(":")[0], 16)
        for _, local, _, state, queues, *_ in rows
        if local.endswith(f":{limited.table.config.port:04X}")
        and not (only_ended and state == ESTABLISHED)
    ]
    return [size for size in sizes if size]


def leave_unread(limited: LimitedServer, source: str, ending: str) -> socket.socket:
    """Request a small response, and wait until the node has ended the connection without it."""
    headers = {"Connection": "close"} if ending == "close" else {}
    connection = limited.connect(source, request_bytes(SMALL, None, **headers))
    connection.recv(1, socket.MSG_PEEK)
    if ending == "half-close":
        connection.shutdown(socket.SHUT_WR)
    wait_until(lambda: bool(send_queues(limited, only_ended=True)))
    return connection


def test_the_kernel_holds_little_and_nothing_after_an_eviction(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    with limited_server(served) as limited:
        limited.connect(ATTACKER, request_bytes(LARGE) * 16)
        wait_until(lambda: limited.table.memory_bytes > 200_000)
        assert 0 < sum(send_queues(limited)) < 100_000
        monkeypatch.setattr(limits, "WRITE_STALL_S", 0.01)
        wait_until(lambda: len(limited.table) == 0 and not send_queues(limited))


@pytest.mark.parametrize("ending", ["close", "half-close", "idle"])
@pytest.mark.parametrize("client", ["reads", "stalls", "leaves"])
def test_an_ended_connection_counts_until_its_output_is_gone(
    served: Served, monkeypatch: pytest.MonkeyPatch, ending: str, client: str
) -> None:
    expected = served.api.request("GET", SMALL).body
    with limited_server(served) as limited:
        if ending == "idle":
            monkeypatch.setattr(limits, "IDLE_TIMEOUT_S", 0.3)
        connection = leave_unread(limited, HONEST, ending)
        assert len(limited.table) == 1
        if client == "reads":
            assert read_response(connection).body == expected
            assert connection.recv(1) == b""
        elif client == "stalls":
            monkeypatch.setattr(limits, "WRITE_STALL_S", 0.01)
        else:
            connection.close()
        wait_until(lambda: not limited.table.with_open_socket and not send_queues(limited))


def test_ended_connections_count_toward_the_limit_of_their_client(served: Served) -> None:
    with limited_server(served, client_connections_max=1) as limited:
        for _ in range(8):
            leave_unread(limited, ATTACKER, "close")
        wait_until(lambda: len(send_queues(limited)) == 2)


@pytest.mark.parametrize("client", ["reads", "stalls", "half-closes"])
def test_a_snapshot_fills_the_send_queue_only_while_it_excludes_others(
    served: Served, monkeypatch: pytest.MonkeyPatch, client: str
) -> None:
    content = bytes(200_000)

    async def prepare_export(*_: object) -> Iterator[bytes]:
        return iter([content])

    monkeypatch.setattr(snapshot, "_prepare_export", prepare_export)
    monkeypatch.setattr(snapshot, "READ_BYTES_PER_S_MIN", 10**12)
    monkeypatch.setattr(snapshot, "READ_GRACE_S", 0.1 if client == "stalls" else NEVER_S)
    with limited_server(served) as limited:
        connection = limited.connect(HONEST, request_bytes("/v1/snapshot"))
        connection.recv(1, socket.MSG_PEEK)
        if client != "stalls":
            wait_until(lambda: sum(send_queues(limited)) > 150_000)
            assert limited.request(ATTACKER, "/v1/snapshot").status == 503
        if client == "reads":
            assert read_response(connection).body == content
            connection.close()
        elif client == "half-closes":
            connection.shutdown(socket.SHUT_WR)
        wait_until(lambda: len(limited.table) == 0 and not send_queues(limited))


def test_an_idle_connection_is_evicted_before_one_with_unsent_output(served: Served) -> None:
    with limited_server(served, client_connections_max=1) as limited:
        slow = limited.connect(HONEST, request_bytes(SMALL))
        slow.recv(1, socket.MSG_PEEK)
        idle = limited.connect(HONEST)
        limited.connect(HONEST)
        assert idle.recv(1) == b""
        assert read_response(slow).status == 200


def test_a_slow_reader_may_take_longer_than_the_stall_timeout(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WRITE_STALL_S", 0.5)
    expected = served.api.request("GET", LARGE).body
    with limited_server(served) as limited:
        response = HTTPResponse(limited.connect(HONEST, request_bytes(LARGE)))
        response.begin()
        received = b""
        while part := response.read(len(expected) // 40):
            received += part
            time.sleep(0.02)
    assert received == expected


@pytest.mark.parametrize("path", [SMALL, LARGE])
def test_a_complete_response_outlives_the_server(
    served: Served, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setattr(server, "SHUTDOWN_TIMEOUT_S", NEVER_S)
    expected = served.api.request("GET", path).body
    with running_server(served) as limited:
        connection = limited.connect(HONEST, request_bytes(path, Connection="close")).dup()
        connection.recv(1, socket.MSG_PEEK)
    with connection:
        assert read_response(connection).body == expected


@pytest.mark.parametrize("ending", ["complete", "failure", "eviction", "shutdown"])
def test_only_a_complete_csv_file_ends_normally_in_http_1_0(
    served: Served, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    """That version has no chunks, so only a reset tells the client that the body is cut off."""
    content = "row\r\n" * (4000 if ending == "complete" else 1)
    is_waiting = threading.Event()

    async def csv_pieces(*_: object) -> AsyncIterator[str]:
        yield content
        is_waiting.set()
        if ending == "failure":
            raise ConnectionError
        if ending != "complete":
            await asyncio.sleep(NEVER_S)

    monkeypatch.setattr(statements, "_csv_pieces", csv_pieces)
    monkeypatch.setattr(server, "SHUTDOWN_TIMEOUT_S", 0.02)
    request = request_bytes(f"/v1/accounts/{served.bob}/statement.csv")
    with running_server(served) as limited:
        connection = limited.connect(HONEST, request.replace(b"HTTP/1.1", b"HTTP/1.0")).dup()
        wait_until(is_waiting.is_set)
        if ending == "eviction":
            served.loop.call_soon_threadsafe(limited.table.close_all)
    with connection:
        if ending == "complete":
            assert read_response(connection).body == content.encode()
        else:
            with connection.makefile("rb") as file, pytest.raises(ConnectionResetError):
                file.read()
