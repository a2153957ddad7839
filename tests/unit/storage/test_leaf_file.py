"""Damaged records are reported as corruption. A damaged leaf file is not, and is rebuilt."""

import errno
import logging
import os
import tracemalloc
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest.mock import DEFAULT, patch

import pytest
from msgspec.structs import replace

from ledger.errors import InvariantViolation
from ledger.records import Holding
from ledger.state import State, StateRecord
from ledger.values import DIGEST_BYTES, ZERO_DIGEST
from node.errors import HomeError
from node.history.proofs import Prover
from node.history.snapshots.export import Export
from node.home.directory import Database
from storage import state as state_module
from storage.kv import KeyValueStore
from storage.leaf_file import LEAF_FILE, LeafFile
from storage.schema import STATE
from storage.state import StateStore
from tests.support.chain import Chain, write_batch
from tests.support.genesis import MYR, address
from tests.support.operations import pay, register
from tests.unit.node.history.snapshots.conftest import core_of, export
from tests.unit.storage.builders import file_size_limit, raises_storage_error

BOB = Holding.key(address("bob"), MYR)


def start(chain: Chain, directory: Path, store: KeyValueStore | None = None) -> Database:
    """Load the state as a starting node does, and let the chain continue on it."""
    database = Database(store or chain.store, chain.chain_id, leaves=LeafFile(directory))
    chain.state = database.state
    return database


@pytest.fixture
def chain(tmp_path: Path) -> Chain:
    """A chain with several pages of leaves, whose leaf file is in ``tmp_path``."""
    chain = Chain()
    start(chain, tmp_path)
    chain.expect_ok("bank", *(register(f"n{number}") for number in range(40)))
    chain.expect_ok("alice", pay("bob", 1))
    chain.blocks(3)
    return chain


def put(store: KeyValueStore, key: bytes, record: StateRecord | None) -> None:
    with write_batch(store) as batch:
        if record is None:
            batch.delete(STATE.prefix + key)
        else:
            STATE.put(batch, key, record)


def stored(chain: Chain, key: bytes) -> StateRecord:
    return dict(StateStore(chain.store).records())[key]


# --- Damaged records ------------------------------------------------------------------------------

