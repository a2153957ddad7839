"""The load generator, which sends one stage of the load and records each transaction's outcome.

A *stage* is a period of uninterrupted load. Its transactions are already signed, and are identified
by their *numbers*, which count from the start of the run. All times are seconds from the start of
the stage.

In an *open loop*, requests follow a fixed schedule regardless of how the network responds. Latency
is measured from the scheduled time, when the request is *due*, even if the load generator sends it
late. A slow network therefore cannot hide its delays by slowing down the generator (an error known
as coordinated omission). If the generator falls too far behind, it leaves the rest *unsent*. In a
*closed loop*, the generator keeps a fixed number of transactions in flight.

Requests are spread over all nodes that respond. The generator learns the outcomes from the
blocks that :mod:`mbi.bench.reader` delivers.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable
from contextlib import closing, suppress
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from ledger.values import format_address
from mbi.bench.http import RETRY_DELAY_S, HttpConnection, HttpResponse
from mbi.bench.load import (
    CONNECTIONS_PER_NODE,
    LATENCY_LIMIT_S,
    PAYMENTS_PER_READ,
    VALIDITY_S,
    WORKLOADS,
    Load,
    Plan,
    Stage,
)
from mbi.bench.reader import BlockIds, BlockReader
from mbi.bench.recording import BlockWait, Recording, percentiles
from mbi.bench.target import Target
from mbi.bench.usage import sample_usage
from mbi.errors import Unreachable
from mbi.sdk.steps import JSON, MSGPACK
from mbi.sdk.urls import NodeUrl

POLL_INTERVAL_S: Final = 0.05
HEALTH_INTERVAL_S: Final = 0.5
HEALTH_TIMEOUT_S: Final = 3.0
"""A node that takes longer than this to report its status gets no load until it recovers."""
OUTAGE_S_MAX: Final = 15.0
"""If no node responds for this long, the run is aborted, because nothing can be measured."""
OVERTIME_S_MAX: Final = 5.0
"""A fixed rate sends nothing later than this after its duration."""
SCHEDULE_LAG_S_MAX: Final = VALIDITY_S / 2
"""A fixed rate stops once it is this far behind its schedule, before its transactions expire. The
other half of their validity allows for a late start of the stage."""
STALL_S: Final = 2.0
"""If no transaction is finalized for this long, the benchmark checks whether any are pending."""
DRAIN_TIMEOUT_S: Final = 30.0
"""If no transaction is finalized for this long, the benchmark stops waiting for the rest."""
PAUSE_S_MIN: Final = 3.0
"""If the load generator does not run for this long, it was paused, and not merely kept busy."""
GOSSIP_S_MAX: Final = 1.0
"""Time allowed for an admitted transaction to reach the mempools of the other nodes."""
PROOF_AGE_BLOCKS: Final = 8
"""Proofs are requested for transactions that are about this many blocks old, because a transaction
can be proven only after a later block is final."""
READ_KINDS: Final = ("account", "statement", "proof")
"""The read requests that a workload with reads sends in rotation."""

_SUCCESS_STATUSES: Final = (HTTPStatus.OK.value, HTTPStatus.ACCEPTED.value)


class _Outcome(Struct, gc=False):
    """The fields that the benchmark needs from a node's response about one transaction."""

    status: str
    code: str | None = None


class _Batch(Struct):
    items: list[_Outcome]


class _Problem(Struct):
    code: str


class _Status(Struct):
    height: int
    network_height: int


class _Mempool(Struct):
    transactions: int
    oldest_age_ms: int | None


class _Submission(Struct, gc=False):
    """The attempts to submit one request's transactions."""

    url: NodeUrl
    """The node that was tried last."""
    ended_s: float = math.inf
    """Time at which the last attempt ended. It is infinite until then."""


class _Reply(NamedTuple):
    """The meaning of the response to a submission."""

    rejections: dict[int, str]
    """The error codes of the transactions that were not admitted, by transaction number."""
    error: str | None = None
    """Set if no node responded. A node may have admitted the transactions nevertheless."""
    should_try_next: bool = False
    """Whether to send the same request to the next node."""
    retry_after_s: float = 0
    """How long a closed loop pauses before it sends its next request."""


_NO_RESPONSE: Final = _Reply(
    rejections={}, error="no_response", should_try_next=True, retry_after_s=RETRY_DELAY_S
)

