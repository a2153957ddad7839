"""The authenticated state: what is in it, what is not, and the same after a restart."""

from __future__ import annotations

import msgspec
import pytest

from ledger import state as state_module
from ledger.accounts import Account
from ledger.assets import Asset, Holding
from ledger.errors import InvariantViolation
from ledger.execution import BlockExecution, BlockOutcome
from ledger.state import State, StateProof
from ledger.transaction import DecodedTransaction
from ledger.values import encode
from mbi.cli.check_proof import Refused
from tests.unit.ledger.builders import MYR, Chain, address, make_header, proven
from tests.unit.ledger.instrument_world import pay, register


@pytest.fixture
def chain() -> Chain:
    return Chain()


def paid(chain: Chain) -> DecodedTransaction:
    return chain.transaction("alice", pay("bob", 1))


def registered(chain: Chain, *names: str) -> list[DecodedTransaction]:
    return [chain.transaction("bank", register(name)) for name in names]


def execute_unstored(chain: Chain, *transactions: DecodedTransaction) -> BlockOutcome:
    """Execute a block whose writes do not reach the reader yet."""
    execution = BlockExecution(chain.state, make_header(chain.state.height + 1, transactions))
    for transaction in transactions:
        assert execution.apply(transaction).code == "ok"
    return execution.finish()


def assert_same_after_restart(chain: Chain) -> None:
    reopened = chain.reopen()
    assert reopened.root == chain.state.root
    assert reopened.history.root == chain.state.history.root


def test_keys_form_one_ascending_list_from_the_sentinel(chain: Chain) -> None:
    """New keys are numbered as they ascend, whatever the order in which they were created."""
    before, records = len(chain.reader.records), chain.reader.records
    chain.execute(*registered(chain, *(f"n{number}" for number in range(50))))
    seen = [b""]
    while following := records[seen[-1]].next_key:
        seen.append(following)
    assert seen == sorted(records)
    created = [records[key].index for key in seen if records[key].index >= before]
    assert created == list(range(before, before + 50))


def test_a_restart_finds_the_same_state(chain: Chain) -> None:
    assert_same_after_restart(chain)
    for height in range(1, 20):
        names = [f"n{height} {number}" for number in range(height % 4)]
        chain.execute(paid(chain), *registered(chain, *names))
        assert_same_after_restart(chain)


def test_values_and_absence_are_proved(chain: Chain) -> None:
    chain.execute(*registered(chain, "dave"), paid(chain))
    root = chain.state.root
    present = [Account.key(address("dave")), Asset.key(MYR), Holding.key(address("bob"), MYR)]
    absent = [
        Account.key(address("nobody")),
        Holding.key(address("dave"), MYR),
        b"\x00",
        b"\xff" * 40,
        Asset.key(MYR) + b"\x00",
    ]
    for key in present:
        value = proven(root, key, chain.state.prove(key))
        assert value is not None
        assert value == chain.state.get(key)
    for key in absent:
        assert proven(root, key, chain.state.prove(key)) is None
        assert chain.state.get(key) is None


def test_a_proof_shows_nothing_else(chain: Chain) -> None:
    chain.execute(paid(chain))
    root, other_root = chain.state.root, Chain().state.root
    bob, carol = (Holding.key(address(name), MYR) for name in ("bob", "carol"))
    proof = chain.state.prove(bob)
    for changed in (
        {"value": chain.state.get(carol)},
        {"key": carol},
        {"next_key": b""},
        {"next_key": b"\xff"},
        {"index": proof.index + 1},
        {"count": proof.count + 1},
        {"path": proof.path[:-1]},
    ):
        with pytest.raises(Refused):
            proven(root, bob, msgspec.structs.replace(proof, **changed))
    with pytest.raises(Refused):
        proven(other_root, bob, proof)
    with pytest.raises(Refused):
        proven(root, b"", chain.state.prove(b""))


def test_presence_cannot_be_denied(chain: Chain) -> None:
    """The predecessor's leaf of another key does not prove that this key is absent."""
    keys = sorted(key for key in chain.reader.records if key)
    for key in keys:
        for other in keys:
            proof = chain.state.prove(other)
            if other == key:
                continue
            with pytest.raises(Refused):
                proven(chain.state.root, key, proof)


def test_every_flipped_bit_of_a_proof_is_noticed(chain: Chain) -> None:
    key = Holding.key(address("bob"), MYR)
    honest = chain.state.prove(key)
    data = encode(honest)
    for position in range(len(data)):
        flipped = bytearray(data)
        flipped[position] ^= 1 << position % 8
        try:
            proof = msgspec.msgpack.decode(bytes(flipped), type=StateProof)
            value = proven(chain.state.root, key, proof)
        except (Refused, msgspec.MsgspecError, ValueError, TypeError):
            continue
        pytest.fail(f"byte {position} changed and {value!r} was proved")


def test_blocks_on_their_way_to_disk_are_answered_from_memory(chain: Chain) -> None:
    """Several blocks ahead of the reader, with new keys between keys that are new themselves."""
    twin = Chain()
    outcomes = []
    for names in (("n1", "n2"), ("n3",), ("n4", "n5", "n6")):
        transactions = [*registered(chain, *names), paid(chain)]
        outcomes.append(execute_unstored(chain, *transactions))
        twin.execute(*transactions)
        assert chain.state.root == twin.state.root
    assert chain.balance("bob") == 1_003
    for name in ("n1", "n3", "n6", "nobody"):
        key = Account.key(address(name))
        value = proven(chain.state.root, key, chain.state.prove(key))
        assert (value is None) == (name == "nobody")
    assert chain.state.history_path(4, outcomes[0].height) == twin.state.history_path(
        4, outcomes[0].height
    )
    for outcome in outcomes:
        chain.reader.write(outcome)
        chain.state.stored(outcome.height)
        assert chain.balance("bob") == 1_003
    assert_same_after_restart(chain)
    assert not chain.state._pending


def test_blocks_that_are_never_stored_stop_the_node(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A driver that forgets to report stored blocks would fill the memory without a word."""
    monkeypatch.setattr(state_module, "PENDING_BLOCKS_MAX", 2)
    execute_unstored(chain)
    execute_unstored(chain)
    with pytest.raises(InvariantViolation, match="state_pending_blocks"):
        execute_unstored(chain)


def test_the_cache_is_bounded_and_forgetting_changes_nothing(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each block brings new records and loads none: it must forget old ones all the same."""
    twin = Chain()
    for height in range(10):
        transactions = [paid(chain), *registered(chain, *(f"n{height}-{n}" for n in range(10)))]
        twin.execute(*transactions)
        with monkeypatch.context() as patch:
            patch.setattr(state_module, "CACHE_RECORDS_MAX", 20)
            patch.setattr(state_module, "_CACHE_EVICTION", 2)
            chain.execute(*transactions)
            assert max(len(chain.state._encoded), len(chain.state._decoded)) <= 20
    assert chain.state.root == twin.state.root
    assert_same_after_restart(chain)


def test_damaged_leaf_numbers_stop_the_start(chain: Chain) -> None:
    """A gap, or a number twice; the order of the stored records does not matter."""
    records = list(chain.reader.records.items())
    rest = chain.reader, chain.state.history
    assert State.load(chain.chain_id, rest[0], records[::-1], rest[1]).root == chain.state.root
    for damaged in (records[1:], [*records[1:], records[1]]):
        with pytest.raises(InvariantViolation, match="state_leaf_numbers"):
            State.load(chain.chain_id, rest[0], damaged, rest[1])
