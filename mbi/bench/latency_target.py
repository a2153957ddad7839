"""Decides whether a stage met the *latency target*, which the user states with ``--p99``.

The target is met if at most 1% of at least 100 transactions are *late*. A transaction is late
unless it succeeded within the target of the time at which it was due. The reported percentiles
cover only the successful transactions, so they cannot decide this: a node that rejects half of its
load may finalize the other half quickly.
"""

from bisect import bisect_left
from collections import Counter
from typing import Final, Literal, NamedTuple

from mbi.bench.load import Stage
from mbi.bench.recording import Recording, warm_up_s

LATE_PERCENT_MAX: Final = 1
TRANSACTIONS_MIN: Final = 100
"""Fewer transactions have no slowest hundredth, so they can miss a target but cannot meet it."""
TOO_FEW: Final = f"it takes at least {TRANSACTIONS_MIN} to meet a target"

type TargetOutcome = Literal["met", "missed", "unknown"]


class Lateness(NamedTuple):
    """The transactions of a stage that count for the target."""

    on_time: int
    slow: int
    """The transactions that succeeded, but took longer than the target."""
    unsuccessful: int
    """The transactions that were rejected, failed, or were never sent or seen in a block."""

    @property
    def late(self) -> int:
        """The number of transactions that were not on time."""
        return self.slow + self.unsuccessful

    @property
    def total(self) -> int:
        """The number of all transactions that count."""
        return self.on_time + self.late

    @property
    def outcome(self) -> TargetOutcome:
        """The outcome by these counts alone, whatever else went wrong in the run."""
        if 100 * self.late > LATE_PERCENT_MAX * self.total:
            return "missed"
        return "met" if self.total >= TRANSACTIONS_MIN else "unknown"


class TargetResult(NamedTuple):
    """The field ``latency_target`` of a result."""

    p99_s: float
    outcome: TargetOutcome
    reason: str
    """The counts in words, and why they decide nothing if the outcome is unknown."""
    transactions: int
    late: int


def count_measured(stage: Stage) -> int:
    """Return how many transactions of a fixed rate are due after its warm-up."""
    requests = range(0, stage.transactions, stage.request_size)  # The first index of each.
    warm_up_requests = bisect_left(requests, warm_up_s(stage.duration_s), key=stage.due_s)
    return max(0, stage.transactions - warm_up_requests * stage.request_size)


def count_late(recording: Recording, p99_s: float) -> Lateness:
    """Count the late transactions. In the warm-up, one may be slow, but it must still succeed."""
    start_s, _ = recording.window_s
    latencies_s = [
        seen_s - recording.due_s[number]
        for number, seen_s in recording.succeeded_s.items()
        if recording.due_s[number] >= start_s
    ]
    slow = sum(latency_s > p99_s for latency_s in latencies_s)
    offered = len(recording.due_s) + len(recording.unsent_due_s)
    return Lateness(
        on_time=len(latencies_s) - slow,
        slow=slow,
        unsuccessful=offered - len(recording.succeeded_s),
    )


def evaluate_target(
    recording: Recording, p99_s: float, *, doubt_if_met: str | None, doubt_if_missed: str | None
) -> TargetResult:
    """Decide whether a stage met the target.

    Args:
        recording: The measurements of the stage.
        p99_s: The target.
        doubt_if_met: Why the network may not meet the target even if this stage did, or None.
        doubt_if_missed: Why the network may not be to blame for a miss, or None.

    Returns:
        The outcome, which is unknown if there is a doubt about it, or if too little was measured.
    """
    lateness = count_late(recording, p99_s)
    outcome = lateness.outcome
    reason = _describe_counts(lateness)
    doubt = doubt_if_missed if outcome == "missed" else doubt_if_met
    if doubt:
        outcome = "unknown"
        reason += f", but {doubt}"
    elif outcome == "unknown":
        reason += f", but {TOO_FEW}; choose a longer --duration"
    reason += _describe_silent_nodes(recording, p99_s)
    return TargetResult(
        p99_s=p99_s, outcome=outcome, reason=reason, transactions=lateness.total, late=lateness.late
    )


def describe_target(p99_s: float, outcome: str, reason: str) -> str:
    """Return, for example, "p99 within 1 s was met: 0 of 500 transactions were late"."""
    finding = "could not be verified" if outcome == "unknown" else f"was {outcome}"
    return f"p99 within {p99_s:g} s {finding}: {reason}"


def _describe_counts(lateness: Lateness) -> str:
    text = f"{lateness.late:,} of {lateness.total:,} transactions were late"
    text += f" ({lateness.total * LATE_PERCENT_MAX // 100:,} allowed)"
    if lateness.unsuccessful:
        text += f", including {lateness.unsuccessful:,} that did not succeed"
    return text


def _describe_silent_nodes(recording: Recording, p99_s: float) -> str:
    """Say how many late transactions were sent to each node that stopped responding."""
    start_s, _ = recording.window_s
    late_by_node: Counter[str] = Counter()
    for number, name in recording.sent_to_silent_node.items():
        due_s = recording.due_s[number]
        seen_s = recording.succeeded_s.get(number)
        if seen_s is None or (due_s >= start_s and seen_s - due_s > p99_s):
            late_by_node[name] += 1
    return "".join(
        f"; {count:,} of the late ones had been sent to {name}, which stopped responding"
        for name, count in late_by_node.most_common()
    )
