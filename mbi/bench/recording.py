"""The raw measurements of one stage of a benchmark, and the statistics that follow from them.

A *stage* is a period of uninterrupted load. Its statistics are computed for a chosen period:

* Throughput is the number of transactions that were seen in a finalized block during the period
  and had *succeeded*, divided by the period's full length. The length includes any stalls.
* Latency is the time from when a transaction was *due* (scheduled to be sent) until it was seen in
  a finalized block. The statistics cover the successful transactions that were due in the period.
  They are withheld for all periods if the stage has unsent transactions, which would have waited
  longest.

The exception is a fixed rate with which the network kept up. Its throughput counts the successful
transactions that were *due* in the period. Otherwise a block that came just before or after an edge
of the period would look like lost payments, or like more payments than were sent.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import pairwise
from statistics import median_low
from typing import Any, Final

from mbi.bench.load import CONNECTIONS_PER_NODE, Stage
from mbi.bench.usage import Usage
from mbi.sdk.urls import NodeUrl

WARM_UP_S_MAX: Final = 5
REJECTED_SHARE_MAX: Final = 0.01
"""A network is overloaded if it rejects more than this share of the load for lack of capacity."""
RATE_LIMIT_CODES: Final = frozenset(
    {"rate_limited", "too_many_connections", "too_many_rejections", "http_429"}
)
OVERLOAD_CODES: Final = RATE_LIMIT_CODES | {"mempool_full", "sender_quota"}
"""Rejections that are the correct response to more load than a node can take."""
READER_LAG_S_MAX: Final = 0.5
"""The load generator is behind if it keeps reading blocks later than this."""
SENDING_LAG_S_MAX: Final = 0.1
"""An open loop is behind if it sends its last request later than this."""
CONNECTIONS_BUSY: Final = 0.75
"""The connections can limit the load if the distance alone takes this share of their time."""
STALL_S_MIN: Final = 3.0
"""The shortest wait for a block that can be a stall. One failed leader costs less than this."""
STALL_FACTOR: Final = 3
"""A stall also lasts for at least this multiple of the stage's usual time between blocks."""
PERCENTILES: Final = {"p50": 50, "p90": 90, "p99": 99, "max": 100}


@dataclass(slots=True)
class BlockWait:
    """A period during which a node had pending transactions and the chain's height did not change.

    It comes from the periodic health checks, so the true wait can be about a second longer.
    """

    start_s: float
    length_s: float = 0.0


