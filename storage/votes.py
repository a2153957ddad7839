"""The votes of this validator."""

from __future__ import annotations

from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final

from consensus.ports import NO_FLOOR, Restored
from ledger.validators import RoundNumber, VoteKind
from ledger.values import Digest, View
from storage.chain import ChainStore
from storage.schema import (
    PROPOSALS,
    QUARANTINE_KEY,
    SIGN_FLOOR_KEY,
    VIEW_CERTIFICATES,
    VOTES,
    Table,
    decode_round,
    encode_round,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from consensus.ports import Persist, Store
    from ledger.block import Block
    from ledger.values import Digest
    from storage.kv import Batch, KeyValueStore

CERTIFICATE_VIEWS_KEPT: Final = 1024
"""Certificates stay this many views below the head, for peers that lag and for forensics."""

PRUNED_MAX: Final = 64
"""Keys of one kind that one call deletes. A view leaves at most three, so this keeps up and an old
backlog costs no block more than a tenth of a millisecond."""


class VoteStore:
    """Fills batches with votes and certificates, and reads them all back at start."""

    def __init__(self, store: KeyValueStore, chain: ChainStore) -> None:
        self._store = store
        self._chain = chain
        floor = store.get(SIGN_FLOOR_KEY)
        self.sign_floor = NO_FLOOR if floor is None else decode_round(floor)
        """At or below this round this node never signs again."""
        tables: tuple[Table[Any], ...] = (VOTES, PROPOSALS, VIEW_CERTIFICATES)
        self._prunable = {table: [key for key, _ in table.scan(store)] for table in tables}
        """Heaps of what may be on disk, in order of rounds: looking there for what to delete would
        cost every block more than deleting it."""

    def persist(self, batch: Batch, effect: Persist, block_of: Callable[[Digest], Block]) -> None:
        """Add everything that must be on disk before a vote leaves.

        ``block_of`` returns the whole block of a hash that the effect names. A new sign floor also
        ends the quarantine: it is what the node had to learn before it may vote again.
        """
        for vote in effect.votes:
            self._put(batch, VOTES, vote, vote.kind)
        for digest in effect.blocks:
            self._chain.add_block(batch, digest, block_of(digest))
        self.add_certificates(batch, effect)
        if effect.proposal is not None:
            self._put(batch, PROPOSALS, effect.proposal)
        if effect.sign_floor is not None:
            self._raise_floor(batch, effect.sign_floor)
            batch.delete(QUARANTINE_KEY)

    def add_certificates(self, batch: Batch, effect: Store | Persist) -> None:
        """Add certificates that peers may ask for."""
        for certificate in effect.certificates:
            self._put(batch, VIEW_CERTIFICATES, certificate, certificate.kind)

    def restore(self, *, nonce: bytes) -> Restored:
        """Return what the engine knew; ``nonce`` is 16 fresh random bytes of this start."""
        head = self._chain.head()
        certified = self._chain.first_certified_at_or_after(head.height)
        return Restored(
            finalized=head.header,
            finalization=None if certified is None else certified[1],
            sign_floor=self.sign_floor,
            votes=tuple(vote for _, vote in VOTES.scan(self._store)),
            certificates=tuple(each for _, each in VIEW_CERTIFICATES.scan(self._store)),
            blocks=tuple(block.header for block in self._chain.unexecuted_blocks()),
            proposals=tuple(proposal for _, proposal in PROPOSALS.scan(self._store)),
            quarantined=self._store.get(QUARANTINE_KEY) is not None,
            nonce=nonce,
        )

    def prune(self, batch: Batch, head: RoundNumber) -> None:
        """Forget what the block finalised and executed in ``head`` has settled.

        Belongs into the batch that puts that block on disk, or into a later one.
        """
        self._raise_floor(batch, head)
        oldest = View(max(head.view - CERTIFICATE_VIEWS_KEPT, 0))
        for table, keys in self._prunable.items():
            kept = View(oldest if table is VIEW_CERTIFICATES else head.view + 1)
            stop = encode_round(RoundNumber(head.epoch, kept))
            for _ in range(PRUNED_MAX):
                if not keys or keys[0] >= stop:
                    break
                batch.delete(table.prefix + heappop(keys))

    def _raise_floor(self, batch: Batch, floor: RoundNumber) -> None:
        # Compared with the last batch that was filled, which need not be on disk yet: batches are
        # written in order, so a later one must never carry a lower floor.
        self.sign_floor = max(floor, self.sign_floor)
        batch.put(SIGN_FLOOR_KEY, encode_round(self.sign_floor))

    def _put(
        self, batch: Batch, table: Table[Any], record: Any, kind: VoteKind | None = None
    ) -> None:
        key = encode_round(RoundNumber(record.epoch, record.view), kind)
        table.put(batch, key, record)
        heappush(self._prunable[table], key)
