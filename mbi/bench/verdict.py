"""Decides a benchmark run's verdict, the outcome of its latency target, and its exit code.

:func:`decide_verdict` decides all three together. The result, the report and the command only
show them.
``docs/benchmark-reference.md`` explains each verdict.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from ledger.errors import Expired
from mbi.bench.bottleneck import ERROR_SHARE_MAX, SATURATED, cpu_use
from mbi.bench.integrity import Integrity
from mbi.bench.latency_target import TargetResult, describe_target, evaluate_target
from mbi.bench.recording import OVERLOAD_CODES, Recording
from mbi.bench.run import Benchmark
from mbi.errors import ExitCode

ERROR_RATE_MAX: Final = 0.5
"""A run fails if more than this share of its transactions or reads ends in an error. A transaction
that an overloaded node rejects is not an error. Other rejections have the stricter limit
``ERROR_SHARE_MAX``, and a single transaction that fails in a finalized block fails the run."""
PARTIAL_VERDICTS: Final = ("interrupted", "aborted")
"""The verdicts on a run that ended early, whose result is *partial*."""
TARGET_VERDICTS: Final = {
    "met": ("passed", None),
    "missed": ("target_missed", "the run is valid, but too many transactions were late"),
    "unknown": ("unverified", "the latency target could not be verified"),
}
"""The verdict and its reason for each outcome of the latency target, if nothing else is wrong."""
EXIT_CODES: Final = {
    "passed": ExitCode.OK,
    "overloaded": ExitCode.OK,
    "generator_limited": ExitCode.OK,
    "disturbed": ExitCode.OK,
    "target_missed": ExitCode.FAILED,
    "failed": ExitCode.FAILED,
    "aborted": ExitCode.UNREACHABLE,
    "unverified": ExitCode.UNKNOWN,
    "violated": ExitCode.INTEGRITY,
    "interrupted": ExitCode.INTERRUPTED,
}
"""The exit code for each verdict, unless the latency target decides it."""


class Judgement(NamedTuple):
    """The conclusions from a benchmark run."""

    verdict: str
    """A key of :data:`EXIT_CODES`."""
    reason: str | None
    """The reason for the verdict, unless it is ``passed``."""
    latency_target: TargetResult | None
    exit_code: ExitCode
    exit_reason: str | None
    """The message that explains an exit code other than 0."""


def decide_verdict(benchmark: Benchmark, integrity: Integrity) -> Judgement:
    """Return the verdict, outcome and exit code of a run that has at least one recording."""
    verdict, reason = _decide_verdict(benchmark, integrity)
    target = _evaluate_latency_target(benchmark, verdict)
    if verdict == "passed" and target is not None:
        verdict, reason = TARGET_VERDICTS[target.outcome]
    exit_code, exit_reason = EXIT_CODES[verdict], reason
    is_broken = verdict in ("failed", "violated", *PARTIAL_VERDICTS)
    if target is not None and target.outcome != "met" and not is_broken:
        # A miss is certain even if checks are incomplete, as they are when a node is down.
        exit_code = ExitCode.FAILED if target.outcome == "missed" else ExitCode.UNKNOWN
        finding = describe_target(target.p99_s, target.outcome, target.reason)
        exit_reason = f"the target of {finding}"
    return Judgement(
        verdict=verdict,
        reason=reason,
        latency_target=target,
        exit_code=exit_code,
        exit_reason=exit_reason,
    )


def verdict_words(verdict: str) -> str:
    """Return a verdict as people read it, such as "target missed"."""
    return verdict.replace("_", " ")


def limiting_stage(recordings: Sequence[Recording]) -> Recording:
    """Return the main stage, or a probe with a higher load that the connections could not carry.

    Such a probe flattens the curve, so the knee below it is not that of the network.
    """
    main = recordings[-1]
    for recording in recordings:
        is_higher = (recording.stage.concurrency or 0) > (main.stage.concurrency or 0)
        if is_higher and recording.lacks_connections and recording.describe_generator_limit():
            return recording
    return main


def count_transactions(recordings: Sequence[Recording]) -> dict[str, Any]:
    """Return the field ``transactions`` of a result, which covers all stages."""
    succeeded = sum(len(recording.succeeded_s) for recording in recordings)
    failed = Counter(code for recording in recordings for code in recording.failed.values())
    rejected = Counter(code for recording in recordings for code in recording.rejected.values())
    return {
        "sent": sum(len(recording.due_s) for recording in recordings),
        "unsent": sum(len(recording.unsent_due_s) for recording in recordings),
        "finalized": succeeded + failed.total(),
        "succeeded": succeeded,
        "failed": failed,
        "rejected": rejected,
        "unknown": sum(recording.unknown for recording in recordings),
    }


def _decide_verdict(benchmark: Benchmark, integrity: Integrity) -> tuple[str, str | None]:
    """Return the verdict on the whole run, and the reason unless it is ``passed``."""
    if integrity.problems:
        return "violated", "; ".join(integrity.problems)
    if benchmark.is_interrupted:
        return "interrupted", (
            "the run was interrupted, so its blocks and balances were not checked, and payments "
            "that were submitted may still succeed"
        )
    if benchmark.error is not None:
        return "aborted", f"the run ended early: {benchmark.error}"
    transactions = count_transactions(benchmark.recordings)
    if failure := _describe_failure(benchmark.recordings, transactions):
        return "failed", _with_expiry_advice(failure, transactions["rejected"])
    if integrity.unfinished:
        return "unverified", "; ".join(integrity.unfinished)
    if limit := limiting_stage(benchmark.recordings).describe_generator_limit():
        return "generator_limited", limit
    overload = benchmark.recordings[-1].describe_overload()
    disturbance = _describe_disturbance(benchmark)
    if overload and not disturbance:
        return "overloaded", overload
    if rejections := _describe_spoiled_stage(benchmark.recordings):
        return "failed", rejections
    if disturbance:
        return "disturbed", f"{disturbance}, and {overload}" if overload else disturbance
    return "passed", None


def _evaluate_latency_target(benchmark: Benchmark, verdict: str) -> TargetResult | None:
    """Decide whether the main stage met the target of ``--p99``, if there is one.

    Whatever delays the measurement can cause a miss, but cannot make a slow network look fast.
    """
    if benchmark.plan.p99_s is None:
        return None
    main = benchmark.recordings[-1]
    generator_limit = main.describe_generator_limit()
    doubt_if_missed = generator_limit or _describe_disturbance(benchmark)
    if main.pauses_s:
        doubt_if_missed = "the load generator was paused"
    elif cpu_use(main).generator >= SATURATED:
        doubt_if_missed = "the load generator was short of CPU time"
    # A closed loop that is held back sends less, and so makes the target easier to meet.
    doubt_if_met = None if main.stage.is_fixed_rate else generator_limit
    if verdict == "failed":
        doubt_if_met = "the run failed"
    elif verdict == "violated":
        doubt_if_met = doubt_if_missed = "the integrity checks failed"
    elif verdict in PARTIAL_VERDICTS:
        doubt_if_met = doubt_if_missed = f"the run was {verdict}"
    return evaluate_target(
        main, benchmark.plan.p99_s, doubt_if_met=doubt_if_met, doubt_if_missed=doubt_if_missed
    )


def _describe_spoiled_stage(recordings: Sequence[Recording]) -> str | None:
    """Explain which rejections spoiled a stage, or return None if none did.

    Probes count too, because a spoiled one can end the search early. An overloaded stage is exempt,
    because its transactions can expire while they wait.
    """
    for recording in reversed(recordings):
        sent = len(recording.due_s)
        errors = Counter(code for code in recording.rejected.values() if code not in OVERLOAD_CODES)
        if errors.total() > ERROR_SHARE_MAX * sent and recording.describe_overload() is None:
            reason = (
                f"{errors.total():,} of {sent:,} transactions of "
                f"{name_stage(recording, main=recordings[-1])} were rejected "
                f"({format_codes(errors)})"
            )
            return _with_expiry_advice(reason, errors)
    return None


def _with_expiry_advice(reason: str, rejected: Counter[str]) -> str:
    if not rejected[Expired.code]:
        return reason
    return (
        f"{reason}; payments that were signed in advance expired, so the machine may have slept "
        "or a clock may have moved; run the benchmark again"
    )


def name_stage(recording: Recording, main: Recording) -> str:
    """Say which stage a recording belongs to, for a message."""
    return "the reported stage" if recording is main else "an earlier stage"


def _describe_disturbance(benchmark: Benchmark) -> str | None:
    """Explain how other programs spoiled the figures, or return None if they did not."""
    # The earlier stages matter only if they have chosen the load.
    recordings = benchmark.recordings if benchmark.plan.stage is None else benchmark.recordings[-1:]
    uses = [cpu_use(recording) for recording in recordings]
    shares = [use.other_share for use in uses if use.is_disturbed]
    # The search tolerates one unlucky probe.
    if uses[-1].is_disturbed or len(shares) > 1:
        return f"other programs used up to {max(shares):.0%} of this machine's CPU time"
    return None


def _describe_failure(recordings: Sequence[Recording], counts: Mapping[str, Any]) -> str | None:
    """Explain why the run did not measure a working network, or return None if it did."""
    sent = counts["sent"]
    overloaded = sum(counts["rejected"][code] for code in OVERLOAD_CODES)
    errors = sent - counts["succeeded"] - overloaded
    if counts["failed"] or not counts["succeeded"] or errors > ERROR_RATE_MAX * sent:
        causes = counts["failed"] + counts["rejected"] + Counter(unknown=counts["unknown"])
        succeeded = counts["succeeded"]
        return f"only {succeeded:,} of {sent:,} transactions succeeded ({format_codes(causes)})"
    last = recordings[-1]
    if not last.succeeded_s:
        return "no transaction of the last stage succeeded"
    reads = last.read_errors.total() + sum(map(len, last.read_latencies_ms.values()))
    if last.read_errors.total() > ERROR_RATE_MAX * reads:
        return f"most read requests failed ({format_codes(last.read_errors)})"
    return None


def format_codes(counts: Counter[str]) -> str:
    """Format error codes with their counts, most frequent first."""
    return ", ".join(f"{code}: {count:,}" for code, count in counts.most_common())
