"""Edge cases of the orders of agencies: holds, freezes and recoveries."""

from typing import Any

import pytest
from msgspec.structs import replace

from ledger.errors import InvalidText
from ledger.instruments.freezes import FreezeOrdered
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.orders import HoldOrdered, OrderHold, settlement_terms
from ledger.instruments.settlements import Locked, Settlement, Witnessed, settlement_id
from ledger.records import AssetClass
from ledger.values import DAY_MS, Amount, TimeMs
from tests.support.chain import Chain
from tests.support.genesis import MYR, THB, address, make_economy
from tests.support.operations import (
    DOCUMENT,
    LOT,
    affirm,
    cancel,
    charge,
    freeze,
    leg,
    propose_settlement,
    recover,
    register,
    title,
)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


def order(until_ms: int, **changes: Any) -> OrderHold:
    """Return an order over 10 of alice's ringgit, payable to bob once the court confirms it."""
    hold = OrderHold(
        source=None,
        owner=address("alice"),
        asset=MYR,
        amount=Amount(10),
        beneficiary=address("bob"),
        second=address("court"),
        document=DOCUMENT,
        basis="Act 613, file 7",
        until_ms=TimeMs(until_ms),
    )
    return replace(hold, **changes)


def place(chain: Chain, hold: OrderHold) -> Any:
    """Let the police alone place a hold; return the operation that confirms it."""
    chain.expect_ok("police", hold)
    return affirm(settlement_id(address("police"), hold))


def test_the_legal_basis_must_be_printable(chain: Chain) -> None:
    with pytest.raises(InvalidText):
        chain.wire("police", order(chain.until(), basis="Act\n613"))


def test_the_beneficiary_must_be_registered(chain: Chain) -> None:
    chain.expect_failure(
        "account_unknown", "police", order(chain.until(), beneficiary=address("mallory"))
    )


def test_an_empty_holding_cannot_be_held(chain: Chain) -> None:
    chain.expect_failure("insufficient_balance", "police", order(chain.until(), asset=THB))


@pytest.mark.parametrize(("signers", "days"), [("police", 3), ("police+court", 366)])
def test_the_longest_hold_depends_on_the_number_of_agencies(
    chain: Chain, signers: str, days: int
) -> None:
    chain.expect_failure("until_out_of_range", signers, order(chain.until(days) + 1))
    chain.expect_ok(signers, order(chain.until(days)))


def test_a_single_agency_may_repeat_a_hold_after_exactly_30_days(chain: Chain) -> None:
    repeat_ms = chain.until(30)
    chain.expect_ok("police", order(chain.until()))
    again = order(repeat_ms + DAY_MS)
    chain.expect_failure("second_agency_missing", "police", again, time_ms=repeat_ms - 1)
    chain.expect_ok("police", again, time_ms=repeat_ms)


def test_the_events_of_a_hold_name_the_amount_that_was_available(chain: Chain) -> None:
    hold = order(chain.until(), amount=Amount(5_000))
    settlement = settlement_id(address("police"), hold)
    assert chain.send("police", hold).events == (
        HoldOrdered(
            settlement, address("alice"), address("police"), address("court"), DOCUMENT, ("police",)
        ),
        Locked(settlement, address("alice"), hold.beneficiary, MYR, Amount(1_000)),
    )


def test_the_record_of_a_partial_hold_gives_back_the_order(chain: Chain) -> None:
    hold = order(chain.until(), amount=Amount(5_000), source=address("police"))
    id_ = place(chain, hold).settlement
    record = chain.state.record(Settlement.key(id_))
    assert settlement_terms(id_, record) == hold
    for changes in (
        {"legs": (leg("alice", "bob", MYR, 5_001),)},
        {"legs": (*record.legs, leg("carol", "bob", MYR, 1))},
        {"waiting": (address("bank"),)},
        {"witnesses": ()},
        {"lock": DOCUMENT},
        {"is_order": False},
        {"hold": replace(record.hold, requested=1_000)},
    ):
        assert settlement_terms(id_, replace(record, **changes)) is None, changes


