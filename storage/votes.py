"""Stores the consensus state that a validator needs after a restart (protocol section 8.12).

A validator that forgets a vote might later sign a conflicting one. Every vote is therefore written
to disk before it is sent, together with the block and the certificates that justify it.

The *sign floor* is a round (an epoch and a view) at or below which the validator never signs again.
A vote is deleted only in a batch that also stores a sign floor at or above the vote's round (the
pruning rule P5 of the protocol). Batches must be written in the order in which they were filled, or
an earlier floor would replace that one.

Votes and proposals are deleted when a block of their round or a later one is executed. All records,
including certificates, are also deleted once they are ``CERTIFICATE_VIEWS_KEPT`` views below the
highest finalization. This bounds the records of a node that cannot fetch the finalized blocks.
"""

from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final

from consensus.ports import NO_FLOOR, Restored
from consensus.views import CERTIFICATE_VIEWS_KEPT
from ledger.validators import RoundNumber, VoteKind
from ledger.values import View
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

    from consensus.messages import Certificate, Proposal
    from consensus.ports import Persist, Store
    from ledger.block import Block
    from ledger.validators import Vote
    from ledger.values import Digest
    from storage.chain import ChainStore
    from storage.kv import Batch, KeyValueStore

PRUNE_KEYS_MAX: Final = 64
"""Maximum number of keys that are deleted from each table for one executed block or one stored
certificate. A view adds at most three keys to a table, so a backlog shrinks. Deleting this many
keys takes at most 0.1 ms."""


class VoteStore:
    """Adds votes, proposals and certificates to write batches, and loads them at startup."""

    def __init__(self, store: KeyValueStore, chain: ChainStore) -> None:
        self._store = store
        self._chain = chain
        stored_floor = store.get(SIGN_FLOOR_KEY)
        self.sign_floor = NO_FLOOR if stored_floor is None else decode_round(stored_floor)
        """The highest sign floor that was added to a batch. It may not be on disk yet."""
        tables: tuple[Table[Any], ...] = (VOTES, PROPOSALS, VIEW_CERTIFICATES)
        self._key_heaps = {table: [key for key, _ in table.scan(store)] for table in tables}
        """A min-heap of the keys in each table, ordered by round. Pruning uses these heaps because
        scanning the database for old keys would cost more than deleting them."""
        self._lowest_kept_round = encode_round(NO_FLOOR)
        """The encoded round that is ``CERTIFICATE_VIEWS_KEPT`` views below the highest finalization
        that was added to a batch since the start."""

    def persist(self, batch: Batch, effect: Persist, block_of: Callable[[Digest], Block]) -> None:
        """Add the data that must be on disk before a vote or proposal is sent.

        If the effect sets a sign floor, the batch also ends the *quarantine*, the period in which a
        validator that may have lost votes does not vote. That is safe because the new floor is at
        or above every round in which the validator may have voted (protocol rule RS2).

        Args:
            batch: The batch to add to.
            effect: The consensus engine's request to persist data.
            block_of: Function that returns the complete block for each hash in ``effect.blocks``.
        """
        for vote in effect.votes:
            self._put(batch, VOTES, vote, vote.kind)
        for digest in effect.blocks:
            self._chain.add_block(batch, digest, block_of(digest))
        self.add_certificates(batch, effect)
        if effect.proposal is not None:
            self._put(batch, PROPOSALS, effect.proposal)
        if effect.sign_floor is not None:
            self._raise_sign_floor(batch, effect.sign_floor)
            batch.delete(QUARANTINE_KEY)

    def add_certificates(self, batch: Batch, effect: Store | Persist) -> None:
        """Add the effect's verified certificates, and delete the records that are far below them.

        The highest finalization is always kept. A restart therefore resumes in a view above every
        deleted record, and above the sign floor that covers the deleted votes (RS1).
        """
        for certificate in effect.certificates:
            self._put(batch, VIEW_CERTIFICATES, certificate, certificate.kind)
            if certificate.kind is VoteKind.FINALIZE:
                view = View(max(certificate.view - CERTIFICATE_VIEWS_KEPT, 0))
                kept_round = encode_round(RoundNumber(certificate.epoch, view))
                self._lowest_kept_round = max(self._lowest_kept_round, kept_round)
            self._delete_before(batch, VIEW_CERTIFICATES, self._lowest_kept_round)
            self._delete_votes_before(batch, self._lowest_kept_round)

    def restore(self, *, nonce: bytes) -> Restored:
        """Load the state from which the consensus engine starts.

        Args:
            nonce: 16 random bytes that are new for every start. The engine uses them to recognize
                the responses to its own status requests.

        Raises:
            StoreCorrupt: A stored record cannot be read.
        """
        head = self._chain.head()
        certified = self._chain.first_certified_at_or_after(head.height)
        finalization = None
        if certified is not None:
            _, finalization = certified
        return Restored(
            finalized=head.header,
            finalization=finalization,
            sign_floor=self.sign_floor,
            votes=tuple(VOTES.values(self._store)),
            certificates=tuple(VIEW_CERTIFICATES.values(self._store)),
            blocks=tuple(block.header for block in self._chain.unexecuted_blocks()),
            proposals=tuple(PROPOSALS.values(self._store)),
            quarantined=self._store.get(QUARANTINE_KEY) is not None,
            nonce=nonce,
        )

    def prune(self, batch: Batch, head: RoundNumber) -> None:
        """Raise the sign floor to a finalized block's round, and delete the votes up to that round.

        Args:
            batch: The batch that stores the executed block, or a later batch.
            head: The round of that block.
        """
        self._raise_sign_floor(batch, head)
        # "Before view + 1" includes the head's own view, which the sign floor now covers.
        self._delete_votes_before(batch, encode_round(RoundNumber(head.epoch, View(head.view + 1))))

    def _delete_votes_before(self, batch: Batch, stop: bytes) -> None:
        """Delete the oldest votes and proposals, and raise the sign floor to cover them (P5)."""
        self._delete_before(batch, PROPOSALS, stop)
        last_key = self._delete_before(batch, VOTES, stop)
        if last_key is not None:
            # The floor rises no further than it must, for the reason in `Guard.prune_before`.
            self._raise_sign_floor(batch, decode_round(last_key[: len(stop)]))

    def _delete_before(self, batch: Batch, table: Table[Any], stop: bytes) -> bytes | None:
        """Delete up to ``PRUNE_KEYS_MAX`` of a table's oldest records before an encoded round.

        Returns:
            The highest deleted key, or None if nothing was deleted.
        """
        keys = self._key_heaps[table]
        last_key = None
        for _ in range(PRUNE_KEYS_MAX):
            if not keys or keys[0] >= stop:
                break
            last_key = heappop(keys)
            batch.delete(table.prefix + last_key)
        return last_key

    def _raise_sign_floor(self, batch: Batch, floor: RoundNumber) -> None:
        # Compare with the floor in memory, not the one on disk. An earlier batch with a higher
        # floor may still be waiting to be written, and this batch must not lower it again.
        self.sign_floor = max(floor, self.sign_floor)
        batch.put(SIGN_FLOOR_KEY, encode_round(self.sign_floor))

    def _put(
        self,
        batch: Batch,
        table: Table[Any],
        record: Vote | Proposal | Certificate,
        kind: VoteKind | None = None,
    ) -> None:
        key = encode_round(RoundNumber(record.epoch, record.view), kind)
        table.put(batch, key, record)
        heappush(self._key_heaps[table], key)
