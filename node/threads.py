"""Threads for what the event loop must not wait for: the disk, and signatures."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from ledger.crypto import SignatureItem, verify_many
from node.clock import Stage
from node.errors import FatalError
from storage.errors import StorageError
from storage.kv import Batch

if TYPE_CHECKING:
    from node.node import Node

T = TypeVar("T")

SIGNATURES_ON_LOOP: Final = 64
"""So few take 2 ms, and the way to a thread and back would add much to that."""


class Worker:
    """One thread, which does one job after the other; it starts with the first."""

    def __init__(self, node: Node, stage: Stage) -> None:
        """Charge to ``stage`` the processor time that jobs take."""
        self._node = node
        self._stage: Stage = stage
        self._thread = ThreadPoolExecutor(1, stage)

    async def do(self, job: Callable[[], T]) -> T:
        """Return what ``job`` returns, or raise what it raises.

        A job that was handed over is done, even if the caller is cancelled meanwhile.
        """
        loop = asyncio.get_running_loop()
        result, seconds = await asyncio.shield(loop.run_in_executor(self._thread, _timed, job))
        self._node.costs.add(self._stage, seconds)
        return result

    def close(self) -> None:
        """Finish what was handed over and end the thread."""
        self._thread.shutdown()


def _timed(job: Callable[[], T]) -> tuple[T, float]:
    started_s = time.thread_time()
    return job(), time.thread_time() - started_s


class Writer:
    """The only place that writes to an open database, in one thread and in order.

    Batches are filled on the loop (filling them beside a busy thread costs thirty times as much)
    and handed over whole: one call, which releases the interpreter lock while the disk works.
    """

    def __init__(self, node: Node) -> None:
        """Prepare; the thread starts with the first write."""
        self._node = node
        self._worker = Worker(node, "write")

    async def write(self, batch: Batch, *, then: Callable[[], None] | None = None) -> None:
        """Write a batch atomically; it is on disk when this returns.

        ``then`` is called in the thread after the write, and has returned when this does.

        Raises:
            FatalError: the disk refused. Never retried: after a failed fsync nothing is known
                about what is on disk (Rebello et al., "Can Applications Recover from fsync
                Failures?", USENIX ATC 2020).
        """
        started_s = time.perf_counter()
        try:
            await self._worker.do(partial(self._write, batch, then))
        except StorageError as error:
            raise FatalError(f"storage write failed: {error}", cause=error.code) from error
        self._node.metrics.storage_write_seconds.observe(time.perf_counter() - started_s)

    def close(self) -> None:
        """Finish queued writes; nothing may be written afterwards."""
        self._worker.close()

    def _write(self, batch: Batch, then: Callable[[], None] | None) -> None:
        self._node.home.store.write(batch)
        if then is not None:
            then()


class Verifier:
    """Checks the signatures of transactions.

    Native code checks whole groups and leaves the interpreter to the loop meanwhile. Proposals have
    a thread of their own, so that no gossip is ever before them.
    """

    def __init__(self, node: Node) -> None:
        """Prepare two threads."""
        self._node = node
        self._urgent, self._others = Worker(node, "signature"), Worker(node, "signature")

    async def verify(self, items: Sequence[SignatureItem], *, urgent: bool = False) -> list[bool]:
        """Return for each signature whether it holds; for those who ask one after the other."""
        if len(items) <= SIGNATURES_ON_LOOP:
            with self._node.costs.measure("signature"):
                return verify_many(items)
        return await self.in_thread(items, urgent=urgent)

    async def in_thread(
        self, items: Sequence[SignatureItem], *, urgent: bool = False
    ) -> list[bool]:
        """Do the same without holding the loop, however many ask at once."""
        return await (self._urgent if urgent else self._others).do(partial(verify_many, items))

    def close(self) -> None:
        """End the threads; call when nothing is waited for any more."""
        self._urgent.close()
        self._others.close()
