"""Requests can wait for blocks and transactions, and recent throughput is sampled."""

import asyncio

from ledger.values import Digest, Height, TimeMs
from node.core.progress import SAMPLE_INTERVAL_MS, SAMPLES_MAX, Progress
from tests.support.chain import Chain
from tests.support.node import DEADLINE_S
from tests.unit.waiting import NEVER_S

NOW = TimeMs(1_700_000_000_000)


async def test_waiters_are_woken_by_a_new_block_or_a_dropped_transaction() -> None:
    progress = Progress(Chain().chain)
    waiting = [
        asyncio.create_task(progress.wait_above(Height(0))),
        asyncio.create_task(progress.wait_transaction(Digest(b"a"), NEVER_S)),
        asyncio.create_task(progress.wait_transaction(Digest(b"a"), 0.0)),
    ]
    await waiting[2]
    assert not waiting[1].done()
    progress.wake_waiters([Digest(b"a")])
    progress.on_executed(Height(1), NOW, [], NOW, [])
    async with asyncio.timeout(DEADLINE_S):
        await asyncio.gather(*waiting)
    assert progress.height == 1
    assert not progress._transaction_events, "no event outlives its waiters"  # noqa: SLF001


def test_the_history_includes_intervals_without_a_block() -> None:
    progress = Progress(Chain().chain)
    for height, later_ms in enumerate([0, 1, 2 * SAMPLE_INTERVAL_MS], 1):
        progress.on_executed(Height(height), NOW, [], TimeMs(NOW + later_ms), [0.5, 1.0])
    found = [(step.latency_sum_s, step.latency_count) for step in progress.samples(NOW)]
    assert found == [(3.0, 4), (0.0, 0), (1.5, 2)]
    assert len(progress.samples(TimeMs(NOW + 10**9))) == SAMPLES_MAX


def test_transactions_count_at_the_time_of_their_block() -> None:
    chain = Chain()
    progress = Progress(chain.chain)
    transactions = chain.decoded([chain.anchor()])
    progress.samples(NOW)
    later_ms = TimeMs(NOW + 2 * SAMPLE_INTERVAL_MS)
    # The first block is older than the history, and the last is ahead of this node's clock.
    for height, block_time_ms in enumerate([NOW - 1, NOW, NOW, later_ms + SAMPLE_INTERVAL_MS], 1):
        progress.on_executed(Height(height), TimeMs(block_time_ms), transactions, later_ms, [])
    assert [sample.transactions for sample in progress.samples(later_ms)] == [2, 0, 1]
