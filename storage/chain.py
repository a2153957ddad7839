"""The finalised chain and its state on disk, and everything they can be found by.

A block is written once, by hash, when this node first votes for it or when it is executed.
Executing a final block fills **one** batch with the body (if it is not there yet), header and
roots, receipts, indexes, changed state, history pages and the new head: after a crash the head is
the old or the new one with everything that belongs to it, never something between.

Whole blocks are checked against their hash when read, because a file of another node in the place
of ours has good checksums too.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec import Raw, Struct

from ledger.block import Block, Header, block_hash
from ledger.transaction import Receipt
from ledger.validators import Vote
from ledger.values import Digest, Height
from storage.errors import StoreCorrupt
from storage.index import TopicIndex, first_height, put_parts
from storage.kv import prefix_end
from storage.schema import (
    BLOCK_HEIGHT,
    BLOCKS,
    CERTIFICATES,
    EVIDENCE,
    EXECUTED,
    HEAD_KEY,
    HISTORY_PAGE_PREFIX,
    INDEX,
    RECEIPTS,
    SCHEDULES,
    STATE,
    TRANSACTION_PREFIX,
    ExecutedBlock,
    Location,
    Table,
    Topic,
    decode_height,
    decode_location,
    encode,
    encode_height,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from consensus.messages import Certificate
    from ledger.execution import BlockOutcome
    from ledger.state import StateRecord
    from ledger.validators import Validator
    from storage.kv import Batch, KeyValueStore


class HistoryPage(NamedTuple):
    """Places of some transactions, and where to go on."""

    locations: list[Location]
    next_cursor: Location | None
    """None if there are no more."""


class Evidence(NamedTuple):
    """Two votes of one validator in one view that an honest one never signs together."""

    first: Vote
    second: Vote


class _IdOnly(Struct, array_like=True, frozen=True, gc=False):
    """First field of a receipt."""

    transaction_id: Digest


_RECEIPT_IDS: Final = Table[list[_IdOnly]](RECEIPTS.prefix, list[_IdOnly], "receipts")
_RAW_RECEIPTS: Final = Table[list[Raw]](RECEIPTS.prefix, list[Raw], "receipts")
_decode_receipt = msgspec.msgpack.Decoder(Receipt).decode


class ChainStore:
    """Reads the chain and fills the batches that extend it."""

    def __init__(self, store: KeyValueStore, chain_id: Digest) -> None:
        self._store = store
        self._chain_id = chain_id
        self._head: tuple[bytes, ExecutedBlock] | None = None
        self._topic_index: TopicIndex | None = None
        self._unsettled: dict[int, set[Digest]] = {}
        """Stored blocks by height, from the last one whose losers may still be there."""
        start = BLOCKS.prefix + (store.get(HEAD_KEY) or b"")
        for key, _ in store.iterate(start, prefix_end(BLOCKS.prefix)):
            height, digest = _split(key[len(BLOCKS.prefix) :])
            self._unsettled.setdefault(height, set()).add(digest)

    # --- what is there -----------------------------------------------------------------------

    def head(self) -> ExecutedBlock:
        """Return the last executed block; genesis on a new node.

        Raises:
            StoreCorrupt: the database was never given a genesis block, or lost its head.
        """
        data = self._store.get(HEAD_KEY)
        if data is None:
            raise self._corrupt("the head", "it is missing")
        if self._head is None or self._head[0] != data:
            self._head = data, self.require_executed(decode_height(data))
        return self._head[1]

    def executed(self, height: int) -> ExecutedBlock | None:
        """Return header and roots of the final block of a height; None above the head."""
        return EXECUTED.get(self._store, encode_height(height))

    def require_executed(self, height: int) -> ExecutedBlock:
        """Return header and roots of a block at or below the head, which must be there."""
        executed = self.executed(height)
        if executed is None:
            raise self._corrupt(f"the header of height {height}", "it is missing")
        return executed

    def executed_blocks(
        self, first: int, last: int, *, reverse: bool = False
    ) -> Iterator[ExecutedBlock]:
        """Iterate over headers and roots of the final blocks from ``first`` to ``last``, incl."""
        start, stop = encode_height(first), encode_height(last + 1)
        for _, executed in EXECUTED.scan(self._store, start, stop, reverse=reverse):
            yield executed

    def height_of(self, digest: Digest) -> Height | None:
        """Return the height of a stored block, final or only voted for."""
        data = self._store.get(BLOCK_HEIGHT + digest)
        return None if data is None else decode_height(data)

    def block(self, reference: Height | Digest) -> Block | None:
        """Return a whole block: the final one of a height, or any stored one by its hash.

        The genesis block is stored with an empty body.

        Raises:
            StoreCorrupt: the stored bytes are not the block of this hash.
        """
        if isinstance(reference, int):
            executed = self.executed(reference)
            if executed is None:
                return None
            reference = Digest(executed.block_hash)
        height = self.height_of(reference)
        if height is None:
            return None
        block = BLOCKS.get(self._store, encode_height(height) + reference)
        if block is not None:
            return self._checked(block, reference)
        if self.height_of(reference) is None:
            return None  # a loser, deleted by the writer thread between the two reads
        raise self._corrupt(f"block {reference.hex()}", "its body is missing")

    def blocks(self, first: int, last: int) -> Iterator[Block]:
        """Iterate over the final blocks from ``first`` to ``last``, both included."""
        for executed in self.executed_blocks(first, last):
            block = self.block(executed.block_hash)
            if block is None:
                raise self._corrupt(f"block {executed.block_hash.hex()}", "its body is missing")
            yield block

    def unexecuted_blocks(self) -> list[Block]:
        """Return every whole block stored above the head, in order of heights."""
        above = BLOCKS.scan(self._store, encode_height(self.head().height + 1))
        return [self._checked(block, _split(key)[1]) for key, block in above]

    def certificate(self, height: int) -> Certificate | None:
        """Return the finalization of exactly this block; a descendant's proves it as well."""
        return CERTIFICATES.get(self._store, encode_height(height))

    def first_certified_at_or_after(self, height: int) -> tuple[Height, Certificate] | None:
        """Return the nearest block from this height up that has a finalization of its own."""
        for key, certificate in CERTIFICATES.scan(self._store, encode_height(height), limit=1):
            return decode_height(key), certificate
        return None

    def locate_transaction(self, transaction_id: Digest) -> Location | None:
        """Return where a final transaction is; None if it is in no executed block."""
        data = self._store.get(TRANSACTION_PREFIX + transaction_id)
        return None if data is None else decode_location(data)

    def receipts(self, height: int) -> list[Receipt]:
        """Return the receipts of a block in order of its transactions; empty above the head."""
        return RECEIPTS.get(self._store, encode_height(height)) or []

    def transaction_ids(self, height: int) -> list[Digest]:
        """Return the ids of a block's transactions in order; empty above the head.

        A tenth of the cost of :meth:`receipts`: what follows the id is skipped, not built.
        """
        found = _RECEIPT_IDS.get(self._store, encode_height(height)) or []
        return [Digest(receipt.transaction_id) for receipt in found]

    def receipt(self, height: int, index: int) -> Receipt | None:
        """Return one receipt, decoding no other; None if there is none."""
        found = _RAW_RECEIPTS.get(self._store, encode_height(height)) or []
        return _decode_receipt(found[index]) if 0 <= index < len(found) else None

    def history(
        self, topic: Topic, after: Location | None, limit: int, *, newest_first: bool
    ) -> HistoryPage:
        """Return where the next transactions that touch a topic are, after the one at ``after``."""
        head = self.head().height
        found = self._topics().find(topic, after, head, newest_first=newest_first)
        locations = list(islice(found, limit + 1))
        more = len(locations) > limit > 0
        return HistoryPage(locations[:limit], locations[limit - 1] if more else None)

    def schedules(self, above: int) -> Iterator[tuple[Height, tuple[Validator, ...]]]:
        """Iterate over the validator sets that blocks above a height scheduled, lowest first.

        The state holds the latest one; whether a block must close its epoch, and with which set,
        follows from those up to the height that *it* certifies (``docs/protocol.md``,
        rule V5).
        """
        for key, members in SCHEDULES.scan(self._store, encode_height(above + 1)):
            yield decode_height(key), members

    def evidence(self) -> Iterator[Evidence]:
        """Iterate over the proofs that validators signed against themselves."""
        for _, votes in EVIDENCE.scan(self._store):
            yield Evidence(*votes)

    # --- what is added -----------------------------------------------------------------------

    def add_genesis(self, batch: Batch, header: Header, outcome: BlockOutcome) -> None:
        """Add the genesis block and its state to the first batch of a new database."""
        digest = block_hash(self._chain_id, header)
        self.add_block(batch, digest, Block(header, b"", [], ()))
        self._put_executed(batch, digest, header, outcome)

    def add_block(self, batch: Batch, digest: Digest, block: Block) -> None:
        """Add a whole block that this node votes for or has executed; nothing if it is there."""
        if self._store.get(BLOCK_HEIGHT + digest) is not None:
            return
        at = encode_height(block.header.height)
        BLOCKS.put(batch, at + digest, block)
        batch.put(BLOCK_HEIGHT + digest, at)
        self._unsettled.setdefault(block.header.height, set()).add(digest)

    def add_finalized(
        self,
        batch: Batch,
        digest: Digest,
        block: Block,
        outcome: BlockOutcome,
        certificate: Certificate | None,
    ) -> None:
        """Add everything that executing the next final block gave, and make it the head.

        ``certificate`` is the finalization of exactly this block, if there is one. The batch
        is the atomic step from one head to the next.
        """
        height = block.header.height
        at = encode_height(height)
        self.add_block(batch, digest, block)
        self._drop_losers(batch, height - 1)
        if certificate is not None:
            CERTIFICATES.put(batch, at, certificate)
        RECEIPTS.put(batch, at, outcome.receipts)
        put = batch.put
        for receipt, index in zip(outcome.receipts, INDEX, strict=False):
            put(TRANSACTION_PREFIX + receipt.transaction_id, at + index)
        topics = self._topics()
        topics.add(height, block.transactions, outcome.receipts)
        topics.flush(batch, height)
        self._put_executed(batch, digest, block.header, outcome)

    def add_evidence(self, batch: Batch, evidence: Evidence) -> None:
        """Add a proof that was verified, in the place of one of the same voter and epoch.

        One is enough for everything that follows, and bounds what an equivocator costs others.
        """
        vote = evidence.first
        key = encode_height(vote.epoch) + vote.voter.to_bytes(2, "big")
        EVIDENCE.put(batch, key, evidence)

    def _topics(self) -> TopicIndex:
        """Return the index of topics; the first call rebuilds what was in memory before."""
        if self._topic_index is None:
            head = self.head().height
            first = first_height(head)
            index = TopicIndex(self._store, first)
            for height, block in enumerate(self.blocks(first, head), first):
                index.add(Height(height), block.transactions, self.receipts(height))
            self._topic_index = index
        return self._topic_index

    def _put_executed(
        self, batch: Batch, digest: Digest, header: Header, outcome: BlockOutcome
    ) -> None:
        put_state(batch, outcome)
        if outcome.schedule is not None:
            height, members = outcome.schedule
            SCHEDULES.put(batch, encode_height(height), members)
        roots = (outcome.state_root, outcome.history_root, outcome.receipts_root)
        EXECUTED.put(batch, encode_height(header.height), ExecutedBlock(digest, header, *roots))
        batch.put(HEAD_KEY, encode_height(header.height))

    def _drop_losers(self, batch: Batch, height: int) -> None:
        """Delete the blocks of a settled height that did not become final.

        One height late: a vote for one of them may have been on its way to the disk when its
        height was settled, but it is there before the next block is executed.
        """
        stored = self._unsettled.get(height, set())
        if len(stored) > 1:  # one of them has won
            for digest in sorted(stored - {self.require_executed(height).block_hash}):
                batch.delete(BLOCKS.prefix + encode_height(height) + digest)
                batch.delete(BLOCK_HEIGHT + digest)
        for settled in [other for other in self._unsettled if other <= height]:
            del self._unsettled[settled]

    def _checked(self, block: Block, digest: Digest) -> Block:
        if block_hash(self._chain_id, block.header) != digest:
            raise self._corrupt(f"block {digest.hex()}", "the stored header has another hash")
        return block

    def _corrupt(self, where: str, reason: str) -> StoreCorrupt:
        return StoreCorrupt(self._store.path, where, reason)


