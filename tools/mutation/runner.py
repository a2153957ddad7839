"""A pytest plugin that runs the collected tests against mutants.

The tests are collected once. A first run records the lines that each test executes. Each mutant
then runs in a forked process, against only the tests that execute its statement, until one fails.
No source file is modified. ``mutmut run`` is not used, because it skips properties and other
decorated functions, and starts pytest again for each mutant.

A mutant that makes a test hang is killed by a timeout. So that a busy machine cannot cause false
kills, the runner then repeats the test without the mutant. The timeout counts only if that run
takes less than a quarter of the time limit. Otherwise it tries the mutant with a longer limit.
"""

import gc
import os
import pickle
import signal
import sys
import threading
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from itertools import zip_longest
from pathlib import Path
from tempfile import TemporaryFile
from types import FrameType
from typing import Any, Final

import pytest

from tools.mutation.mutants import Mutant

TIMEOUT_MIN_S: Final = 1.0
TIMEOUT_FACTOR: Final = 4
"""A test counts as hung only after this many times its duration without a mutant."""


class Outcome(StrEnum):
    """The result of testing a mutant."""

    FAILED = "failed"
    HUNG = "hung"
    SURVIVED = "survived"


@dataclass
class Baseline:
    """The behaviour of one test without a mutant."""

    item: pytest.Item
    duration_s: float
    lines: dict[str, set[int]]
    """The lines that the test executes, by file."""


class Runner:
    """Tests each mutant and passes its outcome to ``report``."""

    def __init__(
        self, mutants: Sequence[Mutant], report: Callable[[Mutant, Outcome], None]
    ) -> None:
        self._mutants = mutants
        self._report = report
        self._failures: list[str] = []
        self._last_kill: dict[tuple[str, pytest.Item], int] = {}
        """By function and test, the number of the last mutant that the test killed."""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failures.append(report.nodeid)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            pytest.exit("The tests could not be collected.")
        gc.freeze()  # A collection in a child would copy all memory that it shares with its parent.
        recorded, _ = _in_child(partial(self._record_baselines, session.items))
        if isinstance(recorded[-1], str):
            pytest.exit(f"{recorded[-1]} fails without a mutant. Fix that test first.")
        baselines = [
            Baseline(item, *record) for item, record in zip(session.items, recorded, strict=True)
        ]
        for number, mutant in enumerate(self._mutants, 1):
            outcome, killer = self._test(mutant, self._select(mutant, baselines))
            if killer is not None:
                self._last_kill[mutant.function, killer.item] = number
            self._report(mutant, outcome)
        return True

    def _record_baselines(self, items: list[pytest.Item], send: Callable[[Any], None]) -> None:
        """Send the duration and the executed lines of each test, or the id of a failing test."""
        paths = {str(Path(mutant.path).resolve()): mutant.path for mutant in self._mutants}
        lines: defaultdict[str, set[int]] = defaultdict(set)

        def trace(frame: FrameType, _event: str, _argument: object) -> Any:
            path = paths.get(frame.f_code.co_filename)
            if path is None:
                return None
            lines[path].add(frame.f_lineno)
            return trace

        threading.settrace(trace)
        for item, next_item in zip_longest(items, items[1:]):
            lines.clear()
            started_s = time.monotonic()
            sys.settrace(trace)
            item.ihook.pytest_runtest_protocol(item=item, nextitem=next_item)
            sys.settrace(None)
            if self._failures:
                send(item.nodeid)
                return
            send((time.monotonic() - started_s, dict(lines)))

    def _select(self, mutant: Mutant, baselines: list[Baseline]) -> list[Baseline]:
        """Return the tests that execute the mutated statement: recent killers, then the fastest."""

        def priority(test: Baseline) -> tuple[int, float]:
            return -self._last_kill.get((mutant.function, test.item), 0), test.duration_s

        covering = [
            test
            for test in baselines
            if not test.lines.get(mutant.path, set()).isdisjoint(mutant.lines)
        ]
        return sorted(covering, key=priority)

    def _test(self, mutant: Mutant, tests: list[Baseline]) -> tuple[Outcome, Baseline | None]:
        """Return the outcome of a mutant, and the test that killed it."""
        timeout_s = TIMEOUT_MIN_S
        while True:
            results, status = _in_child(partial(self._run_tests, mutant, tests, timeout_s))
            if False in results:
                return Outcome.FAILED, tests[results.index(False)]
            if len(results) == len(tests):
                return Outcome.SURVIVED, None
            unfinished = tests[len(results)]
            if status != -signal.SIGALRM:
                return Outcome.FAILED, unfinished  # The interpreter crashed.
            # A busy machine must not kill mutants. The timeout counts only if the same test is
            # much faster without the mutant right now.
            started_s = time.monotonic()
            results, _ = _in_child(partial(self._run_tests, None, [unfinished], timeout_s))
            control_s = time.monotonic() - started_s
            if results == [True] and TIMEOUT_FACTOR * control_s < _limit_s(unfinished, timeout_s):
                return Outcome.HUNG, unfinished
            timeout_s *= 2

    def _run_tests(
        self,
        mutant: Mutant | None,
        tests: list[Baseline],
        timeout_s: float,
        send: Callable[[Any], None],
    ) -> None:
        """Send whether each test passes, up to the first failure. A timeout ends the process."""
        if mutant is not None:
            mutant.activate()
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        next_items = [test.item for test in tests[1:]]
        for test, next_item in zip_longest(tests, next_items):
            signal.setitimer(signal.ITIMER_REAL, _limit_s(test, timeout_s))
            test.item.ihook.pytest_runtest_protocol(item=test.item, nextitem=next_item)
            send(not self._failures)
            if self._failures:
                return


def _limit_s(test: Baseline, timeout_s: float) -> float:
    return timeout_s + TIMEOUT_FACTOR * test.duration_s


def _discard_output() -> None:
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, 1)
    os.dup2(null, 2)


def _in_child(work: Callable[[Callable[[Any], None]], None]) -> tuple[list[Any], int]:
    """Run ``work(send)`` in a forked process; return the values that it sent and its exit code.

    Raises:
        RuntimeError: ``work`` raised an exception, which is a defect of this runner.
    """
    with TemporaryFile(buffering=0) as channel:
        pid = os.fork()
        if pid == 0:
            try:
                _discard_output()
                work(partial(pickle.dump, file=channel))
            except BaseException:
                pickle.dump(RuntimeError(traceback.format_exc()), channel)
            finally:
                os._exit(0)
        _, status = os.waitpid(pid, 0)
        size = channel.tell()
        channel.seek(0)
        values = []
        while channel.tell() < size:
            values.append(pickle.load(channel))
    if values and isinstance(values[-1], RuntimeError):
        raise values[-1]
    return values, os.waitstatus_to_exitcode(status)
