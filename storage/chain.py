"""Stores the finalized chain, its receipts and the ledger state.

The *head* is the last block that was executed and stored. A block's body is written once: when this
node first votes for the block, or else when it executes the block. All results of executing a block
go into a single batch: the header and roots, receipts, index entries, state changes, pages of the
history tree (the Merkle tree over all executed blocks) and the new head. After a crash, the
database therefore holds either the old head or the new head, in each case with all of its data.

A block that this node voted for, but that lost to another block at its height, is *abandoned* and
is deleted. A *finalization* is the certificate of votes that makes a block final.

A pruned or restored node has the chain only from its *first retained height*. Below that height it
keeps only the *permanent* blocks: the genesis block and the boundary blocks that end the epochs.
They contain no transactions. All other blocks below that height count as absent, even if they are
not deleted yet.

A block's header is checked against the block hash when the block is read. This check is needed
because LevelDB's checksums would not detect a file that was copied from another node's database.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import msgspec
from msgspec import Raw, Struct

from consensus.rules import is_boundary
from ledger.block import Block, Header, block_hash
from ledger.records import VALIDITY_WINDOW_MS_MAX
from ledger.transaction import Receipt
from ledger.validators import Vote
from ledger.values import Digest, Height, TimeMs
from storage.errors import HistoryPruned, StoreCorrupt
from storage.index import TopicIndex, first_height_in_memory
from storage.kv import prefix_end
from storage.relations import put_relations
from storage.schema import (
    BLOCK_HEIGHT_PREFIX,
    BLOCKS,
    CERTIFICATES,
    ENCODED_INDEXES,
    EVIDENCE,
    EXECUTED,
    FIRST_HEIGHT_KEY,
    HEAD_KEY,
    HISTORY_PAGE_PREFIX,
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

T = TypeVar("T")


class HistoryPage(NamedTuple):
    """One page of the transactions that involve a *topic*: an account, object or event type.

    This is a page of query results. It is unrelated to the pages of the history tree.
    """

    locations: list[Location]
    next_cursor: Location | None
    """The ``after`` argument for the next page, or None if this is the last page."""


class Evidence(NamedTuple):
    """Proof of equivocation: two conflicting votes that one validator signed in the same view."""

    first: Vote
    second: Vote


class _ReceiptId(Struct, array_like=True, frozen=True, gc=False):
    """A receipt of which only the first field is decoded."""

    transaction_id: Digest


_RECEIPT_IDS: Final = Table[list[_ReceiptId]](RECEIPTS.prefix, list[_ReceiptId], "receipts")
_RAW_RECEIPTS: Final = Table[list[Raw]](RECEIPTS.prefix, list[Raw], "receipts")
_decode_receipt = msgspec.msgpack.Decoder(Receipt).decode


class ChainStore:
    """Reads the chain, and adds new blocks to write batches.

    Reads reflect only batches that have been written. Every read may raise ``StoreCorrupt``.
    Reading the receipts of a pruned block raises ``HistoryPruned``.
    """

    def __init__(self, store: KeyValueStore, chain_id: Digest) -> None:
        self._store = store
        self._chain_id = chain_id
        self.first_height = decode_height(store.get(FIRST_HEIGHT_KEY) or encode_height(0))
        """The first retained height, a multiple of ``SPAN_HEIGHTS``. It is 0 on an archive."""
        self._cached_first: ExecutedBlock | None = None
        self._cached_head: tuple[bytes, ExecutedBlock] | None = None
        """The encoded height and the record of the head, as they were last read."""
        self._topic_index: TopicIndex | None = None
        self._block_hashes_by_height: dict[int, set[Digest]] = {}
        """Hashes of the stored blocks, for each height whose abandoned blocks are not deleted
        yet."""
        # A block's key starts with its height, and HEAD_KEY holds the height of the head. The scan
        # therefore covers the blocks at or above the head, or all blocks if there is no head yet.
        start = BLOCKS.prefix + (store.get(HEAD_KEY) or b"")
        for key, _ in store.iterate(start, prefix_end(BLOCKS.prefix)):
            height, digest = _decode_block_key(key[len(BLOCKS.prefix) :])
            self._block_hashes_by_height.setdefault(height, set()).add(digest)

    # --- The retained history ---------------------------------------------------------------------

    @property
    def first_time_ms(self) -> TimeMs:
        """The time of the block at the first retained height."""
        if self._cached_first is None or self._cached_first.height != self.first_height:
            self._cached_first = self.require_executed(self.first_height)
        return self._cached_first.header.time_ms

    def require_retained(self, height: int) -> None:
        """Raise HistoryPruned unless this node has all executed blocks from a height onwards."""
        if height < self.first_height:
            raise HistoryPruned(self.first_height, self.first_time_ms)

    def may_have_pruned(self, until_ms: int) -> bool:
        """Return whether a transaction with this expiry time could be in a pruned block."""
        earliest_block_ms = until_ms - VALIDITY_WINDOW_MS_MAX
        return self.first_height > 0 and earliest_block_ms <= self.first_time_ms

    def set_first_height(self, batch: Batch, height: Height) -> None:
        """Raise the first retained height. Reads respect it at once, before the batch is written.

        The order matters because another thread writes the batches: a block must count as absent
        before that thread can delete any part of it.
        """
        self.first_height = height
        batch.put(FIRST_HEIGHT_KEY, encode_height(height))

    # --- Reading ----------------------------------------------------------------------------------

    def head(self) -> ExecutedBlock:
        """Return the last executed block, which is the genesis block on a new node."""
        data = self._store.get(HEAD_KEY)
        if data is None:
            raise self._corrupt("the head", "it is missing")
        if self._cached_head is None or self._cached_head[0] != data:
            self._cached_head = data, self.require_executed(decode_height(data))
        return self._cached_head[1]

    def executed(self, height: int) -> ExecutedBlock | None:
        """Return the header and roots of the block at a height, or None if it is absent.

        A block is absent if it is above the head, or if it was pruned.
        """
        executed = EXECUTED.get(self._store, encode_height(height))
        if executed is None or height >= self.first_height or is_permanent(executed.header):
            return executed
        return None

    def require_executed(self, height: int) -> ExecutedBlock:
        """Return the header and roots of a block at or below the head.

        Raises:
            HistoryPruned: The block was pruned.
            StoreCorrupt: The block is missing for another reason.
        """
        executed = self.executed(height)
        if executed is None:
            self.require_retained(height)
            raise self._corrupt(f"the header of height {height}", "it is missing")
        return executed

    def executed_blocks(
        self, first: int, last: int, *, reverse: bool = False
    ) -> Iterator[ExecutedBlock]:
        """Iterate over the headers and roots of a range of executed blocks.

        Args:
            first: The lowest height, inclusive. Heights that are not retained are left out.
            last: The highest height, inclusive. It may be above the head.
            reverse: Whether to start with the highest block.
        """
        start = encode_height(max(first, self.first_height))
        stop = encode_height(last + 1)
        for _, executed in EXECUTED.scan(self._store, start, stop, reverse=reverse):
            yield executed

    def height_of(self, digest: Digest) -> Height | None:
        """Return the height of a stored block, which need not be finalized, or None if unknown."""
        data = self._store.get(BLOCK_HEIGHT_PREFIX + digest)
        return None if data is None else decode_height(data)

    def block(self, reference: Height | Digest) -> Block | None:
        """Return a complete block, or None if it is not stored.

        Args:
            reference: The height of an executed block, or the hash of any stored block. The genesis
                block has an empty body.

        Raises:
            StoreCorrupt: The block's body is missing, or its header does not match its hash.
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
            return self._verify_hash(block, reference)
        if self.height_of(reference) is None:
            return None  # The writer thread deleted this abandoned block between the two reads.
        raise self._corrupt(f"block {reference.hex()}", "its body is missing")

    def blocks(self, first: int, last: int) -> Iterator[Block]:
        """Iterate over the executed blocks from height ``first`` to ``last``, inclusive."""
        self.require_retained(first)
        for executed in self.executed_blocks(first, last):
            block = self.block(executed.block_hash)
            if block is None:
                raise self._corrupt(f"block {executed.block_hash.hex()}", "its body is missing")
            yield block

    def unexecuted_blocks(self) -> list[Block]:
        """Return the blocks that this node voted for and that are above the head, lowest first."""
        blocks = []
        for key, block in BLOCKS.scan(self._store, encode_height(self.head().height + 1)):
            _, digest = _decode_block_key(key)
            blocks.append(self._verify_hash(block, digest))
        return blocks

    def certificate(self, height: int) -> Certificate | None:
        """Return the finalization of the block at a height, or None if it has none of its own.

        A block without its own finalization was finalized through a descendant. See
        :meth:`first_certified_at_or_after`.
        """
        return CERTIFICATES.get(self._store, encode_height(height))

    def first_certified_at_or_after(self, height: int) -> tuple[Height, Certificate] | None:
        """Return the first finalization at or above a height, as ``(height, certificate)``."""
        for key, certificate in CERTIFICATES.scan(self._store, encode_height(height), limit=1):
            return decode_height(key), certificate
        return None

    def locate_transaction(self, transaction_id: Digest) -> Location | None:
        """Return a transaction's location, or None if it is not in a retained block."""
        data = self._store.get(TRANSACTION_PREFIX + transaction_id)
        if data is None:
            return None
        location = decode_location(data)
        return location if location.height >= self.first_height else None

    def receipts(self, height: int) -> list[Receipt]:
        """Return a block's receipts in transaction order, or an empty list above the head."""
        return self._read_receipts(RECEIPTS, height)

    def transaction_ids(self, height: int) -> list[Digest]:
        """Return a block's transaction ids in order, or an empty list above the head.

        This costs a tenth as much as :meth:`receipts`, because it decodes only the ids.
        """
        receipts = self._read_receipts(_RECEIPT_IDS, height)
        return [Digest(receipt.transaction_id) for receipt in receipts]

    def receipt(self, height: int, index: int) -> Receipt | None:
        """Return one receipt without decoding the block's other receipts, or None if absent."""
        encoded = self._read_receipts(_RAW_RECEIPTS, height)
        return _decode_receipt(encoded[index]) if 0 <= index < len(encoded) else None

    def receipts_at(self, height: int, indices: Iterable[int]) -> Iterator[Receipt]:
        """Yield the receipts at these positions of an executed block, decoding each on demand."""
        encoded = self._read_receipts(_RAW_RECEIPTS, height)
        return (_decode_receipt(encoded[index]) for index in indices)

    def _read_receipts(self, table: Table[list[T]], height: int) -> list[T]:
        if height < self.first_height:
            self.require_executed(height)  # This raises unless the block is permanent.
        return table.get(self._store, encode_height(height)) or []

    def history(
        self, topic: Topic, after: Location | None, limit: int, *, newest_first: bool
    ) -> HistoryPage:
        """Return one page of the transactions that involve a topic.

        Args:
            topic: The account, object or event type.
            after: The ``next_cursor`` of the previous page, or None for the first page.
            limit: Maximum number of transactions on the page.
            newest_first: Whether to go backward through the chain.

        Returns:
            The locations of the transactions, and the cursor for the next page.
        """
        head = self.head().height
        found = self._load_topic_index().find(topic, after, head, newest_first=newest_first)
        locations = list(islice(found, limit))
        has_more = bool(locations) and next(found, None) is not None
        return HistoryPage(locations=locations, next_cursor=locations[-1] if has_more else None)

    def schedules(self, above: int) -> Iterator[tuple[Height, tuple[Validator, ...]]]:
        """Iterate over the validator sets scheduled at a ``height > above``, oldest first.

        Each item is the height of the scheduling block and the set. Pass -1 to get all sets.

        The state holds only the latest scheduled set. Consensus also needs the earlier sets to
        decide whether a block must end its epoch (header rule V5, protocol section 8.7). That rule
        uses the schedule as of the ``executed_height`` in the block's header, and this height may
        be below the head.
        """
        for key, members in SCHEDULES.scan(self._store, encode_height(above + 1)):
            yield decode_height(key), members

    def evidence(self) -> Iterator[Evidence]:
        """Iterate over the stored evidence of equivocation, ordered by epoch and voter."""
        for _, votes in EVIDENCE.scan(self._store):
            yield Evidence(*votes)

    # --- Writing ----------------------------------------------------------------------------------

    def add_genesis(self, batch: Batch, header: Header, outcome: BlockOutcome) -> None:
        """Add the genesis block to the first batch of a new database.

        Args:
            batch: The batch to add to.
            header: Header of the genesis block.
            outcome: The genesis state.
        """
        digest = block_hash(self._chain_id, header)
        block = Block(header, parent_certificate=b"", transactions=[], next_validators=())
        self.add_block(batch, digest, block)
        self._put_executed(batch, digest, header, outcome)

    def add_block(self, batch: Batch, digest: Digest, block: Block) -> None:
        """Add a complete block, unless it is already stored. This does not change the head.

        Args:
            batch: The batch to add to.
            digest: The block's hash.
            block: A block that this node votes for or has executed.
        """
        if self._store.get(BLOCK_HEIGHT_PREFIX + digest) is not None:
            return
        height_key = encode_height(block.header.height)
        BLOCKS.put(batch, height_key + digest, block)
        batch.put(BLOCK_HEIGHT_PREFIX + digest, height_key)
        self._block_hashes_by_height.setdefault(block.header.height, set()).add(digest)

    def add_finalized(
        self,
        batch: Batch,
        digest: Digest,
        block: Block,
        outcome: BlockOutcome,
        certificate: Certificate | None,
    ) -> None:
        """Add an executed block with all its results, and make it the head.

        Args:
            batch: The batch to add to. Writing it moves the head atomically.
            digest: The block's hash.
            block: The next finalized block. Blocks must be added in order of height, without gaps.
            outcome: The result of executing the block.
            certificate: The block's own finalization, or None if it was finalized only through a
                descendant.
        """
        height = block.header.height
        height_key = encode_height(height)
        self.add_block(batch, digest, block)
        self._delete_abandoned_blocks(batch, height - 1)
        if certificate is not None:
            CERTIFICATES.put(batch, height_key, certificate)
        RECEIPTS.put(batch, height_key, outcome.receipts)
        put = batch.put
        # ENCODED_INDEXES holds the encodings of 0, 1, 2, ... for the largest possible block.
        for receipt, index in zip(outcome.receipts, ENCODED_INDEXES, strict=False):
            put(TRANSACTION_PREFIX + receipt.transaction_id, height_key + index)
        topics = self._load_topic_index()
        topics.add(height, block.transactions, outcome.receipts)
        topics.flush(batch, height)
        self._put_executed(batch, digest, block.header, outcome)

    def add_evidence(self, batch: Batch, evidence: Evidence) -> None:
        """Add verified evidence, replacing earlier evidence against the same voter in that epoch.

        One proof per epoch is sufficient, and the limit keeps a faulty validator from filling the
        disks of the other nodes.
        """
        vote = evidence.first
        key = encode_height(vote.epoch) + vote.voter.to_bytes(2, "big")
        EVIDENCE.put(batch, key, evidence)

    def _load_topic_index(self) -> TopicIndex:
        """Return the topic index. The first call rebuilds its in-memory part from recent blocks."""
        if self._topic_index is None:
            head = self.head().height
            first = first_height_in_memory(head)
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
        executed = ExecutedBlock(
            block_hash=digest,
            header=header,
            state_root=outcome.state_root,
            history_root=outcome.history_root,
            receipts_root=outcome.receipts_root,
        )
        EXECUTED.put(batch, encode_height(header.height), executed)
        batch.put(HEAD_KEY, encode_height(header.height))

    def _delete_abandoned_blocks(self, batch: Batch, height: int) -> None:
        """Delete all blocks at an executed height, except the one that was finalized.

        The deletion lags by one block: adding block H + 1 deletes the abandoned blocks at height H.
        It cannot happen with block H, because the batch that stores a competing block at height H
        may then still be waiting to be written. That batch is on disk before H + 1 is executed.
        """
        stored = self._block_hashes_by_height.get(height, set())
        if len(stored) > 1:
            finalized = self.require_executed(height).block_hash
            for digest in sorted(stored - {finalized}):
                batch.delete(BLOCKS.prefix + encode_height(height) + digest)
                batch.delete(BLOCK_HEIGHT_PREFIX + digest)
        for pruned_height in [other for other in self._block_hashes_by_height if other <= height]:
            del self._block_hashes_by_height[pruned_height]

    def _verify_hash(self, block: Block, digest: Digest) -> Block:
        if block_hash(self._chain_id, block.header) != digest:
            raise self._corrupt(f"block {digest.hex()}", "the stored header has a different hash")
        return block

    def _corrupt(self, location: str, reason: str) -> StoreCorrupt:
        return StoreCorrupt(self._store.path, location, reason)


