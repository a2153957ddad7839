"""Sends the benchmark load and records when each transaction is finalized.

In an *open loop*, requests follow a fixed schedule regardless of how the network responds. Latency
is measured from the scheduled time, when the request is *due*, even if the load generator sends it
late. A slow network therefore cannot hide its delays by slowing down the generator (an error known
as coordinated omission). In a *closed loop*, the generator keeps a fixed number of transactions in
flight.

Requests go to all nodes in round-robin order. Finality is observed on the first node.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, suppress
from http import HTTPStatus
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from mbi.bench.http import HttpConnection, HttpResponse
from mbi.bench.load import Load, Plan, Target, connect, prepare_load
from mbi.errors import MbiError, Unreachable
from mbi.localnet.network import NodeEntry
from mbi.localnet.processes import READY_TIMEOUT_S, process_of, start_node, wait_ready

CONNECTIONS_PER_NODE: Final = 16
"""Number of HTTP connections to each node. With more, requests would only queue in the node. With
fewer, the generator could be the bottleneck."""
POLL_INTERVAL_S: Final = 0.05
RECONNECT_DELAY_S: Final = 0.2
STALL_S: Final = 2.0
"""If no transaction is finalized for this long, the benchmark checks whether any are pending."""
DRAIN_TIMEOUT_S: Final = 30.0
"""If no transaction is finalized for this long, the benchmark stops waiting for the rest."""
PROGRESS_INTERVAL_S: Final = 5.0
DOWNTIME_S: Final = 5.0
"""Time before a killed validator is restarted, long enough for it to miss many blocks."""

_SUCCESS_STATUSES: Final = (HTTPStatus.OK.value, HTTPStatus.ACCEPTED.value)


class _BatchItem(Struct, gc=False):
    """The fields that the benchmark needs from one item of a batch response."""

    status: str
    code: str | None


_decode_batch_response: Final = msgspec.json.Decoder(dict[str, list[_BatchItem]]).decode
_decode_ids_response: Final = msgspec.msgpack.Decoder(tuple[int, int, list[bytes]]).decode


def decode_transaction_ids(body: bytes) -> list[bytes]:
    """Return the transaction ids in a response of ``/v1/blocks/HEIGHT/ids``."""
    _height, _time_ms, ids = _decode_ids_response(body)
    return ids


class ResourceUsage(NamedTuple):
    """A sample of a node's resource usage."""

    cpu_s: float
    """User and system CPU time since the process started."""
    rss_bytes: int
    disk_bytes: int


def sample_usage(node: NodeEntry) -> ResourceUsage | None:
    """Return the node's current resource usage, or None if it is not running."""
    process = process_of(node)
    if process is None:
        return None
    disk_bytes = 0
    for path in (node.home_path / "data").rglob("*"):
        with suppress(FileNotFoundError):  # compaction deletes files while the node runs
            disk_bytes += path.stat().st_size
    cpu_times = process.cpu_times()
    return ResourceUsage(
        cpu_s=cpu_times.user + cpu_times.system,
        rss_bytes=process.memory_info().rss,
        disk_bytes=disk_bytes,
    )


