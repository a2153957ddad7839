"""Pruning deletes exactly the old blocks, survives a crash at any point, and frees disk space."""

from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.block import block_hash
from ledger.execution import BlockExecution
from ledger.genesis import genesis_json
from ledger.merkle import History, history_leaf, history_path
from ledger.values import Height
from node.errors import ConfigError
from node.history.audit import Mismatch, audit_home
from node.home.config import NodeConfig, StorageConfig, load_config
from node.home.directory import DATA, Database, OpenHome
from storage import index, pruning
from storage.errors import HistoryPruned, StoreCorrupt
from storage.kv import Batch, KeyValueStore, MemoryStore, prefix_end
from storage.leveldb import LevelDBStore
from storage.pruning import Pruner
from storage.schema import (
    BODIES,
    CERTIFICATES,
    EXECUTED,
    RECEIPTS,
    STATE,
    TOPIC_PREFIX,
    Table,
    decode_height,
    encode_height,
)
from storage.state import StateStore, put_state
from tests.support.chain import Chain, write_batch
from tests.support.genesis import make_genesis
from tests.support.node import make_homes
from tests.support.operations import pay
from tests.unit.mbi.commands import mbi
from tests.unit.node.history.snapshots.conftest import BLOCK_INTERVAL_MS, contents, prune
from tests.unit.storage.test_idempotency import IDEMPOTENCY_DAMAGE


def test_only_the_genesis_and_the_boundary_blocks_remain(archive: Chain, pruned: Database) -> None:
    chain = pruned.chain
    old_steps = archive.steps[: chain.first_height]
    permanent = [old_steps[0], *(step for step in old_steps if step.block.next_validators)]
    assert len(permanent) == 2
    stored = EXECUTED.scan(pruned.store, stop=encode_height(chain.first_height))
    assert [block.block_hash for _, block in stored] == [step.digest for step in permanent]
    for step in permanent:
        assert chain.block(step.outcome.height) == step.block
        assert chain.certificate(step.outcome.height) == step.certificate
    assert chain.block(Height(1)) is None
    with pytest.raises(HistoryPruned, match="only from height 64"):
        chain.receipts(1)


@pytest.mark.parametrize("retention_s", [900, 1500, 2000, 10_000])
def test_every_block_within_the_retention_is_kept(archive: Chain, retention_s: int) -> None:
    database = Database(archive.store.frozen(), archive.chain_id)
    prune(database, retention_s)
    chain = database.chain
    age_s = (chain.head().header.time_ms - chain.first_time_ms) / 1000
    assert chain.first_height == 0 or retention_s <= age_s < retention_s + 40 * 20


def test_nothing_is_pruned_by_default(archive: Chain) -> None:
    database = Database(archive.store.frozen(), archive.chain_id)
    prune(database, StorageConfig().retention_s)
    assert contents(database.store) == contents(archive.store)


class RecordingStore(MemoryStore):
    """Keeps the state of the store after each write, which is what a crash can leave."""

    def __init__(self, original: KeyValueStore) -> None:
        super().__init__()
        batch = self.batch()
        batch.changes.update(contents(original))
        super().write(batch)
        self.after_each_write: list[MemoryStore] = []

    def write(self, batch: Batch, /) -> None:
        super().write(batch)
        self.after_each_write.append(self.frozen())


def test_a_node_restarts_after_any_batch_and_completes_the_deletion(
    archive: Chain, pruned: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pruning, "BATCH_TRANSACTIONS", 20)
    store = RecordingStore(archive.store)
    prune(Database(store, archive.chain_id))
    assert len(store.after_each_write) > 5
    for crashed in store.after_each_write:
        database = Database(crashed, archive.chain_id)
        assert database.chain.first_height == 64
        assert database.chain.locate_transaction(archive.ids[0]) is None
        prune(database, retention_s=None)
        assert contents(crashed) == contents(pruned.store)


def test_the_index_entries_of_a_full_span_are_deleted_too(
    archive: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (index, pruning):
        monkeypatch.setattr(module, "SPAN_TOPICS_MAX", 12)
    copy = Chain(archive.genesis)
    for step in archive.steps[1:]:
        with write_batch(copy.store) as batch:
            copy.chain.add_finalized(batch, *step)

    def entry_heights() -> set[int]:
        keys = contents(copy.store, lambda key: key.startswith(TOPIC_PREFIX + b"\x01"))
        return {decode_height(key[-8:]) for key in keys}

    assert len(entry_heights() & set(range(64))) > 2
    prune(Database(copy.store, copy.chain_id))
    assert min(entry_heights()) == 64


def test_a_step_is_bounded_and_compaction_frees_the_disk_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pruning, "GARBAGE_BYTES_MIN", 1024)
    monkeypatch.setattr(pruning, "BATCH_TRANSACTIONS", 100)
    monkeypatch.setattr("tests.support.chain.BLOCK_INTERVAL_MS", 60_000)

    def table_bytes() -> int:
        return sum(path.stat().st_size for path in (tmp_path / DATA).glob("*.ldb"))

    with closing(LevelDBStore.create(tmp_path / DATA)) as store:
        chain = Chain(make_genesis(), store)
        for _ in range(16):
            chain.block(*(chain.wire("alice", pay("bob", 1), memo="x" * 256) for _ in range(60)))
        chain.blocks(52)
        store.compact(b"", b"\xff")
        chain.blocks(1)  # The state's cursor now refers to the table files.
        size_before = table_bytes()

        with write_batch(store) as batch:
            chain.chain.set_first_height(batch, Height(32))
        pruner = Pruner(store, chain.chain)
        steps = list(pruner.delete_steps(store.batch()))
        assert pruner.backlog == 32 - 3  # The genesis block and two blocks of 60 transactions.
        assert len(steps) >= 120 / 16

        prune(chain.records)
        assert table_bytes() < size_before / 3
        assert store.disk_bytes(BODIES.prefix, prefix_end(BODIES.prefix)) < 2048


