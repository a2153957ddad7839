"""The wall clock, and timers that attribute CPU time to the stages of a node's work.

Consensus uses the wall clock for two purposes only: the timestamp that a leader writes into its
block, and the check that a proposed block is not too far in the future. Timeouts use the monotonic
clock.

Elapsed time says little when several nodes share a machine, so the stage timers measure the CPU
time of the thread. A stage that starts inside another stage suspends the outer one. The sum of all
stages therefore never exceeds the CPU time of the process. The remainder is spent in the event
loop, sockets, TLS, HTTP and the interpreter itself.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final, Literal, get_args

from ledger.values import TimeMs


def now_ms() -> TimeMs:
    """Return the current time in milliseconds since the Unix epoch."""
    return TimeMs(time.time_ns() // 1_000_000)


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
        return self._run_stage(stage)

    def add(self, stage: Stage, seconds: float) -> None:
        """Add a worker thread's CPU time to the total of a stage."""
        self.seconds[stage] += seconds

    @contextmanager
    def _run_stage(self, stage: Stage) -> Iterator[None]:
        outer_stage = self._current_stage
        if stage == outer_stage:
            yield
            return
        self._switch_to(stage)
        try:
            yield
        finally:
            self._switch_to(outer_stage)

    def _switch_to(self, stage: Stage | None) -> None:
        now_s = time.thread_time()
        if self._current_stage is not None:
            self.seconds[self._current_stage] += now_s - self._stage_started_s
        self._current_stage = stage
        self._stage_started_s = now_s
