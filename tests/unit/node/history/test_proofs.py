"""Proofs of transactions and state keys are valid across changes of the validator set."""

from typing import Any

import msgspec
import pytest

from ledger.errors import InvariantViolation
from ledger.records import Account, Organisation, ValidatorsRecord
from ledger.values import Digest, encode
from mbi.check_proof import check_proof
from node.history.proofs import Prover
from storage.schema import (
    CERTIFICATES,
    encode_height,
)
from tests.support.chain import Chain, write_batch
from tests.support.genesis import address, make_network


@pytest.fixture
def chain() -> Chain:
    return Chain(make_network())


def check(
    chain: Chain, data: bytes | None, checkpoints: dict[int, bytes] | None = None
) -> dict[str, Any]:
    """Verify a proof file with the independent checker, and return the proven facts."""
    assert data is not None
    validators = msgspec.msgpack.decode(encode(chain.genesis.validators))
    facts: dict[str, Any] = check_proof(data, chain.chain_id, validators, checkpoints or {})
    return facts


def test_every_transaction_of_every_epoch_can_be_proved(chain: Chain) -> None:
    chain.run_set_changes()
    prover = Prover(chain.records)
    epochs = set()
    for identifier in chain.ids:
        for newest in (False, True):
            proven = check(chain, prover.transaction_proof(identifier, newest=newest))
            assert proven["id"] == identifier
            epochs.add(proven["set_changes"])
            if newest:
                assert proven["set_changes"] == 3
    assert epochs == {0, 1, 2, 3}


def test_a_proof_up_to_the_newest_header_includes_every_checkpoint(chain: Chain) -> None:
    """This also holds for a prover that was first used before the set changed."""
    chain.blocks(6)
    prover = Prover(chain.records)
    assert check(chain, prover.key_proof(prover.snapshot_key(KEYS[0])))["set_changes"] == 0
    chain.run_set_changes()
    proof = prover.transaction_proof(chain.ids[0], newest=True)
    passed = [text.split(":") for text in check(chain, proof)["checkpoints"]]
    assert [epoch for epoch, _ in passed] == ["0", "1", "2", "3"]
    check(chain, proof, {int(epoch): bytes.fromhex(digest) for epoch, digest in passed})


KEYS = [
    ValidatorsRecord.key(),
    Account.key(address("gov-1")),
    Organisation.key("x"),
    b"\0",
    b"\xff",
]
"""Two keys that exist in the state, followed by three that do not."""


@pytest.mark.parametrize("key", KEYS[:3])
def test_a_key_can_be_proved_once_a_later_header_covers_its_snapshot(
    chain: Chain, key: bytes
) -> None:
    chain.run_set_changes()
    chain.add_anchor_block()
    prover = Prover(chain.records)
    record, height = chain.state.record(key), chain.state.height
    found = prover.snapshot_key(key)
    assert prover.key_proof(found) is None
    chain.blocks(5)
    proven = check(chain, prover.key_proof(found))
    assert (proven["key"], proven["height"]) == (key, height)
    assert proven["value"] == (None if record is None else encode(record))


def test_a_key_snapshot_can_be_proved_after_a_set_change(chain: Chain) -> None:
    chain.blocks(3)
    found = Prover(chain.records).snapshot_key(ValidatorsRecord.key())
    chain.run_set_changes()
    proven = check(chain, Prover(chain.records).key_proof(found))
    assert (proven["height"], proven["set_changes"]) == (0, 3)


def test_the_newest_transaction_is_not_provable_yet(chain: Chain) -> None:
    chain.blocks(3)
    chain.add_anchor_block()
    prover = Prover(chain.records)
    assert prover.transaction_proof(chain.ids[0]) is None
    chain.blocks(1)
    assert prover.transaction_proof(chain.ids[0]) is None
    chain.blocks(3)
    assert prover.transaction_proof(chain.ids[0]) is not None
    assert prover.transaction_proof(Digest(bytes(32))) is None


def test_a_missing_closing_certificate_is_an_invariant_violation(chain: Chain) -> None:
    chain.run_set_changes()
    prover = Prover(chain.records)
    with write_batch(chain.store) as batch:
        batch.delete(CERTIFICATES.prefix + encode_height(chain.base.height))
    with pytest.raises(InvariantViolation, match="closing_certificates"):
        prover.transaction_proof(chain.ids[0], newest=True)


def test_a_snapshot_taken_while_the_seal_block_is_written_needs_no_further_block() -> None:
    """The empty block that certifies the state is executed, but is not in the database yet."""
    chain = Chain(make_network(), lag=0)
    chain.add_anchor_block()
    seal = chain.apply(chain.next_block())
    prover = Prover(chain.records)
    found = prover.snapshot_key(KEYS[0])
    assert (chain.state.height, chain.chain.head().height) == (2, 1)
    assert prover.key_proof(found) is None
    chain.save(seal)
    assert check(chain, prover.key_proof(found))["height"] == 1


def test_an_unchanged_state_can_be_proved_at_once() -> None:
    """An idle network produces no further block, so the proof uses the last certified height."""
    chain = Chain(make_network(), lag=0)
    prover = Prover(chain.records)
    assert prover.snapshot_key(KEYS[0]).height == 0
    for _, block, outcome, _ in Chain(make_network(), lag=0).run_set_changes().steps[1:]:
        chain.add(block)
        for key in KEYS:
            found = prover.snapshot_key(key)
            data = prover.key_proof(found)
            if block.transactions or block.next_validators:
                assert (found.height, data) == (outcome.height, None)
            else:
                proven = check(chain, data)
                assert found.height == proven["height"] == outcome.height - 1
                assert (proven["key"], proven["value"]) == (key, chain.state.get(key))
