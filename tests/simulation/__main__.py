"""Run many seeds, one seed with its trace, or the mutants.

    python -m tests.simulation --seeds 0..2000 --jobs 2     many seeds, summary by kind of fault
    python -m tests.simulation --seed 41 --trace            replay one, printing every event
    python -m tests.simulation --mutants --jobs 2           each removed defence, and what found it

The exit code is 1 if a seed fails, or if a mutant is not found.
"""

from __future__ import annotations

import argparse
import gc
import json
import signal
import sys
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.simulation.mutants import MUTANTS, Finding, find
from tests.simulation.options import expand
from tests.simulation.simulation import Result, run

GC_THRESHOLD: Final = 500_000
"""Objects made before Python looks for garbage by itself: more than most runs make."""

CHUNK_SEEDS: Final = 8
"""Seeds given to a process at a time."""

PROGRESS_SECONDS: Final = 10.0
"""Time between two lines of progress."""

SEED_SECONDS_MAX: Final = 60.0
"""Processor time after which a seed counts as hanging; most need less than a second."""


class Hang(BaseException):
    """A seed has used up its time. No Exception: execution would make a receipt of that."""


def _interrupt(*_: object) -> None:
    raise Hang


def collect_rarely() -> None:
    """Look for garbage between runs, and not in code: a run's objects live as long as itself."""
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)


def run_one_of_many(seed: int) -> Result:
    """Run one seed and clear up behind it; one that hangs fails, and says where."""
    signal.signal(signal.SIGPROF, _interrupt)
    signal.setitimer(signal.ITIMER_PROF, SEED_SECONDS_MAX)
    try:
        result = run(expand(seed))
    except Hang:
        detail = f"no end in {SEED_SECONDS_MAX:g} s of processor time\n{traceback.format_exc()}"
        result = Result(seed, invariant="HANG", detail=detail)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    gc.collect()
    return result


def explain(result: Result) -> str:
    """Return what a person needs to know about a failed seed."""
    return (
        f"seed {result.seed} violates {result.invariant} at {result.at_ms} ms: {result.detail}\n"
        f"  options: {expand(result.seed)}\n"
        f"  replay:  python -m tests.simulation --seed {result.seed} --trace"
    )


@dataclass(slots=True)
class Tally:
    """The figures of a campaign, as they grow."""

    seeds: range
    failed: list[int] = field(default_factory=list)
    totals: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    coverage: Counter[str] = field(default_factory=Counter)
    kinds: Counter[str] = field(default_factory=Counter)
    """Seeds by number of validators, by feature and by actor."""
    healed: list[tuple[int, int]] = field(default_factory=list)
    """Milliseconds to finality after healing, and the seed."""

    def add(self, result: Result) -> None:
        """Take in one run."""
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
        options = expand(result.seed)
        self.kinds[f"{options.government}+{options.commercial} validators"] += 1
        self.kinds["whole chamber Byzantine"] += options.whole_chamber
        self.kinds["real signatures"] += options.real_signatures
        self.kinds["changing sets"] += options.change_every_ms > 0
        self.kinds.update({f"with {behaviour}" for _, behaviour in options.byzantine})

    def summary(self, elapsed_s: float) -> dict[str, object]:
        """Return all figures."""
        healed = sorted(self.healed) or [(0, self.seeds.start)]
        return {
            "first_seed": self.seeds.start,
            "failed": self.failed,
            "elapsed_s": round(elapsed_s, 1),
            "seeds_per_second": round(self.totals["seeds"] / max(elapsed_s, 0.001), 2),
            **self.totals,
            "healing_ms": {
                "p50": healed[len(healed) // 2][0],
                "p99": healed[len(healed) * 99 // 100][0],
                "worst": healed[-1][0],
                "worst_seed": healed[-1][1],
            },
            "faults": dict(self.faults.most_common()),
            "kinds_of_seeds": dict(self.kinds.most_common()),
            "coverage": dict(sorted(self.coverage.items())),
        }


def main(argv: list[str] | None = None) -> int:
    """Run the command; return its exit code."""
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(
        "python -m tests.simulation", None, __doc__, formatter_class=raw
    )
    parser.add_argument("--seeds", default="0..200", help="range a..b, without b")
    parser.add_argument("--seed", type=int, help="run this seed only")
    parser.add_argument("--trace", action="store_true", help="print every event (with --seed)")
    parser.add_argument("--mutants", action="store_true", help="look for every mutant")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--out", type=Path, help="also write the summary to this file, as it grows")
    arguments = parser.parse_args(argv)
    if arguments.seed is not None:
        result = run(expand(arguments.seed), print if arguments.trace else None)
        print(result if result.invariant is None else explain(result))
        return 0 if result.invariant is None else 1
    with ProcessPoolExecutor(arguments.jobs, initializer=collect_rarely) as pool:
        if arguments.mutants:
            return print_mutants(pool)
        first, _, last = arguments.seeds.partition("..")
        return run_many(range(int(first), int(last)), pool, arguments.out)


def run_many(seeds: range, pool: ProcessPoolExecutor, out: Path | None) -> int:
    """Run many seeds, with progress; return the exit code."""
    tally = Tally(seeds)
    started = reported = time.monotonic()
    for result in pool.map(run_one_of_many, seeds, chunksize=CHUNK_SEEDS):
        tally.add(result)
        if result.invariant is not None:
            print(explain(result), file=sys.stderr, flush=True)
        if time.monotonic() - reported > PROGRESS_SECONDS:
            reported = time.monotonic()
            done, rate = tally.totals["seeds"], tally.totals["seeds"] / (reported - started)
            said = f"{done}/{len(seeds)} seeds, {len(tally.failed)} failed, {rate:.1f} seeds/s"
            print(said, file=sys.stderr, flush=True)
            if out is not None:
                out.write_text(json.dumps(tally.summary(reported - started), indent=2) + "\n")
    text = json.dumps(tally.summary(time.monotonic() - started), indent=2)
    if out is not None:
        out.write_text(text + "\n")
    print(text)
    return 1 if tally.failed else 0


def find_mutant(number: int) -> Finding:
    """Look for one mutant; what it replaces does not go from process to process."""
    return find(MUTANTS[number])


def print_mutants(pool: ProcessPoolExecutor) -> int:
    """Print a table of all mutants, and of what found each."""
    print("| mutant | found by | seeds | seed |\n|---|---|---|---|", flush=True)
    missed = 0
    for finding in pool.map(find_mutant, range(len(MUTANTS))):
        missed += not finding.by
        by = finding.by or f"**not found**: {finding.detail}"
        seed = "" if finding.seed is None else str(finding.seed)
        print(f"| {finding.mutant} | {by} | {finding.seeds or 'story'} | {seed} |", flush=True)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
