"""Finds the *knee* of a network's curve of throughput against load.

The *load* is the number of transactions that a closed loop keeps in flight. The knee is the lowest
load that comes close to the highest throughput. Above it, more load only lengthens the queues.

The search first measures the latency of a lightly loaded network. It then runs short stages, the
*probes*, with a growing load, and chooses the knee from them. A much longer stage, the
*confirmation*, measures that load. Only the confirmation is reported as the capacity, because
probes vary by a quarter and leave out the database's background work.

With a latency target, a load that misses it counts as an overload, and a load that meets it does
not, whatever its median latency. A tight target ends the curve where it still rises steeply, so the
search then tries more loads between the usual ones, and below them.

Transactions are signed before a stage starts, so each stage needs an estimate of its throughput.
A load that the user chose gets a probe for the same reason.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from statistics import mean
from typing import Final, NamedTuple

from mbi.bench.latency_target import count_late
from mbi.bench.load import LATENCY_LIMIT_S, SEARCH_BATCH, SEARCH_TRANSACTIONS_MAX, Plan, Stage
from mbi.bench.recording import Recording, per_second

LOADS: Final = (64, 250, 750, 1500, 3000, 4000, 8000, 12_000, 16_000, 32_000, 64_000)
"""The loads of the probes. On the rising part of the curve, a smaller step than a doubling gains
less than probes vary, so a lucky probe would pass for the knee."""
LOAD_STEP: Final = 50
"""A load between two others is a multiple of this, so that it divides into whole requests."""
LIGHT_RATE_PER_S: Final = 10
"""The light load. At this rate, no payment waits for the shortest interval between blocks."""
PROBE_S: Final = 2
REQUESTS_IN_FLIGHT_MIN: Final = 16
"""Batches shrink so that the transactions in flight make up at least this many requests."""
ESTIMATE_PER_S_MIN: Final = 1000
"""A probe gets enough signed transactions for at least this throughput."""
PROBE_HEADROOM: Final = 2.0
"""A probe gets enough signed transactions for this multiple of the best throughput so far. If it
runs out of them, it ends early, which does no harm."""
CONFIRMATION_HEADROOM: Final = 1.3
"""A long stage gets enough signed transactions for this multiple of its best probe's rate."""
CONFIRMATIONS_MAX: Final = 2
"""If a confirmation overloads the network, the next lower load gets one too. Each confirmation may
therefore use only its share of the remaining funds."""
CLOSE: Final = 0.95
"""A throughput is close to another one if it reaches this share of it."""
PLATEAU_PROBES: Final = 3
"""The search ends after this many probes in a row without a gain. Fewer could be an accident."""
LIGHT_LATENCY_FACTOR: Final = 5
"""On a slow network, the latency limit rises to this multiple of the latency under light load."""
PROBE_LATENCY_SHARE: Final = 0.85
"""A probe must stay below this share of the latency limit, because it may have been lucky."""
TARGET_LOAD_RATIO: Final = 1.2
"""With a latency target, the probes go on until a load that met it and one that missed it are
within this factor. Probes vary too much to tell closer loads apart."""
TARGET_RETREATS: Final = (0.8, 0.6, 0.4, 0.2)
"""After each confirmation that misses the latency target, the load is multiplied by the next of
these factors. More probes would not help, because they are too short to see the rare delays."""


class Probe(NamedTuple):
    """The outcome of a probe."""

    load: int
    throughput_per_s: float
    is_overloaded: bool


def has_reached_plateau(probes: Sequence[Probe]) -> bool:
    """Return whether the latest probes have gained nothing over the earlier ones."""
    throughputs = [probe.throughput_per_s for probe in probes]
    earlier = throughputs[:-PLATEAU_PROBES]
    latest = throughputs[-PLATEAU_PROBES:]
    return max(earlier, default=0.0) >= CLOSE * max(latest)


def choose_knee(probes: Sequence[Probe]) -> int:
    """Return the lowest load from which on the throughput stays close to the highest.

    No single probe decides. The highest throughput is the mean of the two best probes, and a lucky
    probe counts only if the probes above it are close to that throughput too.

    Args:
        probes: At least one probe, in the order of rising load.

    Returns:
        The load of a probe that was not overloaded, or the lowest load if there is no such probe.
    """
    highest_per_s = mean(sorted(probe.throughput_per_s for probe in probes)[-2:])
    candidates = [probe for probe in probes if not probe.is_overloaded] or [probes[0]]
    knee = candidates.pop()
    while candidates and candidates[-1].throughput_per_s >= CLOSE * highest_per_s:
        knee = candidates.pop()
    return knee.load


