"""Stores the finalized chain, and reads the parts of it that the node itself needs.

Start reading at :meth:`ChainStore.add_finalized`. The reads that only serve clients are in
:mod:`storage.queries`, and the ledger state is in :mod:`storage.state`.

The *head* is the last block that was executed and stored. A block's body is written once: when this
node first votes for the block, or else when it executes the block. All results of executing a block
go into a single batch: the header and roots, receipts, index entries, state changes, pages of the
history tree (the Merkle tree over all executed blocks) and the new head. After a crash, the
database therefore holds either the old head or the new head, in each case with all of its data.

Transactions and receipts are stored in *chunks* of 16, so that a request for one transaction does
not read its whole block. Each receipt is stored with the balances that resulted from it (ADR 0041).

A block that this node voted for, but that lost to another block at its height, is *abandoned* and
is deleted. A *finalization* is the certificate of votes that makes a block final.

A pruned or restored node has the chain only from its *first retained height*. Below that height it
keeps only the *permanent* blocks: the genesis block and the boundary blocks that end the epochs.
They contain no transactions. All other blocks below that height count as absent, even if they are
not deleted yet.

A block's header is checked against the block hash when the block is read. This check is needed
because LevelDB's checksums would not detect a file that was copied from another node's database.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from consensus.rules import is_boundary
from ledger.block import BLOCK_TRANSACTIONS_MAX, Block, Header, block_hash
from ledger.block_rules import replay_window_start_ms
from ledger.merkle import page_digests
from ledger.records import VALIDITY_WINDOW_MS_MAX
from ledger.transaction import Receipt
from ledger.validators import Vote
from ledger.values import Digest, Height, TimeMs
from storage.errors import HistoryPruned, StoreCorrupt
from storage.index import TopicIndex, first_height_in_memory
from storage.kv import prefix_end
from storage.schema import (
    BLOCK_HEIGHT_PREFIX,
    BLOCKS,
    BODIES,
    CERTIFICATES,
    CHUNK_DIGESTS,
    CHUNK_TRANSACTIONS,
    DELETED_HEIGHT_KEY,
    ENCODED_INDEXES,
    EVIDENCE,
    EXECUTED,
    FIRST_HEIGHT_KEY,
    HEAD_KEY,
    RECEIPTS,
    SCHEDULES,
    SPAN_HEIGHTS,
    TRANSACTION_PREFIX,
    ChunkDigests,
    ChunkResults,
    ExecutedBlock,
    Location,
    Table,
    decode_height,
    decode_location,
    encode_chunk,
    encode_height,
)
from storage.state import put_state

if TYPE_CHECKING:
    from consensus.messages import Certificate
    from ledger.execution import BlockOutcome
    from ledger.validators import Validator
    from storage.kv import Batch, KeyValueStore


class Evidence(NamedTuple):
    """Proof of equivocation: two conflicting votes that one validator signed in the same view."""

    first: Vote
    second: Vote


class ChainStore:
    """Adds new blocks to write batches, and reads the chain.

    Reads reflect only batches that have been written. Every read may raise ``StoreCorrupt``.
    Reading the receipts of a pruned block raises ``HistoryPruned``.
    """

    def __init__(self, store: KeyValueStore, chain_id: Digest) -> None:
        self._store = store
        self._chain_id = chain_id
        self.first_height = decode_height(store.get(FIRST_HEIGHT_KEY) or encode_height(0))
        """The first retained height, a multiple of ``SPAN_HEIGHTS``. It is 0 on an archive."""
        self._cached_first: ExecutedBlock | None = None
        self._cached_head: ExecutedBlock | None = None
        self._last_added_height: Height | None = None
        """The height of the last executed block that was added to a batch, written or not."""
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
        put_block(batch, digest, block)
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
            block: The next finalized block. The batch of its parent must have been written.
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
        put_receipts(batch, height, outcome.receipts, outcome.balances)
        put_chunk_digests(batch, height, outcome.wire_hashes, outcome.receipt_leaves)
        put = batch.put
        # ENCODED_INDEXES holds the encodings of 0, 1, 2, ... for the largest possible block.
        for receipt, index in zip(outcome.receipts, ENCODED_INDEXES, strict=False):
            put(TRANSACTION_PREFIX + receipt.transaction_id, height_key + index)
        if height >= self.first_height:  # A snapshot also has earlier boundary blocks.
            topics = self.load_topic_index()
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

    def _put_executed(
        self, batch: Batch, digest: Digest, header: Header, outcome: BlockOutcome
    ) -> None:
        put_state(batch, self._store, outcome)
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
        self._last_added_height = header.height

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
                block_key = encode_height(height) + digest
                for chunk_key, _ in self._body_chunks(block_key):
                    batch.delete(BODIES.prefix + chunk_key)
                batch.delete(BLOCKS.prefix + block_key)
                batch.delete(BLOCK_HEIGHT_PREFIX + digest)
        for pruned_height in [other for other in self._block_hashes_by_height if other <= height]:
            del self._block_hashes_by_height[pruned_height]

    # --- Reading ----------------------------------------------------------------------------------

    def head(self) -> ExecutedBlock:
        """Return the last executed block, which is the genesis block on a new node."""
        # Every request asks for the head. If the cached head is the last block that was added, the
        # database cannot have a later one, and is not read.
        head = self._cached_head
        if head is not None and head.height == self._last_added_height:
            return head
        data = self._store.get(HEAD_KEY)
        if data is None:
            raise self._corrupt("the head", "it is missing")
        height = decode_height(data)
        if head is None or head.height != height:
            head = self.require_executed(height)
            self._cached_head = head
        return head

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
        block = self._read_block(height, reference)
        if block is not None:
            return block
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
        for key, _ in BLOCKS.scan(self._store, encode_height(self.head().height + 1)):
            height, digest = _decode_block_key(key)
            block = self._read_block(height, digest)
            if block is None:
                raise self._corrupt(f"block {digest.hex()}", "its body is missing")
            blocks.append(block)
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
        chunks = self.receipt_chunks(RECEIPTS, height)
        return [receipt for chunk in chunks for receipt in chunk.receipts]

    def receipt_chunks[T](self, table: Table[T], height: int) -> Iterator[T]:
        """Iterate over the chunks of a block's results, as the type that ``table`` decodes."""
        if height < self.first_height:
            self.require_executed(height)  # This raises unless the block is permanent.
        for _, chunk in table.scan(self._store, encode_height(height), encode_height(height + 1)):
            yield chunk

    def load_topic_index(self) -> TopicIndex:
        """Return the topic index. The first call rebuilds its in-memory part from recent blocks."""
        if self._topic_index is None:
            head = self.head().height
            first = first_height_in_memory(head)
            index = TopicIndex(self._store, first)
            for height, block in enumerate(self.blocks(first, head), first):
                index.add(Height(height), block.transactions, self.receipts(height))
            self._topic_index = index
        return self._topic_index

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

    def _read_block(self, height: Height, digest: Digest) -> Block | None:
        """Return a block with its transactions, or None if any part of it is missing."""
        block_key = encode_height(height) + digest
        block = BLOCKS.get(self._store, block_key)
        if block is None:
            return None
        if block_hash(self._chain_id, block.header) != digest:
            raise self._corrupt(f"block {digest.hex()}", "the stored header has a different hash")
        wires = [wire for _, chunk in self._body_chunks(block_key) for wire in chunk]
        if len(wires) != block.header.transaction_count:
            return None
        return replace(block, transactions=wires)

    def _body_chunks(self, block_key: bytes) -> Iterator[tuple[bytes, list[bytes]]]:
        return BODIES.scan(self._store, block_key, block_key + encode_chunk(BLOCK_TRANSACTIONS_MAX))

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

    def first_required_height(self, height: Height, retention_ms: int = 0) -> Height:
        """Return the first height that a node must retain if its head is at ``height``.

        A starting node reads the blocks whose transactions may be unexpired, and the blocks that
        the topic index holds in memory. The next block may refer to the roots of any height from
        the head's ``executed_height`` on.

        Args:
            height: The height of a retained block.
            retention_ms: Blocks up to this much older than that block are required too.

        Returns:
            A multiple of ``SPAN_HEIGHTS``. It is below :attr:`first_height` if required blocks may
            be missing.
        """
        header = self.require_executed(height).header
        cutoff_ms = min(replay_window_start_ms(header.time_ms), header.time_ms - retention_ms)

        def block_time_ms(other: int) -> int:
            return self.require_executed(other).header.time_ms

        inside = bisect_left(range(height), cutoff_ms, lo=self.first_height, key=block_time_ms)
        # One block from before the cutoff is required too. It shows that no later one is missing.
        lowest = min(max(inside - 1, 0), first_height_in_memory(height), header.executed_height)
        return Height(lowest - lowest % SPAN_HEIGHTS)

    def start_history_at(self, batch: Batch, height: Height) -> None:
        """Prepare a new database for a snapshot, which lacks the pruned blocks below a height."""
        self.set_first_height(batch, height)
        batch.put(DELETED_HEIGHT_KEY, encode_height(height))
        self._topic_index = TopicIndex(self._store, height)

    def set_first_height(self, batch: Batch, height: Height) -> None:
        """Raise the first retained height. Reads respect it at once, before the batch is written.

        The order matters because another thread writes the batches: a block must count as absent
        before that thread can delete any part of it.
        """
        self.first_height = height
        batch.put(FIRST_HEIGHT_KEY, encode_height(height))

    def _corrupt(self, location: str, reason: str) -> StoreCorrupt:
        return StoreCorrupt(self._store.path, location, reason)


