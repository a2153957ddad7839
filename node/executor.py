"""Executes final blocks, one after the other, and makes each durable in one synced write.

Only final blocks are executed, once, in order (deferred execution), so there is no speculative
state to roll back and consensus never waits for this. The work is cut into slices, because it
shares the loop with consensus. What the API calls final has passed through here: block,
receipts, indexes, state and head are on disk together before anyone hears of them.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Generator, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

from consensus.messages import Certificate
from ledger.errors import InvariantViolation
from ledger.execution import BlockExecution, BlockOutcome
from ledger.transaction import DecodedTransaction
from ledger.validators import RoundNumber
from node.blocks import PoolBlock
from node.clock import Stage
from storage.kv import Batch

if TYPE_CHECKING:
    from node.node import Node

log = logging.getLogger("executor")

SLICE_SECONDS: Final = 0.004
"""Longest uninterrupted work on the loop; a vote waits no longer than this."""
SLICE_TRANSACTIONS: Final = 32
"""Transactions between two looks at the clock."""


T = TypeVar("T")


class Executor:
    """Owner of the ledger's state."""

    def __init__(self, node: Node) -> None:
        """Begin with nothing to do."""
        self._node = node
        self.queue: deque[tuple[PoolBlock, Certificate | None]] = deque()
        """Final blocks, each with its finalization if it has one of its own."""
        self._wake = asyncio.Event()

    def enqueue(self, block: PoolBlock, certificate: Certificate | None) -> None:
        """Queue a final block; ``certificate`` if it is itself certified, not only a descendant."""
        self.queue.append((block, certificate))
        self._wake.set()

    async def run(self) -> None:
        """Execute queued blocks until cancelled, and tell the node when each is durable."""
        while True:
            await self._wake.wait()
            while self.queue:
                block, certificate = self.queue.popleft()
                started_s = time.monotonic()
                outcome = await self._execute(block)
                batch = self.batch(block, outcome, certificate)
                await self._node.writer.write(batch)
                self._node.pacing.executed(time.monotonic() - started_s)
                with self._node.costs.measure("execute"):
                    self._node.executed(block, outcome, certificate)
            self._wake.clear()

    async def _execute(self, block: PoolBlock) -> BlockOutcome:
        execution = BlockExecution(
            self._node.state, block.header, block.whole.next_validators or None
        )
        await self._in_slices("execute", _apply_steps(execution, block.transactions))
        if defects := execution.defects:  # their transactions have failed, alike on all nodes
            found = {"height": block.header.height, "transactions": len(defects)}
            log.error("rule_defect", exc_info=defects[0], extra=found)
        return await self._in_slices("tree", execution.finish_steps())

    async def _in_slices(self, stage: Stage, steps: Generator[None, None, T]) -> T:
        """Do all steps, and give way to consensus whenever they have taken long enough."""
        while True:
            with self._node.costs.measure(stage):
                started = time.perf_counter()
                try:
                    next(steps)
                    while time.perf_counter() - started < SLICE_SECONDS:
                        next(steps)
                except StopIteration as done:
                    result: T = done.value
                    return result
            await asyncio.sleep(0)

    def batch(
        self, block: PoolBlock, outcome: BlockOutcome, certificate: Certificate | None
    ) -> Batch:
        """Return everything that an executed block leaves on disk.

        A boundary block needs its own finalization: whoever is behind is shown it for ever. Nothing
        is built on it in its epoch, so nothing else can have made it final.
        """
        home, header = self._node.home, block.header
        if block.is_boundary and certificate is None:
            raise InvariantViolation(
                "closing_kept", f"boundary block {header.height} has no finalization of its own"
            )
        batch = home.store.batch()
        with self._node.costs.measure("write"):
            home.chain.add_finalized(batch, block.block_hash, block.whole, outcome, certificate)
            home.votes.prune(batch, RoundNumber(header.epoch, header.view))
        return batch


def _apply_steps(
    execution: BlockExecution, transactions: Sequence[DecodedTransaction]
) -> Generator[None, None, None]:
    apply = execution.apply
    for index, transaction in enumerate(transactions, 1):
        apply(transaction)
        if not index % SLICE_TRANSACTIONS:
            yield
