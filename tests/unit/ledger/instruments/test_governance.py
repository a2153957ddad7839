"""Validator sets and changes of the network: who must sign, what follows, what is refused."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import pytest
from msgspec.structs import astuple, replace

from ledger.errors import InvalidOperation, InvalidValidatorSet, InvariantViolation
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
from ledger.validators import VALIDATORS_MAX, Chamber, ValidatorSet, mask_of, members_of
from ledger.values import PublicKey, TimeMs
from tests.world.chain import Chain
from tests.world.engine import validators
from tests.world.genesis import address, consensus_key, key_of, make_key, make_network, validator

FEWER = replace(DEFAULT_PARAMETERS, block_transactions_max=9)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_network())


def refusal(chain: Chain, operation: Operation) -> tuple[str, str]:
    """Return code and reason of what an ordinary account sends."""
    transaction = chain.transaction("gov-9 clerk", operation)
    receipt, reason = simulate(chain.state, transaction, TimeMs(chain.next_time_ms))
    return receipt.code, reason


# --- What takes effect ----------------------------------------------------------------------------


def test_a_set_votes_from_the_next_boundary_block_on(chain: Chain) -> None:
    after = chain.members_with(validator("gov-9"), without=["com-3"])
    receipt = chain.enact(SetValidators(after))
    assert receipt.events == (NetworkChanged(1, address("gov-9 clerk")),)
    assert validator("gov-9") not in chain.members.members
    chain.settle()
    assert (chain.members.members, chain.epoch) == (after, 1)


def test_parameters_hold_from_the_next_boundary_block_on(chain: Chain) -> None:
    chain.enact(SetParameters(FEWER))
    assert chain.state.parameters == DEFAULT_PARAMETERS
    members = chain.members.hash
    chain.settle()
    assert chain.state.parameters == FEWER
    assert (chain.members.hash, chain.state.validators.epoch) == (members, 1)


def test_rights_of_an_organisation_hold_from_the_next_transaction_on(chain: Chain) -> None:
    """A withdrawn power must not wait for a boundary; and offices get successors."""
    change = SetOrganisation("com-2", 7, (AssetClass.DEPOSIT,), address("com-2 clerk"))
    [event] = chain.enact(change).events
    assert event == OrganisationChanged(1, *astuple(change))
    organisation = chain.state.organisation("com-2")
    assert organisation is not None
    assert (organisation.weight, organisation.powers) == (7, (AssetClass.DEPOSIT,))
    assert organisation.admin == address("com-2 clerk")
    chain.settle()
    assert chain.state.validators.epoch == 0


def test_a_validator_gets_new_keys_by_the_word_of_the_new_ones(chain: Chain) -> None:
    after = chain.members_with(validator("com-1", 1), without=["com-1"])
    present = [key_of(member) for member in chain.state.validators.members]
    code, reason = refusal(chain, chain.signed(SetValidators(after), present))
    assert (code, reason) == (
        "quorum_missing",
        "every joining validator must sign; not signed by com-1",
    )
    assert chain.enact(SetValidators(after)).code == "ok"
    chain.settle()
    assert validator("com-1", 1) in chain.state.validators.members


def test_a_set_that_is_scheduled_is_replaced_by_a_later_one(chain: Chain) -> None:
    for name in ("gov-8", "gov-9"):
        assert chain.enact(SetValidators(chain.members_with(validator(name)))).code == "ok"
    chain.settle()
    chain.settle()
    assert validator("gov-9") in chain.members.members
    assert validator("gov-8") not in chain.members.members


# --- Who must sign --------------------------------------------------------------------------------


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
def test_a_quorum_of_the_present_set_must_sign(
    chain: Chain, signers: list[str], expected: str
) -> None:
    """Of two government and three commercial validators: four, half of each chamber among them."""
    operation = chain.signed(SetParameters(FEWER), [consensus_key(name) for name in signers])
    code, reason = refusal(chain, operation)
    if expected == "ok":
        assert code == "ok"
        return
    assert code == "quorum_missing"
    assert f"a quorum of the current set {expected}" in reason
    missing = {"gov-1", "gov-2", "com-1", "com-2", "com-3"} - set(signers)
    assert set(reason.rpartition("not signed by ")[2].split(", ")) == missing


def test_a_quorum_of_the_next_set_must_sign_too() -> None:
    """Two are down: they may leave, but nobody who is needed then may leave before them."""
    chain = Chain(make_network(3, 4))
    awake = [consensus_key(name) for name in ("gov-1", "gov-2", "com-1", "com-2", "com-3")]
    without = chain.members_with(without=["gov-1"])
    code, reason = refusal(chain, chain.signed(SetValidators(without), awake))
    assert code == "quorum_missing"
    assert "a quorum of the next set needs 1 more" in reason
    assert set(reason.rpartition("not signed by ")[2].split(", ")) == {"gov-3", "com-4"}
    without = chain.members_with(without=["gov-3", "com-4"])
    assert refusal(chain, chain.signed(SetValidators(without), awake))[0] == "ok"


def test_signatures_of_strangers_and_over_something_else_count_for_nothing(
    chain: Chain,
) -> None:
    change = SetParameters(FEWER)
    strangers = [make_key(f"stranger {number}") for number in range(9)]
    assert refusal(chain, chain.signed(change, strangers))[0] == "quorum_missing"
    right = chain.signed(change)
    other = chain.signed(SetParameters(DEFAULT_PARAMETERS))
    moved = replace(right, signatures=other.signatures)
    code, reason = refusal(chain, moved)
    assert code == "quorum_missing"
    assert "is not valid for this change" in reason


def test_a_key_that_anybody_could_sign_for_cannot_join(chain: Chain) -> None:
    """A point of small order verifies signatures that nobody made."""
    identity = PublicKey(b"\x01" + bytes(31))
    weak = replace(validator("gov-9"), consensus_key=identity)
    present = [key_of(member) for member in chain.state.validators.members]
    operation = chain.signed(SetValidators(chain.members_with(weak)), present)
    forged = replace(
        operation.signatures[0],
        consensus_key=weak.consensus_key,
        signature=weak.consensus_key + bytes(32),
    )
    signatures = sorted((*operation.signatures, forged), key=lambda each: each.consensus_key)
    operation = replace(operation, signatures=tuple(signatures))
    assert refusal(chain, operation)[0] == "weak_public_key"


# --- Each once, and not for ever ------------------------------------------------------------------


def test_of_two_changes_that_compete_one_takes_effect(chain: Chain) -> None:
    """Nobody's signature supports a set that he has not seen."""
    first = chain.signed(SetValidators(chain.members_with(validator("gov-8"))))
    second = chain.signed(SetValidators(chain.members_with(validator("gov-9"))))
    assert chain.send("gov-9 clerk", first).code == "ok"
    for late in (second, first):
        code, reason = refusal(chain, late)
        assert code == "change_number"
        assert "this is change 1, but the next change must be 2" in reason
    early = chain.signed(SetParameters(FEWER), number=3)
    assert refusal(chain, early)[0] == "change_number"


