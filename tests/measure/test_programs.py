"""The measuring programs run to their end. Their figures mean nothing at this size."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.cluster import free_port
from tools.measure import weights

pytestmark = pytest.mark.measure

ROOT = Path(__file__).parents[2]


def measure(line: str, *paths: Path, code: int = 0) -> str:
    """Run a program with the paths as its last arguments, and return all its output."""
    command = [sys.executable, "-m", *f"tools.measure.{line}".split(), *map(str, paths)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def test_yardstick_compares_networks_of_four_without_an_interval_for_two_rounds() -> None:
    report = measure(f"yardstick . . --validators 4 --rounds 2 --burst 10 --port {free_port(8)}")
    assert report.count("per payment") == 2
    assert "±" not in report


def test_a_built_chain_serves_both_measurements(tmp_path: Path) -> None:
    chain, port = tmp_path / "chain", free_port(1)
    measure("large_chain build --accounts 100 --keys 100", chain)
    assert "after kill -9" in measure(f"large_chain start --rebuild --port {port}", chain)
    options = f"--workload keyed --rounds 20 --burst 5 --batch 1 --port {port}"
    assert "±" in measure(f"yardstick . {options} --chain", chain)
    refusal = measure(f"large_chain start --checkout docs --port {port}", chain, code=2)
    assert "not a checkout" in refusal


def test_a_start_is_not_measured_with_several_validators(tmp_path: Path) -> None:
    measure("large_chain build --accounts 1 --keys 0 --validators 2", tmp_path / "chain")
    assert "--validators 1" in measure("large_chain start", tmp_path / "chain", code=2)


def test_clients_are_compared_with_the_benchmark() -> None:
    ways = ["send_many", "tasks", "loop", *(["javascript"] if shutil.which("node") else [])]
    report = measure(f"clients --seconds 3 {' '.join(ways)}")
    assert [line.split()[0] for line in report.splitlines()] == ["benchmark", *ways]


def test_weights_measures_every_case(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(weights, "CASES", dict.fromkeys(weights.CASES, 1))
    assert weights.main() == 0
    assert len(capsys.readouterr().out.splitlines()) == 1 + len(weights.CASES)
