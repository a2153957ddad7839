"""Network changes: their effects, the signatures that they need, and invalid changes."""

from typing import Any

import pytest
from msgspec.structs import astuple, replace

from ledger.errors import InvalidOperation, InvariantViolation
from ledger.execution import simulate
from ledger.genesis import DEFAULT_PARAMETERS
from ledger.instruments.accounts import SetStatus
from ledger.instruments.governance import (
    CHANGE_MS_MAX,
    PROTOCOL_VERSION,
    NetworkChanged,
    OrganisationChanged,
    SetOrganisation,
    SetParameters,
    SetValidators,
)
from ledger.operation import Operation
from ledger.records import AccountStatus, AssetClass
from ledger.values import PublicKey, TimeMs
from tests.support.chain import Chain
from tests.support.genesis import address, consensus_key, key_of, make_key, make_network, validator

SMALLER_BLOCKS = replace(DEFAULT_PARAMETERS, block_transactions_max=9)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_network())


def simulate_change(chain: Chain, operation: Operation) -> tuple[str, str]:
    """Simulate an operation from an ordinary account, and return its code and error message."""
    transaction = chain.transaction("gov-9 clerk", operation)
    receipt, reason, _ = simulate(chain.state, transaction, TimeMs(chain.next_time_ms))
    return receipt.code, reason


# --- Effects --------------------------------------------------------------------------------------


def test_a_new_set_takes_effect_at_the_next_boundary_block(chain: Chain) -> None:
    after = chain.members_with(validator("gov-9"), without=["com-3"])
    receipt = chain.submit_change(SetValidators(after))
    assert receipt.events == (NetworkChanged(1, address("gov-9 clerk")),)
    assert validator("gov-9") not in chain.members.members
    chain.advance_to_next_epoch()
    assert (chain.members.members, chain.epoch) == (after, 1)


def test_new_parameters_take_effect_at_the_next_boundary_block(chain: Chain) -> None:
    chain.submit_change(SetParameters(SMALLER_BLOCKS))
    assert chain.state.parameters == chain.genesis.parameters
    members = chain.members.hash
    chain.advance_to_next_epoch()
    assert chain.state.parameters == SMALLER_BLOCKS
    assert (chain.members.hash, chain.state.validators.epoch) == (members, 1)


def test_an_organisation_change_takes_effect_immediately(chain: Chain) -> None:
    """Withdrawing a power is urgent, so it does not wait for a new epoch."""
    change = SetOrganisation("com-2", 7, (AssetClass.DEPOSIT,), address("com-2 clerk"))
    [event] = chain.submit_change(change).events
    assert event == OrganisationChanged(1, *astuple(change))
    organisation = chain.state.organisation("com-2")
    assert organisation is not None
    assert (organisation.weight, organisation.powers) == (7, (AssetClass.DEPOSIT,))
    assert organisation.admin == address("com-2 clerk")
    chain.advance_to_next_epoch()
    assert chain.state.validators.epoch == 0


def test_rotating_a_validators_keys_needs_a_signature_by_the_new_key(chain: Chain) -> None:
    after = chain.members_with(validator("com-1", 1), without=["com-1"])
    current_keys = [key_of(member) for member in chain.state.validators.members]
    code, reason = simulate_change(chain, chain.sign_change(SetValidators(after), current_keys))
    assert (code, reason) == (
        "quorum_missing",
        "every joining validator must sign; not signed by com-1",
    )
    assert chain.submit_change(SetValidators(after)).code == "ok"
    chain.advance_to_next_epoch()
    assert validator("com-1", 1) in chain.state.validators.members


def test_a_later_change_replaces_a_scheduled_set(chain: Chain) -> None:
    for name in ("gov-8", "gov-9"):
        assert chain.submit_change(SetValidators(chain.members_with(validator(name)))).code == "ok"
    chain.advance_to_next_epoch()
    chain.advance_to_next_epoch()
    assert validator("gov-9") in chain.members.members
    assert validator("gov-8") not in chain.members.members


