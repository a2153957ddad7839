"""Tracks the executed height, and lets requests wait for a block or a transaction.

It also keeps the timings of recent blocks and a short throughput history for the explorer.
"""

import asyncio
import time
from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from ledger.transaction import DecodedTransaction
from ledger.values import Digest, Height, TimeMs
from storage.chain import ChainStore

RECENT_BLOCKS: Final = 1_024
"""Number of recent blocks whose timings are remembered."""
SAMPLE_INTERVAL_MS: Final = 5_000
"""Length of the interval that one sample of the throughput history covers."""
SAMPLES_MAX: Final = 60
"""Length of the throughput history in samples: five minutes."""


@dataclass(slots=True)
class BlockTimes:
    """The local times at which a block was finalized and executed on this node."""

    finalized_ms: TimeMs
    executed_ms: TimeMs | None = None


@dataclass(slots=True)
class Sample:
    """The throughput and latency of one interval."""

    time_ms: TimeMs
    """Start of the interval."""
    transactions: int = 0
    """Number of transactions in the executed blocks whose block time is in the interval."""
    latency_sum_s: float = 0.0
    """Sum of the times from arrival to execution, for transactions from this node's mempool."""
    latency_count: int = 0
    """Number of transactions in ``latency_sum_s``."""


class Progress:
    """The executed height, with notifications when it advances."""

    def __init__(self, chain: ChainStore) -> None:
        self.height = chain.head().height
        """Height of the latest block that is executed and durable."""
        self.advanced_s = 0.0
        """Monotonic time at which :attr:`height` last increased."""
        self._chain = chain
        self._times: OrderedDict[Height, BlockTimes] = OrderedDict()
        self._samples: deque[Sample] = deque(maxlen=SAMPLES_MAX)
        self._block_executed = asyncio.Event()
        """An event that is set and then replaced after each block."""
        self._transaction_events: WeakValueDictionary[Digest, asyncio.Event] = WeakValueDictionary()
        """One event per awaited transaction id. It is removed when no request waits for it."""
        self._have_waits_ended = False

    def roots_at(self, height: Height) -> tuple[Digest, Digest] | None:
        """Return the state root and history root after a block, or None if it is not stored."""
        if not self._chain.first_height <= height <= self.height:
            return None
        executed = self._chain.require_executed(height)
        return Digest(executed.state_root), Digest(executed.history_root)

    def times_of(self, height: Height) -> BlockTimes | None:
        """Return when a recent block was finalized and executed on this node."""
        return self._times.get(height)

    def on_finalized(self, height: Height, time_ms: TimeMs) -> None:
        """Record that a block is final and queued for execution."""
        self._times[height] = BlockTimes(finalized_ms=time_ms)
        if len(self._times) > RECENT_BLOCKS:
            self._times.popitem(last=False)

    def on_executed(
        self,
        height: Height,
        block_time_ms: TimeMs,
        transactions: Sequence[DecodedTransaction],
        time_ms: TimeMs,
        latencies_s: Sequence[float],
    ) -> None:
        """Record that a block is executed and durable, and wake the requests that wait for it.

        Args:
            height: The height of the block.
            block_time_ms: The time in the block's header.
            transactions: The transactions of the block.
            time_ms: The current wall-clock time.
            latencies_s: Seconds from arrival to execution, for the transactions that were pending
                on this node.
        """
        self.height = height
        self.advanced_s = time.monotonic()
        times = self._times.get(height)
        if times is not None:
            times.executed_ms = time_ms
        samples = self.samples(time_ms)
        samples[-1].latency_sum_s += sum(latencies_s)
        samples[-1].latency_count += len(latencies_s)
        # Transactions count at their block's time, so that catching up does not look like a burst.
        for sample in reversed(samples):
            if sample.time_ms <= block_time_ms:
                sample.transactions += len(transactions)
                break
        self._block_executed.set()
        self._block_executed = asyncio.Event()
        self.wake_waiters(transaction.id for transaction in transactions)

    def wake_waiters(self, transaction_ids: Iterable[Digest]) -> None:
        """Wake the requests that wait for any of these transactions."""
        if not self._transaction_events:
            return
        for transaction_id in transaction_ids:
            event = self._transaction_events.get(transaction_id)
            if event is not None:
                event.set()

    def samples(self, now_ms: TimeMs) -> Sequence[Sample]:
        """Extend the throughput history up to now, and return it, oldest sample first.

        An interval without a block gets an empty sample. The last sample is the current interval.
        """
        current_start_ms = now_ms - now_ms % SAMPLE_INTERVAL_MS
        first_missing_ms = current_start_ms
        if self._samples:
            oldest_start_ms = current_start_ms - SAMPLE_INTERVAL_MS * (SAMPLES_MAX - 1)
            first_missing_ms = max(self._samples[-1].time_ms + SAMPLE_INTERVAL_MS, oldest_start_ms)
        for start_ms in range(first_missing_ms, current_start_ms + 1, SAMPLE_INTERVAL_MS):
            self._samples.append(Sample(time_ms=TimeMs(start_ms)))
        return self._samples

    async def wait_above(self, height: Height) -> Height:
        """Wait until the executed height is greater than ``height``, and return the new height."""
        while self.height <= height:
            await self._block_executed.wait()
        return self.height

    async def wait_transaction(self, transaction_id: Digest, timeout_s: float) -> None:
        """Wait until a transaction is executed or leaves the mempool, or until the timeout."""
        if self._have_waits_ended:
            return
        event = self._transaction_events.setdefault(transaction_id, asyncio.Event())
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await event.wait()

    def end_transaction_waits(self) -> None:
        """Make all present and later waits for transactions time out, because the node stops."""
        self._have_waits_ended = True
        self.wake_waiters(list(self._transaction_events))
