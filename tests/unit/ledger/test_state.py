"""The authenticated state: key order, proofs, caches and blocks that are not stored yet."""

from contextlib import closing
from itertools import permutations
from pathlib import Path
from typing import Any
from unittest.mock import Mock, call

import msgspec
import pytest
from msgspec.structs import replace

from ledger import state as state_module
from ledger.errors import InvariantViolation
from ledger.records import Account, Holding
from ledger.state import StateProof, build_tree
from ledger.transaction import DecodedTransaction
from ledger.values import Height, encode
from mbi.check_proof import ProofRejected
from node.home.directory import Database
from storage.leveldb import LevelDBStore
from storage.schema import STATE
from storage.state import StateStore
from tests.support.chain import Chain, proven_value
from tests.support.genesis import MYR, address
from tests.support.operations import pay, register


@pytest.fixture
def chain() -> Chain:
    return Chain()


def set_cache_bytes(chain: Chain, cache_bytes: int) -> None:
    """Load the state again, with this much memory for encoded records."""
    chain.state = Database(chain.store, chain.chain_id, cache_bytes).state


def watch_reads(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Record the lookups in the store, which is its own cursor."""
    look_up = Mock(wraps=chain.store.cursor().at_or_before)
    monkeypatch.setattr(chain.store, "at_or_before", look_up)
    return look_up


def make_payment(chain: Chain) -> DecodedTransaction:
    return chain.transaction("alice", pay("bob", 1))


def make_registrations(chain: Chain, *names: str) -> list[DecodedTransaction]:
    return [chain.transaction("bank", register(name)) for name in names]


def test_keys_form_a_sorted_linked_list_from_the_sentinel(chain: Chain) -> None:
    """New keys get their leaf indices in key order, not in the order of their creation."""
    before = len(chain.steps[0].outcome.state_writes)
    chain.execute(*make_registrations(chain, *(f"n{number}" for number in range(50))))
    records, seen = dict(StateStore(chain.store).records()), [b""]
    while following := records[seen[-1]].next_key:
        seen.append(following)
    assert seen == sorted(records)
    created = [records[key].index for key in seen if records[key].index >= before]
    assert created == list(range(before, before + 50))


def test_the_proof_of_another_key_cannot_show_that_a_key_is_absent(chain: Chain) -> None:
    for key, other in permutations(filter(None, chain.state.keys(b"")), 2):
        with pytest.raises(ProofRejected):
            proven_value(chain.state.root, key, chain.state.prove(other))


def test_a_proof_with_a_flipped_bit_is_rejected(chain: Chain) -> None:
    key = Holding.key(address("bob"), MYR)
    honest = chain.state.prove(key)
    data = encode(honest)
    for position in range(len(data)):
        flipped = bytearray(data)
        flipped[position] ^= 1 << position % 8
        try:
            proof = msgspec.msgpack.decode(bytes(flipped), type=StateProof)
            value = proven_value(chain.state.root, key, proof)
        except ProofRejected, msgspec.MsgspecError, ValueError, TypeError:
            continue
        pytest.fail(f"byte {position} changed and {value!r} was proved")


def test_unstored_blocks_are_served_from_memory(chain: Chain) -> None:
    """Several blocks are pending, and some new keys lie between other pending keys."""
    twin = Chain()
    for names in (("n1", "n2"), ("n3",), ("n4", "n5", "n6")):
        transactions = [*make_registrations(chain, *names), make_payment(chain)]
        chain.apply(chain.next_block([each.wire for each in transactions]))
        twin.execute(*transactions)
        assert chain.state.root == twin.state.root
    assert chain.balance("bob") == 1_003
    for name in ("n1", "n3", "n6", "nobody"):
        key = Account.key(address(name))
        value = proven_value(chain.state.root, key, chain.state.prove(key))
        assert (value is None) == (name == "nobody")
    assert chain.state.history_path(4, Height(1)) == twin.state.history_path(4, Height(1))
    for step in chain.steps[1:]:
        chain.save(step)
        assert chain.balance("bob") == 1_003
    chain.restart()


def test_too_many_unstored_blocks_stop_the_node(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a caller that never calls ``mark_stored`` would silently exhaust the memory."""
    monkeypatch.setattr(state_module, "PENDING_BLOCKS_MAX", 2)
    for execute in (*[chain.add] * 3, chain.apply, chain.apply):
        execute(chain.next_block())
    with pytest.raises(InvariantViolation, match="state_pending_blocks"):
        chain.apply(chain.next_block())


@pytest.mark.parametrize("cache_bytes", [0, 5_000])
def test_cache_eviction_does_not_change_the_state_root(
    chain: Chain, monkeypatch: pytest.MonkeyPatch, cache_bytes: int
) -> None:
    set_cache_bytes(chain, cache_bytes)
    twin = Chain()
    for height in range(10):
        transactions = [
            make_payment(chain),
            *make_registrations(chain, *(f"n{height}-{n}" for n in range(10))),
        ]
        twin.execute(*transactions)
        with monkeypatch.context() as patch:
            patch.setattr(state_module, "DECODED_RECORDS_MAX", 5)
            chain.execute(*transactions)
    assert chain.state.root == twin.state.root
    chain.restart()


@pytest.mark.parametrize("capacity", [10, 1_000])
def test_the_database_is_read_only_on_cache_misses(
    chain: Chain, monkeypatch: pytest.MonkeyPatch, capacity: int
) -> None:
    """The caches keep their capacity when blocks add new records."""
    monkeypatch.setattr(state_module, "DECODED_RECORDS_MAX", 10)
    set_cache_bytes(chain, 300 * capacity)
    names = [f"n{number}" for number in range(50)]
    chain.execute(*make_registrations(chain, *names))
    get = watch_reads(chain, monkeypatch)
    assert all(chain.state.account(address(name)) for name in names)
    assert get.call_count >= 30 if capacity == 10 else not get.called


def test_a_new_key_is_looked_up_in_the_database_only_once(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = Account.key(address("newcomer"))
    get = watch_reads(chain, monkeypatch)
    assert chain.state.record(key) is None
    chain.execute(*make_registrations(chain, "newcomer"))
    assert get.call_args_list.count(call(STATE.prefix + key)) == 1


def test_a_stored_block_is_visible_in_leveldb_after_its_pending_writes_are_released(
    tmp_path: Path,
) -> None:
    """Without caches, each read uses a cursor that may have been created before the block."""
    with closing(LevelDBStore.create(tmp_path, sync_writes=False)) as store:
        chain = Chain(store=store)
        set_cache_bytes(chain, 0)
        key = Account.key(address("newcomer"))
        assert chain.state.get(key) is None
        chain.execute(*make_registrations(chain, "newcomer"))
        assert chain.state.get(key) is not None
        assert chain.state.prove(key).key == key


def test_an_update_yields_after_each_database_read(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reading all changed records in one step would block the event loop."""
    set_cache_bytes(chain, 0)
    changed: dict[bytes, Any] = {key: chain.state.record(key) for key in chain.state.keys(b"")}
    get = watch_reads(chain, monkeypatch)
    next(chain.state.update_steps(changed))
    assert get.call_count == 1


@pytest.mark.parametrize("index", [0, 2**32, 2**63 - 1])
def test_a_false_leaf_index_changes_the_root_and_claims_no_memory(chain: Chain, index: int) -> None:
    """The order of the stored records does not matter."""
    records = list(StateStore(chain.store).records())
    assert build_tree(records[::-1], len(records)).root == chain.state.root
    key, record = records.pop()
    records.insert(0, (key, replace(record, index=index)))
    assert build_tree(records, len(records)).root != chain.state.root
