"""Reads and writes the records of the ledger state, and the pages of the history tree."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from storage.errors import StoreCorrupt
from storage.relations import put_relations
from storage.schema import (
    HISTORY_PAGE_PREFIX,
    STATE,
    encode,
)
from storage.totals import add_to_totals, changes_in_receipts, totals_in_records

if TYPE_CHECKING:
    from ledger.execution import BlockOutcome
    from ledger.state import StateRecord
    from storage.kv import Batch, KeyValueStore


class StateStore:
    """Reads the ledger state as of the head, for :mod:`ledger.state`.

    Only the records are stored, not the hashes of the state tree. The node rebuilds the tree at
    startup and compares its root with the head's state root, which also verifies the records. The
    first start after a restore reuses the restore's tree instead (``storage.saved_tree``).
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self._cursor = store.cursor()

    def refresh(self) -> None:
        """Make the blocks that were written so far visible to ``get`` and ``predecessor``.

        Both methods share a cursor, because creating one costs more than a lookup.
        """
        self._cursor = self._store.cursor()

    def get(self, key: bytes) -> StateRecord | None:
        """Return the record with a key, or None if the key does not exist."""
        data = self._cursor.get(STATE.prefix + key)
        return None if data is None else STATE.decode(self._store, key, data)

    def predecessor(self, key: bytes) -> tuple[bytes, StateRecord]:
        """Return the last existing key that sorts at or before ``key``, and its record.

        Raises:
            StoreCorrupt: There is no such key, although the sentinel record with the empty key must
                always exist.
        """
        full_key, data = self._cursor.at_or_before(STATE.prefix + key)
        if not full_key.startswith(STATE.prefix):
            raise StoreCorrupt(self._store.path, "the state", "the sentinel record is missing")
        found_key = full_key.removeprefix(STATE.prefix)
        return found_key, STATE.decode(self._store, found_key, data)

    def records(self) -> Iterator[tuple[bytes, StateRecord]]:
        """Iterate over all records in ascending order of keys."""
        return STATE.scan(self._store)

    def history_page(self, key: bytes) -> bytes | None:
        """Return a page of the history tree, or None if the page does not exist."""
        return self._store.get(HISTORY_PAGE_PREFIX + key)


def put_state(batch: Batch, store: KeyValueStore, outcome: BlockOutcome) -> None:
    """Write into a batch how a block changes the state, history tree, relations and totals.

    Args:
        batch: The batch to add to.
        store: The store, which must hold the results of the block's parent.
        outcome: The result of executing the block.
    """
    put = batch.put
    prefix = STATE.prefix
    for key, record in outcome.state_writes:
        put(prefix + key, encode(record))
    for key, page in outcome.history_writes:
        put(HISTORY_PAGE_PREFIX + key, page)
    put_relations(batch, outcome)
    if outcome.height == 0:
        add_to_totals(batch, store, totals_in_records(outcome.state_writes), height=None)
    else:
        add_to_totals(batch, store, changes_in_receipts(outcome.receipts), outcome.height)
