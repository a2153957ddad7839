"""``mbi bench compare``, on variations of a result that release 0.3.0 has written."""

import json
import shutil
from html import unescape
from pathlib import Path
from typing import Any, Final

import pytest

from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

pytestmark = pytest.mark.usefixtures("user")

RELEASED: Final = Path(__file__).parents[2] / "releases/0.3.0-benchmark"
"""Written by ``mbi bench run --duration 2 --validators 1 --accounts 20``."""
VERSIONS: Final = json.loads((RELEASED / "result.json").read_text())["machine"]["versions"]


def save(name: str, throughput_per_s: Any = 100, **changes: Any) -> None:
    """Save a run that has passed. A dictionary in ``changes`` updates the field's own."""
    result = json.loads((RELEASED / "result.json").read_text())
    result |= {"verdict": "passed", "reason": None, "finished": name}
    result["throughput_per_s"] = throughput_per_s
    for field, value in changes.items():
        result[field] = result.get(field, {}) | value if isinstance(value, dict) else value
    Path(name).mkdir(parents=True)
    Path(name, "result.json").write_text(json.dumps(result))


def rows_of(directories: str) -> dict[str, Any]:
    return {row["name"]: row for row in mbi_json(f"bench compare {directories}")["rows"]}


def node(cpu_us: float = 1, *, is_native: bool = True, name: str = "gov-1") -> dict[str, Any]:
    return {"name": name, "cpu_us_per_transaction": cpu_us, "native_verifier": is_native}


def table_and_page(directories: str) -> list[str]:
    table = mbi(f"bench compare {directories} --report page.html").out
    return [" ".join(table.split()), unescape(Path("page.html").read_text())]


def test_result_of_an_earlier_release_opens() -> None:
    comparison = mbi_json(f"bench compare {RELEASED}")
    (row,) = comparison["rows"]
    assert [figure["median"] for figure in row["figures"].values()] == [9750.0, 338.7, 500.4, 58.7]
    assert {"1 validator", "benchmark release 0.3.0"} <= set(comparison["shared"])
    for text in table_and_page(str(RELEASED)):
        assert "2027-01-06" in text
        assert "disturbed (other programs used up to 95% of this machine's CPU time)" in text
        assert "integrity checks passed" in text


def test_each_folder_is_a_row_even_with_equal_settings() -> None:
    save("before", 720)
    save("after", 200)
    rows = rows_of("before after")
    assert [row["figures"]["throughput_per_s"]["median"] for row in rows.values()] == [720, 200]


def test_folder_of_runs_gives_their_median_whichever_load_their_searches_chose() -> None:
    save("one", 100, parameters={"concurrency": 250, "batch_size": 10})
    save("one/2", 900, nodes=[node(10), node(30)])
    save("one/3", 200)
    Path("one/notes").mkdir()
    save("seven", 50, parameters={"validators": 7, "nodes": 7})
    rows = rows_of("one seven")
    figures = rows["one"]["figures"]
    assert figures["throughput_per_s"] == {"median": 200, "low": 100, "high": 900, "runs": 3}
    assert figures["cpu_us_per_transaction"]["low"] == 20
    assert [row["marks"] for row in rows.values()] == [[], ["only one run"]]
    _, table, warnings = mbi("bench compare one seven")
    first, below_first, second, below_second = table.splitlines()[1:5]
    assert first.startswith("one ")
    assert "200 (100 to 900)" in first
    assert second.startswith("seven * ")
    assert (below_first.strip(), below_second.strip()) == ("(1 validator)", "(7 validators)")
    assert "* seven: only one run" in table
    assert not warnings


