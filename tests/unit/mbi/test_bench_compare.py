"""``mbi bench compare``, on variations of a result that release 0.3.0 has written."""

import json
import shutil
from pathlib import Path
from typing import Any, Final

import pytest

from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

pytestmark = pytest.mark.usefixtures("user")

RELEASED: Final = Path(__file__).parents[2] / "releases/0.3.0-benchmark"
"""Written by ``mbi bench run --duration 2 --validators 1 --accounts 20``."""


def save(name: str, throughput_per_s: Any = 100, **changes: Any) -> None:
    """Save a run that has passed. A dictionary in ``changes`` updates the field's own."""
    result = json.loads((RELEASED / "result.json").read_text())
    result |= {"verdict": "passed", "finished": name, "throughput_per_s": throughput_per_s}
    for field, value in changes.items():
        result[field] = result[field] | value if isinstance(value, dict) else value
    Path(name).mkdir()
    Path(name, "result.json").write_text(json.dumps(result))


def rows_of(directories: str) -> dict[str, Any]:
    return {row["label"]: row for row in mbi_json(f"bench compare {directories}")["rows"]}


def node(cpu_us: float, *, is_native: bool = True) -> dict[str, Any]:
    return {"cpu_us_per_transaction": cpu_us, "native_verifier": is_native}


def test_result_of_an_earlier_release_opens() -> None:
    comparison = mbi_json(f"bench compare {RELEASED}")
    (row,) = comparison["rows"]
    assert row["label"] == "1 validator"
    assert [figure["median"] for figure in row["figures"].values()] == [9750.0, 338.7, 500.4, 58.7]
    assert comparison["environment"]["release"] == "0.3.0"


def test_runs_form_one_row_whichever_load_their_searches_chose() -> None:
    save("a", 100, parameters={"concurrency": 250, "batch_size": 10})
    save("b", 900, nodes=[node(10), node(30)])
    save("c", 200, command="mbi bench run --batch=250")
    save("d", 50, parameters={"validators": 7, "nodes": 7})
    rows = rows_of("a d b c")
    assert list(rows) == ["1 validator", "7 validators"]
    figures = rows["1 validator"]["figures"]
    assert figures["throughput_per_s"] == {"median": 200, "low": 100, "high": 900, "runs": 3}
    assert figures["cpu_us_per_transaction"]["low"] == 20
    assert [row["marks"] for row in rows.values()] == [[], ["only one run"]]
    table = mbi("bench compare a d b c").out
    assert "200 (100 to 900)" in table
    assert "* 7 validators (d): only one run" in table


@pytest.mark.parametrize(
    ("changes", "label"),
    [
        ({"parameters": {"workload": "keyed"}}, "keyed workload"),
        ({"parameters": {"nodes": 2}}, "2 nodes"),
        ({"parameters": {"duration_s": 60}}, "60 s"),
        ({"nodes": [node(1, is_native=False)]}, "Rust extension not in use"),
        ({"nodes": [node(1, is_native=False), node(1)]}, "Rust extension on some nodes"),
        ({"command": "mbi bench run --batch 1"}, "up to 1 per request"),
        (
            {"parameters": {"mode": "closed_loop", "concurrency": 4000, "batch_size": 250}},
            "4,000 in flight",
        ),
        (
            {"parameters": {"mode": "open_loop", "rates_per_s": [2500.5], "batch_size": 250}},
            "2,500.5 sent a second",
        ),
    ],
)
def test_rows_are_labelled_by_the_parameters_that_differ(changes: Any, label: str) -> None:
    save("a")
    save("b", **changes)
    assert list(rows_of("a b"))[1:] == [label]


@pytest.mark.parametrize(
    ("changes", "mark"),
    [
        ({"verdict": "overloaded"}, "verdict overloaded in 1 of 3 runs"),
        ({"warnings": ["mof was not voting"]}, 'warning "mof was not voting" in 1 of 3 runs'),
        ({"machine": {"processor": "Other"}}, "another processor (Other) in 1 of 3 runs"),
        ({"machine": {"cores": 64}}, "another number of cores (64) in 1 of 3 runs"),
        ({"machine": {"versions": {"mbi-node": "9.0"}}}, "another release (9.0) in 1 of 3 runs"),
        ({"latency_ms": {"p99": None}}, "p99 latency (ms) from only 2 of 3 runs"),
    ],
)
def test_row_with_an_unusual_run_is_marked(changes: Any, mark: str) -> None:
    save("a", **changes)
    save("b")
    save("c")
    assert rows_of("a b c")["1 validator"]["marks"] == [mark]


def test_run_with_failed_integrity_checks_gives_no_figure() -> None:
    save("bad", 98_765, verdict="violated", integrity={"verdict": "violated"})
    save("good", 100)
    row = rows_of("bad good")["1 validator"]
    assert row["figures"]["throughput_per_s"]["high"] == 100
    assert row["marks"][0] == "only one run with figures"
    assert "violated" in row["marks"][1]
    table = mbi("bench compare bad --report page.html").out
    for text in (table, Path("page.html").read_text()):
        assert text.count("not measured") == 4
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
        ({"machine": None}, "it is damaged"),
        ({"parameters": {"mode": "open_loop"}}, "it is damaged"),
    ],
)
def test_unusable_result_is_named_and_left_out(changes: Any, reason: str) -> None:
    save("good")
    save("bad", **changes)
    outcome = mbi("bench compare good bad --report page.html --json")
    assert json.loads(outcome.out)["rows"][0]["directories"] == ["good"]
    for text in (outcome.err, Path("page.html").read_text()):
        assert f"bad/result.json: {reason}" in text
    assert f"bad/result.json: {reason}" in mbi_error("bench compare bad")


@pytest.mark.parametrize("content", [b"", b"[]", b'{"version": 11', b'"\xff"', b"[" * 100_000])
def test_file_that_is_no_result_is_damaged(content: bytes) -> None:
    Path("result.json").write_bytes(content)
    assert "it is damaged" in mbi_error("bench compare .")


def test_neither_a_copy_nor_a_partial_result_counts_as_a_second_run() -> None:
    save("a")
    save("b", verdict="aborted")
    shutil.copytree("a", "copy")
    shutil.copy("b/result.json", "a/result-partial-1.json")
    comparison = mbi_json("bench compare a a copy")
    assert comparison["rows"][0]["marks"] == ["only one run"]
    assert list(comparison["left_out"]) == ["a/result-partial-1.json", "copy/result.json"]


def test_page_replaces_only_an_earlier_comparison() -> None:
    save("a")
    for _ in range(2):
        mbi("bench compare a --report out/page.html")
    before = Path("a/result.json").read_bytes()
    for path in ("a", "a/result.json"):
        assert "is not a comparison page" in mbi_error(f"bench compare a --report {path}")
    assert Path("a/result.json").read_bytes() == before
