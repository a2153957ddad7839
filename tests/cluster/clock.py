"""A wall clock for node processes that a test can shift, even while they are running.

Only ``time.time`` and ``time.time_ns`` are shifted. Monotonic clocks, and therefore all timers, are
unaffected, just as when an operator sets the system clock.
"""

from pathlib import Path
from typing import Final

FAULT_INJECTION_PATH: Final = Path(__file__).with_name("fault_injection")
"""The directory to put on a node's ``PYTHONPATH`` to enable fault injection."""


class WallClock:
    """The wall clock of every process that is started with :attr:`environment`."""

    def __init__(self, file: Path) -> None:
        """Create ``file``, which stores the offset, with an offset of zero."""
        self._file = file
        self.shift(0)
        self.environment: Final = {"PYTHONPATH": str(FAULT_INJECTION_PATH), "TEST_CLOCK": str(file)}

    def shift(self, seconds: float) -> None:
        """Set the offset from the real time; a negative offset puts the clock behind."""
        offset_ns = int(seconds * 1e9)
        # Overwrite without truncating, so that a node never reads an empty file.
        with self._file.open("r+b" if self._file.exists() else "wb") as file:
            file.write(offset_ns.to_bytes(8, signed=True))