# --- Required signatures --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("signers", "expected"),
    [
        (["gov-1", "gov-2", "com-1", "com-2"], "ok"),
        (["gov-1", "com-1", "com-2", "com-3"], "ok"),
        (["gov-1", "com-1", "com-2"], "needs 1 more signatures (0 government, 0 commercial)"),
        (["gov-1", "gov-2", "com-1"], "needs 1 more signatures (0 government, 1 commercial)"),
        (["com-1", "com-2", "com-3"], "needs 1 more signatures (1 government, 0 commercial)"),
    ],
)
def test_a_quorum_of_the_current_set_must_sign(
    chain: Chain, signers: list[str], expected: str
) -> None:
    """A quorum of two government and three commercial validators is four, with half of each."""
    operation = chain.sign_change(
        SetParameters(SMALLER_BLOCKS), [consensus_key(name) for name in signers]
    )
    code, reason = simulate_change(chain, operation)
    if expected == "ok":
        assert code == "ok"
        return
    assert code == "quorum_missing"
    assert f"a quorum of the current set {expected}" in reason
    missing = {"gov-1", "gov-2", "com-1", "com-2", "com-3"} - set(signers)
    assert set(reason.rpartition("not signed by ")[2].split(", ")) == missing


def test_a_quorum_of_the_next_set_must_sign_too() -> None:
    """Two validators are offline. They can be removed, but an online one cannot go first."""
    chain = Chain(make_network(3, 4))
    online_keys = [consensus_key(name) for name in ("gov-1", "gov-2", "com-1", "com-2", "com-3")]
    without = chain.members_with(without=["gov-1"])
    code, reason = simulate_change(chain, chain.sign_change(SetValidators(without), online_keys))
    assert code == "quorum_missing"
    assert "a quorum of the next set needs 1 more" in reason
    assert set(reason.rpartition("not signed by ")[2].split(", ")) == {"gov-3", "com-4"}
    without = chain.members_with(without=["gov-3", "com-4"])
    assert simulate_change(chain, chain.sign_change(SetValidators(without), online_keys))[0] == "ok"


def test_signatures_of_non_members_or_for_another_change_do_not_count(
    chain: Chain,
) -> None:
    change = SetParameters(SMALLER_BLOCKS)
    outsiders = [make_key(f"outsider {number}") for number in range(9)]
    assert simulate_change(chain, chain.sign_change(change, outsiders))[0] == "quorum_missing"
    right = chain.sign_change(change)
    other = chain.sign_change(SetParameters(DEFAULT_PARAMETERS))
    moved = replace(right, signatures=other.signatures)
    code, reason = simulate_change(chain, moved)
    assert code == "quorum_missing"
    assert "is not valid for this change" in reason


def test_a_validator_with_a_low_order_key_cannot_join(chain: Chain) -> None:
    """Signatures for a low-order point can be forged without a private key."""
    identity = PublicKey(b"\x01" + bytes(31))
    weak = replace(validator("gov-9"), consensus_key=identity)
    current_keys = [key_of(member) for member in chain.state.validators.members]
    operation = chain.sign_change(SetValidators(chain.members_with(weak)), current_keys)
    forged = replace(
        operation.signatures[0],
        consensus_key=weak.consensus_key,
        signature=weak.consensus_key + bytes(32),
    )
    signatures = sorted((*operation.signatures, forged), key=lambda each: each.consensus_key)
    operation = replace(operation, signatures=tuple(signatures))
    assert simulate_change(chain, operation)[0] == "weak_public_key"


# --- Numbering and expiry -------------------------------------------------------------------------


def test_only_one_of_two_competing_changes_takes_effect(chain: Chain) -> None:
    """A signature must not apply on top of a change that the signer has not seen."""
    first = chain.sign_change(SetValidators(chain.members_with(validator("gov-8"))))
    second = chain.sign_change(SetValidators(chain.members_with(validator("gov-9"))))
    assert chain.send("gov-9 clerk", first).code == "ok"
    for late in (second, first):
        code, reason = simulate_change(chain, late)
        assert code == "change_number"
        assert "this is change 1, but the next change must be 2" in reason
    early = chain.sign_change(SetParameters(SMALLER_BLOCKS), number=3)
    assert simulate_change(chain, early)[0] == "change_number"


@pytest.mark.parametrize(
    ("ahead_ms", "code"),
    [
        (-1, "until_out_of_range"),
        (0, "ok"),
        (CHANGE_MS_MAX, "ok"),
        (CHANGE_MS_MAX + 1, "until_out_of_range"),
    ],
)
def test_a_change_must_expire_within_seven_days(chain: Chain, ahead_ms: int, code: str) -> None:
    until_ms = chain.next_time_ms + ahead_ms
    assert (
        simulate_change(chain, chain.sign_change(SetParameters(SMALLER_BLOCKS), until_ms=until_ms))[
            0
        ]
        == code
    )


def test_a_change_must_be_the_only_operation_in_its_transaction(chain: Chain) -> None:
    operation = chain.sign_change(SetParameters(SMALLER_BLOCKS))
    chain.expect_failure("not_alone", "gov-9 clerk", operation, operation)


