"""Command line of the simulator: run many seeds, replay one seed, or test the mutants.

Run ``python -m tests.simulation`` with these options::

    --seeds 0..2000 --jobs 2    run seeds and print a JSON summary
    --seed 41 --trace           replay one seed and print its messages and faults
    --mutants --jobs 2          check that every injected bug is detected

The summary adds up the figures of all seeds. Its ``kinds_of_seeds`` counts the seeds that switch on
each option. A line of the trace begins with the virtual time in milliseconds, and names nodes by
their index. It omits the fields of a message that are empty or 0.

The exit code is 1 if a seed fails or a mutant is not detected.
"""

import argparse
import json
import logging
import re
import sys
import time
from collections import Counter
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.simulation.mutants import MUTANTS
from tests.simulation.options import expand, features
from tests.simulation.simulation import Result, run
from tests.simulation.workers import (
    find_mutant,
    prepare_worker,
    run_with_time_limit,
)

CHUNK_SEEDS: Final = 4
"""Number of seeds that a worker process receives at a time."""

PROGRESS_SECONDS: Final = 10.0
"""Interval between progress reports."""


def explain(result: Result) -> str:
    """Describe a failed seed, including the command that replays it."""
    return (
        f"seed {result.seed} violates {result.invariant} at {result.at_ms} ms: {result.detail}\n"
        f"  options: {expand(result.seed)}\n"
        f"  replay:  python -m tests.simulation --seed {result.seed} --trace"
    )


@dataclass(slots=True)
class CampaignStatistics:
    """Running totals over the seeds of a campaign."""

    seeds: range
    failed: list[int] = field(default_factory=list)
    totals: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    coverage: Counter[str] = field(default_factory=Counter)
    kinds: Counter[str] = field(default_factory=Counter)
    """Number of seeds with each network size, feature and Byzantine behaviour."""
    healed: list[tuple[int, int]] = field(default_factory=list)
    """For each seed, the milliseconds from healing to finality, and the seed's number."""
    payments: list[tuple[int, int]] = field(default_factory=list)
    """For each timed run, its greatest latency in milliseconds, and the seed's number."""

    def add(self, result: Result) -> None:
        """Add the result of one run."""
        if result.invariant is not None:
            self.failed.append(result.seed)
        self.totals["seeds"] += 1
        for name in ("virtual_ms", "events", "height", "epochs", "views", "transactions"):
            self.totals[name] += getattr(result, name)
        self.totals["evidence"] += result.evidence
        self.faults += result.faults
        self.coverage += result.coverage
        if result.healed_ms is not None:
            self.healed.append((result.healed_ms, result.seed))
        if result.payment_ms is not None:
            self.payments.append((result.payment_ms, result.seed))
        self.kinds.update(features(expand(result.seed)))

    def summary(self, elapsed_s: float) -> dict[str, object]:
        """Return the statistics in a form that can be written as JSON."""
        return {
            "first_seed": self.seeds.start,
            "failed": self.failed,
            "elapsed_s": round(elapsed_s, 1),
            "seeds_per_second": round(self.totals["seeds"] / max(elapsed_s, 0.001), 2),
            **self.totals,
            "healing_ms": self._percentiles(self.healed),
            "payment_ms": self._percentiles(self.payments),
            "faults": dict(self.faults.most_common()),
            "kinds_of_seeds": dict(self.kinds.most_common()),
            "coverage": dict(sorted(self.coverage.items())),
        }

    def _percentiles(self, times_and_seeds: list[tuple[int, int]]) -> dict[str, int] | None:
        ordered = sorted(times_and_seeds)
        if not ordered:
            return None
        return {
            "p50": ordered[len(ordered) // 2][0],
            "p99": ordered[len(ordered) * 99 // 100][0],
            "worst": ordered[-1][0],
            "worst_seed": ordered[-1][1],
        }


def parse_seeds(text: str) -> range:
    """Parse ``a..b``. An empty range is refused, because it would look like a success."""
    match = re.fullmatch(r"([0-9]+)\.\.([0-9]+)", text)
    if match is None or not (seeds := range(int(match[1]), int(match[2]))):
        raise argparse.ArgumentTypeError("expected a range with at least one seed, such as 0..200")
    return seeds


def main() -> int:
    """Run the command and return its exit code."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(
        "python -m tests.simulation", None, __doc__, formatter_class=formatter
    )
    parser.add_argument(
        "--seeds", type=parse_seeds, default="0..200", help="range a..b, excluding b"
    )
    parser.add_argument("--seed", type=int, help="run this seed only")
    parser.add_argument("--trace", action="store_true", help="print the trace (with --seed)")
    parser.add_argument(
        "--mutants", action="store_true", help="check that every mutant is detected"
    )
    parser.add_argument("--jobs", type=int, default=1, help="number of worker processes")
    parser.add_argument("--out", type=Path, help="also keep the current summary in this file")
    arguments = parser.parse_args()
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    if arguments.trace and arguments.seed is None:
        parser.error("--trace needs --seed")
    if arguments.out is not None and (arguments.mutants or arguments.seed is not None):
        parser.error("--out saves the summary of --seeds; redirect the output instead")
    if arguments.out is not None:
        try:
            arguments.out.open("a").close()
        except OSError as error:
            parser.error(f"--out cannot be written: {error}")
    if arguments.seed is not None:
        if not arguments.trace:
            logging.disable()
        result = run(expand(arguments.seed), print if arguments.trace else None)
        print(result if result.invariant is None else explain(result))
        return 0 if result.invariant is None else 1
    with ProcessPoolExecutor(arguments.jobs, initializer=prepare_worker) as pool:
        if arguments.mutants:
            return print_mutants(pool)
        return run_many(arguments.seeds, pool, arguments.out)


def run_many(seeds: range, pool: Executor, out: Path | None) -> int:
    """Run a range of seeds with progress reports, and return the exit code."""
    statistics = CampaignStatistics(seeds)
    started = reported = time.monotonic()
    for result in pool.map(run_with_time_limit, seeds, chunksize=CHUNK_SEEDS):
        statistics.add(result)
        if result.invariant is not None:
            print(explain(result), file=sys.stderr, flush=True)
        if time.monotonic() - reported > PROGRESS_SECONDS:
            reported = time.monotonic()
            done = statistics.totals["seeds"]
            rate = statistics.totals["seeds"] / (reported - started)
            progress = (
                f"{done}/{len(seeds)} seeds, {len(statistics.failed)} failed, {rate:.1f} seeds/s"
            )
            print(progress, file=sys.stderr, flush=True)
            if out is not None:
                out.write_text(json.dumps(statistics.summary(reported - started), indent=2) + "\n")
    text = json.dumps(statistics.summary(time.monotonic() - started), indent=2)
    print(text)
    if out is not None:
        out.write_text(text + "\n")
    return 1 if statistics.failed else 0


def print_mutants(pool: Executor) -> int:
    """Print a table of the mutants and the check that detected each; return the exit code."""
    print("| mutant | found by | seeds | seed |\n|---|---|---|---|", flush=True)
    missed = 0
    for finding in pool.map(find_mutant, range(len(MUTANTS))):
        missed += not finding.detected_by
        detected_by = finding.detected_by or f"**not found**: {finding.detail}"
        seed = "" if finding.seed is None else str(finding.seed)
        print(
            f"| {finding.mutant} | {detected_by} | {finding.seeds or 'scenario'} | {seed} |",
            flush=True,
        )
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
