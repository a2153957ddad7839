"""``mbi bench run --p99``: which transactions are late, when a run can tell, and the exit code."""

import json
import re
from dataclasses import replace
from typing import Any, Final

import pytest

from mbi.bench.integrity import Integrity
from mbi.bench.latency_target import count_late, count_measured
from mbi.bench.load import Stage
from mbi.bench.recording import Recording
from mbi.bench.result import make_result, render_report
from mbi.bench.usage import Usage
from mbi.bench.verdict import Judgement, decide_verdict
from mbi.cli.bench import _validate_target_duration
from mbi.cli.bench_output import print_summary
from mbi.cli.common.output import Output
from mbi.errors import UsageError
from tests.unit.mbi.commands import mbi_error
from tests.unit.mbi.fake_node import FakeNode, serving
from tests.unit.mbi.test_bench import make_benchmark, usage_of

FIXED_RATE: Final = Stage.open_loop(100, 5, batch=1)
"""The first 100 of its 500 transactions are the warm-up."""
CLOSED_LOOP: Final = Stage(duration_s=5, transactions=1000, request_size=1, concurrency=10)
BUSY_GENERATOR: Final = (Usage(0.0, 0.0, {}), Usage(5.0, 5.0, {}))
PENDING: Final = Integrity(unfinished=["5 transactions were still pending"])


def recording_of(slow: range = range(0), lost: range = range(0), **changes: Any) -> Recording:
    """Return a stage whose transactions took 0.1 s, apart from the slow and the lost ones."""
    due_s = {number: number / 100 for number in range(500)}
    succeeded_s = {
        number: time_s + (0.7 if number in slow else 0.1)
        for number, time_s in due_s.items()
        if number not in lost
    }
    return replace(Recording(FIXED_RATE, 5.0, due_s=due_s, succeeded_s=succeeded_s), **changes)


def judged(
    recording: Recording,
    integrity: Integrity | None = None,
    *,
    p99_s: float | None = 0.5,
    is_search: bool = False,
) -> tuple[dict[str, Any], Judgement]:
    with serving(FakeNode()) as node:
        benchmark = make_benchmark(node.url)
    stage = None if is_search else recording.stage
    benchmark.plan = replace(benchmark.plan, stage=stage, p99_s=p99_s)
    benchmark.recordings = [recording]
    benchmark.is_interrupted = recording.is_interrupted
    integrity = integrity or Integrity()
    judgement = decide_verdict(benchmark, integrity)
    return json.loads(json.dumps(make_result(benchmark, integrity, judgement, "mbi"))), judgement


def result_of(recording: Recording, **options: Any) -> dict[str, Any]:
    return judged(recording, **options)[0]


def outcome_of(recording: Recording, integrity: Integrity | None = None) -> tuple[str, int]:
    result, judgement = judged(recording, integrity)
    return result["latency_target"]["outcome"], judgement.exit_code


@pytest.mark.parametrize("stage", [FIXED_RATE, CLOSED_LOOP])
def test_one_in_a_hundred_may_be_slow_as_the_reported_percentile_says(stage: Stage) -> None:
    met, missed = (recording_of(slow=range(200, end), stage=stage) for end in (204, 205))
    assert (outcome_of(met), result_of(met)["latency_ms"]["p99"]) == (("met", 0), 100)
    assert (outcome_of(missed), result_of(missed)["latency_ms"]["p99"]) == (("missed", 1), 700)


def test_warm_up_may_be_slow_but_may_not_lose_transactions() -> None:
    assert outcome_of(recording_of(slow=range(100))) == ("met", 0)
    assert outcome_of(recording_of(lost=range(5))) == ("missed", 1)


@pytest.mark.parametrize(
    "recording",
    [
        recording_of(lost=range(200, 210), rejected=dict.fromkeys(range(200, 210), "mempool_full")),
        recording_of(lost=range(200, 210), rejected=dict.fromkeys(range(200, 210), "not_ready")),
        recording_of(lost=range(200, 210)),
        recording_of(unsent_due_s=[4.99] * 10),
        recording_of(unsent_due_s=[70.0] * 10),
    ],
    ids=["overload", "error", "never final", "unsent", "unsent after an early end"],
)
def test_transaction_without_a_success_is_late(recording: Recording) -> None:
    assert outcome_of(recording) == ("missed", 1)
    result = result_of(recording)
    assert "including 10 that did not succeed" in result["latency_target"]["reason"]
    plain, judgement = judged(recording, p99_s=None)
    assert (plain["latency_target"], judgement.exit_code) == (None, 0)
    assert result["verdict"] == plain["verdict"].replace("passed", "target_missed")


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"usage": usage_of(node_share=0.5)}, "other programs used"),
        ({"usage": BUSY_GENERATOR}, "short of CPU time"),
        ({"reader_lag_s": 0.6}, "behind in reading"),
        ({"pauses_s": [3.0]}, "paused"),
    ],
)
def test_delay_of_the_measurement_leaves_a_miss_unknown_but_not_a_success(
    changes: dict[str, Any], cause: str
) -> None:
    assert outcome_of(recording_of(**changes)) == ("met", 0)
    missed = recording_of(slow=range(200, 300), **changes)
    assert outcome_of(missed) == outcome_of(missed, PENDING) == ("unknown", 4)
    assert result_of(missed)["verdict"] not in ("passed", "target_missed")
    assert cause in str(judged(missed)[1].exit_reason)