# --- Validation of changes ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sizes", "leaving", "expected"),
    [
        ((2, 3), ["com-3"], "ok"),
        ((2, 3), ["gov-1"], "the government chamber would have 1 validators, but needs at least 2"),
        ((2, 2), ["com-1"], "the set would have 3 validators, but needs at least 4"),
        ((1, 3), ["com-1"], "the set would have 3 validators, but needs at least 4"),
        ((1, 4), ["com-1"], "ok"),
        ((0, 5), ["com-1"], "ok"),
        ((1, 1), ["com-1"], "the set would have 1 validators, but needs at least 2"),
    ],
)
def test_a_set_cannot_shrink_below_its_minimum_size(
    sizes: tuple[int, int], leaving: list[str], expected: str
) -> None:
    """A set or chamber that is already below its minimum may keep its size, but not shrink."""
    chain = Chain(make_network(*sizes))
    after = SetValidators(chain.members_with(without=leaving))
    code, reason = simulate_change(chain, chain.sign_change(after))
    assert (code, reason) in (("ok", ""), ("set_too_small", expected))
    assert (code == "ok") == (expected == "ok")


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"name": "gov-1"}, "validator_exists"),
        ({"node_key": validator("gov-1").node_key}, "validator_exists"),
        ({"node_key": validator("gov-9").consensus_key}, "validator_exists"),
        ({"organisation": "nobody"}, "organisation_unknown"),
        ({"organisation": "com-1"}, "organisation_unknown"),
    ],
)
def test_a_joining_validator_needs_a_unique_identity_and_a_known_organisation(
    chain: Chain, fields: dict[str, Any], code: str
) -> None:
    joining = replace(validator("gov-9"), **fields)
    members = (*chain.state.validators.members, joining)
    ordered = sorted(members, key=lambda member: member.consensus_key)
    assert simulate_change(chain, chain.sign_change(SetValidators(tuple(ordered))))[0] == code


def test_the_thief_of_an_admin_key_cannot_keep_the_office_by_suspending_the_successor(
    chain: Chain,
) -> None:
    chain.expect_ok("com-2", SetStatus(None, address("com-2 clerk"), AccountStatus.SUSPENDED))
    assert chain.submit_change(SetOrganisation("com-2", 1, (), address("com-2 clerk"))).code == "ok"
    chain.expect_ok("com-2 clerk", SetStatus(None, address("com-2"), AccountStatus.SUSPENDED))


def test_a_new_admin_must_exist_and_not_be_the_admin_of_another_organisation(chain: Chain) -> None:
    for organisation, admin, code in (
        ("nobody", "gov-1", "organisation_unknown"),
        ("com-1", "gov-1", "admin_lockout"),
        ("com-1", "nobody", "account_unknown"),
        ("com-1", "com-1 clerk", "ok"),
    ):
        change = SetOrganisation(organisation, 1, (), address(admin))
        assert simulate_change(chain, chain.sign_change(change))[0] == code


def test_a_new_admin_from_another_sponsor_moves_to_the_organisation(
    chain: Chain,
) -> None:
    """An organisation that has lost all its keys cannot register a new admin account itself."""
    successor = address("com-1 clerk")
    chain.send("com-1", chain.sign_change(SetOrganisation("com-2", 1, (), successor)))
    organisation, account = chain.state.organisation("com-2"), chain.state.account(successor)
    assert organisation is not None
    assert organisation.admin == successor
    assert account is not None
    assert account.organisation == "com-2"


def test_unsorted_lists_in_a_change_are_rejected(chain: Chain) -> None:
    """Requiring sorted lists gives each change exactly one encoding."""
    members = chain.state.validators.members
    signed = chain.sign_change(SetParameters(SMALLER_BLOCKS))
    powers = (AssetClass.VOUCHER, AssetClass.DEPOSIT)
    for disordered in (
        chain.sign_change(SetValidators(members[::-1])),
        chain.sign_change(SetValidators((members[0], members[0]))),
        chain.sign_change(SetOrganisation("com-1", 1, powers, address("com-1"))),
        replace(signed, signatures=signed.signatures[::-1]),
    ):
        with pytest.raises(InvalidOperation, match="in ascending order without duplicates"):
            disordered.validate()


# --- Versions -------------------------------------------------------------------------------------


def test_execution_stops_at_an_unsupported_protocol_version(chain: Chain) -> None:
    newer = replace(DEFAULT_PARAMETERS, protocol_version=PROTOCOL_VERSION + 1)
    assert chain.submit_change(SetParameters(newer)).code == "ok"
    with pytest.raises(InvariantViolation, match=f"uses protocol version {newer.protocol_version}"):
        chain.advance_to_next_epoch()
