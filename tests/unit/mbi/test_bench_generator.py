"""The benchmark's load generator on nodes that fail, hang or are slow."""

import asyncio
import json
import math
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import msgpack
import pytest

from mbi.bench.generator import Generator
from mbi.bench.http import HttpResponse
from mbi.bench.load import Load, Stage
from mbi.bench.recording import Recording
from mbi.errors import Unreachable
from mbi.sdk.urls import NodeUrl
from tests.unit.mbi.test_bench import (
    KEYS,
    SEARCH,
    make_target,
    result_of,
    result_of_search,
    stage_with,
)

IN_FLIGHT = 4
DEADLINE_S = 30


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.001)


class Node:
    """A node that admits every transaction, and finalizes none by itself."""

    def __init__(self) -> None:
        self.is_down = False
        self.holds_submissions = False
        self.height = 0
        self.blocks: dict[str, bytes] = {}
        self.mempool: dict[int, float] = {}
        """The arrival time of each pending transaction, by number."""
        self.checks = 0

    async def pass_checks(self) -> None:
        """Give the generator many opportunities to act on the current state."""
        checks = self.checks + 20
        await until(lambda: self.checks >= checks)

    def respond(self, path: str, body: bytes) -> bytes:
        self.checks += path == "/v1/status"
        if self.is_down:
            raise Unreachable("the node is down")
        now_s = time.monotonic()
        if body:
            self.mempool.setdefault(int(json.loads(body)["tx"], 16), now_s)
        ages_ms = [math.ceil((now_s - arrival_s) * 1000) for arrival_s in self.mempool.values()]
        documents = {
            "/v1/transactions": {"status": "pending"},
            "/v1/status": {"height": self.height, "network_height": self.height},
            "/v1/mempool": {
                "transactions": len(self.mempool),
                "oldest_age_ms": max(ages_ms, default=None),
            },
        }
        return self.blocks.get(path) or json.dumps(documents.get(path)).encode()