_decode_outcome: Final = msgspec.json.Decoder(_Outcome).decode
_decode_batch: Final = msgspec.json.Decoder(_Batch).decode


class Generator:
    """Sends the load of one stage.

    Args:
        target: The network under test.
        plan: The parameters of the run.
        load: The signed transactions.
        stage: The load to send.
        first_height: The first block that can contain transactions of this stage.
        silent_nodes: The nodes that did not respond at the end of the previous stage. They get no
            load until they respond again, so that not every stage waits for them.
    """

    def __init__(
        self,
        target: Target,
        plan: Plan,
        load: Load,
        stage: Stage,
        first_height: int,
        *,
        silent_nodes: Collection[NodeUrl] = (),
    ) -> None:
        self.recording = Recording(
            stage, round_trips_s=target.round_trips_s, silent_nodes=set(silent_nodes)
        )
        self._target = target
        self._plan = plan
        self._load = load
        self._stage = stage
        self._numbers = range(load.sent, load.sent + stage.transactions)
        self._numbers_by_id = {load.ids[number]: number for number in self._numbers}
        self._next_number = load.sent
        self._has_given_up = False
        """Whether a fixed rate has fallen so far behind that it sends nothing more."""
        self._in_flight: dict[int, _Submission] = {}
        """The submission of each transaction, as long as its outcome is awaited."""
        self._has_room = asyncio.Event()
        """Set when the number of transactions in flight may have fallen, and when the load ends."""
        self._connections: dict[NodeUrl, list[HttpConnection]] = {url: [] for url in target.urls}
        self._unavailable: set[NodeUrl] = set(silent_nodes)
        responding_first = sorted(target.urls, key=lambda url: url in silent_nodes)
        self._reader = BlockReader(responding_first, first_height, self._record_block)
        self._provable: deque[tuple[bytes, int]] = deque(maxlen=PROOF_AGE_BLOCKS)
        """The id and the height of one transaction from each recent block."""
        self._started_s = time.monotonic()
        self._last_response_s = 0.0
        """The last time at which any node responded to a health check or delivered a block."""
        self._last_tick_s = 0.0
        """The last time at which the generator is known to have run."""
        self._last_tick_wall_s = 0.0
        """The same moment on the wall clock."""

    @property
    def elapsed_s(self) -> float:
        """Time since the start of the load."""
        return time.monotonic() - self._started_s

    async def run(self, on_tick: Callable[[], bool]) -> None:
        """Send the load, and wait until the network has processed it.

        Args:
            on_tick: Called several times a second. The stage ends at once if it returns False.

        Raises:
            Unreachable: No node responds any more. The recording is valid up to that time.
        """
        silent_nodes = self.recording.silent_nodes
        usage_before = await sample_usage(self._target, silent_nodes)
        self._started_s = time.monotonic()
        self._last_tick_wall_s = time.time()
        self.recording.started = datetime.fromtimestamp(self._last_tick_wall_s, UTC)
        self.recording.load_s = self._stage.duration_s
        is_closed_loop = self._stage.concurrency is not None
        try:
            await _run_until_first_finishes(
                self._send_load(),
                self._supervise(on_tick),
                self._reader.run(),
                *map(self._check_health_forever, self._target.urls),
                *map(self._release_lost_forever, self._target.urls if is_closed_loop else ()),
            )
        finally:
            self._check_for_pause()  # After a pause, the stage can end before the next tick.
            for url in self._target.urls:
                self._close_connections(url)
            self._record_unsent()
            self.recording.reader_lag_s = percentiles(self._reader.lags_s)["p90"] or 0.0
            self.recording.usage = (usage_before, await sample_usage(self._target, silent_nodes))

    def _end_load_at(self, time_s: float) -> None:
        self.recording.load_s = min(self.recording.load_s, time_s)
        self._has_room.set()

    def _record_unsent(self) -> None:
        """Record when the transactions that a fixed rate did not send were due."""
        stage = self._stage
        if not stage.is_fixed_rate:
            return
        # A transaction is due together with the first one of its request.
        unsent_due_s = [
            stage.due_s(index - index % stage.request_size)
            for index, number in enumerate(self._numbers)
            if number not in self.recording.due_s
        ]
        load_s = self.recording.load_s
        overdue_s = [due_s for due_s in unsent_due_s if due_s < load_s]
        if not overdue_s:
            return  # Everything that was due before the load ended was sent.
        if self._has_given_up:
            self.recording.unsent_due_s = unsent_due_s
        elif overdue_s[0] < load_s - LATENCY_LIMIT_S:
            self.recording.unsent_due_s = overdue_s  # It was interrupted or aborted while behind.

    async def _supervise(self, on_tick: Callable[[], bool]) -> None:
        """Call ``on_tick`` until it returns False, and abort the stage if all nodes are down."""
        while on_tick():
            self._check_for_pause()
            if self.elapsed_s - self._last_response_s > OUTAGE_S_MAX:
                self._end_load_at(self._last_response_s)
                raise Unreachable(f"no node has responded for {OUTAGE_S_MAX:g} s")
            if self.elapsed_s >= self.recording.load_s:
                self._has_room.set()  # Let the waiting senders return.
            await asyncio.sleep(POLL_INTERVAL_S)
        self._end_load_at(self.elapsed_s)

    def _check_for_pause(self) -> None:
        """Record a pause if the previous check was too long ago."""
        now_s = self.elapsed_s
        wall_s = time.time()
        # The monotonic clock stops while the machine is suspended, but the wall clock does not.
        gap_s = max(now_s - self._last_tick_s, wall_s - self._last_tick_wall_s)
        if gap_s >= PAUSE_S_MIN:
            self.recording.pauses_s.append(gap_s)
        self._last_tick_s = now_s
        self._last_tick_wall_s = wall_s

    # --- Sending ----------------------------------------------------------------------------------

    async def _send_load(self) -> None:
        urls = self._target.urls
        senders = [
            self._send(index % len(urls)) for index in range(CONNECTIONS_PER_NODE * len(urls))
        ]
        await asyncio.gather(*senders)
        # An open loop sends its last request before the stage ends. Keep observing until the end.
        await asyncio.sleep(self.recording.load_s - self.elapsed_s)
        await self._drain()

    async def _send(self, node_index: int) -> None:
        """Send one request at a time to the node with this index, failing over to the next ones."""
        urls = self._target.urls[node_index:] + self._target.urls[:node_index]
        connections = {url: HttpConnection(url) for url in urls}
        for url, connection in connections.items():
            self._connections[url].append(connection)
        with suppress(OSError):  # Otherwise the handshake would count as a payment's latency.
            await connections[urls[0]].open()
        has_reads = WORKLOADS[self._plan.workload].has_reads
        while numbers := await self._next_request():
            reply = await self._submit(numbers, connections)
            if has_reads:
                await self._read_after(numbers, connections)
            if self._stage.concurrency is not None and reply.retry_after_s:
                remaining_s = self.recording.load_s - self.elapsed_s
                await asyncio.sleep(min(reply.retry_after_s, remaining_s))

    async def _next_request(self) -> range:
        """Wait until a request is due, and return its transaction numbers, or none at the end."""
        concurrency = self._stage.concurrency
        if concurrency is not None and not await self._wait_for_room(concurrency):
            return range(0)
        stop = min(self._next_number + self._stage.request_size, self._numbers.stop)
        numbers = range(self._next_number, stop)
        self._next_number = stop
        if not numbers:
            if concurrency is not None:  # The closed loop has run out of signed transactions.
                self._end_load_at(self.elapsed_s)
            return numbers
        due_s = self.elapsed_s
        if concurrency is None:
            due_s = self._stage.due_s(numbers.start - self._numbers.start)
            if due_s > self.elapsed_s:
                await asyncio.sleep(due_s - self.elapsed_s)
            if self._stage.is_fixed_rate and self._give_up_if_late(due_s):
                return range(0)
        self.recording.due_s.update(dict.fromkeys(numbers, due_s))
        self.recording.last_sent_s = self.elapsed_s
        self.recording.sent_s.update(dict.fromkeys(numbers, self.recording.last_sent_s))
        self._load.sent = max(self._load.sent, stop)
        return numbers

    def _give_up_if_late(self, due_s: float) -> bool:
        """End the load if a request with this due time is too late. Return whether it has ended."""
        deadline_s = min(due_s + SCHEDULE_LAG_S_MAX, self._stage.duration_s + OVERTIME_S_MAX)
        if self.elapsed_s > deadline_s:
            self._has_given_up = True
            self._end_load_at(math.floor(self.elapsed_s))
        return self._has_given_up

    async def _wait_for_room(self, concurrency: int) -> bool:
        """Wait until a closed loop may send another request. Return False if it has ended."""
        while self.elapsed_s < self.recording.load_s:
            if len(self._in_flight) + self._stage.request_size <= concurrency:
                return True
            self.recording.has_reached_concurrency = True
            self._has_room.clear()
            await self._has_room.wait()
        return False

    async def _wait_for_node(self) -> bool:
        """Wait until any node is available. Return False if the load has ended."""
        while self.elapsed_s < self.recording.load_s:
            if len(self._unavailable) < len(self._target.urls):
                return True
            await asyncio.sleep(POLL_INTERVAL_S)
        return False

    def _available(self, connections: dict[NodeUrl, HttpConnection]) -> list[NodeUrl]:
        """Return the available nodes in order of preference, or all nodes if none is available."""
        return [url for url in connections if url not in self._unavailable] or list(connections)

    async def _submit(self, numbers: range, connections: dict[NodeUrl, HttpConnection]) -> _Reply:
        """Submit transactions, trying one node after another. A duplicate is never executed."""
        wires = self._load.wires[numbers.start : numbers.stop]
        is_batch = self._stage.request_size > 1
        if is_batch:
            request = ("/v1/transactions/batch", msgspec.msgpack.encode(wires), MSGPACK)
        else:
            request = ("/v1/transactions", b'{"tx":"%s"}' % wires[0].hex().encode(), JSON)
        # A node whose response was lost may have admitted the transactions. A later rejection by
        # another node then proves nothing, so it is not recorded.
        may_be_admitted = False
        reply = _NO_RESPONSE
        urls = self._available(connections)
        submission = _Submission(url=urls[0])
        self._in_flight.update(dict.fromkeys(numbers, submission))
        # Only one repetition, so that a request that always fails cannot block a closed loop.
        may_repeat = self._stage.concurrency is not None
        while urls:
            url = urls.pop(0)
            submission.url = url
            try:
                response = await connections[url].request(*request)
                reply = _interpret(response, numbers, is_batch=is_batch)
            except Unreachable:
                reply = _NO_RESPONSE
            if reply.error:
                self.recording.request_errors[reply.error] += 1
                may_be_admitted = True
            if not reply.should_try_next:
                break
            self._unavailable.add(url)
            if may_repeat and not urls and await self._wait_for_node():
                urls = self._available(connections)
                may_repeat = False
        submission.ended_s = self.elapsed_s
        if not may_be_admitted:
            self.recording.rejected.update(reply.rejections)
            self._release(reply.rejections)
        return reply

    def _release(self, numbers: Iterable[int]) -> None:
        """Stop counting these transactions as in flight."""
        for number in numbers:
            self._in_flight.pop(number, None)
            self._has_room.set()

    async def _read_after(self, numbers: range, connections: dict[NodeUrl, HttpConnection]) -> None:
        """Send the read requests that accompany these transactions, one at a time."""
        for number in numbers:
            read_number, remainder = divmod(number, PAYMENTS_PER_READ)
            if remainder:
                continue
            kind = READ_KINDS[read_number % len(READ_KINDS)]
            path = self._read_path(kind, read_number // len(READ_KINDS))
            if path is None:
                continue
            connection = connections[self._available(connections)[0]]
            media_type = MSGPACK if kind == "proof" else JSON
            sent_s = self.elapsed_s
            try:
                response = await connection.request(path, media_type=media_type)
            except Unreachable:
                self.recording.read_errors["no_response"] += 1
                continue
            is_html = response.body.startswith(b"<")  # A proxy's error page can have status 200.
            if response.status == HTTPStatus.OK and not is_html:
                self.recording.read_latencies_ms[kind].append((self.elapsed_s - sent_s) * 1000)
            else:
                self.recording.read_errors[_problem_code(response) or _http_code(response)] += 1

    def _read_path(self, kind: str, round_number: int) -> str | None:
        """Return the path of a read request, or None if there is nothing to prove yet."""
        if kind == "proof":
            if not self._provable:
                return None
            transaction_id, height = self._provable[0]
            return f"/v1/transactions/{transaction_id.hex()}/proof?min_height={height}"
        address = format_address(self._load.addresses[round_number % self._plan.accounts])
        suffix = "/statement" if kind == "statement" else ""
        return f"/v1/accounts/{address}{suffix}"

    # --- Observing --------------------------------------------------------------------------------

    def _record_block(self, block: BlockIds) -> None:
        seen_s = self.elapsed_s
        failures = dict(block.failures)
        succeeded_s = self.recording.succeeded_s
        last_sent_id = None
        for index, transaction_id in enumerate(block.ids):
            number = self._numbers_by_id.get(transaction_id)
            if number is None:
                continue
            last_sent_id = transaction_id
            self._in_flight.pop(number, None)
            if index in failures:
                self.recording.failed[number] = failures[index]
            else:
                succeeded_s[number] = seen_s
        if last_sent_id is not None:
            self._provable.append((last_sent_id, block.height))
        self._last_response_s = seen_s
        self._has_room.set()

    async def _check_health_forever(self, url: NodeUrl) -> None:
        """Keep the load away from a node while it is down or hangs."""
        silent_nodes = self.recording.silent_nodes
        with closing(HttpConnection(url, HEALTH_TIMEOUT_S)) as connection:
            while True:
                await asyncio.sleep(HEALTH_INTERVAL_S)
                is_responding = await self._read_status(url, connection)
                was_responding = url not in silent_nodes
                if is_responding:
                    silent_nodes.discard(url)
                    self._unavailable.discard(url)
                    self._last_response_s = self.elapsed_s
                else:
                    silent_nodes.add(url)
                    self._unavailable.add(url)
                    self._record_held_by(url)
                    self._abandon(url)
                if is_responding != was_responding:
                    change = "responds again" if is_responding else "stopped responding"
                    event = f"{self._target.node_name(url)} {change}"
                    self.recording.events.append((self.elapsed_s, event))

    def _record_held_by(self, url: NodeUrl) -> None:
        """Record which transactions in flight were sent to a node that does not respond."""
        name = self._target.node_name(url)
        for number, submission in self._in_flight.items():
            if submission.url == url:
                self.recording.sent_to_silent_node.setdefault(number, name)

    async def _read_status(self, url: NodeUrl, connection: HttpConnection) -> bool:
        """Return whether a node responds. A rate limit is a response, but an error page is not."""
        asked_s = self.elapsed_s
        try:
            response = await connection.request("/v1/status")
            if response.status != HTTPStatus.TOO_MANY_REQUESTS:
                status = msgspec.json.decode(response.body, type=_Status)
                self._reader.on_status(url, status.height)
                await self._record_block_wait(connection, status.network_height, asked_s)
        except Unreachable, msgspec.DecodeError:
            return False
        return True

    async def _record_block_wait(
        self, connection: HttpConnection, height: int, asked_s: float
    ) -> None:
        """Start or lengthen the wait for the block after ``height``, which a node has reported.

        Only the nodes' responses count, so neither a late reader nor a lost transaction can make
        a stall appear. ``asked_s`` is the last time at which the height was certainly current.
        """
        if height < self._reader.known_height:
            return  # This node is behind.
        self.recording.height_seen_s.setdefault(height, self.elapsed_s)
        waits = self.recording.block_waits
        if wait := waits.get(height):
            wait.length_s = max(wait.length_s, asked_s - wait.start_s)
        elif await _read_mempool_size(connection):
            waits.setdefault(height, BlockWait(start_s=self.elapsed_s))

    def _abandon(self, url: NodeUrl) -> None:
        """Stop waiting for a failed node, so that it does not hold up the load on the others."""
        if len(self._unavailable) == len(self._target.urls):
            return  # No other node could take over the load.
        self._close_connections(url)

    async def _release_lost_forever(self, url: NodeUrl) -> None:
        """Keep lost transactions from blocking a closed loop."""
        with closing(HttpConnection(url, HEALTH_TIMEOUT_S)) as connection:
            while True:
                await asyncio.sleep(HEALTH_INTERVAL_S)
                with suppress(Unreachable, msgspec.DecodeError):
                    self._release(await self._find_lost(url, connection))

    async def _find_lost(self, url: NodeUrl, connection: HttpConnection) -> list[int]:
        """Return the transactions in flight that are in neither this node's mempool nor a block.

        This covers those that were sent to this node or to an unavailable one. The health checks
        cannot tell: a paused node keeps its mempool, and a node can restart between two checks.
        """
        asked_s = self.elapsed_s
        response = await connection.request("/v1/mempool")
        mempool = msgspec.json.decode(response.body, type=_Mempool)
        oldest_pending_s = asked_s - (mempool.oldest_age_ms or 0) / 1000
        urls = self._unavailable | {url}
        missing = [
            number
            for number, submission in self._in_flight.items()
            if submission.ended_s + GOSSIP_S_MAX < oldest_pending_s and submission.url in urls
        ]
        if missing:  # They may be in final blocks that the reader has not delivered yet.
            response = await connection.request("/v1/status")
            status = msgspec.json.decode(response.body, type=_Status)
            while not self._reader.has_read(status.network_height):  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL_S)
        return [number for number in missing if number in self._in_flight]

    def _close_connections(self, url: NodeUrl) -> None:
        for connection in self._connections[url]:
            connection.close()

    async def _drain(self) -> None:
        """Wait until all outcomes are known, the mempools are empty, or the chain stalls."""
        recording = self.recording
        last_progress_s = self.elapsed_s
        last_undecided = 0
        while True:
            decided = len(recording.succeeded_s) + len(recording.failed) + len(recording.rejected)
            undecided = len(recording.due_s) - decided
            if undecided <= 0:
                return
            if undecided != last_undecided:
                last_progress_s = self.elapsed_s
                last_undecided = undecided
            stalled_s = self.elapsed_s - last_progress_s
            if stalled_s > STALL_S:
                pending = await self._largest_mempool_size(default=undecided)
                are_lost = not pending and not self._reader.has_unread_blocks
                if are_lost or stalled_s > DRAIN_TIMEOUT_S:
                    recording.left_in_mempool = min(pending, undecided)
                    return
                await asyncio.sleep(RETRY_DELAY_S)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _largest_mempool_size(self, default: int) -> int:
        """Return the most pending transactions on any node, or ``default`` if none responds."""
        sizes = []
        for url in self._target.urls:
            if url in self.recording.silent_nodes:
                continue
            with closing(HttpConnection(url, HEALTH_TIMEOUT_S)) as connection:
                size = await _read_mempool_size(connection)
                if size is not None:
                    sizes.append(size)
                    # The reader must know of the blocks that have emptied this mempool.
                    await self._read_status(url, connection)
        return max(sizes, default=default)


