"""Lets the concurrent calls of one ``AsyncClient`` share their attempts (ADR 0042).

A call queues its parcel for each attempt. The parcels that are waiting become one batch, which a
task signs and posts once. No timer collects calls: a lone call leaves at once, and batches grow
only because calls queue up.

A request is signed only when there is room for it, so that it does not expire in the queue. Time in
a queue counts against a call's timeout only while no call makes progress.
"""

import asyncio
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from typing import Any, Final

from ledger.values import Address
from ledger.weight import BLOCK_WEIGHT_MAX
from mbi.errors import Unreachable, UsageError, copy_for_caller
from mbi.sdk.sending import batch as batches
from mbi.sdk.sending.batch import Batch, fail
from mbi.sdk.sending.parcels import Parcel
from mbi.sdk.sending.posting import post
from mbi.sdk.sending.room import Room
from mbi.sdk.steps import Share, Steps
from mbi.sdk.transport.pool import NodePool
from mbi.sdk.transport.retries import NodeFailure
from mbi.sdk.urls import NodeUrl

PENDING_WEIGHT_MAX: Final = BLOCK_WEIGHT_MAX
"""Weight in flight at which no further call is signed. A node always has room for this much."""
BATCHES_MAX: Final = 8
"""Limit on the batches with first attempts that are in flight. Calls that arrive one by one then
share batches too. Later attempts have as many of their own, so that they hold up no new call."""
_CANCELLED: Final = "other code has cancelled a task that made a request for this call"
Work = Coroutine[Any, Any, Any]