def test_the_record_of_an_open_exchange_gives_back_the_proposal(chain: Chain) -> None:
    legs = [leg("alice", "bob", MYR, 1), leg("bob", "alice", THB, 1)]
    proposal = propose_settlement(chain.until(), *legs, witnesses=("carol",))
    id_ = chain.propose("alice", proposal)
    chain.expect_ok("carol", affirm(id_))
    record = chain.state.record(Settlement.key(id_))
    assert settlement_terms(id_, record) == replace(proposal, source=address("alice"))
    for changes in (
        {"legs": record.legs[:1]},
        {"witnesses": ()},
        {"lock": DOCUMENT},
        {"until_ms": 1},
        {"is_order": True},
        {"proposal": None},
    ):
        assert settlement_terms(id_, replace(record, **changes)) is None, changes
    chain.expect_ok("bob", affirm(id_))
    assert settlement_terms(id_, chain.state.record(Settlement.key(id_))) is None


def test_an_account_without_the_enforcement_power_cannot_confirm_a_hold(chain: Chain) -> None:
    confirmation = place(chain, order(chain.until(), second=address("bank")))
    chain.expect_failure("power_missing", "bank", confirmation)


def test_a_second_admin_of_the_same_organisation_cannot_confirm_a_hold(chain: Chain) -> None:
    """Otherwise one agency could seize property by replacing its admin account."""
    chain.expect_ok("police", register("successor", "police"))
    confirmation = place(chain, order(chain.until(), second=address("successor")))
    change = SetOrganisation("police", 1, (AssetClass.ENFORCEMENT,), address("successor"))
    chain.expect_ok("alice", chain.sign_change(change))
    chain.expect_failure("not_party", "successor", confirmation)


def test_a_confirmed_hold_delivers_a_title_without_the_consent_of_its_chargee(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1))
    chain.expect_ok("alice", charge("bank", "alice"))
    chain.expect_ok("court", place(chain, order(chain.until(), asset=LOT)))
    assert chain.balance("bob", LOT) == 1


def test_a_confirmation_names_the_second_agency_and_clears_the_agencies(chain: Chain) -> None:
    confirmation = place(chain, order(chain.until()))
    confirmed, *_ = chain.send("court", confirmation).events
    assert confirmed == Witnessed(confirmation.settlement, address("court"), has_agreed=True)
    assert chain.state.record(Settlement.key(confirmation.settlement)).agencies == ()


def test_an_agency_can_cancel_a_settlement_in_which_one_of_the_givers_is_frozen(
    chain: Chain,
) -> None:
    legs = [leg("alice", "bob", MYR, 1), leg("bob", "alice", THB, 1)]
    settlement = chain.propose("alice", propose_settlement(chain.until(), *legs))
    chain.expect_failure("not_party", "police", cancel(settlement))
    chain.expect_ok("police+court", freeze("alice", chain.until(), "court"))
    chain.expect_ok("police", cancel(settlement))


def test_the_event_of_a_joint_freeze_names_both_agencies(chain: Chain) -> None:
    until_ms = chain.until()
    assert chain.send("police+court", freeze("alice", until_ms, "court")).events == (
        FreezeOrdered(
            address("alice"),
            address("police"),
            address("court"),
            DOCUMENT,
            until_ms,
            ("police", "court"),
        ),
    )


def test_the_first_freeze_of_an_account_has_no_waiting_period_at_any_block_time(
    chain: Chain,
) -> None:
    chain.expect_ok("police", freeze("alice", 1), time_ms=1)
    chain.expect_failure("second_agency_missing", "police", freeze("alice", 2), time_ms=2)


def test_a_missing_power_is_reported_before_any_other_reason_not_to_recover(chain: Chain) -> None:
    chain.expect_failure("power_missing", "bank+court", recover("mallory", "heir"))


def test_granting_powers_leaves_an_admin_account_that_is_not_frozen_unchanged(chain: Chain) -> None:
    before = chain.state.account(address("bank"))
    change = SetOrganisation("bank", 1, (AssetClass.ENFORCEMENT,), address("bank"))
    chain.expect_ok("alice", chain.sign_change(change))
    assert chain.state.account(address("bank")) == before


def test_a_freeze_by_one_agency_is_recorded_as_not_joint(chain: Chain) -> None:
    chain.expect_ok("police", freeze("alice", chain.until()))
    account = chain.state.account(address("alice"))
    assert account is not None
    assert account.is_freeze_joint is False
