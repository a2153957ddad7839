"""A wall clock for node processes that a test can set, while they run too.

Only what Python code reads is shifted: ``time.time`` and ``time.time_ns``. Monotonic clocks, and
with them all timers, go on as if nothing had happened, as they do when somebody sets the clock.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

SITE: Final = Path(__file__).with_name("fault_injection")


class WallClock:
    """The clock of all processes that are started with :attr:`environment`."""

    def __init__(self, file: Path) -> None:
        """``file`` is made; it holds the shift."""
        self._file = file
        self.shift(0)
        self.environment: Final = {"PYTHONPATH": str(SITE), "TEST_CLOCK": str(file)}

    def shift(self, seconds: float) -> None:
        """Let the clock go ahead of the real one by so much, or behind it if negative."""
        offset_ns = int(seconds * 1e9)
        # In place: a reader never sees an empty file.
        with self._file.open("r+b" if self._file.exists() else "wb") as file:
            file.write(offset_ns.to_bytes(8, signed=True))
