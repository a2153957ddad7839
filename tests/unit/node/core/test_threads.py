"""Worker threads write batches in order, and verify urgent signatures ahead of gossip."""

import asyncio
import gc
import threading
from collections.abc import Iterator, Sequence

import pytest
from prometheus_client import generate_latest

from ledger.crypto import SignatureItem, SigningKey, verify_many
from node.core import threads
from node.core.clock import CpuTimers
from node.core.metrics import Metrics
from node.core.threads import Verifier, Writer
from node.errors import FatalError
from storage.errors import WriteError
from storage.kv import Batch, MemoryStore
from tests.support.node import DEADLINE_S


class Disk(MemoryStore):
    """A store with a writer. Each write waits for ``gate``, and then fails or is logged."""

    def __init__(self) -> None:
        super().__init__()
        self.log: list[str] = []
        self.gate = threading.Event()
        self.error: Exception | None = None
        self.cpu_timers = CpuTimers()
        self.metrics = Metrics()
        self.writer = Writer(self, self.cpu_timers, self.metrics)
        self._named_batches: list[tuple[Batch, str]] = []

    def write(self, batch: Batch) -> None:
        assert self.gate.wait(DEADLINE_S)
        if self.error is not None:
            raise self.error
        self.log.extend(name for known, name in self._named_batches if known is batch)

    async def write_named(self, name: str) -> None:
        """Write an empty batch through the writer. It appears in the log under this name."""
        batch = self.batch()
        self._named_batches.append((batch, name))
        async with asyncio.timeout(DEADLINE_S):
            await self.writer.write(batch)


@pytest.fixture
def disk() -> Iterator[Disk]:
    made = Disk()
    yield made
    made.gate.set()
    made.writer.close()


async def test_batches_are_written_in_order_without_blocking_the_event_loop(disk: Disk) -> None:
    """An earlier batch that overtook a later one could lower the stored sign floor."""
    writes = [asyncio.create_task(disk.write_named(f"batch {number}")) for number in range(10)]
    await asyncio.sleep(0)
    assert not any(write.done() for write in writes)
    disk.gate.set()
    await asyncio.gather(*writes)
    assert disk.log == [f"batch {number}" for number in range(10)]
    assert b"mbi_node_storage_write_seconds_count 10.0" in generate_latest(disk.metrics.registry)
    assert disk.cpu_timers.seconds["write"] > 0


async def test_a_storage_error_is_fatal_and_other_errors_pass_through_unchanged(disk: Disk) -> None:
    """The contents of the disk are unknown after a failed sync."""
    disk.gate.set()
    disk.error = WriteError(MemoryStore().path, "no space left", is_disk_full=True)
    with pytest.raises(FatalError) as caught:
        await disk.write_named("a vote")
    assert caught.value.cause == "disk_full"
    disk.error = TypeError("expected a batch of this store")
    with pytest.raises(TypeError):
        await disk.write_named("no batch")


def test_submitted_batches_are_written_even_if_their_callers_are_cancelled(disk: Disk) -> None:
    """At shutdown, the event loop may end before the disk has finished."""

    async def write_and_cancel() -> None:
        writes = [asyncio.create_task(disk.write_named(batch)) for batch in ("first", "second")]
        await asyncio.sleep(0)
        for write in writes:
            write.cancel()

    asyncio.run(write_and_cancel())
    disk.gate.set()
    disk.writer.close()
    assert disk.log == ["first", "second"]


async def test_failed_write_of_a_cancelled_caller_logs_no_traceback(
    disk: Disk, caplog: pytest.LogCaptureFixture
) -> None:
    """The first write to a full disk stops the node, which cancels the callers of queued writes."""
    queued = asyncio.create_task(disk.write_named("a block"))
    await asyncio.sleep(0)
    queued.cancel()
    await asyncio.wait([queued])
    disk.error = WriteError(MemoryStore().path, "no space left", is_disk_full=True)
    disk.gate.set()
    with pytest.raises(FatalError):
        await disk.write_named("a later block")
    del queued
    disk.error = None
    gc.collect()  # asyncio reports an exception that nobody retrieved when its future is freed.
    assert not caplog.records


KEY = SigningKey(bytes(32))
GOOD: SignatureItem = (KEY.public_key, b"message", KEY.sign(b"message"))
BAD: SignatureItem = (KEY.public_key, b"another message", GOOD[2])


@pytest.mark.parametrize("count", [threads.INLINE_SIGNATURES_MAX, 500])
async def test_verdicts_are_in_order_and_their_cpu_time_is_attributed_to_signatures(
    count: int,
) -> None:
    timers = CpuTimers()
    verifier = Verifier(timers)
    items = [BAD if index % 100 == 7 else GOOD for index in range(count)]
    assert await verifier.verify(items) == [item is GOOD for item in items]
    verifier.close()
    assert sum(timers.seconds.values()) == timers.seconds["signature"] > 0


async def test_urgent_verification_does_not_wait_for_gossip(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Cancelling one queued verification does not affect the others."""
    is_proposal_done = threading.Event()

    def check(items: Sequence[SignatureItem]) -> list[bool]:
        assert items == [BAD] or is_proposal_done.wait(DEADLINE_S)
        return verify_many(items)

    monkeypatch.setattr(threads, "verify_many", check)
    monkeypatch.setattr(threads, "INLINE_SIGNATURES_MAX", 0)
    verifier = Verifier(CpuTimers())
    cancelled, *gossip = [asyncio.create_task(verifier.verify([GOOD])) for _ in range(5)]
    await asyncio.sleep(0)
    assert await verifier.verify([BAD], urgent=True) == [False]
    assert not any(one.done() for one in gossip)
    cancelled.cancel()
    is_proposal_done.set()
    assert await asyncio.gather(*gossip) == [[True]] * 4
    verifier.close()
