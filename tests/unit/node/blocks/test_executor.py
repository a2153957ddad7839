"""The executor works in slices, and reports each block only after it is durable."""

import asyncio
import sys
from collections.abc import Iterator
from unittest.mock import patch

import pytest

from consensus.messages import Certificate
from ledger.errors import InvariantViolation
from ledger.execution import BlockExecution, BlockOutcome, execute_genesis
from ledger.instruments.assets import Transfer
from ledger.values import ZERO_DIGEST
from node.blocks import executor as executor_module
from node.blocks.block_size import BlockSizer
from node.blocks.executor import STEP_WEIGHT, Executor, block_batch
from node.blocks.pool import BlockPool, PoolBlock, assemble
from node.core.threads import Writer
from tests.support.chain import Chain, make_header
from tests.support.genesis import make_genesis
from tests.support.node import make_core, running, until
from tests.support.operations import pay

SLICES = 4


class Harness:
    """An executor on a test chain, which records the blocks that it reports as executed."""

    def __init__(self) -> None:
        chain = Chain()
        self.core = make_core(chain)
        self.writer = Writer(chain.store, self.core.cpu_timers, self.core.metrics)
        self.block_sizer = BlockSizer(
            self.core, BlockPool(lambda *_: False), min_block_interval_ms=0
        )
        self.executor = Executor(self.core, self.writer, self.block_sizer, self._on_executed)
        self.reports: list[tuple[int, int, str]] = []

    def _on_executed(self, block: PoolBlock, outcome: BlockOutcome, _: Certificate | None) -> None:
        stored_height = self.core.chain.head().height
        self.reports.append((block.header.height, stored_height, outcome.receipts[0].code))

    async def execute(self, count: int) -> list[tuple[int, int, str]]:
        """Execute blocks. Return each one's height, the stored height then, and its first code."""
        source = Chain()
        for _ in range(count):
            wires = [
                source.wire("alice", pay("bob", 1)) for _ in range(SLICES * STEP_WEIGHT // 150)
            ]
            step = source.add(source.next_block(wires))
            self.executor.enqueue(PoolBlock(step.digest, step.block, source.decoded(wires)), None)
        with running(self.executor.run()):
            await until(lambda: len(self.reports) == count)
        return self.reports


@pytest.fixture
def harness() -> Iterator[Harness]:
    harness = Harness()
    yield harness
    harness.writer.close()


async def test_blocks_are_reported_in_order_and_after_they_are_stored(harness: Harness) -> None:
    assert await harness.execute(2) == [(1, 1, "ok"), (2, 2, "ok")]
    assert not harness.executor.queue
    assert all(harness.core.cpu_timers.seconds[stage] > 0 for stage in ("execute", "tree", "write"))


async def test_an_idle_executor_does_not_keep_the_last_block(harness: Harness) -> None:
    source = Chain()
    wires = [source.wire("alice", pay("bob", 1))]
    step = source.add(source.next_block(wires))
    block = PoolBlock(step.digest, step.block, source.decoded(wires))
    references = sys.getrefcount(block)
    harness.executor.enqueue(block, None)
    with running(harness.executor.run()):
        await until(lambda: bool(harness.reports))
        references_when_idle = sys.getrefcount(block)
    assert references_when_idle == references


async def test_block_sizer_receives_the_execution_time_of_each_block(harness: Harness) -> None:
    with patch.object(harness.block_sizer, "record_execution") as recorded:
        await harness.execute(2)
    first_s, second_s = (call.args[1] for call in recorded.call_args_list)
    assert first_s + second_s > harness.core.cpu_timers.seconds["tree"]
    cpu_s = sum(call.args[2] for call in recorded.call_args_list)
    assert cpu_s > harness.core.cpu_timers.seconds["tree"]


async def test_execution_yields_to_the_event_loop_between_slices(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A vote must not wait until a full block is executed."""
    monkeypatch.setattr(executor_module, "SLICE_SECONDS", 0.0)
    seen = set()
    apply = BlockExecution.apply
    with patch.object(BlockExecution, "apply", autospec=True, side_effect=apply) as applied:
        executing = asyncio.create_task(harness.execute(1))
        while not executing.done():
            seen.add(applied.call_count)
            await asyncio.sleep(0)
    assert await executing == [(1, 1, "ok")]
    assert len(seen) > SLICES


async def test_a_bug_in_a_rule_is_logged_once_per_block(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """All nodes fail the transaction and continue, so only the log reveals the bug."""
    monkeypatch.setattr("ledger.execution.apply_ordinary_payment", lambda *_: None)
    monkeypatch.setattr(Transfer, "apply", lambda *_: 1 // 0)
    assert await harness.execute(1) == [(1, 1, "execution_error")]
    (recorded,) = [record for record in caplog.records if record.levelname == "ERROR"]
    assert recorded.message == "rule_defect"
    assert "ZeroDivisionError" in caplog.text


def test_a_boundary_block_cannot_be_stored_without_its_own_certificate(harness: Harness) -> None:
    """Lagging peers need that certificate to enter the next epoch."""
    members = make_genesis().validators
    block = assemble(ZERO_DIGEST, make_header(1), None, [], members)
    with pytest.raises(InvariantViolation, match="closing_kept"):
        block_batch(harness.core, block, execute_genesis(make_genesis()), None)
