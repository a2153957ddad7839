"""Concurrent calls keep their properties under seeded faults (``random_calls.py``)."""

import os
import subprocess
import sys

import pytest

from tests.unit.mbi.random_calls import FACTORIES, Run

REGRESSION_SEEDS = (81, 112, 186)
"""They have a withheld claim in a slow block, a balancer with a full node, and a late `submit`."""


@pytest.mark.simulation
@pytest.mark.parametrize("factory", FACTORIES)
@pytest.mark.parametrize("seed", [*range(1, 24), *REGRESSION_SEEDS])  # test_searches.py runs 0.
def test_each_call_keeps_its_properties(seed: int, factory: str) -> None:
    assert Run(seed, factory).violations() == []


@pytest.mark.slow
def test_seed_replays_in_another_process() -> None:
    command = [sys.executable, "-m", "tests.unit.mbi.random_calls", "--seeds=0..5", "--trace"]
    first, second = (
        subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": salt}, text=True)
        for salt in "12"
    )
    assert "Receipt" in first
    assert first.splitlines() == second.splitlines()
