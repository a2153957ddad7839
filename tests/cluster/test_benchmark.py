"""``mbi bench run`` on its own networks: each workload ends with correct balances."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ledger.crypto import IS_NATIVE
from mbi.bench.funds import fund_accounts
from mbi.bench.integrity import Integrity, check_integrity
from mbi.bench.run import Benchmark
from mbi.bench.target import Target
from mbi.errors import ExitCode
from tests.cluster.cluster import free_port
from tests.cluster.programs import MBI, run
from tests.cluster.waiting import DEADLINE_S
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
    assert result["verdict"] in ("passed", "overloaded", "disturbed", "generator_limited")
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
    assert result["parameters"]["batch"] is None
    assert json.loads((tmp_path / "result.json").read_text()) == result
    assert result["command"] in (tmp_path / "report.html").read_text()


def test_unbatched_keyed_load_on_one_validator_reports_resource_usage(tmp_path: Path) -> None:
    result = bench(tmp_path, 1, "--workload=keyed", "--rate=200", "--batch=1", "--duration=2")
    assert result["latency_target"] is None
    assert_all_accounted_for(result, 400)
    (node,) = result["nodes"]
    assert node["cpu_us_per_transaction"] > 0
    assert node["rss_bytes"] > 2**24
    assert node["native_verifier"] == IS_NATIVE
    shared = mbi(f"bench compare {tmp_path}").out
    assert "up to 1 per request" in shared
    assert f"node release {result['machine']['versions']['mbi-node']}" in shared
    assert "The validators shared one machine" in shared


def test_impossible_latency_target_is_an_error_and_the_result_is_saved(tmp_path: Path) -> None:
    network = ("--validators=1", f"--port={free_port(1)}", "--accounts=5", f"--report={tmp_path}")
    done = run(*MBI, "bench", "run", *network, "--rate=200", "--duration=1", "--p99=0.001")
    target = json.loads((tmp_path / "result.json").read_text())["latency_target"]
    # On a busy machine, the run cannot tell.
    assert (target["outcome"], done.returncode) in (("missed", 1), ("unknown", 4))
    assert target["transactions"] == 200
    assert "the target of p99 within 0.001 s" in done.stderr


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


def end_node(target: Target, number: signal.Signals) -> str:
    """End the only node of a temporary network, and return the last line of its log."""
    (node,) = target.nodes
    process = target.processes[node.name]
    process.send_signal(number)
    process.wait(DEADLINE_S)
    return node.log_path.read_text().splitlines()[-1]


def test_result_gives_the_cause_and_last_log_line_of_a_node_that_died(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    last_lines = []

    def kill_and_check(benchmark: Benchmark) -> Integrity:
        last_lines.append(end_node(benchmark.target, signal.SIGKILL))
        return check_integrity(benchmark)

    monkeypatch.setattr("mbi.cli.bench.check_integrity", kill_and_check)
    line = f"bench run --validators 1 --port {free_port(1)} --accounts 5 --report {tmp_path}"
    printed = mbi(f"{line} --rate 20 --duration 1", ExitCode.UNKNOWN).err
    warning = f"gov-1 exited with signal SIGKILL; last line of its log: {last_lines[0]}"
    assert warning in printed
    assert warning in json.loads((tmp_path / "result.json").read_text())["warnings"]


def test_figures_are_printed_with_the_error_if_the_report_cannot_be_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = tmp_path / "report"

    def delete_and_check(benchmark: Benchmark) -> Integrity:
        directory.rmdir()
        return check_integrity(benchmark)

    monkeypatch.setattr("mbi.cli.bench.check_integrity", delete_and_check)
    line = f"bench run --validators 1 --port {free_port(1)} --accounts 5 --report {directory}"
    result = json.loads(mbi(f"{line} --rate 20 --duration 1 --json", ExitCode.USAGE).out)
    assert result["transactions"]["succeeded"] > 0
    assert str(directory) in result["error"]["detail"]


def test_exit_of_a_node_is_reported_even_if_the_run_has_no_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    last_lines = []

    def stop_and_fund(target: Target, *arguments: Any) -> Iterator[float]:
        last_lines.append(end_node(target, signal.SIGTERM))
        # Do not wait a minute for the node to return.
        target.client._pool.timeout_s = 0.2  # noqa: SLF001
        return fund_accounts(target, *arguments)

    monkeypatch.setattr("mbi.bench.run.fund_accounts", stop_and_fund)
    line = f"bench run --validators 1 --port {free_port(1)} --accounts 5 --report {tmp_path}"
    printed = mbi(line, ExitCode.UNREACHABLE).err
    assert f"gov-1 exited with code 0; last line of its log: {last_lines[0]}" in printed
