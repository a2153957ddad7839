"""Polling helpers and the two durations that keep unit tests independent of machine speed."""

import asyncio
import time
from collections.abc import Callable

DEADLINE_S = 30.0
"""Longest wait for an expected event. It only ends a hung test and never asserts speed."""
NEVER_S = 3600.0
"""A value for production timers that must not fire during a test."""
POLL_S = 0.005


def wait_until(condition: Callable[[], bool]) -> None:
    """Block until the condition is true, or raise ``TimeoutError`` after ``DEADLINE_S``."""
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition was still false after {DEADLINE_S:g} s")
        time.sleep(POLL_S)


async def until(condition: Callable[[], bool]) -> None:
    """Wait until the condition is true, or raise ``TimeoutError`` after ``DEADLINE_S``."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():  # noqa: ASYNC110 - files and fakes offer no event to wait for
            await asyncio.sleep(POLL_S)
