"""CPU time is attributed to the innermost stage."""

from __future__ import annotations

import time
from contextlib import suppress

import pytest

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
