"""Polling for conditions of other processes, with one deadline for all tests."""

import time
from collections.abc import Callable
from typing import Final

DEADLINE_S: Final = 120.0
"""Longest wait for an expected event. It only ends a hung test and never asserts speed."""
POLL_S: Final = 0.05


def wait_until[T](description: str, condition: Callable[[], T | None]) -> T:
    """Poll ``condition`` and return its first truthy result.

    A condition that raises ``AssertionError`` or ``OSError`` counts as not yet true.

    Raises:
        AssertionError: ``DEADLINE_S`` has passed. The message contains the description and the
            last result or error of the condition.
    """
    deadline_s = time.monotonic() + DEADLINE_S
    last: object = None
    while True:
        try:
            value = condition()
            if value:
                return value
            last = value
        except (AssertionError, OSError) as error:
            last = error
        if time.monotonic() >= deadline_s:
            raise AssertionError(
                f"timed out after {DEADLINE_S:g} s waiting until {description} (last: {last!r})"
            )
        time.sleep(POLL_S)
