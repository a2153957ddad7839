"""Runs long background work on the event loop, in short slices of time with pauses between them."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Final

SLICE_S: Final = 0.002
"""Time after which the work pauses. It limits how long votes and payments are delayed."""
PAUSE_S: Final = 0.006
"""Length of a pause. The work thus takes about a quarter of the event loop's time."""


async def run_with_pauses(
    steps: Iterator[None], measure: Callable[[], AbstractContextManager[None]] = nullcontext
) -> None:
    """Run steps to their end. Each slice runs in a context that ``measure`` returns."""
    while True:
        with measure():
            may_have_more = _run_slice(steps)
        if not may_have_more:
            return
        await asyncio.sleep(PAUSE_S)


def _run_slice(steps: Iterator[None]) -> bool:
    """Run steps for one slice of time, and return whether more may remain."""
    deadline_s = time.perf_counter() + SLICE_S
    return any(time.perf_counter() >= deadline_s for _ in steps)
