"""Attacks on the HTTP server over real sockets: floods, full tables, slow readers and proxies."""

import json
import select
import socket
import threading
import tracemalloc
from functools import partial
from time import perf_counter
from unittest.mock import patch

import pytest
from aiohttp import web

from node.http import server
from node.http.limits import budget
from node.http.limits import per_request as limits
from node.http.limits.connection import HttpConnection
from node.http.routes import events, simulation
from tests.support.wallet import operation
from tests.unit.node.http.conftest import Served
from tests.unit.node.http.limits.limited import (
    ATTACKER,
    HONEST,
    PROXY,
    TRUSTED,
    LimitedServer,
    limited_server,
    read_response,
    read_until_closed,
    request_bytes,
)
from tests.unit.waiting import NEVER_S, wait_until

LONG_POLL_PATH = "/v1/blocks/99999999/ids?timeout=30"
LONG_POLL = request_bytes(LONG_POLL_PATH)
MIB = 1024 * 1024


def exhaust_budget(limited: LimitedServer, address: str) -> budget.ClientBudget:
    """Give a client the largest debt. At 1% of the CPU time, it takes 100 s to repay."""
    assert limited.table.config.client_cpu_percent == 1
    client_budget = limited.client(address).budget
    assert client_budget is not None
    client_budget.charge(NEVER_S, perf_counter())
    return client_budget


def readable(connections: list[socket.socket]) -> list[socket.socket]:
    """Return the connections that have a response or have been closed."""
    return select.select(connections, [], [], 0)[0]


# --- CPU budgets ----------------------------------------------------------------------------------