@pytest.mark.parametrize(
    ("ahead_ms", "code"),
    [
        (-1, "until_out_of_range"),
        (0, "ok"),
        (CHANGE_MS_MAX, "ok"),
        (CHANGE_MS_MAX + 1, "until_out_of_range"),
    ],
)
def test_a_signature_is_a_sign_of_life_for_a_week(chain: Chain, ahead_ms: int, code: str) -> None:
    until_ms = chain.next_time_ms + ahead_ms
    assert refusal(chain, chain.signed(SetParameters(FEWER), until_ms=until_ms))[0] == code


def test_a_change_stands_alone_in_its_transaction(chain: Chain) -> None:
    operation = chain.signed(SetParameters(FEWER))
    chain.no("not_alone", "gov-9 clerk", operation, operation)


# --- Which sets are possible ----------------------------------------------------------------------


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
def test_a_set_stays_large_enough(
    sizes: tuple[int, int], leaving: list[str], expected: str
) -> None:
    """What is below its minimum already may stay there, but not shrink."""
    chain = Chain(make_network(*sizes))
    after = SetValidators(chain.members_with(without=leaving))
    code, reason = refusal(chain, chain.signed(after))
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
def test_who_joins_is_new_and_of_a_known_organisation(
    chain: Chain, fields: dict[str, Any], code: str
) -> None:
    joining = replace(validator("gov-9"), **fields)
    members = (*chain.state.validators.members, joining)
    ordered = sorted(members, key=lambda member: member.consensus_key)
    assert refusal(chain, chain.signed(SetValidators(tuple(ordered))))[0] == code


def test_an_organisation_is_given_an_account_of_its_own(chain: Chain) -> None:
    """An active one: only its admin could lift a suspension, and so nobody."""
    chain.send("com-2", SetStatus(None, address("com-2 clerk"), AccountStatus.SUSPENDED))
    for organisation, admin, code in (
        ("com-2", "com-2 clerk", "admin_lockout"),
        ("nobody", "gov-1", "organisation_unknown"),
        ("com-1", "gov-1", "admin_lockout"),
        ("com-1", "nobody", "account_unknown"),
        ("com-1", "com-1 clerk", "ok"),
    ):
        change = SetOrganisation(organisation, 1, (), address(admin))
        assert refusal(chain, chain.signed(change))[0] == code


