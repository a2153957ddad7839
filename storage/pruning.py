"""Deletes the blocks below the first retained height, and frees their disk space (ADR 0045).

Pruning has three steps, and a crash may interrupt it at any point:

1. ``ChainStore.set_first_height`` raises the first retained height. From then on, the earlier
   blocks count as absent.
2. :meth:`Pruner.delete_steps` deletes those blocks in order, with their receipts and index entries.
   Each batch also records the height up to which the deletion is complete.
3. LevelDB deletes a key by writing a marker, and frees the space only when a compaction merges the
   marker with the value. LevelDB may never start that compaction by itself, so
   :meth:`Pruner.compaction_ranges` selects ranges of keys for the caller to compact.

The genesis block and the boundary blocks (the last block of each epoch) are *permanent*: they are
never deleted. *Garbage* is the disk space that deleted values still occupy.

The index in ``storage.index`` finds transactions by *topic*, such as an account or an asset. It has
one entry per topic and *span*, which is a run of ``SPAN_HEIGHTS`` blocks. A span is *full* once it
has ``SPAN_TOPICS_MAX`` topics. Each of its remaining blocks then has entries of its own. The key of
an entry is the topic followed by a height: the span's first height, or that single block's height.
"""

from math import ceil
from typing import TYPE_CHECKING, Final

from ledger.merkle import ARITY, page_key
from ledger.values import Height
from storage.chain import is_permanent
from storage.errors import StoreCorrupt
from storage.index import topics_of
from storage.kv import prefix_end
from storage.schema import (
    ACCOUNT_TOPIC_PREFIX,
    BLOCK_HEIGHT_PREFIX,
    BLOCKS,
    BODIES,
    CERTIFICATES,
    CHUNK_DIGESTS,
    DELETED_HEIGHT_KEY,
    EXECUTED,
    HISTORY_PAGE_PREFIX,
    RECEIPTS,
    SPAN_HEIGHTS,
    SPAN_TOPICS_MAX,
    TRANSACTION_PREFIX,
    decode_height,
    encode_height,
)
from storage.totals import changes_in_receipts

if TYPE_CHECKING:
    from collections.abc import Iterator

    from storage.chain import ChainStore
    from storage.kv import Batch, KeyValueStore
    from storage.schema import ExecutedBlock

BATCH_TRANSACTIONS: Final = 1_000
"""Once a batch deletes this many transactions, no further block is added to it. The thread that
writes the batch also writes the consensus votes, so a larger batch would delay the votes."""
BATCH_BLOCKS_MAX: Final = 256
"""Limit on the blocks that one batch deletes. It applies to long runs of empty blocks."""

GARBAGE_DIVISOR: Final = 8
"""A table is compacted when its pruned keys take an eighth of its space."""
GARBAGE_BYTES_MIN: Final = 512 * 1024
"""Less garbage than this is not worth a compaction, which also rewrites neighbouring files."""
GARBAGE_BYTES_MAX: Final = 256 * 1024 * 1024
"""This much garbage is always compacted, so that one compaction takes only a few seconds."""

_TABLES_BY_HEIGHT: Final = (BLOCKS, CERTIFICATES, CHUNK_DIGESTS, EXECUTED, RECEIPTS, BODIES)
"""The tables whose keys start with a height, so that the pruned keys form one range."""
_PREFIXES_BY_HASH: Final = (BLOCK_HEIGHT_PREFIX, TRANSACTION_PREFIX, ACCOUNT_TOPIC_PREFIX)
"""The key prefixes that are followed by a hash or an address instead of a height. Their pruned keys
are scattered among the retained ones, so no single range covers them."""
_SWEEP_POSITIONS: Final = 2**16
"""The keys under ``_PREFIXES_BY_HASH`` are compacted by a *sweep*, which passes over all of them,
one slice at a time, and then starts again. A key's *position* in the sweep is the value of the two
bytes after its prefix. This is the number of possible positions."""

KeyRange = tuple[bytes, bytes]


