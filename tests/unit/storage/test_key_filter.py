"""The filter of idempotency keys never rules out a used key, and spares most other lookups."""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from ledger.execution import simulate
from ledger.idempotency import IdempotencyEntry, idempotency_key_hash, request_hash
from ledger.records import IdempotencyLog
from ledger.values import ZERO_DIGEST, Digest, TimeMs
from node.core import pacing
from node.core.clock import now_ms
from node.home.config import NodeConfig, P2pConfig
from storage import key_filter as module
from storage.errors import StorageError, StoreCorrupt, WriteError
from storage.idempotency import find_idempotency_entry
from storage.key_filter import KeyFilter
from storage.kv import KeyValueStore
from storage.leveldb import LevelDBStore
from storage.schema import IDEMPOTENCY_INDEX_PREFIX
from tests.support.chain import Chain, Step, write_batch
from tests.support.genesis import address
from tests.support.node import make_observer, running, until
from tests.support.operations import pay
from tests.unit.node.history.snapshots.conftest import (
    contents,
    export,
    make_genesis_with_everything,
    restore,
)

DUPLICATE: Final = "idempotency_duplicate"
PAYMENT: Final = pay("bob", 1)


@pytest.fixture(autouse=True)
def small_filters(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a few keys take several steps to read, and outgrow their filter."""
    monkeypatch.setattr(module, "STEP_KEYS", 4)
    monkeypatch.setattr(module, "CAPACITY_MIN", 10)
    monkeypatch.setattr(module, "GROWTH_FACTOR", 2)


def hash_of(key: int) -> Digest:
    return idempotency_key_hash(address("alice"), str(key))


def chain_with_keys(count: int, store: KeyValueStore | None = None) -> Chain:
    """Return a chain whose genesis says that alice has paid with the keys below ``count``."""
    request = request_hash([PAYMENT], "")
    entries = [
        IdempotencyEntry(hash_of(key), request, ZERO_DIGEST, TimeMs(0)) for key in range(count)
    ]
    return Chain(replace(make_genesis_with_everything(), idempotency_keys=tuple(entries)), store)


def filter_of(chain: Chain) -> KeyFilter:
    return chain.records.state_store.key_filter


def fill_steps(chain: Chain) -> Iterator[None]:
    return filter_of(chain).fill_steps(chain.state.record(IdempotencyLog.prefix).count)


def is_in_use(chain: Chain) -> bool:
    """Return whether the filter rules out any key."""
    return any(filter_of(chain).rules_out(hash_of(-key)) for key in range(1, 20))


def send(chain: Chain, key: int) -> str:
    return chain.send("alice", PAYMENT, idempotency_key=str(key)).code


class RandomNode:
    """Executes and writes blocks, fills its filter, and fails, each in separate steps."""

    def __init__(self, seed: int, path: Path, stores: ExitStack) -> None:
        self.random = Random(seed)
        self.path = path
        self.stores = stores
        self.chain = chain_with_keys(self.random.choice([0, 9]), self.new_store())
        self.used = {entry.key_hash for entry in self.chain.genesis.idempotency_keys}
        self.key_end = 10
        """All keys that were tried so far are below this number."""
        self.unwritten: deque[Step] = deque()
        self.written: Step | None = None
        """The block that is on disk although the state has not been told yet."""
        self.filling: Iterator[None] | None = None

    def new_store(self) -> LevelDBStore:
        path = self.path / str(self.random.random())
        return self.stores.enter_context(closing(LevelDBStore.create(path, sync_writes=False)))

    def execute(self) -> None:
        self.key_end += 2
        keys = [self.random.randrange(self.key_end) for _ in range(4)]
        wires = [self.chain.wire("alice", PAYMENT, idempotency_key=str(key)) for key in keys]
        step = self.chain.apply(self.chain.next_block(wires))
        for key, receipt in zip(keys, step.outcome.receipts, strict=True):
            assert receipt.code == (DUPLICATE if hash_of(key) in self.used else "ok")
            self.used.add(hash_of(key))
        self.unwritten.append(step)

    def write(self) -> None:
        if self.written is not None:
            self.chain.state.mark_stored(self.written.outcome.height)
            self.written = None
        elif self.unwritten:
            self.written = self.unwritten.popleft()
            with write_batch(self.chain.store) as batch:
                self.chain.chain.add_finalized(batch, *self.written)

    def refresh(self) -> None:
        """Renew the cursor between two blocks, as pruning does."""
        self.chain.records.state_store.refresh()

    def fill(self) -> None:
        self.filling = self.filling or fill_steps(self.chain)
        try:
            for _ in range(self.random.randint(1, 6)):
                next(self.filling)
        except StopIteration:
            self.filling = None

    def crash(self) -> None:
        for step in self.unwritten:
            self.used -= {entry.key_hash for entry in step.outcome.idempotency_entries}
        self.unwritten.clear()
        self.written = None
        self.filling = None
        self.chain.restart()
        del self.chain.steps[self.chain.state.height + 1 :]

    def restore(self) -> None:
        self.crash()
        self.chain.blocks(3)  # These headers certify the state with the latest keys.
        restored = restore(self.chain.genesis, b"".join(export(self.chain.records)))
        self.chain.store = self.new_store()
        with write_batch(self.chain.store) as batch:
            for key, value in contents(restored).items():
                batch.put(key, value)
        self.crash()

    def compare_with_index(self) -> None:
        store = self.chain.store
        cursor = store.cursor()
        in_memory = {
            entry.key_hash: entry
            for step in self.unwritten
            for entry in step.outcome.idempotency_entries
        }
        for key_hash in map(hash_of, range(self.key_end)):
            expected = in_memory.get(key_hash) or find_idempotency_entry(store, cursor, key_hash)
            assert (expected is not None) == (key_hash in self.used)
            assert self.chain.state.idempotency_entry(key_hash) == expected


@pytest.mark.parametrize("seed", range(4))
def test_lookups_agree_with_the_index_across_blocks_restarts_and_restores(
    seed: int, tmp_path: Path
) -> None:
    phases: Counter[str] = Counter()
    with ExitStack() as stores:
        node = RandomNode(seed, tmp_path, stores)
        ordinary = [node.execute] * 8 + [node.write] * 16 + [node.fill] * 16 + [node.refresh] * 2
        for interruption in (node.crash, node.restore, node.crash, node.crash):
            for action in (*node.random.sample(ordinary, len(ordinary)), interruption):
                action()
                node.compare_with_index()
                phases["filling"] += node.filling is not None
                phases["in use"] += is_in_use(node.chain)
    assert min(phases.values()) > 10, phases


def test_repeats_are_duplicates_during_and_after_a_fill() -> None:
    chain = chain_with_keys(20)
    key_end = 20
    for _ in fill_steps(chain):
        assert not is_in_use(chain)
        assert [send(chain, key) for key in (0, 19, key_end)] == [DUPLICATE, DUPLICATE, "ok"]
        key_end += 1
    assert is_in_use(chain)
    assert {send(chain, key) for key in range(key_end)} == {DUPLICATE}


def test_a_key_stays_used_after_a_failed_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """The block is final, and may or may not be on disk."""
    chain = chain_with_keys(1)
    list(fill_steps(chain))
    failure = WriteError(chain.store.path, "no space left", is_disk_full=True)
    monkeypatch.setattr(chain.store, "write", Mock(side_effect=failure))
    with pytest.raises(WriteError):
        send(chain, 1)
    repeat = chain.transaction("alice", PAYMENT, idempotency_key="1")
    assert simulate(chain.state, repeat, chain.next_time_ms)[0].code == DUPLICATE


def test_a_full_filter_spares_most_new_keys_the_index(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "GROWTH_FACTOR", 1)
    chain = chain_with_keys(1000)
    list(fill_steps(chain))
    search = Mock(return_value=None)
    monkeypatch.setattr("storage.state.find_idempotency_entry", search)
    for key in range(1000, 2000):
        chain.state.idempotency_entry(hash_of(key))
    assert search.call_count < 160


@pytest.mark.parametrize(
    "failure", [StorageError("read_failed", "I/O error"), OSError("I/O error")]
)
def test_a_fill_that_fails_is_logged_and_leaves_the_filter_unused(
    failure: Exception, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    chain = chain_with_keys(20)
    steps = fill_steps(chain)
    next(steps)
    with monkeypatch.context() as patch:
        patch.setattr(chain.store, "iterate", Mock(side_effect=failure))
        list(steps)
    assert caplog.messages == ["key_filter_failed"]
    assert [send(chain, key) for key in range(41)] == [DUPLICATE] * 20 + ["ok"] * 21
    assert not list(fill_steps(chain))
    assert not is_in_use(chain)


def test_new_keys_do_not_make_up_for_one_that_a_fill_has_missed() -> None:
    chain = chain_with_keys(20)
    with write_batch(chain.store) as batch:
        batch.delete(IDEMPOTENCY_INDEX_PREFIX + hash_of(7))
    steps = fill_steps(chain)
    next(steps)
    assert send(chain, max(range(20, 100), key=hash_of)) == "ok"
    with pytest.raises(StoreCorrupt, match="the index has 19 keys, but the state counts 20"):
        list(steps)
    assert not is_in_use(chain)


def test_the_filter_grows_with_the_keys_up_to_its_limit_and_is_then_dropped(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "storage")
    monkeypatch.setattr(module, "CAPACITY_MAX", 30)
    monkeypatch.setattr(module, "FILTER_BYTES_MAX", 300)
    chain = chain_with_keys(0)
    for key in range(33):
        list(fill_steps(chain))
        assert is_in_use(chain) == (0 < key <= 30)
        assert [send(chain, key), send(chain, key)] == ["ok", DUPLICATE]
    fills = [(vars(record)["keys"], vars(record)["bytes"]) for record in caplog.records]
    assert fills == [(1, 100), (11, 220), (23, 300)]
    chain.restart()
    assert not list(fill_steps(chain))


async def test_only_a_running_node_fills_the_filter_and_it_serves_clients_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pacing, "SLICE_S", 0.0)
    monkeypatch.setattr(pacing, "PAUSE_S", 0.0)
    monkeypatch.setattr(module, "STEP_KEYS", 1)
    chain = chain_with_keys(200)
    node = make_observer(chain, NodeConfig(p2p=P2pConfig(port=0)))
    assert not is_in_use(chain)
    with closing(node), running(node.run()):
        await asyncio.sleep(0)
        (result,) = await node.admission.submit([chain.wire("alice", PAYMENT, idempotency_key="7")])
        assert (result.status, is_in_use(chain)) == ("duplicate", False)
        await until(lambda: is_in_use(chain))


async def test_a_node_without_keys_fills_the_filter_after_the_first_one() -> None:
    chain = chain_with_keys(0)
    node = make_observer(chain, NodeConfig(p2p=P2pConfig(port=0)))
    with closing(node), running(node.run()):
        await node.admission.submit([chain.wire("alice", PAYMENT)])  # All tasks have now started.
        assert not is_in_use(chain)
        assert send(chain, 0) == "ok"
        node.progress.on_executed(chain.state.height, now_ms(), [], now_ms(), [])
        await until(lambda: is_in_use(chain))
        assert send(chain, 0) == DUPLICATE
