"""CPU time is attributed to the innermost stage, and a movable clock only moves forward."""

import time
from contextlib import suppress
from pathlib import Path

import pytest

from node.core import clock
from node.core.clock import STAGES, CpuTimers


def test_an_inner_stage_suspends_the_outer_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each reading advances the clock by a second. Re-entering a stage does not read it."""
    readings = iter(range(100))
    monkeypatch.setattr(time, "thread_time", lambda: float(next(readings)))
    timers = CpuTimers()
    outer = timers.measure("resolve")
    with outer, timers.measure("resolve"), suppress(KeyError), timers.measure("gossip"):
        raise KeyError
    with timers.measure("gossip"):
        pass
    timers.add("signature", 0.5)
    expected = {"resolve": 2.0, "gossip": 2.0, "signature": 0.5}
    assert timers.seconds == dict.fromkeys(STAGES, 0.0) | expected
    assert next(readings) == 6


def test_a_duration_that_spans_a_move_of_the_clock_is_not_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock, "_clock_file", None)  # Restores the system clock afterwards.
    monkeypatch.setattr(time, "time_ns", lambda: 10**9)
    path = tmp_path / "clock"
    path.write_bytes(bytes(clock.CLOCK_FILE_BYTES))
    clock.use_clock_file(path)
    assert clock.without_clock_moves([0.5], clock.now_ms()) == [0.5]
    clock.advance_to(61_000)
    clock.advance_to(31_000)
    monkeypatch.setattr(time, "time_ns", lambda: 3 * 10**9)
    assert clock.now_ms() == 63_000
    assert clock.without_clock_moves([1.5, 62.5], clock.now_ms()) == [1.5]
