"""Reads of the chain that serve clients: receipts, Merkle paths, histories and past balances.

Consensus and execution need none of them. :mod:`storage.chain` writes the data, and explains the
*chunks* in which it is stored and the heights that a pruned node *retains*.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec import Raw, Struct

from ledger.block import BLOCK_TRANSACTIONS_MAX
from ledger.merkle import path_through_page
from ledger.movements import movements
from ledger.operation import Event
from ledger.records import Holding
from ledger.transaction import Receipt, receipt_leaf, wire_hash
from ledger.values import Address, Digest, Height
from storage.errors import StoreCorrupt
from storage.schema import (
    BODIES,
    CHUNK_DIGESTS,
    CHUNK_TRANSACTIONS,
    RECEIPTS,
    STATE,
    ExecutedBlock,
    Location,
    Table,
    Topic,
    encode,
    encode_chunk,
    encode_height,
)

if TYPE_CHECKING:
    from ledger.state import State
    from storage.chain import ChainStore
    from storage.kv import KeyValueStore


class HistoryPage(NamedTuple):
    """One page of the transactions that involve a *topic*: an account, object or event type.

    This is a page of query results. It is unrelated to the pages of the history tree.
    """

    locations: list[Location]
    next_cursor: Location | None
    """The ``after`` argument for the next page, or None if this is the last page."""


class FinalTransaction(NamedTuple):
    """A transaction of an executed block, with its results."""

    wire: bytes
    receipt: Receipt
    balances: Sequence[int]
    """The balance after each of the receipt's movements (``ledger.movements``)."""


class MerklePaths(NamedTuple):
    """The paths that prove a transaction and its receipt to be part of a block."""

    transaction: tuple[bytes, ...]
    receipt: tuple[bytes, ...]


class ReceiptSummary(Struct, array_like=True, frozen=True, gc=False):
    """The first fields of a ``Receipt``, which give the outcome without the events."""

    transaction_id: Digest
    status: int
    code: str


class _ChunkSummaries(Struct, array_like=True, frozen=True, gc=False):
    """A ``ChunkResults`` of which only the summaries of the receipts are decoded."""

    receipts: list[ReceiptSummary]


class _RawChunk(Struct, array_like=True, frozen=True, gc=False):
    """A ``ChunkResults`` whose items are still encoded."""

    receipts: list[Raw]
    balances: list[Raw]


_RECEIPT_SUMMARIES: Final = Table[_ChunkSummaries](RECEIPTS.prefix, _ChunkSummaries, "receipts")
_RAW_RECEIPTS: Final = Table[_RawChunk](RECEIPTS.prefix, _RawChunk, "receipts")
_decode_receipt = msgspec.msgpack.Decoder(Receipt).decode
_decode_balances = msgspec.msgpack.Decoder(list[int]).decode