@dataclass(slots=True)
class Recording:
    """The measurements of one stage.

    Times are seconds from the start of the stage, and the dictionaries are keyed by transaction
    number unless their description says otherwise.
    """

    stage: Stage
    load_s: float = 0.0
    """Duration of the load. It is less than the planned duration if the stage ended early."""
    started: datetime | None = None
    """The start of the stage on the wall clock, or None if its load has not begun."""
    due_s: dict[int, float] = field(default_factory=dict)
    """Time at which each sent transaction was due."""
    sent_s: dict[int, float] = field(default_factory=dict)
    """Time at which each transaction was actually sent, which is later if it had no connection."""
    unsent_due_s: list[float] = field(default_factory=list)
    """Due time of each transaction that was never sent, because a fixed rate fell behind."""
    succeeded_s: dict[int, float] = field(default_factory=dict)
    """Time at which each successful transaction was seen in a finalized block."""
    failed: dict[int, str] = field(default_factory=dict)
    """Error code of each transaction that is in a finalized block but had no effect."""
    rejected: dict[int, str] = field(default_factory=dict)
    """Error code of each transaction that certainly was not admitted."""
    request_errors: Counter[str] = field(default_factory=Counter)
    """Number of submission requests that no node responded to, by cause."""
    silent_nodes: set[NodeUrl] = field(default_factory=set)
    """The nodes that did not respond to their latest health check."""
    sent_to_silent_node: dict[int, str] = field(default_factory=dict)
    """The name of the node that held a transaction when that node failed a health check."""
    read_latencies_ms: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    """Response time of each successful read request, by kind of read."""
    read_errors: Counter[str] = field(default_factory=Counter)
    """Number of unsuccessful read requests, by error code."""
    left_in_mempool: int = 0
    """Number of transactions that were still pending when the benchmark stopped waiting."""
    events: list[tuple[float, str]] = field(default_factory=list)
    """Times and descriptions of events to mark in the report, such as a node's failure."""
    usage: tuple[Usage, Usage] | None = None
    """Resource usage before and after the stage."""
    has_reached_concurrency: bool = False
    """Whether a closed loop ever had its full number of transactions in flight. It does not if the
    nodes finalize transactions as fast as they answer the generator's requests."""
    is_interrupted: bool = False
    """Whether the user stopped the stage, so that the transactions in flight were not awaited."""
    round_trips_s: tuple[float, ...] = ()
    """The response time of each node before the load."""
    last_sent_s: float = 0.0
    """Time at which the last transaction was actually sent."""
    reader_lag_s: float = 0.0
    """How far the reading of blocks was behind the node's reports, for a tenth of the stage."""
    pauses_s: list[float] = field(default_factory=list)
    """Length of each period of several seconds in which the load generator did not run."""
    height_seen_s: dict[int, float] = field(default_factory=dict)
    """Time at which a health check first saw the chain at each height, by height."""
    block_waits: dict[int, BlockWait] = field(default_factory=dict)
    """The waits for the next block that the health checks saw, by the height of the chain."""

    @property
    def stalls(self) -> list[BlockWait]:
        """The waits for a block that took several seconds, and much longer than other blocks."""
        intervals_s = self._block_intervals_s()
        stalls = []
        for height, wait in self.block_waits.items():
            if wait.length_s < STALL_S_MIN:
                continue
            others_s = [length_s for other, length_s in intervals_s.items() if other != height]
            # At a low rate, up to half of the intervals are idle periods, so take the low median.
            if not others_s or wait.length_s >= STALL_FACTOR * median_low(others_s):
                stalls.append(wait)
        return stalls

    def _block_intervals_s(self) -> dict[int, float]:
        """Return the time per block from each polled height to the next one."""
        seen = sorted(self.height_seen_s.items())[1:]  # The first height began before the stage.
        intervals_s = {}
        for (height, start_s), (next_height, end_s) in pairwise(seen):
            length_s = end_s - start_s
            block_count = next_height - height
            wait = self.block_waits.get(height)
            if block_count > 1 and wait is not None and wait.length_s >= STALL_S_MIN:
                # The first block may have stalled, so only the others show the usual time.
                length_s -= wait.length_s
                block_count -= 1
            intervals_s[height] = length_s / block_count
        return intervals_s

    @property
    def is_reader_behind(self) -> bool:
        """Whether blocks were read so late that the figures understate the network."""
        return self.reader_lag_s > READER_LAG_S_MAX

    @property
    def has_run_out(self) -> bool:
        """Whether a closed loop ended early because it had sent all its signed transactions."""
        has_ended_early = self.load_s < self.stage.duration_s
        has_sent_all = len(self.due_s) == self.stage.transactions
        # An outage ends the load at the last response. Later requests only use up the transactions.
        is_outage = self.last_sent_s > self.load_s
        return bool(self.stage.concurrency) and has_ended_early and has_sent_all and not is_outage

    @property
    def requests_per_s_max(self) -> float:
        """The most requests that the connections could carry if the nodes responded at once."""
        return sum(CONNECTIONS_PER_NODE / round_trip_s for round_trip_s in self.round_trips_s)

    @property
    def lacks_connections(self) -> bool:
        """Whether requests had to wait for a connection, mainly because the nodes are far away.

        More connections would not help if the nodes did not keep up with what was sent.
        """
        if not self.round_trips_s:
            return False
        stage = self.stage
        if stage.concurrency is None:
            # A request that finds a free connection is sent before the load ends.
            has_sent_late = self.last_sent_s > self.load_s + SENDING_LAG_S_MAX
            could_send_more = has_sent_late or bool(self.unsent_due_s)
        elif self.read_latencies_ms:
            could_send_more = True  # Reads occupy the connections, whatever the number in flight.
        else:
            connection_count = CONNECTIONS_PER_NODE * len(self.round_trips_s)
            could_send_more = stage.concurrency // stage.request_size > connection_count
        requests = len(self.due_s) // stage.request_size
        requests += sum(map(len, self.read_latencies_ms.values()))
        requests_per_s = per_second(requests, self.sending_s)
        if not could_send_more or requests_per_s < CONNECTIONS_BUSY * self.requests_per_s_max:
            return False
        # Judge the nodes without the time for which the transactions waited for a connection.
        as_sent = replace(self, due_s=self.sent_s, unsent_due_s=[], load_s=self.sending_s)
        return not self.stalls and as_sent.describe_overload() is None

    @property
    def unknown(self) -> int:
        """Number of sent transactions that were neither rejected nor seen in a block."""
        known = self.succeeded_s.keys() | self.failed.keys() | self.rejected.keys()
        return len(self.due_s) - len(known)

    @property
    def sending_s(self) -> float:
        """Time until the load had ended and the last transaction was sent."""
        return max(self.load_s, self.last_sent_s)

    @property
    def busy_s(self) -> float:
        """Time until the load had ended and the last successful transaction was seen."""
        return max(self.load_s, max(self.succeeded_s.values(), default=0.0))

    @property
    def window_s(self) -> tuple[float, float]:
        """The *measurement window*: the load without its warm-up.

        A probe lasts for only a few blocks, so it is measured until its last success instead.
        """
        if self.stage.is_probe:
            return 0.0, math.nextafter(self.busy_s, math.inf)  # A period excludes its end.
        return warm_up_s(self.load_s), self.load_s

    @property
    def has_kept_up_with_rate(self) -> bool:
        """Whether this is a fixed rate that ran to its end without an overload."""
        is_complete = self.load_s == self.stage.duration_s and not self.is_interrupted
        return self.stage.is_fixed_rate and is_complete and self.describe_overload() is None

    def count_rejections(self, codes: frozenset[str]) -> int:
        """Return the number of transactions that were rejected with one of these codes."""
        return sum(code in codes for code in self.rejected.values())

    def describe_generator_limit(self) -> str | None:
        """Return the sign that the figures measure the load generator, or None."""
        if self.has_run_out and not self.stage.is_probe:
            return (
                f"the load generator ran out of signed transactions after {self.load_s:.1f} of "
                f"{self.stage.duration_s} s, so the figures cover only that period"
            )
        if self.count_rejections(OVERLOAD_CODES) > REJECTED_SHARE_MAX * len(self.due_s):
            return None  # The nodes did not even take the load that was sent.
        signs = []
        if self.is_reader_behind:
            signs.append(f"fell at least {self.reader_lag_s:.1f} s behind in reading the blocks")
        if self.lacks_connections:
            signs.append(
                f"can send only {self.requests_per_s_max:,.0f} requests a second from here"
            )
        return f"the load generator {' and '.join(signs)}" if signs else None

    def describe_overload(self) -> str | None:
        """Return the sign that the nodes or the load generator did not keep up, or None."""
        rejected = self.count_rejections(OVERLOAD_CODES)
        if rejected > REJECTED_SHARE_MAX * len(self.due_s):
            return f"the nodes rejected {rejected / len(self.due_s):.0%} of the load"
        limit_s = self.stage.latency_limit_s + max(self.round_trips_s, default=0.0)
        # The unsent transactions could only have raised the median of the others.
        median_ms = percentiles(self._latencies_ms(self._due_in(*self.window_s)))["p50"]
        if median_ms is not None and median_ms > limit_s * 1000:
            return f"the median latency was above {limit_s:.3g} s"
        backlog_s = self.busy_s - self.load_s
        if self.stage.rate is not None and backlog_s > limit_s:
            return f"the last success was seen {backlog_s:.1f} s after the load should have ended"
        if self.unsent_due_s:
            return "the load generator fell too far behind its schedule to send the whole load"
        return None

    def statistics(self, start_s: float, end_s: float) -> dict[str, Any]:
        """Return the offered load, the throughput and the latency percentiles of a period."""
        due = self._due_in(start_s, end_s)
        if self.has_kept_up_with_rate:
            succeeded = len(self.succeeded_s.keys() & due)
        else:
            succeeded = sum(start_s <= seen_s < end_s for seen_s in self.succeeded_s.values())
        unsent = sum(start_s <= due_s < end_s for due_s in self.unsent_due_s)
        return self._summarize(due, unsent, succeeded, end_s - start_s)

    def time_series(self) -> list[dict[str, Any]]:
        """Return the statistics of each whole second of the load."""
        due: dict[int, list[int]] = defaultdict(list)
        for number, due_s in self.due_s.items():
            due[int(due_s)].append(number)
        succeeded = Counter(map(int, self.succeeded_s.values()))
        unsent = Counter(map(int, self.unsent_due_s))
        return [
            self._summarize(due[second], unsent[second], succeeded[second], length_s=1.0)
            for second in range(int(self.load_s))
        ]

    def _due_in(self, start_s: float, end_s: float) -> list[int]:
        """Return the numbers of the sent transactions that were due in a period."""
        return [number for number, due_s in self.due_s.items() if start_s <= due_s < end_s]

    def _latencies_ms(self, numbers: Iterable[int]) -> Iterator[float]:
        """Yield the latency of each of these transactions that has succeeded."""
        for number in numbers:
            if number in self.succeeded_s:
                yield (self.succeeded_s[number] - self.due_s[number]) * 1000

    def _summarize(
        self, due: list[int], unsent: int, succeeded: int, length_s: float
    ) -> dict[str, Any]:
        """Return the statistics of one period.

        Args:
            due: The numbers of the sent transactions that were due in the period.
            unsent: How many further transactions were due in the period, but were never sent.
            succeeded: How many successful transactions count for the period's throughput.
            length_s: The length of the period.
        """
        return {
            "offered_per_s": per_second(len(due) + unsent, length_s),
            "throughput_per_s": per_second(succeeded, length_s),
            "latency_ms": percentiles(() if self.unsent_due_s else self._latencies_ms(due)),
            "failed": len(self.failed.keys() & due),
            "rejected": len(self.rejected.keys() & due),
        }


def warm_up_s(load_s: float) -> float:
    """Return the length of a load's warm-up: a fifth of it in whole seconds, and at most 5 s."""
    return min(load_s // 5, WARM_UP_S_MAX)


def per_second(count: int, length_s: float) -> float:
    """Return a rate, which is 0 for an empty period."""
    return round(count / length_s, 1) if count and length_s else 0.0


def percentiles(values: Iterable[float]) -> dict[str, float | None]:
    """Return percentiles by the nearest-rank method, which always yields a measured value."""
    ordered = sorted(values)
    return {
        name: round(ordered[math.ceil(percent / 100 * len(ordered)) - 1], 1) if ordered else None
        for name, percent in PERCENTILES.items()
    }