Damage = Callable[[bytes, StateRecord], tuple[bytes, StateRecord | None]]
DAMAGES: dict[str, Damage] = {
    "missing": lambda key, _: (key, None),
    "value": lambda key, record: (key, replace(record, value=record.value + b"\0")),
    "link": lambda key, record: (key, replace(record, next_key=b"\xfe")),
    "overlong link": lambda key, record: (key, replace(record, next_key=b"\xfe" * 256)),
    "other index": lambda key, record: (key, replace(record, index=record.index ^ 1)),
    "huge index": lambda key, record: (key, replace(record, index=2**63 - 1)),
    "added": lambda key, record: (key + b"\0", record),
}
READS: dict[str, Callable[[State, bytes], object]] = {
    "get": lambda state, key: state.get(key),
    "prove": lambda state, key: state.prove(key),
    "descending": lambda state, _: list(state.keys(b"", descending=True)),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_each_damaged_record_is_noticed_when_it_is_read(
    chain: Chain, tmp_path: Path, damage: str
) -> None:
    for entry in StateStore(chain.store).records():
        key, record = DAMAGES[damage](*entry)
        store = chain.store.frozen()
        put(store, key, record)
        database = start(chain, tmp_path, store)
        for read in READS.values():
            with raises_storage_error("store_corrupt", "docs/operating/lost-data.md"):
                read(database.state, key)
        with raises_storage_error("store_corrupt"):
            list(database.state.verify_all(database.state_store.records()))


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_rebuild_rejects_damaged_records(chain: Chain, tmp_path: Path, damage: str) -> None:
    put(chain.store, *DAMAGES[damage](BOB, stored(chain, BOB)))
    (tmp_path / LEAF_FILE).unlink()
    for _ in range(2):  # The second start finds leaves that match the damaged records.
        with pytest.raises(HomeError, match="docs/operating/lost-data"):
            start(chain, tmp_path)


def test_a_stale_record_gives_no_receipt_balance_or_snapshot(chain: Chain, tmp_path: Path) -> None:
    old = stored(chain, BOB)
    chain.expect_ok("alice", pay("bob", 1))
    chain.blocks(3)
    put(chain.store, BOB, old)
    database = start(chain, tmp_path)
    with raises_storage_error("store_corrupt", BOB.hex()):
        database.queries.balance_at(database.state, address("bob"), MYR, chain.state.height)
    with raises_storage_error("store_corrupt", BOB.hex()):
        export(database)
    with raises_storage_error("store_corrupt", BOB.hex()):
        chain.block(chain.wire("alice", pay("bob", 1)))


def test_records_that_change_during_an_export_are_not_damaged(chain: Chain, tmp_path: Path) -> None:
    database = start(chain, tmp_path)
    expected = export(database)
    with closing(Export(core_of(database), Prover(database))) as snapshot:
        proof = snapshot.proof()
        assert proof is not None
        chain.expect_ok("bank", register("newcomer"))
        chain.apply(chain.next_block([chain.wire("alice", pay("bob", 1))]))
        assert list(snapshot.parts(proof)) == expected


# --- A damaged file -------------------------------------------------------------------------------


def test_a_start_rebuilds_the_file_only_if_it_is_wrong(
    chain: Chain, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / LEAF_FILE
    older, store = path.read_bytes(), chain.store.frozen()
    chain.expect_ok("alice", pay("bob", 1))
    good = path.read_bytes()
    monkeypatch.setattr(state_module, "PROGRESS_RECORDS", len(good) // 32)
    caplog.set_level(logging.INFO)
    for content in (good, b"", older, good[:-1], good[:-32], good + b"\0", bytes(512) + good[512:]):
        caplog.clear()
        path.write_bytes(content)
        start(chain, tmp_path)
        assert path.read_bytes() == good
        rebuild = ["rebuilding_leaf_file", "hashing_records"]
        assert caplog.messages == ([] if content == good else rebuild)
    start(chain, tmp_path, store)  # Now the file is ahead of the database.
    assert path.read_bytes() == older


def test_a_start_does_not_hash_a_huge_hole(chain: Chain, tmp_path: Path) -> None:
    path = tmp_path / LEAF_FILE
    good = path.read_bytes()
    os.truncate(path, 2**40)
    start(chain, tmp_path)
    assert path.read_bytes() == good


def test_a_read_error_does_not_blame_the_database(chain: Chain, tmp_path: Path) -> None:
    failure = OSError(errno.EIO, "Input/output error")
    with patch("os.pread", wraps=os.pread, side_effect=[failure, failure, *[DEFAULT] * 99]):
        with raises_storage_error("leaf_file_failed", "Restart the node"):
            chain.state.prove(BOB)
        assert start(chain, tmp_path).state.prove(BOB).key == BOB


@pytest.mark.parametrize("is_truncated", [False, True])
def test_a_file_that_is_damaged_later_reaches_no_root_or_proof(
    chain: Chain, tmp_path: Path, is_truncated: bool
) -> None:
    """The payment's records are cached, so only the siblings of their leaves are read."""
    payment = chain.wire("alice", pay("bob", 1))
    offset = (stored(chain, BOB).index ^ 8) * 32
    if is_truncated:
        os.truncate(tmp_path / LEAF_FILE, offset)
    else:
        LeafFile(tmp_path)[offset : offset + 32] = bytes(32)
    for use in (lambda: chain.state.prove(BOB), lambda: chain.block(payment)):
        with pytest.raises(InvariantViolation, match="Restart the node"):
            use()
    start(chain, tmp_path)
    chain.block(payment)
    chain.restart()


def test_a_record_that_is_forged_together_with_its_leaf_is_rejected(
    chain: Chain, tmp_path: Path
) -> None:
    state = start(chain, tmp_path).state
    put(chain.store, BOB, replace(stored(chain, BOB), value=b""))
    StateStore(chain.store).build_tree(LeafFile(tmp_path).reset)
    with pytest.raises(InvariantViolation, match="state_leaves"):
        state.get(BOB)
    with pytest.raises(HomeError, match="docs/operating/lost-data"):
        start(chain, tmp_path)


def test_a_full_disk_is_reported_even_if_a_part_was_written(tmp_path: Path) -> None:
    leaves = LeafFile(tmp_path)
    with file_size_limit(100), raises_storage_error("disk_full"):
        leaves[96:128] = bytes(32)


def test_a_rebuild_holds_only_one_copy_of_the_inner_levels(tmp_path: Path) -> None:
    leaf_count = 200_000
    leaves = LeafFile(tmp_path)
    stale = leaves.reset(leaf_count * DIGEST_BYTES)
    stale[0 : leaf_count * DIGEST_BYTES] = b"\x01" * (leaf_count * DIGEST_BYTES)
    store = StateStore(Chain().store)
    held_at_rebuild = []

    def note_memory(*_: object) -> None:
        held_at_rebuild.append(tracemalloc.get_traced_memory()[0])

    with patch.object(store, "build_tree", note_memory):
        tracemalloc.start()
        store.load_tree(leaves, ZERO_DIGEST)
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak < 3 * leaf_count
    assert held_at_rebuild[0] < leaf_count