def put_block(batch: Batch, digest: Digest, block: Block) -> None:
    """Write a block into a batch, with its transactions in chunks.

    Args:
        batch: The batch to add to.
        digest: The block's hash.
        block: The complete block.
    """
    height_key = encode_height(block.header.height)
    batch.put(BLOCK_HEIGHT_PREFIX + digest, height_key)
    BLOCKS.put(batch, height_key + digest, replace(block, transactions=[]))
    for start in range(0, len(block.transactions), CHUNK_TRANSACTIONS):
        wires = block.transactions[start : start + CHUNK_TRANSACTIONS]
        BODIES.put(batch, height_key + digest + encode_chunk(start), wires)


def put_receipts(
    batch: Batch, height: int, receipts: Sequence[Receipt], balances: Sequence[Sequence[int]]
) -> None:
    """Write a block's receipts into a batch, in chunks.

    Args:
        batch: The batch to add to.
        height: The block's height.
        receipts: The receipts in transaction order.
        balances: For each receipt, the balance after each of its movements.
    """
    height_key = encode_height(height)
    for start in range(0, len(receipts), CHUNK_TRANSACTIONS):
        stop = start + CHUNK_TRANSACTIONS
        results = ChunkResults(receipts=receipts[start:stop], balances=balances[start:stop])
        RECEIPTS.put(batch, height_key + encode_chunk(start), results)


def put_chunk_digests(
    batch: Batch, height: int, wire_hashes: Sequence[bytes], receipt_leaves: Sequence[bytes]
) -> None:
    """Write into a batch the digests that proofs of a block's transactions need.

    Args:
        batch: The batch to add to.
        height: The block's height.
        wire_hashes: The leaves of the tree over the block's transactions.
        receipt_leaves: The leaves of the tree over the block's receipts.
    """
    if wire_hashes:
        digests = ChunkDigests(page_digests(wire_hashes), page_digests(receipt_leaves))
        CHUNK_DIGESTS.put(batch, encode_height(height), digests)


def is_permanent(header: Header) -> bool:
    """Return whether a block is never pruned, because it is the genesis or a boundary block."""
    return header.height == 0 or is_boundary(header)


def _decode_block_key(key: bytes) -> tuple[Height, Digest]:
    """Return the height and the hash in a key of the block table."""
    return decode_height(key[:8]), Digest(key[8:])
