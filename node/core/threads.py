"""Worker threads for disk writes and signature verification, which would block the event loop."""

import asyncio
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from ledger.crypto import SignatureItem, verify_many
from node.core.clock import CpuTimers, Stage
from node.core.metrics import Metrics
from node.errors import FatalError
from storage.errors import StorageError
from storage.kv import Batch, KeyValueStore

INLINE_SIGNATURES_MAX: Final = 64
"""Maximum number of signatures that one call verifies on the event loop. They take about 2 ms, and
a round trip to a thread would add noticeably to that."""


class Worker:
    """A thread that runs jobs in order.

    Their CPU time is reported under one *stage*, which is a kind of work such as "write".
    """

    def __init__(self, cpu_timers: CpuTimers, stage: Stage) -> None:
        self._cpu_timers = cpu_timers
        self._stage: Stage = stage
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix=stage)

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run a job in the thread, and return its result or raise its exception.

        A submitted job runs to completion even if the caller is cancelled. Its result or
        exception is then discarded.
        """
        future = asyncio.get_running_loop().run_in_executor(self._thread, _run_timed, job)
        outcome = await asyncio.shield(future)
        if isinstance(outcome, Exception):
            raise outcome
        result, cpu_seconds = outcome
        self._cpu_timers.add(self._stage, cpu_seconds)
        return result

    def close(self) -> None:
        """Finish the submitted jobs and stop the thread."""
        self._thread.shutdown()


def _run_timed[T](job: Callable[[], T]) -> tuple[T, float] | Exception:
    """Return the job's result and its CPU time in seconds, or the exception that it raised."""
    started_s = time.thread_time()
    try:
        result = job()
    except Exception as error:
        # If the future held the exception, asyncio would log it after the caller was cancelled.
        return error
    return result, time.thread_time() - started_s


class Writer:
    """Performs all writes to the open database, in order, in one thread.

    Callers build the whole batch on the event loop and then submit it. The thread makes a single
    call, which releases the GIL while the disk works. Filling the batch in the thread would compete
    for the GIL and take thirty times as long.
    """

    def __init__(self, store: KeyValueStore, cpu_timers: CpuTimers, metrics: Metrics) -> None:
        """Prepare the thread, which starts with the first write.

        Args:
            store: The open database.
            cpu_timers: Receives the CPU time of the writes.
            metrics: Receives the duration of each write.
        """
        self._store = store
        self._metrics = metrics
        self._worker = Worker(cpu_timers, stage="write")
        self._pending_writes = 0
        self._last_progress_s = 0.0
        """The time at which the latest write ended, or at which the idle thread got a new one."""

    @property
    def waiting_s(self) -> float:
        """The time that the current write has taken so far, or 0 if there is none."""
        return time.perf_counter() - self._last_progress_s if self._pending_writes else 0.0

    async def write(self, batch: Batch, *, after_write: Callable[[], None] | None = None) -> None:
        """Write a batch atomically, and return when it is durable.

        Args:
            batch: The changes to write.
            after_write: A function that runs in the thread after the write, before this returns.

        Raises:
            FatalError: The write failed. It is never retried, because the contents of the disk are
                unknown after a failed fsync (Rebello et al., "Can Applications Recover from fsync
                Failures?", USENIX ATC 2020).
        """
        started_s = time.perf_counter()
        if not self._pending_writes:
            self._last_progress_s = started_s
        self._pending_writes += 1
        try:
            await self._worker.run(partial(self._write, batch, after_write))
        except StorageError as error:
            raise FatalError(f"storage write failed: {error}", cause=error.code) from error
        finally:
            self._pending_writes -= 1
            self._last_progress_s = time.perf_counter()
        self._metrics.storage_write_seconds.observe(time.perf_counter() - started_s)

    def close(self) -> None:
        """Finish the queued writes. No write may follow."""
        self._worker.close()

    def _write(self, batch: Batch, after_write: Callable[[], None] | None) -> None:
        self._store.write(batch)
        if after_write is not None:
            after_write()


class Verifier:
    """Verifies the signatures of transactions.

    Native code verifies a group of signatures in one call, and releases the GIL meanwhile. Urgent
    groups, which are needed to validate a block, have their own thread so that they never queue
    behind gossip.
    """

    def __init__(self, cpu_timers: CpuTimers) -> None:
        self._cpu_timers = cpu_timers
        self._urgent_worker = Worker(cpu_timers, stage="signature")
        self._normal_worker = Worker(cpu_timers, stage="signature")

    async def verify(self, items: Sequence[SignatureItem], *, urgent: bool = False) -> list[bool]:
        """Return whether each signature is valid.

        A group of at most ``INLINE_SIGNATURES_MAX`` signatures is verified on the event loop and
        blocks it, so the caller must limit how often it passes such a group.
        """
        if len(items) <= INLINE_SIGNATURES_MAX:
            with self._cpu_timers.measure("signature"):
                return verify_many(items)
        return await self.verify_in_thread(items, urgent=urgent)

    async def verify_in_thread(
        self, items: Sequence[SignatureItem], *, urgent: bool = False
    ) -> list[bool]:
        """Return whether each signature is valid, without ever blocking the event loop."""
        worker = self._urgent_worker if urgent else self._normal_worker
        return await worker.run(partial(verify_many, items))

    def close(self) -> None:
        """Finish the submitted groups and stop the threads."""
        self._urgent_worker.close()
        self._normal_worker.close()