async def _read_mempool_size(connection: HttpConnection) -> int | None:
    """Return the number of a node's pending transactions, or None if the node does not say."""
    try:
        response = await connection.request("/v1/mempool")
        return msgspec.json.decode(response.body, type=_Mempool).transactions
    except Unreachable, msgspec.DecodeError:
        return None


def _interpret(response: HttpResponse, numbers: range, *, is_batch: bool) -> _Reply:
    """Interpret the response to a submission, which may come from a proxy instead of a node."""
    if response.status in _SUCCESS_STATUSES:
        with suppress(msgspec.DecodeError, ValueError):
            body = response.body
            outcomes = _decode_batch(body).items if is_batch else [_decode_outcome(body)]
            rejections = {
                number: str(outcome.code)
                for number, outcome in zip(numbers, outcomes, strict=True)
                if outcome.status == "rejected"
            }
            return _Reply(rejections, retry_after_s=response.retry_after_s)
    code = _problem_code(response)
    retry_after_s = response.retry_after_s or RETRY_DELAY_S
    is_client_error = HTTPStatus.BAD_REQUEST <= response.status < HTTPStatus.INTERNAL_SERVER_ERROR
    # A 503 with a code comes from the node itself, so the transactions were certainly not admitted.
    is_unavailable_node = code and response.status == HTTPStatus.SERVICE_UNAVAILABLE
    if is_client_error or is_unavailable_node:
        rejections = dict.fromkeys(numbers, code or _http_code(response))
        return _Reply(rejections, should_try_next=code == "not_ready", retry_after_s=retry_after_s)
    # A proxy responds with 502 or 504 when it has lost the node, perhaps after the node has acted.
    error = code or _http_code(response)
    return _Reply({}, error, should_try_next=True, retry_after_s=retry_after_s)


def _problem_code(response: HttpResponse) -> str | None:
    """Return the code of a node's error response, or None if the response is something else."""
    try:
        return msgspec.json.decode(response.body, type=_Problem).code
    except msgspec.DecodeError, ValueError:
        return None


def _http_code(response: HttpResponse) -> str:
    """Return an error code for a response that has none, such as a proxy's error page."""
    return f"http_{response.status}"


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
        task.result()  # This raises the task's exception, if it has one.
