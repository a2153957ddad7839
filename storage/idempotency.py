"""Stores the used idempotency keys: a log in the order of their use, and an index into that log.

The state has only a running hash of the log, so a lookup relies on LevelDB's checksums and not on
the state root (ADR 0049). Reading the whole log verifies it against that hash.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from ledger.idempotency import EMPTY_IDEMPOTENCY_LOG, IdempotencyEntry, extend_log
from ledger.records import IdempotencyLog
from ledger.values import Digest
from storage.errors import StoreCorrupt
from storage.kv import prefix_end
from storage.schema import IDEMPOTENCY_INDEX_PREFIX, IDEMPOTENCY_LOG, STATE, encode_height

if TYPE_CHECKING:
    from storage.kv import Batch, Cursor, KeyValueStore

CHUNK_ENTRIES: Final = 16
"""The largest number of entries that are stored as one value. LevelDB's work grows with the number
of values that it writes, and a lookup reads one whole value."""


def put_idempotency_entries(
    batch: Batch, first_number: int, entries: Sequence[IdempotencyEntry]
) -> None:
    """Append entries to the log, which has ``first_number`` entries so far, and index them."""
    for start in range(0, len(entries), CHUNK_ENTRIES):
        chunk = entries[start : start + CHUNK_ENTRIES]
        chunk_key = encode_height(first_number + start)
        IDEMPOTENCY_LOG.put(batch, chunk_key, chunk)
        for entry in chunk:
            batch.put(IDEMPOTENCY_INDEX_PREFIX + entry.key_hash, chunk_key)


def find_idempotency_entry(
    store: KeyValueStore, cursor: Cursor, key_hash: Digest
) -> IdempotencyEntry | None:
    """Return the entry of an idempotency key, or None if the index does not have the key.

    Nearly every key is new. ``store.get`` would answer each such miss with more compaction
    (``storage.leveldb.LevelDBCursor``), so the index is read through a cursor of the store.

    Raises:
        StoreCorrupt: The index has the key, but the log does not.
    """
    chunk_key = cursor.get(IDEMPOTENCY_INDEX_PREFIX + key_hash)
    if chunk_key is None:
        return None
    for entry in IDEMPOTENCY_LOG.get(store, chunk_key) or ():
        if entry.key_hash == key_hash:
            return entry
    raise _corrupt(store, f"the index has the key {key_hash.hex()}, but the log does not")


def stored_idempotency_log(store: KeyValueStore) -> IdempotencyLog:
    """Return the state's record of the log. The caller must have verified the stored state."""
    record = STATE.get(store, IdempotencyLog.key())
    if record is None:
        raise _corrupt(store, "the state has no record of their log")
    return msgspec.msgpack.decode(record.value, type=IdempotencyLog)


def idempotency_entries(store: KeyValueStore) -> Iterator[IdempotencyEntry]:
    """Iterate over the whole log, oldest entry first.

    Raises:
        StoreCorrupt: After the last entry, if the log does not match the state's record of it.
    """
    log = EMPTY_IDEMPOTENCY_LOG
    for chunk in IDEMPOTENCY_LOG.values(store):
        log = extend_log(log, chunk)
        yield from chunk
    if log != stored_idempotency_log(store):
        raise _corrupt(store, "their log does not match the state")


def verify_idempotency_keys(store: KeyValueStore) -> None:
    """Raise ``StoreCorrupt`` unless the log matches the state, and the index matches the log."""
    cursor = store.cursor()
    for entry in idempotency_entries(store):
        if find_idempotency_entry(store, cursor, entry.key_hash) != entry:
            raise _corrupt(store, f"the index lacks the key {entry.key_hash.hex()}")
    index = store.iterate(IDEMPOTENCY_INDEX_PREFIX, prefix_end(IDEMPOTENCY_INDEX_PREFIX))
    if sum(1 for _ in index) != stored_idempotency_log(store).count:
        raise _corrupt(store, "the index has a key that is not in the log")


def _corrupt(store: KeyValueStore, reason: str) -> StoreCorrupt:
    return StoreCorrupt(store.path, "the idempotency keys", reason)
