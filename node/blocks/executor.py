"""Executes final blocks in order, and makes each block durable with one synced write.

Execution is deferred: a block is executed only after it is final. There is no speculative state to
roll back, and consensus does not wait for each block's execution. The executor shares the event
loop with consensus, so it works in short slices.

The block, its receipts, its index entries and the new state are written together. The API reports
a transaction as final only after that write.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Final

from consensus.messages import Certificate
from ledger.errors import InvariantViolation
from ledger.execution import BlockExecution, BlockOutcome, Failure
from ledger.failures import failure_detail
from ledger.idempotency import IdempotencyDuplicate
from ledger.transaction import DecodedTransaction
from ledger.validators import RoundNumber
from node.blocks.block_size import BlockSizer
from node.blocks.pool import PoolBlock
from node.core.clock import Stage
from node.core.shared import Core
from node.core.threads import Writer
from storage.kv import Batch

SLICE_SECONDS: Final = 0.004
"""Time after which execution yields to the event loop. It limits how long votes are delayed."""
STEP_WEIGHT: Final = 4_000
"""Transaction weight (estimated work) to execute between clock readings: about 26 payments."""

log = logging.getLogger("executor")


class Executor:
    """Applies final blocks to the ledger state. No other component changes that state."""

    def __init__(
        self,
        core: Core,
        writer: Writer,
        block_sizer: BlockSizer,
        on_executed: Callable[[PoolBlock, BlockOutcome, Certificate | None], None],
    ) -> None:
        """Create an executor. No block is executed until :meth:`run` is started.

        Args:
            core: The shared state of the node.
            writer: Writes each executed block to disk.
            block_sizer: Receives the execution time of each block.
            on_executed: Called with a durable block, its outcome and its certificate.
        """
        self._core = core
        self._writer = writer
        self._block_sizer = block_sizer
        self._on_executed = on_executed
        self.queue: deque[tuple[PoolBlock, Certificate | None]] = deque()
        """The final blocks that wait for execution, with their finalization certificates."""
        self._queue_changed = asyncio.Event()

    def enqueue(self, block: PoolBlock, certificate: Certificate | None) -> None:
        """Queue a final block. ``certificate`` is None if it became final through a descendant."""
        self.queue.append((block, certificate))
        self._queue_changed.set()

    async def run(self) -> None:
        """Execute and write the queued blocks until cancelled."""
        while True:
            await self._queue_changed.wait()
            while self.queue:
                await self._process_next_block()
            self._queue_changed.clear()

    async def _process_next_block(self) -> None:
        """Execute, write and report the first queued block.

        The block's transactions and receipts are freed when this method returns. Many of them are
        then still in the CPU cache, which makes freeing them cheaper than it would be later.
        """
        block, certificate = self.queue.popleft()
        started_s = time.monotonic()
        started_cpu_s = self._cpu_s()
        outcome = await self._execute(block)
        await self._writer.write(block_batch(self._core, block, outcome, certificate))
        elapsed_s = time.monotonic() - started_s
        self._block_sizer.record_execution(block, elapsed_s, self._cpu_s() - started_cpu_s)
        with self._core.cpu_timers.measure("execute"):
            self._on_executed(block, outcome, certificate)

    def _cpu_s(self) -> float:
        """Return the CPU time that this node has spent on executing and writing so far."""
        seconds = self._core.cpu_timers.seconds
        return seconds["execute"] + seconds["tree"] + seconds["write"]

    async def _execute(self, block: PoolBlock) -> BlockOutcome:
        next_validators = block.wire_block.next_validators or None
        execution = BlockExecution(self._core.state, block.header, next_validators)
        await self._run_in_slices("execute", _apply_in_steps(execution, block.transactions))
        defects = execution.defects
        if defects:
            # A defect is an unexpected exception from a bug in an operation. It fails the
            # transaction on every node alike, so it is only logged and the chain continues.
            fields = {"height": block.header.height, "transactions": len(defects)}
            log.error("rule_defect", exc_info=defects[0], extra=fields)
        if execution.failures:
            steps = self._record_failures(execution.failures, block.header.height)
            await self._run_in_slices("execute", steps)
        return await self._run_in_slices("tree", execution.finish_steps())

    def _record_failures(self, failures: Sequence[Failure], height: int) -> Generator[None]:
        """Remember and log the reasons. This precedes the write, after which clients can ask."""
        for transaction, receipt, message in failures:
            self._core.failure_messages.add(receipt.transaction_id, message)
            self._core.transaction_log.record(
                "duplicate" if receipt.code == IdempotencyDuplicate.code else "failed",
                receipt.transaction_id,
                receipt.code,
                partial(failure_detail, transaction, receipt, message),
                sender=transaction.sender,
                height=height,
            )
            yield

    async def _run_in_slices[T](self, stage: Stage, steps: Generator[None, None, T]) -> T:
        """Run a generator to its end, yielding to the event loop after each time slice."""
        while True:
            with self._core.cpu_timers.measure(stage):
                started_s = time.perf_counter()
                try:
                    next(steps)
                    while time.perf_counter() - started_s < SLICE_SECONDS:
                        next(steps)
                except StopIteration as stop:
                    result: T = stop.value
                    return result
            await asyncio.sleep(0)


def block_batch(
    core: Core, block: PoolBlock, outcome: BlockOutcome, certificate: Certificate | None
) -> Batch:
    """Build the database batch that stores an executed block and prunes the obsolete votes.

    Args:
        core: The shared state of the node.
        block: The executed block.
        outcome: The result of executing the block.
        certificate: The block's own finalization certificate, if it has one.

    Returns:
        The batch, which the caller must write.

    Raises:
        InvariantViolation: The block is a boundary block (the last block of an epoch), and
            ``certificate`` is None. Such a block has no descendant in its epoch, so only its own
            certificate can finalize it. Lagging peers need that certificate.
    """
    database = core.database
    header = block.header
    if block.is_boundary and certificate is None:
        raise InvariantViolation(
            "closing_kept", f"boundary block {header.height} has no finalization certificate"
        )
    batch = database.store.batch()
    with core.cpu_timers.measure("write"):
        core.chain.add_finalized(batch, block.block_hash, block.wire_block, outcome, certificate)
        database.votes.prune(batch, RoundNumber(header.epoch, header.view))
    return batch


def _apply_in_steps(
    execution: BlockExecution, transactions: Sequence[DecodedTransaction]
) -> Generator[None]:
    """Apply the transactions, and yield each time their weight adds up to ``STEP_WEIGHT``."""
    apply = execution.apply
    step_weight = 0
    for transaction in transactions:
        apply(transaction)
        step_weight += transaction.weight
        if step_weight >= STEP_WEIGHT:
            step_weight = 0
            yield
