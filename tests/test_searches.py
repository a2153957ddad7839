"""Each ``make`` task that searches seeds or scenarios works, with its real worker processes."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.consensus.model.campaign import MUTANTS
from tests.support.source_rules import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("make") is None, reason="needs make"),
]

FAST_EXPLORATIONS = 10 + 2 + 6 + 6 + len(MUTANTS) + 3
"""The size of the model checker's fast subset. It detects a generator that stops early."""


@contextmanager
def running(*arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Start a task with the Python of this test run and without its set-up."""
    # These variables would pass on the arguments of an outer `make test`.
    inherited = ("MAKEFLAGS", "MAKELEVEL", "ARGS")
    programs = f"BIN='{Path(sys.executable).parent}'"
    with subprocess.Popen(
        ["make", "--silent", "--assume-old=setup", programs, *arguments],
        cwd=ROOT,
        env={name: value for name, value in os.environ.items() if name not in inherited},
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError, PermissionError):  # All its processes have ended.
                os.killpg(process.pid, signal.SIGKILL)


def make(*arguments: str) -> str:
    """Run a task that must succeed, and return its output."""
    with running(*arguments) as process:
        output, _ = process.communicate()
    assert process.returncode == 0, output
    return output


def test_make_simulate_runs_seeds() -> None:
    summary = json.loads(make("simulate", "SEEDS=1..2", "JOBS=1"))
    assert (summary["seeds"], summary["failed"]) == (1, [])


def test_make_simulate_detects_its_first_mutant() -> None:
    """``test_simulation.py`` tests every mutant, so the command is stopped after the first."""
    with running("simulate", "ARGS=--mutants", "JOBS=1") as process:
        assert process.stdout is not None
        _heading, _rule, first_row = (process.stdout.readline() for _ in range(3))
    assert first_row.startswith("| ")
    assert "not found" not in first_row


def test_make_twins_plays_scenarios() -> None:
    summary = json.loads(make("twins", "SCENARIOS=0..2", "JOBS=1"))
    assert (summary["scenarios"], summary["violations"]) == (2, [])


def test_make_model_finds_the_expected_result_of_every_exploration() -> None:
    """Safety, liveness and accountability hold, and each removed rule has a counterexample."""
    assert f"\n{FAST_EXPLORATIONS} explorations, " in make("model", "ARGS=--fast")


def test_make_calls_runs_seeds() -> None:
    assert make("calls", "SEEDS=0..1") == "0 of 2 runs failed\n"
