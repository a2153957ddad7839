"""Lets the concurrent calls of one ``AsyncClient`` share their requests (ADR 0042).

Each call queues its parcel (:mod:`mbi.sdk.submissions`). One task, the *dispatcher*, takes the
parcels that are waiting, signs them as one batch, and starts a task that submits this batch. No
timer collects calls: a lone call leaves at once, and batches grow only because calls queue up.

A request is signed only when there is room for it, so neither its expiry nor its timeout runs while
it is queued.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict, defaultdict, deque
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from typing import Any, Final

from ledger.values import Address
from ledger.weight import BLOCK_WEIGHT_MAX
from mbi.errors import Unreachable, copy_for_caller
from mbi.sdk.batch import Batch
from mbi.sdk.pool import NodePool
from mbi.sdk.steps import Share, Steps
from mbi.sdk.submissions import Parcel

PENDING_WEIGHT_MAX: Final = BLOCK_WEIGHT_MAX
"""Weight in flight at which no further batch starts. A node always has room for this much."""
NEW_BATCHES_MAX: Final = 8
"""Limit on the batches that wait for their first response. Calls that arrive one by one then share
batches too. A batch that is being retried does not count, so that it holds up no other call."""
SHARED_READS_MAX: Final = 8
"""Limit on the concurrent reads of one kind. Thousands of repeated calls each read the receipt of
their original, and must leave connections for the batches."""


class Merger:
    """The shared work of the calls that are in progress. It ends when the last of them does.

    Args:
        pool: The client's nodes.
        run: Performs the steps of a generator, and returns its value.
    """

    def __init__(self, pool: NodePool, run: Callable[[Steps[Any]], Awaitable[Any]]) -> None:
        self.has_ended = False
        self._pool = pool
        self._run = run
        self._callers: set[asyncio.Future[Any]] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._reads: dict[Hashable, list[asyncio.Future[Any]]] = {}
        """The callers of each shared read that has not started yet."""
        self._read_slots: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(SHARED_READS_MAX)
        )
        self._queues: OrderedDict[Address, deque[Parcel]] = OrderedDict()
        """The waiting parcels by sender, in the order in which the accounts take turns."""
        self._is_dispatching = False
        self._changed = asyncio.Event()
        """Set when a parcel is queued, or when there may be room for another batch."""
        self._batches: set[Batch] = set()
        self._new_batches: set[Batch] = set()
        """The members of ``_batches`` that wait for their first response."""
        self._progress_s = 0.0
        """The monotonic time at which any call last made progress."""
        self._last_error: BaseException | None = None
        """The latest error of a call since that time."""

    async def share(self, step: Share) -> Any:
        """Carry out a ``Share`` step."""
        caller = asyncio.get_running_loop().create_future()
        callers = self._reads.setdefault((step.kind, step.subject), [])
        if not callers:
            self._start(self._read(step))
        callers.append(caller)
        return await self._wait(caller)

    async def deliver(self, parcel: Parcel) -> None:
        """Carry out a ``Deliver`` step."""
        parcel.caller = caller = asyncio.get_running_loop().create_future()
        self._queues.setdefault(parcel.sender, deque()).append(parcel)
        self._changed.set()
        if not self._is_dispatching:
            self._is_dispatching = True
            self._start(self._dispatch())
        await self._wait(caller)

    async def _wait(self, caller: asyncio.Future[Any]) -> Any:
        self._callers.add(caller)
        try:
            return await caller
        finally:
            self._callers.remove(caller)
            if not self._callers:  # A retry for nobody could reconnect a client that was closed.
                self._end()

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if task.cancelled() or task.exception() is not None:  # Its callers would wait for ever.
            self._end()

    def _end(self) -> None:
        self.has_ended = True
        for future in (*self._tasks, *self._callers):
            future.cancel()

    async def _read(self, step: Share) -> None:
        callers = self._reads[step.kind, step.subject]
        try:
            async with self._read_slots[step.kind]:
                # A later call gets another read, so that no answer is older than its question.
                del self._reads[step.kind, step.subject]
                if all(caller.done() for caller in callers):
                    return
                result = await self._run(step.steps)
        except Exception as error:
            for caller in callers:
                if not caller.done():
                    caller.set_exception(copy_for_caller(error))
        else:
            for caller in callers:
                if not caller.done():
                    caller.set_result(result)

    # --- Batches ----------------------------------------------------------------------------------

    async def _dispatch(self) -> None:
        self._on_progress(time.monotonic())
        while self._queues:
            self._changed.clear()
            self._fail_overdue_parcels()
            batch = self._take_batch()
            if batch.parcels:
                await self._sign_and_start(batch)
            elif self._queues:
                await self._changed.wait()
        self._is_dispatching = False

    def _take_batch(self) -> Batch:
        """Fill a batch from the queues, with one parcel from each account in turn."""
        batch = Batch(self._pool)
        if not self._has_room():
            return batch
        blocked = []
        while self._queues and not batch.is_full:
            sender, queue = self._queues.popitem(last=False)
            parcel = queue[0]
            parcel.restart_timeout(self._progress_s)
            pending_weight = sum(other.weights[sender] for other in self._batches)
            if parcel.is_cancelled or batch.add(parcel, pending_weight):
                queue.popleft()
                if queue:
                    self._queues[sender] = queue
            else:
                blocked.append((sender, queue))
        for sender, queue in reversed(blocked):
            self._queues[sender] = queue
            self._queues.move_to_end(sender, last=False)
        return batch

    def _has_room(self) -> bool:
        # A signer blocks the event loop, so more slow signing would keep a batch from being sent.
        return (
            len(self._new_batches) < NEW_BATCHES_MAX
            and not any(batch.has_slow_signer for batch in self._new_batches)
            and sum(batch.weights.total() for batch in self._batches) < PENDING_WEIGHT_MAX
        )

    async def _sign_and_start(self, batch: Batch) -> None:
        postponed: list[Parcel] = await self._run(batch.sign())
        for parcel in reversed(postponed):
            self._queues.setdefault(parcel.sender, deque()).appendleft(parcel)
            self._queues.move_to_end(parcel.sender, last=False)
        # Signing does not count against the queued calls. But beside batches that may be stalled,
        # it is no progress either, or an outage would cost one timeout for each batch.
        if not self._batches:
            self._on_progress(batch.signed_s)
        elif batch.has_slow_signer:
            self._progress_s += batch.signing_s
        self._last_error = batch.last_error or self._last_error
        if batch.parcels:
            self._batches.add(batch)
            self._new_batches.add(batch)
            self._start(self._submit(batch))

    async def _submit(self, batch: Batch) -> None:
        steps = batch.submit()
        while batch.parcels:
            try:
                await self._run(steps)
            except Exception as error:  # For example, an answer has a field of the wrong type.
                batch.abort(error)
            self._new_batches.discard(batch)
            self._on_progress(batch.progress_s)
            self._last_error = batch.last_error or self._last_error
            self._changed.set()
            steps = batch.resubmit()
        self._batches.remove(batch)

    def _on_progress(self, time_s: float) -> None:
        if time_s > self._progress_s:
            self._progress_s = time_s
            self._last_error = None

    def _fail_overdue_parcels(self) -> None:
        """Fail the parcels that have been queued for a whole timeout without any progress."""
        now_s = time.monotonic()
        timeout_s = self._pool.timeout_s
        if now_s < self._progress_s + timeout_s:
            return
        message = f"the request was not sent, because no call has made progress for {timeout_s:g} s"
        if isinstance(self._last_error, Unreachable):
            message += f"; another call has failed with: {self._last_error}"
        for sender, queue in list(self._queues.items()):
            while queue and queue[0].deadline <= now_s:
                parcel = queue.popleft()
                parcel.error = Unreachable(message)
                parcel.release()
            if not queue:
                del self._queues[sender]