@pytest.mark.parametrize(
    ("changes", "difference"),
    [
        ({"parameters": {"workload": "keyed"}}, "keyed workload"),
        ({"parameters": {"nodes": 2}}, "2 nodes"),
        ({"parameters": {"duration_s": 60}}, "60 s"),
        ({"parameters": {"batch": 1}}, "up to 1 per request"),
        ({"parameters": {"node_releases": ["0.4.0", "0.5.0"]}}, "node release 0.4.0 and 0.5.0"),
        ({"parameters": {"mode": "closed_loop", "concurrency": 4000}}, "4,000 in flight"),
        ({"parameters": {"mode": "open_loop", "rates_per_s": [2500.5]}}, "2,500.5 sent a second"),
        ({"nodes": [node(is_native=False)]}, "Rust extension not in use"),
        ({"nodes": [node(is_native=False), node()]}, "Rust extension on some nodes"),
        ({"machine": {"commit": "abc-dirty"}}, "commit abc-dirty"),
        ({"machine": {"python": "3.14.1"}}, "Python 3.14.1"),
        ({"machine": {"processor": "Other"}}, "Other"),
        ({"machine": {"cores": 64}}, "64 cores"),
        ({"machine": {"versions": VERSIONS | {"mbi-node": "9.0"}}}, "benchmark release 9.0"),
        ({"machine": {"versions": VERSIONS | {"uvloop": "9.0"}}}, "uvloop 9.0"),
    ],
)
def test_difference_is_listed_between_rows_and_marked_within_one(
    changes: Any, difference: str
) -> None:
    save("both/a")
    save("both/b", **changes)
    assert rows_of("both/a both/b")["both/b"]["differences"] == [difference]
    (mark,) = rows_of("both")["both"]["marks"]
    assert mark.startswith("its runs differ")
    assert difference in mark


def test_batch_size_that_the_user_did_not_choose_is_not_listed() -> None:
    for name, rate, size in (("slow", 100, 2), ("fast/1", 5000, 100), ("fast/2", 5000, 1)):
        load = {"mode": "open_loop", "rates_per_s": [rate], "batch_size": size}
        save(name, parameters=load | ({"batch": None} if name == "slow" else {}))
    rows = rows_of("slow fast")
    assert rows["slow"]["differences"] == ["100 sent a second"]
    # Older results do not record --batch, but here only that option can explain the sizes.
    assert rows["fast"]["marks"] == ["its runs differ in the transactions per request"]


@pytest.mark.parametrize(
    ("changes", "mark"),
    [
        ({"verdict": "overloaded"}, "verdict overloaded in 1 of 3 runs"),
        ({"warnings": ["mof was not voting"]}, 'warning "mof was not voting" in 1 of 3 runs'),
        ({"latency_ms": {"p99": None}}, "p99 latency (ms) from only 2 of 3 runs"),
    ],
)
def test_row_with_an_unusual_run_is_marked(changes: Any, mark: str) -> None:
    save("runs/a", **changes)
    save("runs/b")
    save("runs/c")
    assert rows_of("runs")["runs"]["marks"] == [mark]


def test_comparison_shows_each_target_and_how_many_runs_met_it() -> None:
    for number, outcome in enumerate(("met", "met", "missed", "unknown")):
        target = {"p99_s": 1.5, "outcome": outcome, "reason": f"<{number} were late>"}
        save(f"new/{number}", latency_target=target | {"transactions": 100})
    rows = rows_of(f"new {RELEASED}")
    assert rows["new"]["differences"] == ["target of p99 within 1.5 s"]
    assert rows["new"]["runs"]["new/2"]["latency_target"]["outcome"] == "missed"
    for text in table_and_page(f"new {RELEASED}"):
        assert (
            "new: p99 within 1.5 s was met in 2 of 4 runs, and could not be verified in 1" in text
        )
        assert "p99 within 1.5 s was missed: <2 were late>" in text


def test_target_that_an_earlier_release_called_met_needs_a_hundred_transactions() -> None:
    target = {"p99_s": 1, "reason": "counts", "transactions": 99}
    save("old/met", latency_target=target | {"outcome": "met"})
    save("old/missed", verdict="target_missed", latency_target=target | {"outcome": "missed"})
    runs = rows_of("old")["old"]["runs"].values()
    assert [run["verdict"] for run in runs] == ["unverified", "target_missed"]
    for text in table_and_page("old"):
        assert "was met in 0 of 2 runs, and could not be verified in 1" in text
        assert "counts, but it takes at least 100 to meet a target" in text
        assert "verdict target missed" in text
        assert "target_missed" not in text