def test_flood_of_reads_is_held_back_while_other_clients_are_served(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUEUE_WAIT_S_MAX", NEVER_S)
    monkeypatch.setattr(budget, "CLIENT_BURST_S", 0.02)
    monkeypatch.setattr(budget, "TURN_OVERHEAD_S", 0.004)
    with limited_server(served, client_cpu_percent=1) as limited:
        read = request_bytes("/v1/transactions?limit=100")
        flood = [limited.connect(ATTACKER, read) for _ in range(60)]
        attacker = limited.client(ATTACKER)
        wait_until(lambda: attacker.requests + len(readable(flood)) >= len(flood))
        assert limited.request(HONEST, "/v1/status").status == 200
        assert limited.request(TRUSTED, "/v1/transactions?limit=100").status == 200
        assert len(readable(flood)) < len(flood) // 2


@pytest.mark.parametrize(
    "path",
    ["/", "/explorer/app.js", "/metrics", "/openapi.json", "/v1/events", "/v1/genesis", "/unknown"],
)
def test_client_over_its_budget_receives_429(
    served: Served, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setattr(limits, "QUEUE_WAIT_S_MAX", 0.01)
    with limited_server(served, client_cpu_percent=1) as limited:
        exhaust_budget(limited, ATTACKER)
        response = limited.request(ATTACKER, path)
        assert (response.status, response.document["code"]) == (429, "rate_limited")
        assert "retry" not in response.document["detail"], "a payer may read it while waiting"
        assert limited.request(ATTACKER, path, Expect="miracles").status == 429
        assert limited.request(ATTACKER, "/healthz").status == 200
        assert limited.request(ATTACKER, "/readyz").status == 200


def test_malformed_requests_are_charged(served: Served) -> None:
    with limited_server(served) as limited:
        response = read_until_closed(limited.connect(ATTACKER, b"\x00" * 4096))
        assert b" 400 " in response
        assert limited.table.scheduler.charged_s > 0


def test_validation_is_charged_only_for_rejected_transactions(served: Served) -> None:
    valid = served.alice.transfer("issuer/NONE", served.bob, 1).wire
    forged = served.alice.transfer("issuer/NONE", served.bob, 1).wire[:-64] + bytes(64)
    with (
        limited_server(served) as limited,
        patch.object(budget.Job, "charge_later", autospec=True) as charge_later,
    ):
        assert limited.request(HONEST, "/v1/transactions?wait=finalized", valid).status < 300
        assert limited.request(ATTACKER, "/v1/transactions", forged).status == 422
        ((job, seconds),) = (call.args for call in charge_later.call_args_list)
        assert job.budget is limited.client(ATTACKER).budget
        assert seconds > 0


def test_trusted_client_is_never_charged_or_limited(served: Served) -> None:
    with limited_server(served, client_connections_max=1) as limited:
        polls = [limited.connect(TRUSTED, LONG_POLL) for _ in range(5)]
        wait_until(lambda: limited.client(TRUSTED).requests == len(polls))
        assert limited.request(TRUSTED, "/v1/transactions").status == 200
        assert limited.table.scheduler.charged_s == 0
        assert not readable(polls)


def test_simulations_of_a_client_that_has_left_are_not_run(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUEUE_WAIT_S_MAX", NEVER_S)
    wire = served.alice.transfer("issuer/MYR", served.bob, 1).wire
    with (
        limited_server(served, client_cpu_percent=1) as limited,
        patch.object(simulation, "simulate", wraps=vars(simulation)["simulate"]) as simulate,
    ):
        attacker_budget = exhaust_budget(limited, ATTACKER)
        post = request_bytes("/v1/transactions/simulate", wire)
        posts = [limited.connect(ATTACKER, post) for _ in range(30)]
        wait_until(lambda: len(attacker_budget.jobs.waiting) == len(posts))
        for connection in posts:
            connection.close()
        wait_until(lambda: not attacker_budget.jobs.waiting)
        assert limited.request(TRUSTED, "/v1/transactions/simulate", wire).status == 200
        assert simulate.call_count == 1


def test_replaying_streams_do_not_delay_a_live_stream(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUEUE_WAIT_S_MAX", NEVER_S)
    monkeypatch.setattr(events, "POLL_INTERVAL_S", NEVER_S)
    with limited_server(served, client_cpu_percent=1) as limited:
        # Every block that a replay reads costs the attacker its whole budget.
        attacker_budget = limited.client(ATTACKER).budget
        assert attacker_budget is not None
        encode_block = events.block_message
        replayed = []

        def expensive_block_message(*arguments: object) -> bytes:
            replayed.append(arguments)
            attacker_budget.charge(NEVER_S, perf_counter())
            return encode_block(*arguments)  # type: ignore[arg-type]

        monkeypatch.setattr(events, "block_message", expensive_block_message)
        monkeypatch.setattr(budget, "SLICE_S", 0.0)
        replay = request_bytes("/v1/events?topics=blocks,events&after_height=0")
        replays = [limited.connect(ATTACKER, replay) for _ in range(20)]
        wait_until(lambda: len(attacker_budget.jobs.waiting) == len(replays) and bool(replayed))

        live = limited.connect(HONEST, request_bytes("/v1/events?topics=transactions"))
        with live.makefile("rb") as lines:
            assert b"200 OK" in lines.readline()
            payment_id = served.pay(1)["id"].encode()
            assert any(payment_id in line for line in lines)
        assert len(replayed) == 1


# --- Connections and memory -----------------------------------------------------------------------


def test_requests_above_the_limit_of_a_client_receive_429(served: Served) -> None:
    with limited_server(served, client_connections_max=3) as limited:
        polls = [limited.connect(ATTACKER, LONG_POLL) for _ in range(3)]
        wait_until(lambda: limited.client(ATTACKER).requests == 3)
        assert limited.request(ATTACKER, "/v1/status").document["code"] == "too_many_connections"
        assert limited.request(ATTACKER, "/healthz").status == 200
        assert limited.request(HONEST, "/v1/status").status == 200
        polls[0].close()
        wait_until(lambda: limited.request(ATTACKER, "/v1/status").status == 200)


def test_client_with_too_many_idle_connections_loses_the_oldest(served: Served) -> None:
    with limited_server(served, client_connections_max=2) as limited:
        poll = limited.connect(ATTACKER, LONG_POLL)
        wait_until(lambda: limited.client(ATTACKER).requests == 1)
        slow = [limited.connect(ATTACKER, b"GET / HT") for _ in range(6)]
        wait_until(lambda: len(readable(slow)) == 3)
        assert readable([poll, *slow]) == slow[:3]


def test_full_table_evicts_from_the_client_with_the_most_connections(served: Served) -> None:
    with limited_server(served, connections_max=12) as limited:
        others = [limited.connect(source, LONG_POLL) for source in [HONEST] + 5 * [TRUSTED]]
        flood = [limited.connect(f"127.0.1.{1 + n % 2}", LONG_POLL * 30) for n in range(20)]
        wait_until(lambda: len(readable(flood)) == 14)
        assert len(limited.table) == 12
        assert limited.request("127.0.0.9", "/healthz").status == 200
        assert not readable(others)


def test_table_full_of_single_connections_still_admits_a_newcomer(served: Served) -> None:
    with limited_server(served, connections_max=4) as limited:
        flood = [limited.connect(f"127.0.1.{n}", LONG_POLL) for n in range(1, 5)]
        wait_until(lambda: len(limited.table) == 4)
        assert limited.request(HONEST, "/v1/status").status == 200
        wait_until(lambda: readable(flood) == flood[:1])


@pytest.mark.parametrize(
    ("sent", "connections"),
    [
        (request_bytes("/v1/transactions/batch", bytes(MIB))[:-1], 8),
        (LONG_POLL[:-2] + b"X: %s\r\n" % (b"x" * 8000) * 60, 12),
        (request_bytes(LONG_POLL_PATH, None, **{f"X{n}": "x" for n in range(60)}) * 30, 8),
        (request_bytes("/openapi.json") * 200, 8),
        (request_bytes("/v1/status", None, **{f"X{n}": "x" * 8000 for n in range(60)}), 12),
    ],
    ids=[
        "unfinished bodies",
        "huge headers",
        "pipelined headers",
        "unread responses",
        "idle headers",
    ],
)
def test_memory_is_bounded_and_taken_from_the_client_that_uses_the_most(
    served: Served, sent: bytes, connections: int
) -> None:
    with limited_server(served, buffer_mib=4, cpu_percent=100, client_cpu_percent=100) as limited:
        evicted_before = limited.rejected("memory")
        upload = request_bytes("/v1/transactions", bytes(10_000))
        honest = limited.connect(HONEST, upload[:-1])
        for _ in range(connections):
            limited.connect(ATTACKER, sent)
        wait_until(lambda: limited.rejected("memory") > evicted_before)
        wait_until(lambda: limited.table.memory_bytes <= 4 * MIB)
        honest.sendall(upload[-1:])
        assert read_response(honest).document["code"] == "malformed_encoding"


WIDE_TEXT = "\N{GRINNING FACE}" + "x" * 8000
WIDE_HEADERS = request_bytes("/v1/status", None, **{f"X{n}": WIDE_TEXT for n in range(60)})
STREAM = request_bytes("/v1/events")
CHUNKED_HEAD = request_bytes("/v1/status", Transfer_Encoding="chunked")
TINY_CHUNKS = CHUNKED_HEAD + b"2\r\nab\r\n" * 5000 + b"0\r\n\r\n"


@pytest.mark.parametrize(
    "sent",
    [WIDE_HEADERS[:-2], STREAM + WIDE_HEADERS * 8, STREAM + TINY_CHUNKS * 30],
    ids=["unfinished headers", "pipelined headers", "pipelined chunks"],
)
def test_parsed_input_takes_at_most_three_times_its_counted_memory(
    served: Served, sent: bytes
) -> None:
    parse = HttpConnection._parse  # noqa: SLF001 - nothing else shows that input has been parsed
    parsed_sizes: list[int] = []

    def parse_and_count(connection: HttpConnection, data: bytes) -> float:
        seconds = parse(connection, data)
        parsed_sizes.append(len(data))
        return seconds

    with limited_server(served) as limited, patch.object(HttpConnection, "_parse", parse_and_count):
        tracemalloc.start()
        try:
            limited.connect(ATTACKER, sent)
            wait_until(lambda: sum(parsed_sizes) == len(sent))
            wait_until(lambda: tracemalloc.get_traced_memory()[0] < 3 * limited.table.memory_bytes)
        finally:
            tracemalloc.stop()


@pytest.mark.parametrize(
    ("route", "document", "counted_bytes_min"),
    [("batch", ["ab"] * 1000, 100_000), ("prepare", {"memo": WIDE_TEXT}, 4 * len(WIDE_TEXT))],
    ids=["batch", "prepare"],
)
def test_a_body_counts_the_memory_of_its_decoded_form(
    served: Served, route: str, document: object, counted_bytes_min: int
) -> None:
    sent = request_bytes(f"/v1/transactions/{route}", json.dumps(document).encode())
    with (
        limited_server(served) as limited,
        patch.object(HttpConnection, "reserve") as reserve,
    ):
        read_response(limited.connect(ATTACKER, sent.replace(b"msgpack", b"json")))
    assert sum(call.args[0] for call in reserve.call_args_list) > counted_bytes_min


def test_a_query_with_too_many_parameters_is_not_parsed(served: Served) -> None:
    response = served.api.request("GET", "/v1/status?" + "&".join(["a"] * 33))
    assert response.document["code"] == "invalid_parameter"
    assert "more than 32 parameters" in response.document["detail"]


def test_a_dry_run_counts_the_memory_of_its_decoded_transaction(served: Served) -> None:
    """Dry runs take turns, so the node holds the decoded forms of all of them at once."""
    fields = [{"reference": f"dry-{number}", "document": "d" * 64} for number in range(100)]
    wire = served.alice.sign([operation("anchor_record", item) for item in fields]).wire
    with (
        limited_server(served) as limited,
        patch.object(limited.table, "set_memory", wraps=limited.table.set_memory) as set_memory,
    ):
        assert limited.request(ATTACKER, "/v1/transactions/simulate", wire).document["code"] == "ok"
        peak_bytes = max(call.args[1] for call in set_memory.call_args_list)
    # A simulation also holds the records that the transaction writes.
    assert peak_bytes > 25 * len(wire)


def test_memory_is_released_after_each_request(served: Served) -> None:
    with limited_server(served) as limited:
        connection = limited.connect(HONEST)
        for sent in (request_bytes("/v1/blocks"), request_bytes("/v1/transactions", bytes(9000))):
            connection.sendall(sent)
            read_response(connection)
            wait_until(lambda: limited.table.memory_bytes < 400)
        assert len(limited.table) == 1


def test_idle_connections_keep_neither_their_last_body_nor_their_last_response(
    served: Served,
) -> None:
    upload = request_bytes("/v1/transactions", bytes(MIB // 8))
    download = request_bytes("/openapi.json")
    with limited_server(served) as limited:
        assert len(limited.request(TRUSTED, "/openapi.json").body) > MIB // 10
        tracemalloc.start()
        try:
            statuses = [
                read_response(limited.connect(TRUSTED, sent)).status
                for sent in [upload, download] * 20
            ]
            retained_bytes, _peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert statuses == [400, 200] * 20
        assert len(limited.table) >= len(statuses)
        assert retained_bytes < 2 * MIB


def test_a_refused_request_keeps_its_connection_but_not_its_unread_body(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests: list[web.BaseRequest] = []
    monkeypatch.setattr(
        "node.http.middleware._validate_headers", lambda _node, request: requests.append(request)
    )
    with served.connect(request_bytes("/v1/unknown", b"unread")) as connection:
        assert read_response(connection).status == 404
        assert requests[-1].content.at_eof()
        connection.sendall(request_bytes("/healthz"))
        assert read_response(connection).status == 200


def test_a_connect_request_cannot_pass_off_later_requests_as_its_body(served: Served) -> None:
    """They would stay in memory without being counted."""
    hidden = request_bytes("/healthz", Connection="close")
    sent = request_bytes("localhost:80", hidden).replace(b"POST", b"CONNECT")
    with served.connect(sent) as connection:
        assert read_until_closed(connection).count(b"HTTP/1.1") == 1


# --- Proxies --------------------------------------------------------------------------------------


def test_clients_behind_a_trusted_proxy_have_their_own_limits(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "CLIENT_BURST_S", NEVER_S / 2)
    settings = {"trusted_proxies": (PROXY,), "client_connections_max": 2, "client_cpu_percent": 1}
    with limited_server(served, **settings) as limited:

        def error_code(forwarded_for: str) -> object:
            response = limited.request(PROXY, "/v1/status", X_Forwarded_For=forwarded_for)
            return response.document.get("code")

        addresses = [f"192.0.2.{n}" for n in (1, 1, 2, 3, 4, 5)]
        polls = [
            limited.connect(PROXY, request_bytes(LONG_POLL_PATH, X_Forwarded_For=address))
            for address in addresses
        ]
        wait_until(lambda: sum(limited.client(each).requests for each in set(addresses)) == 6)
        assert error_code("192.0.2.1") == "too_many_connections"
        assert error_code(f"{TRUSTED}, 192.0.2.1") == "too_many_connections"
        assert error_code("192.0.2.2") is None
        assert not readable(polls)

        monkeypatch.setattr(limits, "QUEUE_WAIT_S_MAX", 0.01)
        exhaust_budget(limited, "192.0.2.2")
        assert error_code("192.0.2.2") == "rate_limited"
        monkeypatch.setattr(limits, "QUEUE_WAIT_S_MAX", NEVER_S)
        assert error_code("192.0.2.3") is None


def test_forwarded_address_from_an_untrusted_client_is_ignored(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUEUE_WAIT_S_MAX", 0.01)
    with limited_server(served, trusted_proxies=(PROXY,), client_cpu_percent=1) as limited:
        exhaust_budget(limited, ATTACKER)
        assert limited.request(ATTACKER, "/v1/status", X_Forwarded_For=TRUSTED).status == 429


@pytest.mark.parametrize("source", [HONEST, TRUSTED])
def test_a_new_connection_overtakes_a_flood_of_new_connections(
    served: Served, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    """The flood also exceeds the number of connections that may wait."""
    monkeypatch.setattr("node.http.limits.listener.WAITING_MAX", 50)
    with limited_server(served) as limited:
        started: list[str] = []
        add = limited.table.add

        def record(connection: HttpConnection) -> None:
            started.append(connection.client.name)
            add(connection)

        monkeypatch.setattr(limited.table, "add", record)
        rejected = limited.rejected("connections")
        # The event loop is blocked, so that all connections are in the kernel's queue at once.
        all_connected = threading.Event()
        served.loop.call_soon_threadsafe(all_connected.wait)
        try:
            for _ in range(100):
                limited.connect(ATTACKER)
            probe = limited.connect(source, request_bytes("/healthz"))
        finally:
            all_connected.set()
        assert read_response(probe).status == 200
        assert started.index(source) < 30
        wait_until(lambda: len(started) + limited.rejected("connections") - rejected == 101)
        assert len(started) < 101


@pytest.mark.parametrize("source", [ATTACKER, TRUSTED])
def test_a_flood_never_has_more_sockets_than_the_limits_allow(
    served: Served, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    """This includes the connections that are waiting, starting or closing."""
    accepted: list[socket.socket] = []
    open_counts = []
    accept = socket.socket.accept

    def accept_and_count(listening: socket.socket) -> object:
        connection, address = accept(listening)
        accepted.append(connection)
        open_counts.append(sum(each.fileno() >= 0 for each in accepted))
        return connection, address

    monkeypatch.setattr(server, "serve", partial(server.serve, waiting_max=4))
    with limited_server(served, connections_max=8) as limited:
        monkeypatch.setattr(socket.socket, "accept", accept_and_count)
        all_connected = threading.Event()
        served.loop.call_soon_threadsafe(all_connected.wait)
        try:
            for _ in range(100):
                limited.connect(source)
        finally:
            all_connected.set()
        assert limited.request(HONEST, "/healthz").status == 200
    assert max(open_counts) <= 8 + 4 + 1  # The listener accepts one before it rejects another.