class Connection:
    """Replaces ``HttpConnection``, so that no test depends on a socket's timeout."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._is_closed = False

    async def open(self) -> None:
        self._is_closed = False

    async def request(self, path: str, body: bytes = b"", media_type: str = "") -> HttpResponse:
        await self.open()
        if body:
            await until(lambda: self._is_closed or not self._node.holds_submissions)
        if self._is_closed:
            raise Unreachable("the connection was closed")
        return HttpResponse(200, self._node.respond(path.partition("?")[0], body), 0)

    def close(self) -> None:
        self._is_closed = True


@asynccontextmanager
async def closed_loop(*nodes: Node, silent: int = 0) -> AsyncIterator[Recording]:
    """Run a closed loop in the background, and wait until it has filled all its slots."""
    target = make_target(*(f"http://node-{index}" for index in range(len(nodes))))
    stage = Stage(duration_s=400, transactions=250, request_size=1, concurrency=IN_FLIGHT)
    load = Load(target, SEARCH, KEYS)
    load.ids = load.wires = [bytes([number]) for number in range(stage.transactions)]

    def connect(url: NodeUrl, _timeout_s: float = 0) -> Connection:
        return Connection(nodes[target.urls.index(url)])

    with pytest.MonkeyPatch.context() as patch:
        for module in ("generator", "reader", "usage"):
            patch.setattr(f"mbi.bench.{module}.HttpConnection", connect)
        for name in ("HEALTH_INTERVAL_S", "POLL_INTERVAL_S", "GOSSIP_S_MAX"):
            patch.setattr(f"mbi.bench.generator.{name}", 0.002)
        patch.setattr("mbi.bench.generator.OUTAGE_S_MAX", math.inf)
        generator = Generator(
            target, SEARCH, load, stage, first_height=1, silent_nodes=target.urls[:silent]
        )
        is_running = True
        running = asyncio.create_task(generator.run(lambda: is_running))
        try:
            await until(lambda: load.sent >= IN_FLIGHT)
            yield generator.recording
        finally:
            is_running = False
            await running


@pytest.mark.parametrize("is_outage_seen", [True, False])
async def test_transactions_that_a_restart_lost_are_replaced(is_outage_seen: bool) -> None:
    node = Node()
    async with closed_loop(node):
        node.is_down = is_outage_seen
        await node.pass_checks()
        node.mempool = {-1: time.monotonic()}  # Another client keeps the mempool from being empty.
        node.is_down = False
        await until(lambda: len(node.mempool) == 1 + IN_FLIGHT)


@pytest.mark.parametrize("survivor", [0, 1])
async def test_one_node_takes_the_full_load_if_the_other_never_returns(survivor: int) -> None:
    nodes = [Node(), Node()]
    async with closed_loop(*nodes):
        for node in nodes:
            node.is_down = True
            await node.pass_checks()
        nodes[survivor].mempool.clear()
        nodes[survivor].is_down = False
        await until(lambda: len(nodes[survivor].mempool) == IN_FLIGHT)


async def test_pending_transactions_are_not_replaced_when_nodes_pause() -> None:
    first, second = Node(), Node()
    second.mempool = first.mempool
    async with closed_loop(first, second) as recording:
        for node in (first, second, first, second):
            node.is_down = not node.is_down
            await node.pass_checks()
        assert len(recording.sent_s) == IN_FLIGHT


async def test_slow_admission_and_a_late_block_do_not_raise_the_number_in_flight() -> None:
    node = Node()
    node.holds_submissions = True
    async with closed_loop(node) as recording:
        await node.pass_checks()
        node.holds_submissions = False
        await until(lambda: len(node.mempool) >= IN_FLIGHT)
        ids = [bytes([number]) for number in node.mempool]
        node.mempool.clear()
        node.height = 1
        await node.pass_checks()
        assert len(recording.sent_s) == IN_FLIGHT
        node.blocks["/v1/blocks/1/ids"] = msgpack.packb([1, 0, ids, []])
        await until(lambda: len(node.mempool) == IN_FLIGHT)


async def test_the_result_gives_the_time_at_which_the_load_started() -> None:
    before = datetime.now(UTC) - timedelta(milliseconds=1)  # The result omits microseconds.
    node = Node()
    async with closed_loop(node) as recording:
        await until(lambda: node.mempool)
        after = datetime.now(UTC)
    started = result_of(started=recording.started)["load_started"]
    assert started.endswith("+00:00")
    assert before <= datetime.fromisoformat(started) <= after


async def test_nothing_more_is_sent_while_no_node_responds() -> None:
    node = Node()
    node.is_down = True
    async with closed_loop(node) as recording:
        await node.pass_checks()
        assert len(recording.sent_s) == IN_FLIGHT


async def test_refused_transactions_are_sent_when_a_node_returns() -> None:
    node = Node()
    node.is_down = True
    async with closed_loop(node) as recording:
        await node.pass_checks()
        node.is_down = False
        await until(lambda: len(node.mempool) == IN_FLIGHT)
        assert node.mempool.keys() == recording.sent_s.keys()


async def test_transactions_that_a_silent_node_held_are_recorded() -> None:
    hanging, healthy = Node(), Node()
    hanging.holds_submissions = True
    async with closed_loop(hanging, healthy) as recording:
        await hanging.pass_checks()
        held = recording.due_s.keys() - healthy.mempool.keys()
        hanging.is_down = True
        await until(lambda: len(healthy.mempool) == IN_FLIGHT)
        assert held
        assert recording.sent_to_silent_node == dict.fromkeys(held, "http://node-0")


async def test_node_that_was_silent_in_the_previous_stage_is_not_waited_for_again() -> None:
    hanging, healthy = Node(), Node()
    hanging.holds_submissions = hanging.is_down = True
    async with closed_loop(hanging, healthy, silent=1) as recording:
        await hanging.pass_checks()
        assert (len(healthy.mempool), recording.sent_to_silent_node) == (IN_FLIGHT, {})
        hanging.is_down = False
        await until(lambda: not recording.silent_nodes)
        assert [event for _, event in recording.events] == ["http://node-0 responds again"]


async def test_requests_leave_a_hanging_node_when_another_one_returns() -> None:
    returning, hanging = Node(), Node()
    returning.is_down = True
    hanging.holds_submissions = True
    async with closed_loop(returning, hanging):
        hanging.is_down = True
        await hanging.pass_checks()
        returning.is_down = False
        await until(lambda: len(returning.mempool) == IN_FLIGHT)


async def run_open_loop(
    stage: Stage,
    node: Node,
    clock_s: Callable[[], float],
    *,
    is_interrupted: bool = False,
    outage_s_max: float = math.inf,
) -> Recording:
    """Run an open loop whose elapsed time is ``clock_s``."""
    target = make_target("http://node")
    load = Load(target, SEARCH, KEYS)
    load.ids = load.wires = [number.to_bytes(2) for number in range(stage.transactions)]
    with pytest.MonkeyPatch.context() as patch:
        for module in ("generator", "reader", "usage"):
            patch.setattr(f"mbi.bench.{module}.HttpConnection", lambda *_: Connection(node))
        patch.setattr(Generator, "elapsed_s", property(lambda _: clock_s()))
        patch.setattr("mbi.bench.generator.OUTAGE_S_MAX", outage_s_max)
        patch.setattr("mbi.bench.generator.POLL_INTERVAL_S", 0)
        for name in ("STALL_S", "DRAIN_TIMEOUT_S"):  # The node finalizes nothing.
            patch.setattr(f"mbi.bench.generator.{name}", -1)
        generator = Generator(target, SEARCH, load, stage, first_height=1)
        with suppress(Unreachable):
            await generator.run(lambda: not is_interrupted)
    return generator.recording


@pytest.mark.parametrize(
    ("rate", "duration_s", "request_s", "sent", "load_s"),
    [
        pytest.param(20, 2, 0.25, 28, 2, id="5 s after the duration"),
        pytest.param(10, 300, 0.5, 150, 75, id="60 s behind"),
        pytest.param(10, 2, 0.15, 20, 2, id="less far behind"),
    ],
)
async def test_a_fixed_rate_stops_when_it_is_too_late(
    rate: int, duration_s: int, request_s: float, sent: int, load_s: int
) -> None:
    stage = Stage.open_loop(rate, duration_s, batch=1)
    node = Node()
    recording = await run_open_loop(stage, node, lambda: len(node.mempool) * request_s)
    assert len(recording.due_s) == pytest.approx(sent, abs=1)
    assert len(recording.due_s) + len(recording.unsent_due_s) == stage.transactions
    assert recording.load_s == load_s
    assert recording.statistics(*recording.window_s)["offered_per_s"] == rate


@pytest.mark.parametrize(("interrupted_s", "has_unsent"), [(0.5, False), (30, True)])
async def test_an_interrupted_run_has_unsent_transactions_only_if_it_was_behind(
    interrupted_s: float, has_unsent: bool
) -> None:
    node = Node()
    node.holds_submissions = True
    stage = Stage.open_loop(10, 300, batch=1)
    recording = await run_open_loop(stage, node, lambda: interrupted_s, is_interrupted=True)
    assert bool(recording.unsent_due_s) is has_unsent
    assert all(due_s < interrupted_s for due_s in recording.unsent_due_s)


async def test_a_frozen_generator_that_aborts_counts_nothing_after_its_end_as_unsent() -> None:
    node = Node()
    stage = Stage.open_loop(10, 2, batch=1)
    recording = await run_open_loop(stage, node, lambda: 20 * len(node.mempool), outage_s_max=15)
    assert (recording.load_s, recording.unsent_due_s) == (0, [])


async def test_a_capacity_search_sends_its_light_load_however_late() -> None:
    stage = replace(Stage.open_loop(10, 2, batch=1), is_probe=True)
    node = Node()
    recording = await run_open_loop(stage, node, lambda: len(node.mempool))
    assert len(recording.due_s) == stage.transactions


@pytest.mark.parametrize("ends_the_stage", [False, True])
@pytest.mark.parametrize(
    ("monotonic_s", "wall_s", "pauses_s"),
    [
        pytest.param(8, 8, [8], id="stopped process"),
        pytest.param(0, 8, [8], id="suspended machine"),
        pytest.param(8, -60, [8], id="clock set back"),
        pytest.param(2, 2, [], id="short delay"),
    ],
)
async def test_a_pause_of_the_generator_is_recorded_only_during_its_stage(
    monkeypatch: pytest.MonkeyPatch,
    monotonic_s: int,
    wall_s: int,
    pauses_s: list[int],
    ends_the_stage: bool,
) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0, time=lambda: 0)
    monkeypatch.setattr("mbi.bench.generator.time", clock)

    async def sample_slowly(*_arguments: object) -> None:
        advance(100, 100)

    def advance(monotonic_s: int, wall_s: int) -> None:
        monotonic_s += clock.monotonic()
        wall_s += clock.time()
        clock.monotonic = lambda: monotonic_s
        clock.time = lambda: wall_s

    monkeypatch.setattr("mbi.bench.generator.sample_usage", sample_slowly)
    node = Node()
    async with closed_loop(node) as recording:
        advance(monotonic_s, wall_s)
        if not ends_the_stage:
            await node.pass_checks()
            advance(2, 2)
    assert recording.pauses_s == pauses_s


def test_a_pause_in_any_stage_is_a_warning_without_a_verdict() -> None:
    paused = replace(stage_with(), pauses_s=[3.0, 5.0])
    result = result_of_search(paused, stage_with(), replace(paused))
    assert result["verdict"] == "passed"
    earlier, reported = (warning for warning in result["warnings"] if "did not run" in warning)
    assert "for 8.0 s during an earlier stage" in earlier
    assert "for 8.0 s during the reported stage" in reported