class Benchmark:
    """One benchmark run and its raw measurements.

    Transactions are identified by their number in the load. Times are ``time.monotonic`` values.

    Args:
        target: The network under test.
        plan: The parameters of the run.
        on_progress: Called with progress messages for the user.
    """

    def __init__(self, target: Target, plan: Plan, on_progress: Callable[[str], None]) -> None:
        self.target = target
        self.plan = plan
        self._on_progress = on_progress
        self.load = Load(
            schedule_s=[], ids=[], request_bodies=[], account_keys=[], initial_balance=0
        )
        self.initial_supply = 0
        """Total supply of the asset before the run."""
        self.first_height = 0
        """Height of the first block that can contain transactions of the load."""
        self.started_s = 0.0
        self.due_s: dict[int, float] = {}
        """Time at which each sent transaction was due, by transaction number."""
        self.accepted = 0
        """Number of transactions that a node accepted."""
        self.rejected: dict[int, str] = {}
        """Error code of each rejected transaction."""
        self.finalized_s: dict[int, float] = {}
        """Time at which each transaction was seen in a finalized block, by transaction number."""
        self.left_in_mempool = 0
        """Number of transactions that were still pending when the benchmark stopped waiting."""
        self.events: list[tuple[float, str]] = []
        """Times and descriptions of events to mark in the report, such as a killed validator."""
        self.lateness_s_max = 0.0
        """Longest delay of the generator itself, from a request's due time until it was sent."""
        self.usage: dict[str, tuple[ResourceUsage, ResourceUsage]] = {}
        """Resource usage before and after the run, for each node that ran without interruption."""
        self._wake_senders = asyncio.Event()
        """Set when the number of transactions in flight may have fallen, and when the load ends."""

    @property
    def in_flight(self) -> int:
        """Number of sent transactions that are neither rejected nor finalized."""
        return len(self.due_s) - len(self.rejected) - len(self.finalized_s)

    async def run(self) -> None:
        """Prepare and send the load, then wait until the network has processed it.

        Raises:
            MbiError: The accounts could not be funded, or a node failed or sent invalid data.
        """
        self._on_progress(f"funding {self.plan.accounts:,} accounts and signing transactions")
        self.initial_supply = await asyncio.to_thread(read_supply, self.target)
        self.load = await asyncio.to_thread(prepare_load, self.target, self.plan)
        status = await asyncio.to_thread(connect(self.target.urls[0]).get, "/v1/status")
        self.first_height = int(status["height"]) + 1
        usage_before = {node.name: sample_usage(node) for node in self.target.nodes}
        numbers_by_id = {tx_id: number for number, tx_id in enumerate(self.load.ids)}
        gc.freeze()  # keep the garbage collector from scanning the load during the measurement

        self.started_s = time.monotonic()
        loop = asyncio.get_running_loop()
        # In a closed loop, wake the waiting senders just after the run ends, so that they return.
        loop.call_later(self.plan.duration_s + POLL_INTERVAL_S, self._wake_senders.set)
        try:
            await _run_until_first_finishes(
                self._watch_blocks_forever(numbers_by_id),
                self._report_progress_forever(),
                self._send_load(),
            )
        except msgspec.DecodeError as error:
            raise Unreachable(f"a node sent a response that cannot be decoded: {error}") from error

        for node in self.target.nodes:
            before = usage_before[node.name]
            after = sample_usage(node)
            if before and after and node != self._node_to_kill:
                self.usage[node.name] = (before, after)

    @property
    def _node_to_kill(self) -> NodeEntry | None:
        return None if self.plan.kill_at_s is None else self.target.nodes[-1]

    async def _send_load(self) -> None:
        """Send all requests, then wait until their transactions are finalized."""
        node_count = len(self.target.urls)
        senders = []
        for node_index in range(node_count):
            # All connections to a node take their requests from one shared iterator.
            requests = iter(range(node_index, len(self.load.request_bodies), node_count))
            senders += [self._send(node_index, requests) for _ in range(CONNECTIONS_PER_NODE)]
        await asyncio.gather(self._kill_and_restart_validator(), *senders)
        is_closed_loop = self.plan.in_flight is not None
        if is_closed_loop and len(self.due_s) == len(self.load.ids):
            self._on_progress(
                "ran out of pre-signed transactions, so the result understates the network's "
                "throughput; use --rate to offer a higher load"
            )
        await self._drain()

    async def _report_progress_forever(self) -> None:
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL_S)
            elapsed_s = time.monotonic() - self.started_s
            self._on_progress(
                f"  after {elapsed_s:.0f} s: {len(self.finalized_s):,} finalized, "
                f"{self.in_flight:,} in flight"
            )

    async def _send(self, node_index: int, requests: Iterator[int]) -> None:
        """Send the requests with the given indexes to one node, one at a time."""
        urls = self.target.urls
        size = self.plan.request_size
        path = "/v1/transactions/batch" if size > 1 else "/v1/transactions"
        with (
            closing(HttpConnection(urls[node_index])) as primary,
            closing(HttpConnection(urls[(node_index + 1) % len(urls)])) as fallback,
        ):
            for index in requests:
                tx_numbers = range(index * size, min((index + 1) * size, len(self.load.ids)))
                due_s = await self._wait_until_due(tx_numbers)
                if due_s is None:
                    return
                self.due_s.update(dict.fromkeys(tx_numbers, due_s))
                self.lateness_s_max = max(self.lateness_s_max, time.monotonic() - due_s)
                # Retrying on the next node is safe, since a transaction is finalized at most once.
                for connection in (primary, fallback):
                    with suppress(Unreachable):
                        response = await connection.request(path, self.load.request_bodies[index])
                        self._record_response(tx_numbers, response)
                        is_closed_loop = self.plan.in_flight is not None
                        if is_closed_loop and response.retry_after_s:
                            await asyncio.sleep(response.retry_after_s)
                        break

    async def _wait_until_due(self, tx_numbers: range) -> float | None:
        """Wait until a request is due. Return its due time, or None if the run has ended."""
        if self.plan.in_flight is None:  # open loop
            due_s = self.started_s + self.load.schedule_s[tx_numbers[0]]
            delay_s = due_s - time.monotonic()
            if delay_s > 0:
                await asyncio.sleep(delay_s)
            return due_s
        end_s = self.started_s + self.plan.duration_s
        while (now_s := time.monotonic()) < end_s:
            if self.in_flight + len(tx_numbers) <= self.plan.in_flight:
                return now_s
            self._wake_senders.clear()
            await self._wake_senders.wait()
        return None

    def _record_response(self, tx_numbers: range, response: HttpResponse) -> None:
        """Record which transactions of a request were accepted and which were rejected."""
        rejected_before = len(self.rejected)
        if response.status not in _SUCCESS_STATUSES:
            code = str(msgspec.json.decode(response.body).get("code", f"http_{response.status}"))
            self.rejected.update(dict.fromkeys(tx_numbers, code))
        elif self.plan.request_size > 1:
            items = _decode_batch_response(response.body)["items"]
            for number, item in zip(tx_numbers, items, strict=True):
                if item.status == "rejected":
                    self.rejected[number] = str(item.code)
        newly_rejected = len(self.rejected) - rejected_before
        if newly_rejected:
            self._wake_senders.set()
        self.accepted += len(tx_numbers) - newly_rejected

    async def _watch_blocks_forever(self, numbers_by_id: dict[bytes, int]) -> None:
        """Long-poll the first node for blocks, and record when each transaction appears."""
        height = self.first_height
        with closing(HttpConnection(self.target.urls[0])) as connection:
            while True:
                try:
                    response = await connection.request(f"/v1/blocks/{height}/ids?timeout=10")
                except Unreachable:
                    await asyncio.sleep(RECONNECT_DELAY_S)
                    continue
                if response.status != HTTPStatus.OK:
                    await asyncio.sleep(POLL_INTERVAL_S)
                    continue
                seen_s = time.monotonic()
                self.finalized_s |= {
                    numbers_by_id[tx_id]: seen_s
                    for tx_id in decode_transaction_ids(response.body)
                    if tx_id in numbers_by_id
                }
                self._wake_senders.set()
                height += 1

    async def _kill_and_restart_validator(self) -> None:
        """Kill a validator at the planned time, if there is one, and restart it later."""
        node = self._node_to_kill
        if node is None or self.plan.kill_at_s is None:
            return
        await asyncio.sleep(self.plan.kill_at_s)
        self.target.children[node.name].kill()
        self.events.append((time.monotonic(), f"{node.name} killed"))
        await asyncio.to_thread(self.target.children[node.name].wait)
        await asyncio.sleep(DOWNTIME_S)
        self.target.children[node.name] = start_node(node, exit_with_parent=True)
        await asyncio.to_thread(wait_ready, [node], READY_TIMEOUT_S)
        self.events.append((time.monotonic(), f"{node.name} recovered"))

    async def _drain(self) -> None:
        """Wait until no transaction is in flight, the mempools are empty, or the chain stalls."""
        last_progress_s = time.monotonic()
        finalized_count = len(self.finalized_s)
        while self.in_flight:
            if len(self.finalized_s) > finalized_count:
                last_progress_s = time.monotonic()
                finalized_count = len(self.finalized_s)
            stalled_s = time.monotonic() - last_progress_s
            if stalled_s > STALL_S:
                self.left_in_mempool = await asyncio.to_thread(self._largest_mempool_size)
                if not self.left_in_mempool or stalled_s > DRAIN_TIMEOUT_S:
                    return
            await asyncio.sleep(POLL_INTERVAL_S)

    def _largest_mempool_size(self) -> int:
        """Return the largest number of pending transactions on any node."""
        try:
            mempools = [connect(url).get("/v1/mempool") for url in self.target.urls]
        except MbiError:
            return 1  # a node that does not respond may still have pending transactions
        return max(int(mempool["transactions"]) for mempool in mempools)


def read_supply(target: Target) -> int:
    """Return the total supply of the benchmark's asset, in minor units."""
    response = connect(target.urls[0]).get(f"/v1/assets/{target.asset}")
    return int(response["asset"]["supply"])


async def _run_until_first_finishes(*coroutines: Coroutine[Any, Any, None]) -> None:
    """Run the coroutines concurrently until one finishes, then cancel the others.

    Unlike a ``TaskGroup``, this raises an exception without wrapping it in an ``ExceptionGroup``.
    """
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    for task in done:
        task.result()
