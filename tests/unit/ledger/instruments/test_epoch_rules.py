"""Edge cases of validator set changes and of the boundary blocks that put them into force."""

from typing import Any

import pytest
from msgspec.structs import replace

from ledger.errors import InvalidText, InvariantViolation
from ledger.execution import BlockExecution
from ledger.genesis import DEFAULT_PARAMETERS
from ledger.instruments.governance import SetParameters, SetValidators
from ledger.validators import ValidatorSet
from ledger.values import ZERO_DIGEST, Epoch, PublicKey, Signature
from tests.support.chain import Chain
from tests.support.genesis import key_of, make_network, validator

SMALL_ORDER_KEY = PublicKey(b"\x01" + bytes(31))


@pytest.fixture
def chain() -> Chain:
    return Chain(make_network(government=4, commercial=4))


def test_the_name_of_a_validator_must_be_printable(chain: Chain) -> None:
    joining = replace(validator("gov-9"), name="gov\n9")
    with pytest.raises(InvalidText):
        chain.submit_change(SetValidators(chain.members_with(joining)))


def test_a_joining_validator_needs_a_valid_node_key(chain: Chain) -> None:
    joining = replace(validator("gov-9"), node_key=SMALL_ORDER_KEY)
    assert chain.submit_change(SetValidators(chain.members_with(joining))).code == "weak_public_key"


def test_signatures_after_a_validator_that_did_not_sign_are_still_verified(chain: Chain) -> None:
    _silent, *signers = chain.state.validators.members
    change = chain.sign_change(SetParameters(DEFAULT_PARAMETERS), map(key_of, signers))
    *valid, last = change.signatures
    forged = replace(last, signature=Signature(bytes(64)))
    chain.expect_failure("quorum_missing", "gov-1", replace(change, signatures=(*valid, forged)))
    chain.expect_ok("gov-1", change)


def test_a_block_of_another_epoch_is_not_executed(chain: Chain) -> None:
    header = replace(chain.next_block().header, epoch=Epoch(1))
    with pytest.raises(InvariantViolation, match="epoch"):
        BlockExecution(chain.state, header)


@pytest.mark.parametrize("defect", ["no set", "no hash", "other set", "unsorted set"])
def test_a_boundary_block_whose_body_and_header_disagree_is_not_executed(
    chain: Chain, defect: str
) -> None:
    members = chain.state.validators.members
    cases: dict[str, Any] = {
        "no set": (ValidatorSet(members).hash, None),
        "no hash": (ZERO_DIGEST, members),
        "other set": (ValidatorSet(members).hash, members[1:]),
        "unsorted set": (ValidatorSet(members).hash, members[::-1]),
    }
    set_hash, body = cases[defect]
    header = replace(chain.next_block().header, next_validator_set_hash=set_hash)
    with pytest.raises(InvariantViolation, match="next_validators"):
        BlockExecution(chain.state, header, body)


def test_a_boundary_applies_only_parameters_scheduled_at_or_below_its_executed_height(
    chain: Chain,
) -> None:
    parameters = replace(DEFAULT_PARAMETERS, block_transactions_max=7)
    assert chain.submit_change(SetParameters(parameters)).code == "ok"
    boundary = chain.add_boundary(chain.state.validators.members)
    assert boundary.executed_height < chain.state.validators.scheduled_height
    assert chain.state.parameters == chain.genesis.parameters


def test_a_failed_transaction_does_not_undo_the_change_of_epoch(chain: Chain) -> None:
    """Consensus allows no transactions in a boundary block, but execution does not rely on that."""
    members = chain.state.validators.members
    failing = chain.anchor("mallory")
    outcome = chain.add(chain.next_block([failing], members)).outcome
    assert outcome.receipts[0].code == "account_unknown"
    assert chain.epoch == 1
