"""The wall clock, and timers that attribute CPU time to the stages of a node's work.

Consensus uses the wall clock for two purposes only: the timestamp that a leader writes into its
block, and the check that a proposed block is not too far in the future. Timeouts use the monotonic
clock.

The nodes of a local development network add a shared offset to the system time, so that tests can
move the chain's time forward (ADR 0043). The offset is in a file that they all map into memory.

A *stage* is one kind of work, such as verifying signatures or executing blocks. Elapsed time says
little when several nodes share a machine, so the timers measure the CPU time of the thread. A stage
that starts inside another stage suspends the outer one. The sum of all stages therefore never
exceeds the CPU time of the process. The remainder is spent in the event loop, sockets, TLS, HTTP
and the interpreter itself.
"""

import fcntl
import mmap
import sys
import time
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final, Literal, get_args

from ledger.instruments.anchors import AnchorRecord
from ledger.values import ZERO_DIGEST, TimeMs

CLOCK_FILE_BYTES: Final = 16
"""A clock file holds two 64-bit integers in the machine's byte order: the offset in milliseconds,
and the time to which the clock was last moved. A new file consists of zeros."""
FILLER_OPERATIONS: Final = (AnchorRecord(source=None, reference="clock", document=ZERO_DIGEST),)
"""The contents of the transactions that only cause an empty block after the clock has moved."""


class _ClockFile:
    """The state of a movable clock, which is shared with other processes."""

    def __init__(self, path: Path) -> None:
        self._path = path
        with path.open("r+b") as file:
            self._memory = mmap.mmap(file.fileno(), CLOCK_FILE_BYTES)
        self._numbers = memoryview(self._memory).cast("Q")  # Unsigned 64-bit integers.

    @property
    def offset_ms(self) -> int:
        return self._numbers[0]

    @property
    def moved_to_ms(self) -> int:
        return self._numbers[1]

    def advance_to(self, time_ms: int) -> None:
        with self._path.open("rb") as file:
            # Without the lock, two nodes that move the clock at once could move it back. Closing
            # the file releases the lock.
            fcntl.flock(file, fcntl.LOCK_EX)
            offset_ms = time_ms - _system_time_ms()
            if offset_ms > self.offset_ms:
                self._numbers[1] = time_ms
                self._numbers[0] = offset_ms
                self._memory.flush()


_clock_file: _ClockFile | None = None


def _system_time_ms() -> int:
    return time.time_ns() // 1_000_000


def now_ms() -> TimeMs:
    """Return the current time in milliseconds since the Unix epoch."""
    offset_ms = 0 if _clock_file is None else _clock_file.offset_ms
    return TimeMs(_system_time_ms() + offset_ms)


def use_clock_file(path: Path) -> None:
    """Make the clock of this process movable, and share it with all users of the same file.

    Raises:
        OSError: The file cannot be opened for writing.
        ValueError: The file is shorter than ``CLOCK_FILE_BYTES``.
    """
    global _clock_file
    _clock_file = _ClockFile(path)


def is_movable() -> bool:
    """Return whether :func:`use_clock_file` has been called."""
    return _clock_file is not None


def advance_to(time_ms: int) -> None:
    """Move a movable clock forward to a time. A time in the past changes nothing."""
    assert _clock_file is not None
    _clock_file.advance_to(time_ms)


def read_moved_to_ms(path: Path) -> int:
    """Return the time to which the clock in a file was last moved, or 0 if it never was."""
    try:
        return int.from_bytes(path.read_bytes()[8:], sys.byteorder)
    except FileNotFoundError:
        return 0


def without_clock_moves(durations_s: list[float], end_ms: TimeMs) -> list[float]:
    """Filter out the durations that a move of the clock has inflated.

    All durations end at ``end_ms``. Those that began before the latest move include the jump.
    """
    if _clock_file is None:
        return durations_s
    since_move_s = (end_ms - _clock_file.moved_to_ms) / 1000
    return [duration_s for duration_s in durations_s if duration_s <= since_move_s]


Stage = Literal[
    "checks",
    "signature",
    "gossip",
    "propose",
    "resolve",
    "consensus",
    "execute",
    "tree",
    "write",
]
"""The stages to which CPU time is attributed.

- ``checks``: decoding and validating transactions, and updating the mempool.
- ``signature``: verifying the signatures of transactions.
- ``gossip``: sending and receiving peer messages, including votes. This includes framing and
  encryption. It excludes decryption, which asyncio performs before the node sees a message.
- ``propose``: building a block.
- ``resolve``: collecting and validating the transactions of another leader's block.
- ``consensus``: running the engine, including the signatures of votes.
- ``execute``: applying transactions.
- ``tree``: computing the state root and the history root.
- ``write``: filling and writing database batches.
"""

STAGES: Final[tuple[Stage, ...]] = get_args(Stage)


class CpuTimers:
    """CPU seconds per stage since the node started. Use it only on the event loop's thread."""

    def __init__(self) -> None:
        self.seconds: dict[Stage, float] = dict.fromkeys(STAGES, 0.0)
        self._current_stage: Stage | None = None
        self._stage_started_s = 0.0

    def measure(self, stage: Stage) -> AbstractContextManager[None]:
        """Attribute the CPU time of a ``with`` statement to a stage. Its body must not await.

        A measurement costs a few microseconds, so measure a group of transactions or a whole block,
        never a single transaction.
        """
        return _Measurement(self, stage)

    def add(self, stage: Stage, seconds: float) -> None:
        """Add a worker thread's CPU time to the total of a stage."""
        self.seconds[stage] += seconds

    def switch_to(self, stage: Stage | None) -> Stage | None:
        """Attribute the CPU time from now on to a stage, or to none. Return the previous stage."""
        previous_stage = self._current_stage
        if stage != previous_stage:
            now_s = time.thread_time()
            if previous_stage is not None:
                self.seconds[previous_stage] += now_s - self._stage_started_s
            self._current_stage = stage
            self._stage_started_s = now_s
        return previous_stage


class _Measurement:
    """One ``with`` statement. A class is several times as fast as ``contextlib.contextmanager``."""

    __slots__ = ("_outer_stage", "_stage", "_timers")

    def __init__(self, timers: CpuTimers, stage: Stage) -> None:
        self._timers = timers
        self._stage: Stage = stage

    def __enter__(self) -> None:
        self._outer_stage = self._timers.switch_to(self._stage)

    def __exit__(self, *exception: object) -> None:
        self._timers.switch_to(self._outer_stage)