def test_an_organisation_that_lost_all_its_keys_gets_an_account_of_another_sponsor(
    chain: Chain,
) -> None:
    """It changes to the organisation, which nobody could ask to register one."""
    successor = address("com-1 clerk")
    chain.send("com-1", chain.signed(SetOrganisation("com-2", 1, (), successor)))
    organisation, account = chain.state.organisation("com-2"), chain.state.account(successor)
    assert organisation is not None
    assert organisation.admin == successor
    assert account is not None
    assert account.organisation == "com-2"


def test_one_change_has_one_encoding(chain: Chain) -> None:
    """Sets, powers and signatures in another order are refused where they are decoded."""
    members = chain.state.validators.members
    signed = chain.signed(SetParameters(FEWER))
    powers = (AssetClass.VOUCHER, AssetClass.DEPOSIT)
    for disordered in (
        chain.signed(SetValidators(members[::-1])),
        chain.signed(SetValidators((members[0], members[0]))),
        chain.signed(SetOrganisation("com-1", 1, powers, address("com-1"))),
        replace(signed, signatures=signed.signatures[::-1]),
    ):
        with pytest.raises(InvalidOperation, match="in ascending order without duplicates"):
            disordered.validate()


# --- Versions -------------------------------------------------------------------------------------


def test_a_program_stops_where_rules_begin_that_it_does_not_know(chain: Chain) -> None:
    newer = replace(DEFAULT_PARAMETERS, protocol_version=PROTOCOL_VERSION + 1)
    assert chain.enact(SetParameters(newer)).code == "ok"
    with pytest.raises(InvariantViolation, match="uses protocol version 2"):
        chain.settle()


# --- Quorums (docs/protocol.md, Validators and quorum) --------------------------------------------


def plain_quorum(members: ValidatorSet, chosen: tuple[int, ...]) -> bool:
    """The rule of the specification, word by word, in exact integers."""
    if not 3 * len(chosen) > 2 * len(members):
        return False
    for chamber in Chamber:
        inside = [i for i, member in enumerate(members) if member.chamber is chamber]
        if inside and not 2 * len(set(inside) & set(chosen)) >= len(inside):
            return False
    return True


@pytest.mark.parametrize("government", range(11))
def test_quorum_is_the_rule_for_every_subset_of_every_set_up_to_ten(government: int) -> None:
    """N = 1 to 10, every split into chambers, every subset."""
    for commercial in range(11 - government):
        if government + commercial == 0:
            continue
        members = validators(government, commercial)
        for size in range(len(members) + 1):
            for chosen in combinations(range(len(members)), size):
                is_quorum = plain_quorum(members, chosen)
                assert members.has_quorum(mask_of((*chosen, *chosen))) == is_quorum
                assert (members.missing_for_quorum(mask_of(chosen)).members == 0) == is_quorum
                assert tuple(members_of(mask_of(chosen))) == chosen


@pytest.mark.parametrize(("size", "blocking"), [(1, 1), (3, 1), (4, 2), (5, 2), (6, 2), (7, 3)])
def test_blocking_is_a_third(size: int, blocking: int) -> None:
    members = validators(size, 0)
    assert members.is_blocking(mask_of(range(blocking)))
    assert not members.is_blocking(mask_of(range(blocking - 1)))


def test_members_are_sorted_and_found_by_their_keys() -> None:
    members = validators(2, 3)
    keys = [member.consensus_key for member in members]
    assert keys == sorted(keys)
    for index, member in enumerate(members):
        assert members.index_of_key(member.consensus_key) == index
        assert members.index_of_node(member.node_key) == index
    assert members.index_of_node(bytes(32)) is None


@pytest.mark.parametrize("field", ["consensus_key", "node_key"])
def test_keys_are_unique(field: str) -> None:
    """A duplicate key cannot make one validator count twice."""
    first, second = validators(1, 1)
    twin = replace(second, **{field: getattr(first, field)})
    with pytest.raises(InvalidValidatorSet, match="expected 2 different"):
        ValidatorSet([first, twin])


@pytest.mark.parametrize("size", [0, VALIDATORS_MAX + 1])
def test_size_is_bounded(size: int) -> None:
    with pytest.raises(InvalidValidatorSet, match=f"got {size}"):
        validators(size, 0)