def run_closed_loop(stage: Stage, run_stage: Callable[[Stage], Recording]) -> None:
    """Probe and then measure the user's load, whose ``transactions`` are those that are funded."""
    probe = replace(stage, duration_s=PROBE_S, is_probe=True)
    # Most of the funds must remain for the measurement.
    recording = run_stage(_sized(probe, ESTIMATE_PER_S_MIN, limit=stage.transactions // 3))
    if not recording.failed:
        funded = stage.transactions - len(recording.due_s)
        estimate_per_s = _sent_per_s(recording) * CONFIRMATION_HEADROOM
        _run_or_repeat(_sized(stage, estimate_per_s, limit=funded), funded, run_stage)


def _run_or_repeat(stage: Stage, funded: int, run_stage: Callable[[Stage], Recording]) -> Recording:
    """Run a stage. If it runs out, repeat it once with twice its need, as far as ``funded``."""
    recording = run_stage(stage)
    if stage.is_probe or not recording.has_run_out:
        return recording
    funded -= stage.transactions
    needed = max(stage.transactions, _sized(stage, _sent_per_s(recording), funded).transactions)
    if needed >= funded:
        return recording  # It would only run out again.
    return run_stage(replace(stage, transactions=min(2 * needed, funded)))


def _sized(stage: Stage, rate_per_s: float, limit: int) -> Stage:
    """Return a closed loop with enough transactions for this rate, but at most ``limit``."""
    reserve = 2 * (stage.concurrency or 0)  # For those that are in flight when the stage ends.
    return replace(stage, transactions=min(limit, int(rate_per_s * stage.duration_s) + reserve))


def _sent_per_s(recording: Recording) -> float:
    """Return the rate at which a stage used up transactions, which includes the rejected ones."""
    return per_second(len(recording.due_s), recording.busy_s)


def _round_load(load: float) -> int:
    """Round a load to two significant digits, so that it divides into large requests."""
    return max(1, round(float(f"{load:.2g}")))


class Search:
    """Runs the probes and the confirmation.

    Args:
        plan: The parameters of the run.
        run_stage: Runs a stage, and returns its measurements.
    """

    def __init__(self, plan: Plan, run_stage: Callable[[Stage], Recording]) -> None:
        self._plan = plan
        self._run_any_stage = run_stage
        self._probes: list[Probe] = []
        self._latency_limit_s = LATENCY_LIMIT_S
        self._funded = SEARCH_TRANSACTIONS_MAX
        """The accounts' funds cover this many more transactions."""

    @property
    def _best_per_s(self) -> float:
        return max((probe.throughput_per_s for probe in self._probes), default=0.0)

    def run(self) -> None:
        """Run the search. It ends without a confirmation if transactions fail in a block."""
        light_stage = replace(Stage.open_loop(LIGHT_RATE_PER_S, PROBE_S, batch=1), is_probe=True)
        light = self._run_stage(light_stage)
        if light.failed or not light.succeeded_s:
            return
        light_latency_s = light.statistics(*light.window_s)["latency_ms"]["p50"] / 1000
        self._latency_limit_s = max(LATENCY_LIMIT_S, LIGHT_LATENCY_FACTOR * light_latency_s)
        p99_s = self._plan.p99_s

        for load in LOADS:
            recording = self._measure(load, is_probe=True)
            if recording.failed:
                return
            probe = self._add_probe(load, recording)
            # An overload is an accident if the best throughput would have cleared the load in time.
            is_too_much = load > self._best_per_s * (p99_s or recording.stage.latency_limit_s)
            if (probe.is_overloaded and is_too_much) or has_reached_plateau(self._probes):
                break
            if not recording.has_reached_concurrency:  # A higher load would change nothing.
                break

        if p99_s is None:
            self._confirm_knee()
        else:
            self._narrow_down_to_target()
            self._confirm_target()

    def _confirm_knee(self) -> None:
        knee = choose_knee(self._probes)
        next_probe = next((probe for probe in self._probes if probe.load > knee), None)
        if next_probe is not None and next_probe.is_overloaded:
            knee = self._choose_load_below(next_probe.load)
        confirmation = self._measure(knee, is_probe=False)
        if confirmation.describe_overload() and not confirmation.has_run_out and knee > LOADS[0]:
            self._measure(self._choose_load_below(knee), is_probe=False)

    def _choose_load_below(self, too_high: int) -> int:
        """Return the next lower load. If that is less than half, first probe one in between."""
        lower = max(probe for probe in self._probes if probe.load < too_high)
        if lower.is_overloaded or too_high <= 2 * lower.load:
            return lower.load
        load = (lower.load + too_high) // 2 // LOAD_STEP * LOAD_STEP
        between = self._add_probe(load, self._measure(load, is_probe=True))
        has_gained = lower.throughput_per_s < CLOSE * between.throughput_per_s
        return load if has_gained and not between.is_overloaded else lower.load

    def _narrow_down_to_target(self) -> None:
        """Probe between the highest load that met the target and the next, which missed it."""
        while True:
            met = max((probe for probe in self._probes if not probe.is_overloaded), default=None)
            low = met.load if met else 0
            missed = min((probe for probe in self._probes if probe.load > low), default=None)
            if missed is None or missed.load <= max(low + 1, low * TARGET_LOAD_RATIO):
                return
            if met and met.throughput_per_s >= CLOSE * self._best_per_s:
                return  # The curve is already flat.
            load = _round_load(math.sqrt(low * missed.load) if met else missed.load / 4)
            self._add_probe(load, self._measure(load, is_probe=True))

    def _confirm_target(self) -> None:
        """Confirm the best load that met the target, and lower it for as long as it misses."""
        load = choose_knee(sorted(self._probes))
        confirmation = self._measure(load, is_probe=False)
        for factor in TARGET_RETREATS:
            is_spoiled = confirmation.failed or confirmation.has_run_out
            if is_spoiled or load == 1 or not self._is_overloaded(confirmation):
                return
            load = _round_load(math.floor(load * factor))
            confirmation = self._measure(load, is_probe=False)

    def _is_overloaded(self, recording: Recording) -> bool:
        if self._plan.p99_s is not None:
            # A probe at a low load has too few transactions to meet the target, but must not miss.
            lateness = count_late(recording, self._plan.p99_s)
            return not lateness.total or lateness.outcome == "missed"
        return not recording.succeeded_s or bool(recording.describe_overload())

    def _add_probe(self, load: int, recording: Recording) -> Probe:
        probe = Probe(
            load=load,
            throughput_per_s=recording.statistics(*recording.window_s)["throughput_per_s"],
            is_overloaded=self._is_overloaded(recording),
        )
        self._probes.append(probe)
        return probe

    def _measure(self, load: int, *, is_probe: bool) -> Recording:
        if is_probe:
            duration_s = PROBE_S
            latency_limit_s = self._latency_limit_s * PROBE_LATENCY_SHARE
            estimate_per_s = max(ESTIMATE_PER_S_MIN, self._best_per_s * PROBE_HEADROOM)
            limit = self._funded // 16  # Most of the funds must remain for the confirmations.
        else:
            duration_s = self._plan.duration_s
            latency_limit_s = self._latency_limit_s
            estimate_per_s = self._best_per_s * CONFIRMATION_HEADROOM
            limit = self._funded // CONFIRMATIONS_MAX
        batch = self._plan.batch or SEARCH_BATCH
        size_max = max(1, min(batch, load // REQUESTS_IN_FLIGHT_MIN))
        # Only whole requests are sent, so their size must divide the load.
        request_size = max(size for size in range(1, size_max + 1) if load % size == 0)
        stage = Stage(
            duration_s=duration_s,
            transactions=limit,
            request_size=request_size,
            concurrency=load,
            is_probe=is_probe,
            latency_limit_s=max(latency_limit_s, self._plan.p99_s or 0),
        )
        return _run_or_repeat(_sized(stage, estimate_per_s, limit), self._funded, self._run_stage)

    def _run_stage(self, stage: Stage) -> Recording:
        recording = self._run_any_stage(stage)
        self._funded -= len(recording.due_s)
        return recording
