"""The log of used idempotency keys and its index, and the damage that verifying them finds."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest
from msgspec.structs import replace

from ledger.idempotency import idempotency_key_hash
from ledger.values import ZERO_DIGEST
from storage.errors import StoreCorrupt
from storage.idempotency import CHUNK_ENTRIES, idempotency_entries, verify_idempotency_keys
from storage.kv import Batch, KeyValueStore
from storage.leveldb import LevelDBStore
from storage.schema import IDEMPOTENCY_INDEX_PREFIX, IDEMPOTENCY_LOG, encode_height
from tests.support.chain import Chain, write_batch
from tests.support.genesis import address
from tests.support.operations import pay


def first_index_key(store: KeyValueStore) -> bytes:
    return IDEMPOTENCY_INDEX_PREFIX + next(idempotency_entries(store)).key_hash


def change_the_log(store: KeyValueStore, batch: Batch) -> None:
    key, (first, *others) = next(IDEMPOTENCY_LOG.scan(store))
    IDEMPOTENCY_LOG.put(batch, key, [replace(first, request_hash=ZERO_DIGEST), *others])


IDEMPOTENCY_DAMAGE: Final[dict[str, Callable[[KeyValueStore, Batch], None]]] = {
    "the index lacks the key": lambda store, batch: batch.delete(first_index_key(store)),
    "a key that is not in the log": lambda _, batch: batch.put(
        IDEMPOTENCY_INDEX_PREFIX + ZERO_DIGEST, encode_height(0)
    ),
    "but the log does not": lambda store, batch: batch.put(
        first_index_key(store), encode_height(1)
    ),
    "their log does not match the state": change_the_log,
}
"""Ways to damage a store whose first two keys were used in different blocks, by error message."""


def test_every_entry_is_found_and_the_log_keeps_their_order(tmp_path: Path) -> None:
    with closing(LevelDBStore.create(tmp_path / "data")) as store:
        chain = Chain(store=store)
        for count in (1, CHUNK_ENTRIES, 0, 2 * CHUNK_ENTRIES + 1):
            keys = [f"{count}-{number}" for number in range(count)]
            chain.block(*(chain.wire("alice", pay("bob", 1), idempotency_key=key) for key in keys))
        chain.restart()
        entries = list(idempotency_entries(store))
        assert [entry.transaction_id for entry in entries] == chain.ids
        assert [chain.state.idempotency_entry(entry.key_hash) for entry in entries] == entries
        for unused in (ZERO_DIGEST, idempotency_key_hash(address("bob"), "1-0")):
            assert chain.state.idempotency_entry(unused) is None
        verify_idempotency_keys(store)


def test_an_index_entry_without_its_log_entry_stops_execution() -> None:
    """Treating the key as unused would pay twice, and a failed receipt would fork the chain."""
    chain = Chain()
    chain.expect_ok("alice", pay("bob", 1), idempotency_key="a")
    with write_batch(chain.store) as batch:
        batch.delete(IDEMPOTENCY_LOG.prefix + encode_height(0))
    with pytest.raises(StoreCorrupt, match="but the log does not"):
        chain.send("alice", pay("bob", 1), idempotency_key="a")
    with pytest.raises(StoreCorrupt, match="their log does not match the state"):
        list(idempotency_entries(chain.store))