class Pruner:
    """Deletes the data of the blocks that a ``ChainStore`` no longer retains."""

    def __init__(self, store: KeyValueStore, chain: ChainStore) -> None:
        self._store = store
        self._chain = chain
        self._next_height = decode_height(store.get(DELETED_HEIGHT_KEY) or encode_height(0))
        """The lowest height whose deletion has not been added to a batch."""
        self._span_topics: set[bytes] | None = None
        """The topics whose entries are already deleted, in the span that is being pruned. It is
        None if that span is full, or if this process began to prune in the middle of the span."""
        self._sweep_position = 0

    @property
    def backlog(self) -> int:
        """The number of blocks that are no longer retained, but are not deleted yet."""
        return self._chain.first_height - self._next_height

    def delete_steps(self, batch: Batch) -> Iterator[None]:
        """Add the deletion of the next few blocks to a batch.

        The iterator yields after each block and each 16 transactions, so that the caller can pause.
        The caller must exhaust the iterator and write the batch before it calls this again.
        """
        transaction_count = 0
        for _ in range(min(self.backlog, BATCH_BLOCKS_MAX)):
            height = self._next_height
            block = EXECUTED.get(self._store, encode_height(height))
            if block is None:
                raise StoreCorrupt(self._store.path, f"block {height}", "its header is missing")
            if height % SPAN_HEIGHTS == 0:
                self._span_topics = set()
            if not is_permanent(block.header):
                yield from self._delete_transactions(batch, block)
                self._delete_block(batch, block)
            # A page of the history tree holds the leaves of ARITY blocks. It is deleted together
            # with the last of those blocks.
            if height % ARITY == ARITY - 1:
                self._delete_history_page(batch, height // ARITY)
            self._next_height = Height(height + 1)
            batch.put(DELETED_HEIGHT_KEY, encode_height(self._next_height))
            transaction_count += block.header.transaction_count
            if transaction_count >= BATCH_TRANSACTIONS:
                return
            yield

    def _delete_transactions(self, batch: Batch, block: ExecutedBlock) -> Iterator[None]:
        """Delete a block's transactions and receipts, and all entries that refer to them."""
        if block.header.transaction_count == 0:
            return
        height_key = encode_height(block.height)
        next_key = encode_height(block.height + 1)
        if self._span_topics is not None and len(self._span_topics) >= SPAN_TOPICS_MAX:
            self._span_topics = None
        # Transactions and receipts are both stored in chunks of 16, so the two scans line up.
        bodies = BODIES.scan(self._store, height_key + block.block_hash, next_key)
        receipt_chunks = RECEIPTS.scan(self._store, height_key, next_key)
        for (chunk_key, chunk), (body_key, wires) in zip(receipt_chunks, bodies, strict=False):
            batch.delete(BODIES.prefix + body_key)
            batch.delete(RECEIPTS.prefix + chunk_key)
            for receipt in chunk.receipts:
                batch.delete(TRANSACTION_PREFIX + receipt.transaction_id)
            # `storage.totals` keeps a row for each supply or locked amount that the block changed.
            for total_prefix in changes_in_receipts(chunk.receipts):
                batch.delete(total_prefix + height_key)
            self._delete_index_entries(batch, block.height, topics_of(wires, chunk.receipts))
            yield
        batch.delete(CHUNK_DIGESTS.prefix + height_key)

    def _delete_index_entries(self, batch: Batch, height: Height, topics: set[bytes]) -> None:
        """Delete the index entries that list a block's transactions.

        An entry also lists transactions of the other blocks in its span. Those blocks are all being
        pruned too, because the first retained height is always the start of a span.
        """
        span_key = encode_height(height - height % SPAN_HEIGHTS)
        if self._span_topics is None:
            # Either the span was full, or the node restarted in the middle of it. The entries may
            # then be under the span's height or under the block's own height, so both are deleted.
            for topic in topics:
                batch.delete(topic + span_key)
                batch.delete(topic + encode_height(height))
            return
        for topic in topics - self._span_topics:
            batch.delete(topic + span_key)
        self._span_topics |= topics

    def _delete_block(self, batch: Batch, block: ExecutedBlock) -> None:
        height_key = encode_height(block.height)
        batch.delete(BLOCKS.prefix + height_key + block.block_hash)
        batch.delete(BLOCK_HEIGHT_PREFIX + block.block_hash)
        batch.delete(CERTIFICATES.prefix + height_key)
        batch.delete(EXECUTED.prefix + height_key)

    def _delete_history_page(self, batch: Batch, page_number: int) -> None:
        """Delete a page of 16 leaves from the history tree, the Merkle tree over all blocks.

        The page is kept if one of its blocks is permanent, because that block's proof needs it. The
        leaves are level 0 of the tree. The pages of the higher levels are always kept, and take
        about three bytes per block.
        """
        start = encode_height(page_number * ARITY)
        stop = encode_height((page_number + 1) * ARITY)
        blocks = EXECUTED.scan(self._store, start, stop)
        if not any(is_permanent(block.header) for _, block in blocks):
            batch.delete(HISTORY_PAGE_PREFIX + page_key(0, page_number))

    def compaction_ranges(self) -> list[KeyRange]:
        """Return the ranges of keys that should be compacted now. Usually there are none.

        Call this after the batch of :meth:`delete_steps` has been written.
        """
        ranges = []
        for table in _TABLES_BY_HEIGHT:
            pruned_end = table.prefix + encode_height(self._next_height)
            garbage_bytes = self._store.disk_bytes(table.prefix, pruned_end)
            table_bytes = self._store.disk_bytes(table.prefix, prefix_end(table.prefix))
            threshold_bytes = min(table_bytes // GARBAGE_DIVISOR, GARBAGE_BYTES_MAX)
            if garbage_bytes < max(threshold_bytes, GARBAGE_BYTES_MIN):
                continue
            ranges.append((table.prefix, pruned_end))
            if table is RECEIPTS:  # The sweep advances whenever this table is compacted.
                ranges += self._sweep(share=garbage_bytes / table_bytes)
        return ranges

    def _sweep(self, share: float) -> list[KeyRange]:
        """Return the next slice of the sweep, as one range for each of ``_PREFIXES_BY_HASH``.

        The garbage among these keys cannot be measured, so the receipts serve as an estimate.
        ``share`` is the fraction of the receipts table that is being freed, and the slice covers
        twice that fraction of the positions. The whole receipts table is replaced once in the time
        for which a block is retained, so the sweep completes about two passes in that time.
        """
        start = self._sweep_position
        stop = start + ceil(2 * share * _SWEEP_POSITIONS)
        is_last = stop >= _SWEEP_POSITIONS
        self._sweep_position = 0 if is_last else stop
        return [
            (
                prefix + start.to_bytes(2, "big"),
                prefix_end(prefix) if is_last else prefix + stop.to_bytes(2, "big"),
            )
            for prefix in _PREFIXES_BY_HASH
        ]
