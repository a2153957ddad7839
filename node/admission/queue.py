"""The queue of undecoded transactions that wait for validation, and the result of a submission."""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from typing import Final, Literal

from msgspec import Struct

from consensus.ports import PeerId
from ledger.values import Digest, Height, TimeMs

GROUP_TRANSACTIONS: Final = 1_024
"""Number of transactions that are validated together. Batch verification costs a quarter less per
signature at this size than in groups of 128."""
LOCAL_SHARE_DIVISOR: Final = 16
"""One sixteenth of each group is reserved for local submissions, which is the share of one
validator among sixteen. Without it, a flood of gossip would starve this node's clients."""


class SubmitResult(Struct, array_like=True, frozen=True, gc=False):
    """The result of submitting one transaction."""

    id: Digest | None
    """The transaction id. None if the bytes are malformed or were rejected before decoding."""
    status: Literal["accepted", "known", "finalized", "rejected"]
    """``known`` means already pending. ``finalized`` means executed, successfully or not."""
    code: str | None = None
    """The stable error code of a rejection."""
    detail: str | None = None
    """The explanation of a rejection."""
    height: Height | None = None
    """The height of the block that contains a finalized transaction."""
    retry_after_s: int | None = None
    """Seconds after which the same bytes may be submitted again, if the rejection is temporary."""


class ClientRequest(Struct):
    """A client's request with one or more transactions, which collects their results."""

    queued_ms: TimeMs
    completed: asyncio.Future[None]
    """A future that resolves when every transaction has a result."""
    size: int
    """Number of transactions in the request."""
    results: dict[int, SubmitResult] = {}
    """The results so far, by index in the request."""


class Submission(Struct, gc=False):
    """One transaction on its way through admission. Either ``peer`` or ``request`` is set."""

    wire: bytes
    wire_hash: Digest
    peer: PeerId | None
    """The peer that gossiped the transaction."""
    request: ClientRequest | None = None
    """The client request that contains the transaction."""
    index: int = 0
    """The transaction's position in ``request``."""
    charged_organisation: str = ""
    """The organisation whose share a local submission uses, as read from the undecoded bytes."""
    organisation: str = ""
    """The sender's organisation, which validation fills in."""


class ValidationQueue:
    """Two FIFO queues, for local submissions and for gossip, and the set of in-flight hashes."""

    def __init__(self) -> None:
        self.local: deque[Submission] = deque()
        """Transactions that clients submitted to this node."""
        self.gossip: deque[Submission] = deque()
        """Transactions that peers sent."""
        self.in_flight: set[Digest] = set()
        """Wire hashes of the transactions that are queued or being validated."""
        self.local_in_flight: defaultdict[str, int] = defaultdict(int)
        """Number of local submissions in flight, by charged organisation."""

    def __len__(self) -> int:
        return len(self.local) + len(self.gossip)

    def backlog(self) -> int:
        """Return the number of transactions that are queued or being validated."""
        # Copies of one transaction share a hash in `in_flight`, but each takes a slot in a queue.
        return max(len(self.in_flight), len(self.local) + len(self.gossip))

    def has_full_group(self) -> bool:
        """Return whether enough transactions are queued to fill a group."""
        return len(self) >= GROUP_TRANSACTIONS

    def pop_group(self) -> list[Submission]:
        """Remove and return the next group. Gossip goes first, because peers will propose it."""
        local = self.local
        gossip = self.gossip
        reserved_for_local = min(len(local), GROUP_TRANSACTIONS // LOCAL_SHARE_DIVISOR)
        gossip_count = min(len(gossip), GROUP_TRANSACTIONS - reserved_for_local)
        local_count = min(len(local), GROUP_TRANSACTIONS - gossip_count)
        group = [gossip.popleft() for _ in range(gossip_count)]
        return group + [local.popleft() for _ in range(local_count)]

    def pop_matching(self, wire_hashes: set[Digest]) -> list[Submission]:
        """Remove and return the queued transactions that have one of these wire hashes."""
        queued = [*self.gossip, *self.local]
        self.gossip = deque(item for item in self.gossip if item.wire_hash not in wire_hashes)
        self.local = deque(item for item in self.local if item.wire_hash not in wire_hashes)
        return [item for item in queued if item.wire_hash in wire_hashes]