def test_comparison_says_whose_validators_shared_a_machine() -> None:
    save("local")
    save("remote", nodes=[node(name="http://gov-1:26101")])
    for text in table_and_page("local"):
        assert "The validators shared one machine" in text
    for text in table_and_page("local remote"):
        assert "The validators of local shared one machine" in text
        assert "not recorded whether the validators of remote shared" in text


def test_latency_of_a_run_that_fell_behind_is_called_withheld() -> None:
    save("behind", latency_ms={"p50": None, "p99": None}, transactions={"unsent": 5}, nodes=[])
    for text in table_and_page("behind"):
        assert (text.count("withheld"), text.count("not measured")) == (2, 1)


def test_run_with_failed_integrity_checks_gives_no_figure() -> None:
    save("runs/bad", 98_765, verdict="violated", integrity={"verdict": "violated"})
    save("runs/good", 100)
    row = rows_of("runs")["runs"]
    assert row["figures"]["throughput_per_s"]["high"] == 100
    assert row["marks"][0] == "only one run with figures"
    assert "violated" in row["marks"][1]
    for text in table_and_page("runs/bad"):
        assert "not measured" not in text
        assert "98,765" not in text


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"verdict": "interrupted"}, "it is partial"),
        ({"version": 12}, "its format is unsupported"),
        ({"throughput_per_s": "fast"}, "it is damaged"),
        ({"throughput_per_s": -1}, "it is damaged"),
        ({"throughput_per_s": float("nan")}, "it is damaged"),
        ({"throughput_per_s": 1e308}, "it is damaged"),
        ({"nodes": [{}]}, "it is damaged"),
        ({"latency_target": {"p99_s": 0, "outcome": "met", "reason": ""}}, "it is damaged"),
        ({"machine": None}, "it is damaged"),
        ({"parameters": {"mode": "open_loop"}}, "it is damaged"),
    ],
)
def test_unusable_result_is_named_and_left_out(changes: Any, reason: str) -> None:
    save("good")
    save("bad", **changes)
    outcome = mbi("bench compare good bad --report page.html --json")
    assert [row["name"] for row in json.loads(outcome.out)["rows"]] == ["good"]
    for text in (outcome.err, Path("page.html").read_text()):
        assert f"bad/result.json: {reason}" in text
    assert f"bad/result.json: {reason}" in mbi_error("bench compare bad")


@pytest.mark.parametrize("content", [b"", b"[]", b'{"version": 11', b'"\xff"', b"[" * 100_000])
def test_file_that_is_no_result_is_damaged(content: bytes) -> None:
    Path("result.json").write_bytes(content)
    assert "it is damaged" in mbi_error("bench compare .")


def test_neither_a_copy_nor_a_partial_result_counts_as_a_second_run() -> None:
    save("runs/a")
    save("runs/b", verdict="aborted")
    shutil.copytree("runs/a", "runs/copy")
    Path("empty").mkdir()
    comparison = mbi_json("bench compare runs runs empty")
    assert [row["marks"] for row in comparison["rows"]] == [["only one run"]]
    left_out = ["runs/b/result.json", "runs/copy/result.json", "empty/result.json"]
    assert list(comparison["left_out"]) == left_out


@pytest.mark.parametrize(
    ("name", "path"), [("both", "both.html"), ("v0.5", "v0.5.html"), ("out/a.HTML", "out/a.HTML")]
)
def test_page_gets_a_name_that_a_browser_opens(name: str, path: str) -> None:
    save("both")
    for _ in range(2):
        assert f"report: {path}\n" in mbi(f"bench compare both --report {name}").err
    assert Path(path).read_text().startswith("<!doctype html>")


def test_page_replaces_only_an_earlier_comparison() -> None:
    save("a")
    Path("a/report.html").write_text("mine")
    for path in (".", "a/report.html", "a/report"):
        assert "is not a comparison page" in mbi_error(f"bench compare a --report {path}")
    assert Path("a/report.html").read_text() == "mine"
