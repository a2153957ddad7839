"""``mbi bench run`` on its own networks: each workload ends with correct balances."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from ledger.crypto import IS_NATIVE
from mbi.bench.integrity import Integrity
from mbi.errors import ExitCode
from tests.cluster.cluster import free_port
from tests.cluster.programs import MBI, run
from tests.unit.mbi.commands import mbi


def bench(tmp_path: Path, validators: int, *options: str) -> dict[str, Any]:
    """Run the benchmark, assert that it succeeds, and return its result document."""
    port = free_port(validators)
    network = ["--validators", str(validators), "--port", str(port), "--accounts", "40"]
    words = ("--json", "bench", "run", *network, "--report", str(tmp_path), *options)
    done = run(*MBI, *words)
    assert done.returncode == 0, done.stderr
    result: dict[str, Any] = json.loads(done.stdout)
    assert result["integrity"]["verdict"] == "passed"
    # The other verdicts depend on how busy the machine is.
    assert result["verdict"] in ("passed", "overloaded", "disturbed")
    return result


def assert_all_accounted_for(result: dict[str, Any], offered: int) -> None:
    """Assert that every transaction was finalized, or rejected by a node that was over capacity."""
    counts = result["transactions"]
    assert counts["rejected"].keys() <= {"mempool_full"}
    assert counts["finalized"] > 0
    assert counts["finalized"] + sum(counts["rejected"].values()) == offered


def test_settlement_workload_runs_at_a_fixed_rate(tmp_path: Path) -> None:
    """Each transaction of this workload has two signatures."""
    result = bench(tmp_path, 4, "--workload", "settlement", "--rate", "90", "--duration", "2")
    assert_all_accounted_for(result, 180)
    assert [step["offered_per_s"] for step in result["steps"]] == [90]
    assert json.loads((tmp_path / "result.json").read_text()) == result
    assert result["command"] in (tmp_path / "report.html").read_text()


def test_unbatched_keyed_load_on_one_validator_reports_resource_usage(tmp_path: Path) -> None:
    result = bench(tmp_path, 1, "--workload=keyed", "--rate=200", "--batch=1", "--duration=2")
    assert_all_accounted_for(result, 400)
    (node,) = result["nodes"]
    assert node["cpu_us_per_transaction"] > 0
    assert node["rss_bytes"] > 2**24
    assert node["native_verifier"] == IS_NATIVE


@pytest.mark.parametrize(
    ("found", "code"),
    [
        (Integrity(problems=["a unit is missing"]), ExitCode.INTEGRITY),
        (Integrity(unfinished=["a node is behind"]), ExitCode.UNKNOWN),
    ],
)
def test_exit_code_reflects_the_integrity_check(
    found: Integrity, code: ExitCode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run whose integrity check fails or is incomplete must not look like a success."""
    monkeypatch.setattr("mbi.cli.bench.check_integrity", lambda _: found)
    network = f"--validators 1 --port {free_port(1)} --accounts 40"
    mbi(f"bench run {network} --report {tmp_path} --rate 20 --duration 1", code)
    assert json.loads((tmp_path / "result.json").read_text())["verdict"] in (
        "violated",
        "unverified",
    )
