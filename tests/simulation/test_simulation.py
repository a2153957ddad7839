"""Runs the simulator over many seeds, and tests its determinism, mutants and command line."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache
from itertools import islice
from pathlib import Path

import pytest

from tests.simulation import __main__ as campaign
from tests.simulation.__main__ import explain
from tests.simulation.mutants import MUTANTS, Mutant, find
from tests.simulation.options import expand
from tests.simulation.simulation import Result, run

SEEDS = 200
"""The test suite runs the seeds below this, but only a few of their long runs.
``make simulate SEEDS=0..2000`` runs more."""

CHUNKS = 8

DETERMINISM_SEEDS = (1, 2, 3, 5, 6)


@cache
def run_cached(seed: int) -> Result:
    """Run a seed, or return its result from an earlier test."""
    return run(expand(seed))


@pytest.mark.simulation
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("chunk", range(CHUNKS))
def test_runs_are_safe_under_faults_and_live_after_healing(chunk: int) -> None:
    seeds = [seed for seed in range(chunk, SEEDS, CHUNKS) if not expand(seed).is_long]
    failures = [explain(each) for each in map(run_cached, seeds) if each.invariant is not None]
    assert not failures, "\n" + "\n".join(failures)


@pytest.mark.simulation
@pytest.mark.simulation
@pytest.mark.slow
def test_an_observer_that_catches_up_with_many_notarized_blocks_limits_its_fetches() -> None:
    """Without ``BLOCK_REQUESTS_MAX``, this run requests 139 blocks at once and violates I10."""
    result = run(expand(20993180))
    assert result.invariant is None, explain(result)


@pytest.mark.parametrize("seed", DETERMINISM_SEEDS)
def test_two_runs_of_a_seed_have_the_same_trace_hash(seed: int) -> None:
    first, second = (run(expand(seed), traced=True) for _ in range(2))
    assert first == second
    assert first.digest != run(expand(seed + 1_000), traced=True).digest


@pytest.mark.simulation
@pytest.mark.timeout(1800)
def test_trace_hash_does_not_depend_on_the_hash_seed() -> None:
    """The iteration order of sets of bytes or strings must not influence any decision."""
    program = (
        "from tests.simulation.options import expand\n"
        "from tests.simulation.simulation import run\n"
        f"print([run(expand(seed), traced=True).digest for seed in {DETERMINISM_SEEDS}])"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        for hash_seed in ("0", "1", "4242")
    }
    assert len(outputs) == 1


@pytest.mark.simulation
def test_printing_the_trace_does_not_change_the_run() -> None:
    lines: list[str] = []
    printed_run = run(expand(7), lines.append)
    assert printed_run == run(expand(7), traced=True)
    assert replace(printed_run, digest="") == run_cached(7)
    assert len(lines) > 100


@pytest.mark.simulation
@pytest.mark.timeout(1800)
def test_random_runs_include_set_changes_and_equivocation_evidence() -> None:
    """Otherwise the invariants about them would hold vacuously."""
    short_runs = [each for each in map(expand, range(SEEDS)) if not each.is_long]
    changing = (each for each in short_runs if each.change_every_ms)
    results = [run_cached(options.seed) for options in islice(changing, 30)]
    assert sum(each.epochs for each in results) >= 5
    assert sum(each.coverage["set changed as planned"] for each in results) >= 2
    equivocating = (each for each in short_runs if "equivocator" in str(each))
    assert any(run_cached(options.seed).evidence for options in islice(equivocating, 12))


@pytest.mark.simulation
@pytest.mark.timeout(1800)
def test_long_runs_pass_and_produce_each_of_their_situations() -> None:
    missing = {
        "absence beyond the limits",
        "crash while catching up",
        "observers in a line",
        "needed votes withheld",
        "long run of unfinalized blocks",
        "newcomer caught up",
    }
    for options in map(expand, range(SEEDS)):
        is_small = options.government + options.commercial == 4
        if missing and options.is_long and is_small:
            result = run(options)
            assert result.invariant is None, explain(result)
            missing -= {*result.coverage, *result.faults}
    assert not missing


# --- Mutants --------------------------------------------------------------------------------------


@pytest.mark.simulation
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "mutant", [each for each in MUTANTS if not each.needs_long_run], ids=lambda mutant: mutant.name
)
def test_mutant_is_detected(mutant: Mutant) -> None:
    """Each injected bug violates an invariant in a random run or fails a scenario."""
    finding = find(mutant)
    assert finding.detected_by, f"{finding.seeds} seeds: {finding.detail}"


def test_there_are_at_least_twenty_mutants_with_unique_names() -> None:
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS) >= 20


# --- The command line -----------------------------------------------------------------------------


@pytest.mark.parametrize(("seeds", "failed"), [(range(10, 13), [11]), (range(5), [])])
def test_command_names_failed_seeds_and_how_to_replay_them(
    seeds: range,
    failed: list[int],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def run_seed(seed: int) -> Result:
        if seed == 11:
            return Result(11, invariant="I1", detail="two final blocks at height 3", at_ms=1234)
        return Result(seed, virtual_ms=3_600_000, healed_ms=seed)

    monkeypatch.setattr(campaign, "run_with_time_limit", run_seed)
    out = tmp_path / "summary.json"
    with ThreadPoolExecutor() as pool:
        assert campaign.run_many(seeds, pool, out) == bool(failed)
    printed = capsys.readouterr()
    summary = json.loads(printed.out)
    assert summary == json.loads(out.read_text())
    assert summary["failed"] == failed
    assert summary["healing_ms"]["worst_seed"] == seeds[-1]
    for expected in (
        "seed 11 violates I1 at 1234 ms: two final blocks at height 3",
        "loss_percent=",
        "python -m tests.simulation --seed 11 --trace",
    ):
        assert (expected in printed.err) == bool(failed)