class ChainQueries:
    """Answers queries about the executed blocks of a chain.

    Every read may raise ``StoreCorrupt``. Reading from a pruned block raises ``HistoryPruned``.
    """

    def __init__(self, store: KeyValueStore, chain: ChainStore) -> None:
        self._store = store
        self._chain = chain

    def receipt_summaries(self, height: int) -> list[ReceiptSummary]:
        """Return the outcomes of a block's transactions in order, or an empty list above the head.

        This is several times as fast as ``ChainStore.receipts``, which also decodes the events.
        """
        chunks = self._chain.receipt_chunks(_RECEIPT_SUMMARIES, height)
        return [receipt for chunk in chunks for receipt in chunk.receipts]

    def encoded_results(self, height: int) -> tuple[list[Raw], list[Raw]]:
        """Return a block's receipts, and the balances after each of them, without decoding them."""
        receipts: list[Raw] = []
        balances: list[Raw] = []
        for chunk in self._chain.receipt_chunks(_RAW_RECEIPTS, height):
            receipts += chunk.receipts
            balances += chunk.balances
        return receipts, balances

    def receipt(self, height: int, index: int) -> Receipt | None:
        """Return one receipt without decoding the block's other receipts, or None if absent."""
        self._chain.require_retained(height)
        if not 0 <= index < BLOCK_TRANSACTIONS_MAX:
            return None
        chunk = _RAW_RECEIPTS.get(self._store, encode_height(height) + encode_chunk(index))
        offset = index % CHUNK_TRANSACTIONS
        if chunk is None or offset >= len(chunk.receipts):
            return None
        return _decode_receipt(chunk.receipts[offset])

    def transaction(self, block: ExecutedBlock, index: int) -> FinalTransaction:
        """Return the transaction with an index in a block. Only its own chunk is read."""
        wires, results = self._require_chunk(block, index)
        offset = index % CHUNK_TRANSACTIONS
        return FinalTransaction(
            wire=wires[offset],
            receipt=_decode_receipt(results.receipts[offset]),
            balances=_decode_balances(results.balances[offset]),
        )

    def merkle_paths(self, block: ExecutedBlock, index: int) -> MerklePaths:
        """Return the paths of the transaction with an index in a block, and of its receipt."""
        wires, results = self._require_chunk(block, index)
        digests = CHUNK_DIGESTS.get(self._store, encode_height(block.height))
        if digests is None:
            raise self._corrupt(f"the chunk digests of height {block.height}", "they are missing")
        wire_hashes = [wire_hash(wire) for wire in wires]
        receipt_leaves = [receipt_leaf(bytes(receipt)) for receipt in results.receipts]
        return MerklePaths(
            transaction=path_through_page(wire_hashes, digests.transactions, index),
            receipt=path_through_page(receipt_leaves, digests.receipts, index),
        )

    def balance_at(self, state: State, address: Address, asset: str, height: int) -> int:
        """Return an account's available balance after a block, in minor units.

        That is the balance before its first later change, or the current balance if there is no
        such change. The work does not depend on the number of later transactions.

        Args:
            state: The ledger state, which may be ahead of the database.
            address: The account.
            asset: The id of the asset or title.
            height: The height of an executed block.

        Raises:
            HistoryPruned: The blocks above that height are not all retained.
        """
        self._chain.require_retained(height + 1)
        state.holding(address, asset)  # This raises if the stored record is damaged.
        # The writer thread may store a block at any moment. The state is read before the index, so
        # that the index includes every change that the state includes.
        current = STATE.get(self._store, Holding.key(address, asset))
        if current is None:
            return 0
        end_of_block = Location(Height(height), BLOCK_TRANSACTIONS_MAX - 1)
        later = self.locations(Topic.holding(address, asset), end_of_block, newest_first=False)
        location = next(later, None)
        if location is None:
            return msgspec.msgpack.decode(current.value, type=Holding).amount
        final = self.transaction(self._chain.require_executed(location.height), location.index)
        for movement, balance in zip(movements(final.receipt.events), final.balances, strict=True):
            if movement.account == address and movement.asset == asset:
                return balance - movement.amount
        raise self._corrupt("the index", f"it lists {location} for a balance that did not change")

    def locations(
        self, topic: Topic, after: Location | None, *, newest_first: bool
    ) -> Iterator[Location]:
        """Iterate over the transactions that involve a topic. Do not await while iterating.

        Args:
            topic: The account, holding, object or event type.
            after: The location after which to continue, or None to start at one end of the
                retained history.
            newest_first: Whether to go backward through the chain.

        Raises:
            HistoryPruned: The iteration would go forward through blocks that are not retained.
        """
        if after is not None and not newest_first:
            is_end_of_block = after.index == BLOCK_TRANSACTIONS_MAX - 1
            self._chain.require_retained(after.height + 1 if is_end_of_block else after.height)
        heights = range(self._chain.first_height, self._chain.head().height + 1)
        return self._chain.load_topic_index().find(topic, after, heights, newest_first=newest_first)

    def transaction_with_event(self, height: int, event: Event) -> Digest | None:
        """Return the id of the first transaction of a block that produced an event, if any did."""
        encoded_event = encode(event)
        for chunk in self._chain.receipt_chunks(_RAW_RECEIPTS, height):
            # Searching the bytes is much faster than decoding, but a hash could also contain them.
            candidates = (raw for raw in chunk.receipts if encoded_event in bytes(raw))
            for receipt in map(_decode_receipt, candidates):
                if event in receipt.events:
                    return receipt.transaction_id
        return None

    def history(
        self, topic: Topic, after: Location | None, limit: int, *, newest_first: bool
    ) -> HistoryPage:
        """Return one page of the transactions that involve a topic.

        Args:
            topic: The account, holding, object or event type.
            after: The ``next_cursor`` of the previous page, or None for the first page.
            limit: Maximum number of transactions on the page.
            newest_first: Whether to go backward through the chain.

        Returns:
            The locations of the transactions, and the cursor for the next page.
        """
        found = self.locations(topic, after, newest_first=newest_first)
        locations = list(islice(found, limit))
        has_more = bool(locations) and next(found, None) is not None
        return HistoryPage(locations=locations, next_cursor=locations[-1] if has_more else None)

    def _require_chunk(self, block: ExecutedBlock, index: int) -> tuple[list[bytes], _RawChunk]:
        """Return the transactions and the results of the chunk that includes a transaction."""
        self._chain.require_retained(block.height)
        height_key = encode_height(block.height)
        chunk_key = encode_chunk(index)
        wires = BODIES.get(self._store, height_key + block.block_hash + chunk_key)
        results = _RAW_RECEIPTS.get(self._store, height_key + chunk_key)
        if wires is None or results is None:
            self._chain.require_retained(block.height)
            raise self._corrupt(f"transaction {index} of height {block.height}", "it is missing")
        return wires, results

    def _corrupt(self, location: str, reason: str) -> StoreCorrupt:
        return StoreCorrupt(self._store.path, location, reason)
