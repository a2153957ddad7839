"""Admission control decides which transactions may enter the validation queue (ADR 0022).

An overloaded node rejects client submissions that it cannot expect to finalize soon. It does so
before decoding them, so that overload costs little CPU time. A submission may enter in two ways:

- The node has spare capacity. A request waits briefly for capacity before it is rejected.
- The sender's organisation is below its weighted share. This keeps one organisation's load from
  locking out the others.

Gossip bypasses these rules and has only coarse limits of its own. Otherwise a node would reject
transactions that its peers are about to propose.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from time import monotonic
from typing import Final

from consensus.ports import PeerId
from ledger.records import Account
from ledger.transaction import SENDER_SLICE, wire_hash
from ledger.values import TimeMs
from node.admission.queue import ClientRequest, Submission, SubmitResult, ValidationQueue
from node.core.shared import Core
from p2p.budget import TokenBucket

BACKLOG_MAX: Final = 4_096
"""Validation backlog, including gossip, at which local submissions are rejected. It is a quarter of
a second of signature verification on one core, and half of ``GOSSIP_QUEUE_MAX``."""
QUEUE_DELAY_MS_MAX: Final = 250
"""The queue counts as congested when its oldest local submission has waited longer than this."""
CONGESTED_SLOTS: Final = 128
"""Number of queue slots that the organisations share by weight while the queue is congested."""
CAPACITY_WAIT_S_MAX: Final = 1.0
"""Longest time that a new request waits for capacity before it is rejected."""
RETRY_CAPACITY_WAIT_S_MAX: Final = 8.0
"""Longest wait for capacity when a request is retried after its ``Retry-After``. It outlasts the
new requests ahead of it, and stays below the usual client timeout of 10 s."""
CAPACITY_POLL_S: Final = 0.01
"""Interval at which a waiting request checks for capacity."""
RETRY_AFTER_S: Final = 1
"""Delay after which a client should retry. Several blocks free capacity in that time."""
RETRY_TIMES_MAX: Final = 100_000
"""Number of rejected transactions that are remembered so that a retry is recognized. They take
7 MB and cover several seconds of a flood."""

GOSSIP_QUEUE_MAX: Final = 8_192
"""Limit on queued gossip. Further transactions are dropped, and fetched if they are proposed."""
PEER_REJECTIONS_PER_S: Final = 2_000
"""Rate of rejections, such as expired transactions, above which a peer's gossip is dropped without
decoding. The peer is not at fault, but each rejection costs tens of microseconds."""


class AdmissionControl:
    """Adds transactions to the validation queue, or rejects them as over capacity."""

    def __init__(self, core: Core, queue: ValidationQueue, rejected: Counter[str]) -> None:
        """Guard a validation queue.

        Args:
            core: The shared state, for the mempool, the accounts and the clock.
            queue: The queue to fill.
            rejected: The count of rejections by error code, which this class increments.
        """
        self._core = core
        self._queue = queue
        self._rejected = rejected
        self._capacity_lock = asyncio.Lock()
        """The lock that orders waiting requests. Its holder gets the next free capacity."""
        self._retry_times_ms: dict[int, TimeMs] = {}
        """The time at which each rejected transaction may be retried, oldest first. The key is the
        built-in ``hash`` of the transaction's bytes."""
        self._rejection_budgets: defaultdict[PeerId, TokenBucket] = defaultdict(
            lambda: TokenBucket(PEER_REJECTIONS_PER_S, PEER_REJECTIONS_PER_S)
        )

    # ------------------------------------------------------------------ local submissions

    async def wait_for_capacity(self, wires: Sequence[bytes]) -> int:
        """Wait until the node can take a request, and return how many transactions may enter.

        Requests are served in order of arrival. A waiting request costs almost nothing, and the
        connection limit bounds how many there are. After a timeout, the result is the capacity that
        is left, which may be zero or negative.
        """
        count = len(wires)
        if not count:
            return 0
        if not self._capacity_lock.locked() and self._capacity() >= count:
            return count
        if self._fits_one_share(wires):
            return count
        retry_ms = self._retry_times_ms.pop(hash(wires[-1]), None)
        is_due_retry = retry_ms is not None and retry_ms <= self._core.now_ms()
        if is_due_retry:
            # A retry enters in full as soon as there is any capacity. If it waited this long for
            # all the capacity that it needs, it would block the smaller requests behind it.
            timeout_s = RETRY_CAPACITY_WAIT_S_MAX
            needed = 1
        else:
            timeout_s = CAPACITY_WAIT_S_MAX
            needed = count
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s), self._capacity_lock:
                # Blocks, validation and the clock all free capacity. Polling is simpler than a
                # notification from each of them.
                while self._capacity() < needed:  # noqa: ASYNC110 - see above
                    await asyncio.sleep(CAPACITY_POLL_S)
                return count
        return self._capacity()

    def enqueue_request(self, wires: Sequence[bytes], capacity: int) -> ClientRequest:
        """Queue a client's transactions, and return the request that collects their results.

        The first ``capacity`` transactions always enter. Each further one enters only if its
        organisation is below its share, and otherwise gets a rejection as its result.
        """
        queue = self._queue
        request = ClientRequest(
            queued_ms=self._core.now_ms(),
            completed=asyncio.get_running_loop().create_future(),
            size=len(wires),
        )
        over_share: set[str] = set()
        rejected_indexes: list[int] = []
        for index, wire in enumerate(wires):
            organisation = self._organisation_of(wire)
            may_enter = index < capacity or (
                organisation not in over_share and self._share_left(organisation) > 0
            )
            if may_enter:
                # Positional arguments are faster, and this runs once per transaction.
                submission = Submission(wire, wire_hash(wire), None, request, index, organisation)
                queue.local.append(submission)
                queue.in_flight.add(submission.wire_hash)
                queue.local_in_flight[organisation] += 1
            else:
                over_share.add(organisation)
                rejected_indexes.append(index)
        if rejected_indexes:
            rejection = self._reject_over_capacity([wires[index] for index in rejected_indexes])
            request.results = dict.fromkeys(rejected_indexes, rejection)
        return request

    def _reject_over_capacity(self, wires: Sequence[bytes]) -> SubmitResult:
        """Remember when these transactions may be retried, and return their common result."""
        if len(self._retry_times_ms) > RETRY_TIMES_MAX:
            newer_half = islice(self._retry_times_ms.items(), RETRY_TIMES_MAX // 2, None)
            self._retry_times_ms = dict(newer_half)
        retry_ms = TimeMs(self._core.now_ms() + 1000 * RETRY_AFTER_S)
        self._retry_times_ms |= dict.fromkeys(map(hash, wires), retry_ms)
        self._rejected["mempool_full"] += len(wires)
        waiting = len(self._core.mempool) + len(self._queue.in_flight)
        return SubmitResult(
            id=None,
            status="rejected",
            code="mempool_full",
            detail=f"the node is over capacity with {waiting} transactions waiting; retry later",
            retry_after_s=RETRY_AFTER_S,
        )

    def _organisation_of(self, wire: bytes) -> str:
        """Return the sender's organisation without decoding, or "" for an unknown sender."""
        account = self._core.state.record(Account.prefix + wire[SENDER_SLICE])
        return "" if account is None else account.organisation

    def _is_congested(self) -> bool:
        local = self._queue.local
        oldest = local[0].request if local else None
        return oldest is not None and self._core.now_ms() - oldest.queued_ms > QUEUE_DELAY_MS_MAX

    def _capacity(self) -> int:
        """Return how many more local submissions may enter, regardless of their organisation."""
        if self._is_congested():
            return 0
        mempool = self._core.mempool
        mempool_space = mempool.admission_limit - len(mempool)
        return min(mempool_space, BACKLOG_MAX) - self._queue.backlog()

    def _fits_one_share(self, wires: Sequence[bytes]) -> bool:
        """Return whether all the transactions are from one organisation and fit into its share."""
        organisation = self._organisation_of(wires[0])
        if self._share_left(organisation) < len(wires):
            return False
        return set(map(self._organisation_of, wires)) == {organisation}

    def _share_left(self, organisation: str) -> int:
        """Return how many more transactions of an organisation may enter on its weighted share."""
        mempool = self._core.mempool
        in_flight = self._queue.local_in_flight[organisation]
        # An unknown sender has no share, because validation would reject it anyway.
        if not organisation or self._queue.backlog() > BACKLOG_MAX:
            return 0
        if self._is_congested():
            return mempool.share(organisation, CONGESTED_SLOTS) - in_flight
        share = mempool.share(organisation, mempool.admission_limit)
        return share - in_flight - mempool.pending_count(organisation)

    # ------------------------------------------------------------------ gossip

    def enqueue_gossip(self, peer: PeerId, wires: Sequence[bytes]) -> None:
        """Queue the transactions of a gossip message that are neither pending nor in flight."""
        if self._rejection_budgets[peer].wait_s(monotonic()):
            self._rejected["gossip_rate_limited"] += len(wires)
            return
        queue = self._queue
        new = {wire_hash(wire): wire for wire in wires}
        for duplicate in {*queue.in_flight.intersection(new), *self._core.mempool.find(new)}:
            del new[duplicate]
        space = GOSSIP_QUEUE_MAX - len(queue.gossip)
        if len(new) > space:
            self._rejected["gossip_queue_full"] += len(new) - space
            new = dict(islice(new.items(), space))
        queue.gossip.extend([Submission(wire, digest, peer) for digest, wire in new.items()])
        queue.in_flight.update(new)

    def on_gossip_rejected(self, peer: PeerId) -> None:
        """Count a rejection that was not the peer's fault against its rate limit."""
        self._rejection_budgets[peer].take(1, monotonic())