def test_a_short_retention_is_allowed_only_on_a_development_network(tmp_path: Path) -> None:
    (home,) = make_homes(tmp_path, 1)
    with pytest.raises(ConfigError, match=r">= 900 - at `storage\.retention_s`"):
        load_config(home, {"MBI_STORAGE__RETENTION_S": "899"})
    config = load_config(home, {"MBI_STORAGE__RETENTION_S": "86399"})
    OpenHome(home, config).store.close()
    StorageConfig(retention_s=86_400).validate_retention(is_dev=False)
    (home / "genesis.json").write_bytes(genesis_json(replace(make_genesis(), dev=False)))
    with pytest.raises(ConfigError, match=r"at least 86400 \(one day\)"):
        OpenHome(home, NodeConfig(storage=config.storage))


# --- Auditing a pruned database -------------------------------------------------------------------


def save_home(home: Path, chain: Chain, database: Database) -> None:
    (home / "genesis.json").write_bytes(genesis_json(chain.genesis))
    with closing(LevelDBStore.create(home / DATA)) as store, write_batch(store) as batch:
        for key, value in contents(database.store).items():
            batch.put(key, value)


@pytest.fixture
def home(tmp_path: Path, archive: Chain, pruned: Database) -> Path:
    """A home directory with the pruned database."""
    save_home(tmp_path, archive, pruned)
    return tmp_path


def test_the_audit_reports_where_the_history_begins(home: Path, archive: Chain) -> None:
    report = audit_home(home, lambda _: None)
    assert (report.first_height, report.replayed, report.epoch) == (64, False, 2)
    assert (report.height, report.state_root) == (archive.state.height, archive.state.root.hex())
    assert report.state_verified


@pytest.mark.parametrize("is_certified", [True, False])
def test_a_forged_state_with_a_matching_head_record_is_never_reported_as_verified(
    home: Path, archive: Chain, is_certified: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.chain.BLOCK_INTERVAL_MS", BLOCK_INTERVAL_MS)
    with closing(LevelDBStore.open(home / DATA)) as store:
        database = Database(store, archive.chain_id)
        head = database.chain.head()
        block = archive.next_block([archive.wire("alice", pay("bob", 1))])
        execution = BlockExecution(database.state, block.header, ())
        execution.apply(*archive.decoded(block.transactions))
        outcome = execution.finish()
        with write_batch(store) as batch:
            if is_certified:
                # Apply a payment that no block contains, and adjust the roots of the empty head.
                put_state(batch, store, outcome._replace(history_writes=[]))
                pages = StateStore(store).history_page
                path = history_path(pages, count=head.height + 1, height=head.height)
                leaf = history_leaf(head.block_hash, outcome.state_root, head.receipts_root)
                history, _ = History.before_leaf(head.height, path).append(leaf)
                forged = replace(head, state_root=outcome.state_root, history_root=history.root)
                EXECUTED.put(batch, encode_height(head.height), forged)
            else:
                # No header certifies the result of the last block, so it could be anything.
                digest = block_hash(archive.chain_id, block.header)
                certificate = archive.certify(block.header)
                database.chain.add_finalized(batch, digest, block, outcome, certificate)
    if is_certified:
        with pytest.raises(Mismatch, match="certified state root"):
            audit_home(home, lambda _: None)
    else:
        assert not audit_home(home, lambda _: None).state_verified
        assert "the state is not certified" in mbi(f"audit verify {home}").err


@pytest.mark.parametrize("table", [CERTIFICATES, RECEIPTS, BODIES, STATE], ids="crws")
def test_the_audit_detects_swapped_records(home: Path, table: Table[object]) -> None:
    with closing(LevelDBStore.open(home / DATA)) as store, write_batch(store) as batch:
        entries = list(store.iterate(table.prefix, prefix_end(table.prefix)))
        first_key, first_value = entries[0]
        other_key, other_value = next(item for item in entries if item[1] != first_value)
        batch.put(first_key, other_value)
        batch.put(other_key, first_value)
    with pytest.raises(Mismatch):
        audit_home(home, lambda _: None)


@pytest.mark.parametrize("is_pruned", [True, False])
@pytest.mark.parametrize("reason", IDEMPOTENCY_DAMAGE)
def test_the_audit_detects_damaged_idempotency_keys(
    tmp_path: Path, pruned: Database, archive: Chain, reason: str, is_pruned: bool
) -> None:
    if is_pruned:
        save_home(tmp_path, archive, pruned)
    else:
        chain = Chain()  # A short chain is replayed faster than the archive.
        for key in ("a", "b"):
            chain.expect_ok("alice", pay("bob", 1), idempotency_key=key)
        save_home(tmp_path, chain, chain.records)
    with closing(LevelDBStore.open(tmp_path / DATA)) as store, write_batch(store) as batch:
        IDEMPOTENCY_DAMAGE[reason](store, batch)
    with pytest.raises(StoreCorrupt, match=reason):
        audit_home(tmp_path, lambda _: None)
