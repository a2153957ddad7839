"""The raw measurements of one stage of a benchmark, and the statistics that follow from them.

A *stage* is a period of uninterrupted load. Its statistics are computed for a chosen period:

* Throughput is the number of transactions that *succeeded* in a period, according to their
  receipts, divided by the period's full length. The length includes any stalls.
* Latency is the time from when a transaction was *due* (scheduled to be sent) until it was seen in
  a finalized block. The statistics cover the successful transactions that were due in the period.

Even a network that keeps up with a fixed rate (an *open loop*) finalizes the last transactions of a
period just after its end. A transaction that is *on time*, which means that its latency is close to
the lowest of the stage, therefore counts in the period in which it was due. This does not apply to
a period that ends with a *backlog* of late transactions, or to a closed loop, which has no
schedule. There, each transaction counts in the period in which it was seen.

In an open loop, a period never counts more transactions than were due in it, except in the time
series. Otherwise a network that stalled earlier, for example during the warm-up, would appear
faster than a healthy one.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from statistics import median
from typing import Any, Final

from mbi.bench.load import Stage
from mbi.bench.usage import Usage

WARM_UP_S_MAX: Final = 5
JITTER_S: Final = 0.5
"""A transaction is on time if its latency exceeds the lowest latency by no more than this."""
LOWEST_LATENCY_S_MAX: Final = 3.0
"""Limit on that lowest latency, so that a stall which delays all transactions makes them late."""
PERCENTILES: Final = {"p50": 50, "p90": 90, "p99": 99, "max": 100}


@dataclass(slots=True)
class Recording:
    """The measurements of one stage.

    Times are seconds from the start of the stage, and the dictionaries are keyed by transaction
    number unless their description says otherwise.
    """

    stage: Stage
    load_s: float = 0.0
    """Duration of the load. It is less than the planned duration if the stage ended early."""
    due_s: dict[int, float] = field(default_factory=dict)
    """Time at which each sent transaction was due."""
    succeeded_s: dict[int, float] = field(default_factory=dict)
    """Time at which each successful transaction was seen in a finalized block."""
    failed: dict[int, str] = field(default_factory=dict)
    """Error code of each transaction that is in a finalized block but had no effect."""
    rejected: dict[int, str] = field(default_factory=dict)
    """Error code of each transaction that certainly was not admitted."""
    request_errors: Counter[str] = field(default_factory=Counter)
    """Number of submission requests that no node responded to, by cause."""
    read_latencies_ms: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    """Response time of each successful read request, by kind of read."""
    read_errors: Counter[str] = field(default_factory=Counter)
    """Number of unsuccessful read requests, by error code."""
    left_in_mempool: int = 0
    """Number of transactions that were still pending when the benchmark stopped waiting."""
    events: list[tuple[float, str]] = field(default_factory=list)
    """Times and descriptions of events to mark in the report, such as a killed validator."""
    send_delay_s_max: float = 0.0
    """Longest time from a request's due time until it was sent."""
    usage: tuple[Usage, Usage] | None = None
    """Resource usage before and after the stage."""
    is_interrupted: bool = False
    """Whether the user stopped the stage, so that the transactions in flight were not awaited."""

    @property
    def unknown(self) -> int:
        """Number of sent transactions that were neither rejected nor seen in a block."""
        known = self.succeeded_s.keys() | self.failed.keys() | self.rejected.keys()
        return len(self.due_s) - len(known)

    @property
    def busy_s(self) -> float:
        """Time until the load had ended and the last successful transaction was seen."""
        return max(self.load_s, max(self.succeeded_s.values(), default=0.0))

    @property
    def window_s(self) -> tuple[float, float]:
        """The *measurement window*: the load without its warm-up.

        The warm-up is a fifth of the load's duration, rounded down to whole seconds, and at most
        5 s. In an open loop that was not aborted, the window holds a whole number of the intervals
        between requests.
        """
        stage = self.stage
        warm_up_s = min(self.load_s // 5, WARM_UP_S_MAX)
        if stage.concurrency is not None:
            return warm_up_s, self.load_s
        start_s = stage.last_request_s(warm_up_s)
        if self.is_interrupted:
            # Leave out the last requests, which could still have been on time.
            end_s = stage.last_request_s(self.load_s - self._on_time_latency_s())
        elif self.load_s < stage.duration_s:
            end_s = self.load_s
        else:
            end_s = sum(step.exact_duration_s for step in stage.steps)
        return start_s, end_s if end_s > start_s else self.load_s

    def _on_time_latency_s(self) -> float:
        """Return the highest latency with which a transaction is on time."""
        latencies_s = (seen_s - self.due_s[number] for number, seen_s in self.succeeded_s.items())
        lowest_s = min(latencies_s, default=0.0)
        return min(lowest_s, LOWEST_LATENCY_S_MAX) + JITTER_S

    def is_on_schedule(self, time_s: float) -> bool:
        """Return whether this is an open loop that had no backlog at this time.

        There is a backlog if most of the transactions in flight were late or never succeeded.
        """
        if self.stage.concurrency is not None:
            return False
        latencies_s = []
        for number, due_s in self.due_s.items():
            seen_s = self.succeeded_s.get(number, math.inf)
            is_error = number in self.rejected or number in self.failed
            if due_s < time_s <= seen_s and not is_error:
                latencies_s.append(seen_s - due_s)
        return not latencies_s or median(latencies_s) <= self._on_time_latency_s()

    def count_succeeded(self, start_s: float, end_s: float) -> int:
        """Return the number of successful transactions that count in a period.

        In an open loop, this is at most the number of transactions that were due in the period.
        """
        if self.is_on_schedule(end_s):
            count = self._count_without_backlog(start_s, end_s)
        else:
            count = sum(start_s <= seen_s < end_s for seen_s in self.succeeded_s.values())
        if self.stage.concurrency is not None:
            return count
        return min(count, sum(start_s <= due_s < end_s for due_s in self.due_s.values()))

    def _count_without_backlog(self, start_s: float, end_s: float) -> int:
        """Count an on-time transaction at its due time, and a late one at the time it was seen."""
        on_time_latency_s = self._on_time_latency_s()
        count = 0
        for number, seen_s in self.succeeded_s.items():
            due_s = self.due_s[number]
            counted_s = due_s if seen_s - due_s <= on_time_latency_s else seen_s
            if start_s <= counted_s < end_s:
                count += 1
        return count

    def overall_statistics(self) -> dict[str, Any]:
        """Return the statistics of all transactions, until the last one succeeded.

        This suits a short stage, whose measurement window would hold only a few blocks.
        """
        # A period excludes its end, so end it just after the last transaction succeeded.
        return self.statistics(0.0, math.nextafter(self.busy_s, math.inf))

    def statistics(self, start_s: float, end_s: float) -> dict[str, Any]:
        """Return the offered load, the throughput and the latency percentiles of a period."""
        due = [number for number, due_s in self.due_s.items() if start_s <= due_s < end_s]
        return self._summarize(due, self.count_succeeded(start_s, end_s), end_s - start_s)

    def time_series(self) -> list[dict[str, Any]]:
        """Return the statistics of each whole second of the load, with successes as seen."""
        due: dict[int, list[int]] = defaultdict(list)
        for number, due_s in self.due_s.items():
            due[int(due_s)].append(number)
        succeeded = Counter(map(int, self.succeeded_s.values()))
        seconds = range(int(self.load_s))
        return [self._summarize(due[second], succeeded[second], length_s=1.0) for second in seconds]

    def _summarize(self, due: list[int], succeeded: int, length_s: float) -> dict[str, Any]:
        """Return the statistics of one period.

        Args:
            due: The numbers of the transactions that were due in the period.
            succeeded: How many successful transactions count in the period.
            length_s: The length of the period.
        """
        latencies_ms = (
            (self.succeeded_s[number] - self.due_s[number]) * 1000
            for number in due
            if number in self.succeeded_s
        )
        return {
            "offered_per_s": per_second(len(due), length_s),
            "throughput_per_s": per_second(succeeded, length_s),
            "latency_ms": percentiles(latencies_ms),
            "failed": len(self.failed.keys() & due),
            "rejected": len(self.rejected.keys() & due),
        }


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
