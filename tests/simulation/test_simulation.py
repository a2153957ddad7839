"""The engine against networks, disks, clocks and validators at their worst, over many seeds."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import replace
from functools import cache
from itertools import count, islice
from pathlib import Path

import pytest

from tests.simulation import __main__ as campaign
from tests.simulation.__main__ import explain
from tests.simulation.mutants import MUTANTS, Mutant, find
from tests.simulation.options import Options, expand
from tests.simulation.simulation import Result, run

SEEDS = 200
"""Seeds of every test run; `make simulate SEEDS=0..2000` runs more."""

CHUNKS = 8

DETERMINISM_SEEDS = (1, 2, 3, 4, 5)


@cache
def result(seed: int) -> Result:
    """Run a seed, unless another test of this run has."""
    return run(expand(seed))


@pytest.mark.simulation
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("chunk", range(CHUNKS))
def test_safe_under_every_fault_and_live_after_healing(chunk: int) -> None:
    """All invariants hold, every core goes on."""
    failures = [
        explain(each)
        for each in map(result, range(chunk, SEEDS, CHUNKS))
        if each.invariant is not None
    ]
    assert not failures, "\n" + "\n".join(failures)


@pytest.mark.simulation
@pytest.mark.parametrize("seed", DETERMINISM_SEEDS)
def test_two_runs_of_a_seed_have_the_same_trace_hash(seed: int) -> None:
    first, second = (run(expand(seed), traced=True) for _ in range(2))
    assert first == second
    assert first.digest != run(expand(seed + 1_000), traced=True).digest


@pytest.mark.simulation
@pytest.mark.timeout(1800)
def test_trace_hash_does_not_depend_on_the_hash_seed() -> None:
    """No set or dict order of bytes and strings reaches a decision."""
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
def test_printing_the_trace_changes_nothing() -> None:
    """A replay shows the run that failed, not another one."""
    lines: list[str] = []
    shown = run(expand(7), lines.append)
    assert shown == run(expand(7), traced=True)
    assert replace(shown, digest="") == result(7)
    assert len(lines) > 100


@pytest.mark.simulation
@pytest.mark.timeout(1800)
def test_random_runs_change_sets_and_accuse_traitors() -> None:
    """A workload in which nothing of this happens would check nothing of it."""
    changing = (each for each in map(expand, count()) if each.change_every_ms)
    results = [result(options.seed) for options in islice(changing, 30)]
    assert sum(each.epochs for each in results) >= 5
    assert sum(each.coverage["set changed as planned"] for each in results) >= 2
    lying = (each for each in map(expand, count()) if "equivocator" in str(each))
    assert any(result(options.seed).evidence for options in islice(lying, 12))


def test_an_answer_from_before_a_restart_is_held_against_nobody() -> None:
    assert run(expand(2606)).invariant is None


# --- mutants --------------------------------------------------------------------------------------


@pytest.mark.simulation
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_is_noticed(mutant: Mutant) -> None:
    """A seeded bug is found, by an invariant that it breaks or by a story."""
    finding = find(mutant)
    assert finding.by, f"{finding.seeds} seeds: {finding.detail}"


def test_there_are_enough_mutants_and_none_twice() -> None:
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS) >= 20


# --- the command line -----------------------------------------------------------------------------


@pytest.mark.parametrize(("seeds", "failed"), [("10..13", [11]), ("0..5", [])])
def test_command_names_failed_seeds_and_how_to_replay_them(
    seeds: str,
    failed: list[int],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def run(options: Options) -> Result:
        if options.seed == 11:
            return Result(11, invariant="I1", detail="two final blocks at height 3", at_ms=1234)
        return Result(options.seed, virtual_ms=3_600_000, healed_ms=options.seed)

    monkeypatch.setattr(campaign, "run", run)
    out = tmp_path / "summary.json"
    assert campaign.main(["--seeds", seeds, "--out", str(out)]) == bool(failed)
    printed = capsys.readouterr()
    summary = json.loads(printed.out)
    assert summary == json.loads(out.read_text())
    assert summary["failed"] == failed
    assert summary["healing_ms"]["worst_seed"] == int(seeds.partition("..")[2]) - 1
    for said in (
        "seed 11 violates I1 at 1234 ms: two final blocks at height 3",
        "loss_percent=",
        "python -m tests.simulation --seed 11 --trace",
    ):
        assert (said in printed.err) == bool(failed)


@pytest.mark.simulation
def test_a_run_ends_in_which_a_traitor_leads_a_view_beyond_all_counting() -> None:
    assert result(58703).invariant is None
