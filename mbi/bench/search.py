"""Finds the capacity of a network: the highest throughput that it sustains.

A *closed loop* keeps a fixed number of transactions in flight, which is its *concurrency*. The
search runs short closed loops, the *probes*, with a growing concurrency. When throughput has
stopped rising, a much longer *last stage* repeats the best concurrency. Only the last stage is
reported as the capacity, because the best of several short probes is partly luck, and a short probe
does not include the database's background work.

Transactions are signed before a stage starts, so each stage needs an estimate of its throughput.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from mbi.bench.load import SEARCH_TRANSACTIONS_MAX, Plan, Stage
from mbi.bench.recording import Recording

CONCURRENCIES: Final = (16, 64, 250, 1000, 2000, 4000, 8000, 16_000, 32_000, 64_000)
PROBE_S: Final = 2
REQUESTS_IN_FLIGHT_MIN: Final = 16
"""Batches shrink so that the transactions in flight make up at least this many requests."""
FIRST_ESTIMATE_PER_S: Final = 1000
"""The first probe gets enough signed transactions for this throughput."""
PROBE_HEADROOM: Final = 2.0
"""A probe gets enough signed transactions for this multiple of the best throughput so far. If it
runs out of them, it ends early, which does no harm."""
HOLD_HEADROOM: Final = 1.3
"""The last stage gets enough signed transactions for this multiple of the best throughput."""
GAIN_MIN: Final = 1.05
"""A probe counts as an improvement if its throughput is this multiple of the best earlier one."""
PROBES_WITHOUT_GAIN_MAX: Final = 2
"""A single probe without an improvement could be an accident, so the search continues after it."""
REJECTED_SHARE_MAX: Final = 0.01
"""A load is not sustainable if the nodes reject more than this share of it, so the search ends."""
LATENCY_MS_MAX: Final = 3000
"""The search ends at this median latency, because more load would only lengthen the queues."""


class _Probe(NamedTuple):
    """The result of a probe. The throughput comes first, so ``max`` selects the fastest probe."""

    throughput_per_s: float
    concurrency: int


def choose_last_stage(plan: Plan, run_stage: Callable[[Stage], Recording]) -> Stage | None:
    """Run the probes, and return the last stage for the caller to run.

    Returns None if the first probe had no successful transaction, or if any transaction failed in a
    block.
    """
    best: _Probe | None = None
    probes_without_gain = 0
    remaining = SEARCH_TRANSACTIONS_MAX  # The accounts' funds cover this many more transactions.

    def closed_loop(concurrency: int, duration_s: int, rate: float, limit: int) -> Stage:
        """Return a stage with enough transactions for the rate, but no more than ``limit``."""
        reserve = 2 * concurrency  # For the transactions that are in flight when the stage ends.
        return Stage(
            duration_s=duration_s,
            transactions=min(limit, int(rate * duration_s) + reserve),
            request_size=max(1, min(plan.batch, concurrency // REQUESTS_IN_FLIGHT_MIN)),
            concurrency=concurrency,
        )

    for concurrency in CONCURRENCIES:
        rate = best.throughput_per_s * PROBE_HEADROOM if best else FIRST_ESTIMATE_PER_S
        # Limit the probes, so that most of the funded transactions remain for the last stage.
        recording = run_stage(closed_loop(concurrency, PROBE_S, rate, limit=remaining // 16))
        sent = len(recording.due_s)
        remaining -= sent
        if recording.failed:
            return None
        if not recording.succeeded_s:
            break
        is_overloaded = len(recording.rejected) > REJECTED_SHARE_MAX * sent
        if is_overloaded and best is not None:
            break
        statistics = recording.overall_statistics()
        probe = _Probe(statistics["throughput_per_s"], concurrency)
        has_gain = best is None or probe.throughput_per_s >= best.throughput_per_s * GAIN_MIN
        probes_without_gain = 0 if has_gain else probes_without_gain + 1
        best = probe if best is None else max(best, probe)
        is_queueing = statistics["latency_ms"]["p50"] > LATENCY_MS_MAX
        if is_queueing or probes_without_gain == PROBES_WITHOUT_GAIN_MAX:
            break
    if best is None:
        return None
    rate = best.throughput_per_s * HOLD_HEADROOM
    return closed_loop(best.concurrency, plan.duration_s, rate, limit=remaining)