class StateStore:
    """Reads the authenticated state after the last written block, as ``ledger.state`` asks for it.

    The digests of its tree are not stored: they are rebuilt from the records at start, which also
    proves that the records are the ones the head committed to.
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def get(self, key: bytes) -> StateRecord | None:
        """Return the record of a key, None if the key does not exist."""
        return STATE.get(self._store, key)

    def predecessor(self, key: bytes) -> tuple[bytes, StateRecord]:
        """Return the greatest existing key that is not above this one, with its record.

        Raises:
            StoreCorrupt: there is none; the sentinel with the empty key is below all others.
        """
        for found in STATE.scan(self._store, stop=key + b"\0", reverse=True, limit=1):
            return found
        raise StoreCorrupt(self._store.path, "the state", "the sentinel record is missing")

    def records(self) -> Iterator[tuple[bytes, StateRecord]]:
        """Iterate over all records in ascending order of keys."""
        return STATE.scan(self._store)

    def history_page(self, key: bytes) -> bytes | None:
        """Return a page of the tree over the executed blocks."""
        return self._store.get(HISTORY_PAGE_PREFIX + key)


def put_state(batch: Batch, outcome: BlockOutcome) -> None:
    """Add what a block changed in the state and in the history tree to a batch."""
    put, prefix = batch.put, STATE.prefix
    for key, record in outcome.state_writes:
        put(prefix + key, encode(record))
    for key, page in outcome.history_writes:
        put(HISTORY_PAGE_PREFIX + key, page)
    put_parts(batch, outcome)


def _split(key: bytes) -> tuple[Height, Digest]:
    """Return height and hash of the block that has this key."""
    return decode_height(key[:8]), Digest(key[8:])