def test_closed_loop_that_was_held_back_does_not_prove_the_target() -> None:
    assert outcome_of(recording_of(stage=CLOSED_LOOP, reader_lag_s=0.6)) == ("unknown", 4)


def test_run_without_a_transaction_after_the_warm_up_cannot_tell() -> None:
    assert outcome_of(recording_of(due_s={0: 0.0}, succeeded_s={0: 0.1})) == ("unknown", 4)


@pytest.mark.parametrize(
    ("counted", "slow", "expected"),
    [(1, 0, ("unknown", 4)), (99, 0, ("unknown", 4)), (100, 1, ("met", 0)), (99, 1, ("missed", 1))],
)
def test_fewer_than_a_hundred_transactions_can_miss_the_target_but_not_meet_it(
    counted: int, slow: int, expected: tuple[str, int]
) -> None:
    recording = recording_of(slow=range(100, 100 + slow), stage=CLOSED_LOOP)
    for number in range(100 + counted, 500):
        del recording.due_s[number], recording.succeeded_s[number]
    assert outcome_of(recording) == expected
    search = result_of(recording, is_search=True)
    assert (search["capacity_per_s"] is not None) == (expected[0] == "met")


def test_fixed_rate_that_is_too_short_is_refused_before_anything_starts() -> None:
    error = mbi_error("bench run --rate 5 --p99 1")
    assert "--rate 5 for 20 s sends only 80; use --duration 24," in error


@pytest.mark.parametrize(("rate", "duration_s"), [(0.1, 1), (0.7, 20), (3, 30), (25, 5), (99, 1)])
def test_advised_duration_is_enough_even_if_a_batch_straddles_the_warm_up(
    rate: float, duration_s: int
) -> None:
    with pytest.raises(UsageError) as refusal:
        _validate_target_duration(rate, duration_s, batch=100)
    (advised,) = re.findall(r"--duration (\d+)", str(refusal.value))
    stage = Stage.open_loop(rate, int(advised), batch=100)
    due_s = {n: stage.due_s(n - n % stage.request_size) for n in range(stage.transactions)}
    recording = Recording(stage, stage.duration_s, due_s=due_s, succeeded_s=due_s)
    lateness = count_late(recording, p99_s=1)
    assert (lateness.outcome, lateness.total) == ("met", count_measured(stage))


def test_late_transactions_are_linked_to_the_node_that_stopped_responding() -> None:
    # Of these, the slow one in the warm-up and the one that was on time are not late.
    held = dict.fromkeys((99, 100, 101, 200, 300), "com-2")
    recording = recording_of(slow=range(99, 110), lost=range(200, 201), sent_to_silent_node=held)
    reason = result_of(recording)["latency_target"]["reason"]
    assert reason.startswith("11 of 400 transactions were late")
    assert reason.endswith("; 3 of the late ones had been sent to com-2, which stopped responding")


def test_target_hides_no_failure_of_the_run() -> None:
    fast, lossy = recording_of(), recording_of(lost=range(490, 500))
    assert outcome_of(fast, PENDING) == ("met", 4)
    assert outcome_of(lossy, PENDING) == ("missed", 1)
    assert outcome_of(replace(fast, failed={500: "frozen"})) == ("unknown", 1)
    for recording in (fast, lossy):
        assert outcome_of(recording, Integrity(problems=["a unit is missing"])) == ("unknown", 5)
        assert outcome_of(replace(recording, is_interrupted=True)) == ("unknown", 130)


def test_search_reports_a_capacity_only_if_it_met_the_target() -> None:
    recording = recording_of(slow=range(200, 210), stage=CLOSED_LOOP)
    met, missed = (result_of(recording, p99_s=p99_s, is_search=True) for p99_s in (1, 0.5))
    assert (met["capacity_per_s"], missed["capacity_per_s"]) == (100, None)
    assert [each["steps"][0]["meets_target"] for each in (met, missed)] == [True, False]


def test_summary_and_report_without_scripts_give_the_outcome(
    capsys: pytest.CaptureFixture[str],
) -> None:
    result = result_of(recording_of(slow=range(200, 210)))
    sentence = "p99 within 0.5 s was missed: 10 of 400 transactions were late (4 allowed)"
    print_summary(Output(is_json=False), result, report_path=None)
    summary = capsys.readouterr().out
    assert re.search(f"verdict +target missed: .*\n +target +{re.escape(sentence)}", summary)
    assert re.search("500 sent, 500 succeeded\n +warm-up +the first 1 s", summary)
    assert result["verdict"] == "target_missed"
    assert "Verdict: target missed: " in render_report(result)
    assert f"were late. The target of {sentence}.<br>" in render_report(result)


@pytest.mark.parametrize("value", ["0", "-1", "nan", "inf", "500", "2m"])
def test_target_must_be_a_plausible_number_of_seconds(value: str) -> None:
    assert "--p99" in mbi_error(f"bench run --p99={value}")