class StateStore:
    """Reads the ledger state as of the head, for :mod:`ledger.state`.

    Only the records are stored, not the hashes of the state tree. The node rebuilds the tree at
    startup and compares its root with the head's state root, which also verifies the records.
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def get(self, key: bytes) -> StateRecord | None:
        """Return the record with a key, or None if the key does not exist."""
        return STATE.get(self._store, key)

    def predecessor(self, key: bytes) -> tuple[bytes, StateRecord]:
        """Return the last existing key that sorts at or before ``key``, and its record.

        Raises:
            StoreCorrupt: There is no such key, although the sentinel record with the empty key must
                always exist.
        """
        for found in STATE.scan(self._store, stop=key + b"\0", reverse=True, limit=1):
            return found
        raise StoreCorrupt(self._store.path, "the state", "the sentinel record is missing")

    def records(self) -> Iterator[tuple[bytes, StateRecord]]:
        """Iterate over all records in ascending order of keys."""
        return STATE.scan(self._store)

    def history_page(self, key: bytes) -> bytes | None:
        """Return a page of the history tree, or None if the page does not exist."""
        return self._store.get(HISTORY_PAGE_PREFIX + key)


def put_state(batch: Batch, outcome: BlockOutcome) -> None:
    """Write into a batch how a block changes the state, history tree and relation index."""
    put = batch.put
    prefix = STATE.prefix
    for key, record in outcome.state_writes:
        put(prefix + key, encode(record))
    for key, page in outcome.history_writes:
        put(HISTORY_PAGE_PREFIX + key, page)
    put_relations(batch, outcome)


def is_permanent(header: Header) -> bool:
    """Return whether a block is never pruned, because it is the genesis or a boundary block."""
    return header.height == 0 or is_boundary(header)


def _decode_block_key(key: bytes) -> tuple[Height, Digest]:
    """Return the height and the hash in a key of the block table."""
    return decode_height(key[:8]), Digest(key[8:])