class Merger:
    """The shared work of the calls in one event loop.

    Args:
        pool: The client's nodes.
        run: Performs the steps of a generator, and returns its value.
    """

    def __init__(self, pool: NodePool, run: Callable[[Steps[Any]], Work]) -> None:
        self.loop = asyncio.get_running_loop()
        self._pool = pool
        self._run = run
        self._tasks: set[asyncio.Task[Any]] = set()
        self._waiting_count = 0
        self._reads: dict[Hashable, list[asyncio.Future[Any]]] = {}
        """The callers of each shared read that has not started yet."""
        self._callers: dict[Parcel, asyncio.Future[NodeUrl]] = {}
        """The future of each call that is waiting for an attempt to end."""
        self._timers: dict[Parcel, asyncio.TimerHandle] = {}
        """The timer for the deadline of each of those calls."""
        self._queued_s: dict[Parcel, float] = {}
        """The monotonic time since which each parcel that is in no batch has been waiting."""
        self._arrivals: list[Parcel] = []
        """The parcels that were queued after the last dispatch."""
        self._new: OrderedDict[Address, deque[Parcel]] = OrderedDict()
        """The queues for a first attempt, in the order in which their accounts take turns."""
        self._repeated: deque[Parcel] = deque()
        self._new_batches: set[Batch] = set()
        self._repeated_batches: set[Batch] = set()
        self._room = Room()
        self._is_dispatch_due = False
        self._progress_s = 0.0
        """The monotonic time at which a request of any call was last settled."""
        self._last_failure: NodeFailure | None = None
        """The latest failure of an attempt since that time."""

    async def _wait(self, caller: asyncio.Future[Any]) -> Any:
        self._waiting_count += 1
        try:
            return await caller
        finally:
            self._waiting_count -= 1
            if not self._waiting_count:  # A request for nobody could reconnect a closed client.
                for task in self._tasks:
                    task.cancel()

    def _start(self, work: Work, on_done: Callable[[asyncio.Task[Any]], None]) -> None:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.remove)
        task.add_done_callback(on_done)

    # --- Reads ------------------------------------------------------------------------------------

    async def share(self, step: Share) -> Any:
        """Carry out a ``Share`` step."""
        if step.subject not in self._reads:
            self._reads[step.subject] = []
            self.loop.call_soon(self._start_read, step)
        caller = self.loop.create_future()
        self._reads[step.subject].append(caller)
        return await self._wait(caller)

    def _start_read(self, step: Share) -> None:
        callers = self._reads.pop(step.subject)

        def on_done(task: asyncio.Task[Any]) -> None:
            error = _error_of(task)
            for caller in callers:
                if caller.done():
                    continue
                if error is None:
                    caller.set_result(task.result())
                else:
                    caller.set_exception(copy_for_caller(error))

        if not all(caller.done() for caller in callers):
            self._start(self._run(step.steps), on_done)

    # --- Queues -----------------------------------------------------------------------------------

    async def attempt(self, parcel: Parcel) -> NodeUrl:
        """Carry out an ``Attempt`` step."""
        self._callers[parcel] = caller = self.loop.create_future()
        parcel.is_cancelled = caller.cancelled
        parcel.on_end = self._on_end
        if parcel.is_started:
            self._repeated.append(parcel)
        else:
            self._new.setdefault(parcel.sender, deque()).append(parcel)
        self._queued_s[parcel] = time.monotonic()
        self._arrivals.append(parcel)
        self._dispatch_soon()
        self._timers[parcel] = self.loop.call_later(parcel.deadline.left_s, self._watch, parcel)
        try:
            node: NodeUrl = await self._wait(caller)
        finally:
            self._timers.pop(parcel).cancel()
            del self._callers[parcel]
            self._queued_s.pop(parcel, None)
        return node

    def _watch(self, parcel: Parcel) -> None:
        """End a call that is still queued at its deadline, or follow a deadline that has moved."""
        if parcel in self._queued_s:
            self._excuse(parcel, until_s=self._progress_s)
        if not parcel.deadline.has_passed:
            self._timers[parcel] = self.loop.call_later(parcel.deadline.left_s, self._watch, parcel)
        elif parcel in self._queued_s and self._is_waiting(parcel):
            self._callers[parcel].set_exception(self._overdue(parcel))

    def _excuse(self, parcel: Parcel, until_s: float) -> None:
        """Keep a queued parcel's wait up to this monotonic time from counting against it."""
        if until_s > self._queued_s[parcel]:
            parcel.deadline.end_s += until_s - self._queued_s[parcel]
            self._queued_s[parcel] = until_s

    def _overdue(self, parcel: Parcel) -> Exception:
        if parcel.retries.errors:
            return parcel.retries.error()
        message = f"no call has made progress for {parcel.deadline.timeout_s:g} s"
        if not parcel.is_started:
            message = f"the request was not sent, because {message}"
        if self._last_failure is not None:
            message += f"; another call has failed with: {self._last_failure.error}"
        return Unreachable(message)

    def _is_waiting(self, parcel: Parcel) -> bool:
        return parcel in self._callers and not self._callers[parcel].done()

    def _on_end(self, parcel: Parcel) -> None:
        if self._room.release(parcel) and self._new:
            self._dispatch_soon()

    # --- Batches ----------------------------------------------------------------------------------

    def _dispatch_soon(self) -> None:
        """Dispatch once the calls that can run now have queued up. An eager task would not wait."""
        if not self._is_dispatch_due:
            self._is_dispatch_due = True
            self.loop.call_soon(self._dispatch)

    def _dispatch(self) -> None:
        self._is_dispatch_due = False
        # The time that the application takes to start thousands of calls is no wait for a node.
        now_s = time.monotonic()
        for parcel in filter(self._is_waiting, self._arrivals):
            self._excuse(parcel, until_s=now_s)
        self._arrivals.clear()
        try:
            while len(self._repeated_batches) < BATCHES_MAX and (batch := self._pack_repeated()):
                self._launch(batch, self._repeated_batches)
            while self._may_sign() and (batch := self._pack_new()):
                self._launch(batch, self._new_batches)
        except Exception as error:  # The event loop would only log it.
            for parcel in filter(self._is_waiting, self._queued_s):
                self._callers[parcel].set_exception(copy_for_caller(error))

    def _may_sign(self) -> bool:
        # A signer blocks the event loop, so more slow signing would keep a batch from being sent.
        return (
            len(self._new_batches) < BATCHES_MAX
            and not any(batch.has_slow_signer for batch in self._new_batches)
            and self._room.total < PENDING_WEIGHT_MAX
        )

    def _pack_repeated(self) -> Batch | None:
        batch = None
        while self._repeated:
            if self._is_waiting(parcel := self._repeated[0]):
                batch = batch or Batch(self._pool, parcel)
                if not batch.add(parcel):
                    break
            self._repeated.popleft()
        return batch

    def _pack_new(self) -> Batch | None:
        """Fill a batch from the queues, with one parcel from each account in turn."""
        batch = None
        blocked = []
        while self._new and not (batch and batch.is_full):
            sender, queue = self._new.popitem(last=False)
            if self._is_waiting(parcel := queue[0]):
                candidate: Batch = batch or Batch(self._pool, parcel)
                room = batches.ACCOUNT_WEIGHT_MAX - self._room.accounts[sender]
                if not candidate.add(parcel, room):
                    blocked.append((sender, queue))
                    continue
                batch = candidate
                self._room.hold(parcel)
            queue.popleft()
            if queue:
                self._new[sender] = queue
        for sender, queue in reversed(blocked):
            self._new[sender] = queue
            self._new.move_to_end(sender, last=False)
        return batch

    def _launch(self, batch: Batch, running: set[Batch]) -> None:
        now_s = time.monotonic()
        for parcel in batch.entries:
            self._excuse(parcel, until_s=self._progress_s)
            parcel.stalled_s += now_s - self._queued_s.pop(parcel)
        running.add(batch)
        self._start(self._sign_and_post(batch), partial(self._on_batch_done, batch, running))

    async def _sign_and_post(self, batch: Batch) -> None:
        postponed = await self._run(batch.sign())
        if batch.has_slow_signer:  # No call could make progress meanwhile.
            for parcel in self._callers.keys() - batch.entries.keys():
                parcel.deadline.end_s += batch.signing_s
        for parcel in reversed(postponed):
            self._room.release(parcel)
            self._queued_s[parcel] = time.monotonic()
            self._new.setdefault(parcel.sender, deque()).appendleft(parcel)
            self._new.move_to_end(parcel.sender, last=False)
        await self._run(post(batch))

    def _on_batch_done(self, batch: Batch, running: set[Batch], task: asyncio.Task[None]) -> None:
        running.remove(batch)
        self._dispatch_soon()
        parcels = [parcel for parcel in batch.entries if self._is_waiting(parcel)]
        if error := _error_of(task):
            fail(parcels, NodeFailure(Unreachable(_CANCELLED)) if task.cancelled() else error)
        for parcel in parcels:
            if isinstance(parcel.error, asyncio.CancelledError):
                cause, parcel.error = parcel.error, UsageError("a signer raised CancelledError")
                parcel.error.__cause__ = cause
            self._last_failure = parcel.failure or self._last_failure
            if parcel.has_progressed:
                self._progress_s = time.monotonic()
                self._last_failure = None
            self._room.release(parcel)
            if parcel.is_started:
                self._room.hold(parcel)
            self._callers[parcel].set_result(batch.node)


def _error_of(task: asyncio.Task[Any]) -> Exception | None:
    """Return the error for the callers of a finished task. None of them was cancelled itself."""
    if task.cancelled():
        return Unreachable(_CANCELLED)
    error = task.exception()
    return error if error is None or isinstance(error, Exception) else Unreachable(repr(error))
