"""Sales of titles in settlements, against a dishonest seller and a dishonest or silent witness."""

import pytest
from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.execution import simulate
from ledger.genesis import validate_genesis
from ledger.instruments.settlements import ProposeSettlement, settlement_id
from ledger.instruments.titles import TitleDischarged
from ledger.operation import Operation
from ledger.records import Asset, Encumbrance
from ledger.values import Digest
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, make_economy
from tests.support.operations import (
    DOCUMENT,
    LOT,
    OTHER_DOCUMENT,
    affirm,
    cancel,
    caveat,
    charge,
    discharge,
    freeze,
    leg,
    pay,
    propose_settlement,
    title,
)
from tests.support.titles import locked_title_records


@pytest.fixture
def chain() -> Chain:
    """A chain on which alice owns both shares of a title."""
    chain = Chain(make_economy())
    chain.expect_ok("land", title(alice=2))
    return chain


def offer(chain: Chain, shares: int = 2) -> Digest:
    """Let bob lock his payment for alice's title, with carol as the witness."""
    legs = leg("alice", "bob", LOT, shares), leg("bob", "alice", MYR, 900)
    return chain.propose("bob", propose_settlement(chain.until(), *legs, witnesses=("carol",)))


def pledge(chain: Chain, shares: int = 2) -> ProposeSettlement:
    """Return the terms that put alice's title in escrow for bob, with carol as the witness."""
    return propose_settlement(chain.until(), leg("alice", "bob", LOT, shares), witnesses=("carol",))


def encumbrance_count(chain: Chain) -> int:
    return len(chain.state.record(Asset.key(LOT)).encumbrances)


def test_delivery_discharges_a_charge_that_the_seller_gave_to_the_witness(chain: Chain) -> None:
    sale = offer(chain)
    chain.expect_ok("alice", charge("carol", "alice"))
    chain.expect_ok("alice", affirm(sale))
    receipt = chain.send("carol", affirm(sale))
    assert TitleDischarged(LOT, address("carol"), DOCUMENT, ()) in receipt.events
    assert chain.balance("bob", LOT) == 2
    assert encumbrance_count(chain) == 0


@pytest.mark.parametrize(
    "alices_part",
    [pay("bob", 2, LOT, source="alice"), charge("bob", "alice", document=OTHER_DOCUMENT)],
    ids=["sale", "loan"],
)
def test_an_owner_cannot_slip_a_charge_in_before_an_exchange_that_both_sides_have_signed(
    chain: Chain, alices_part: Operation
) -> None:
    """Alice's signature on the exchange would also count as the consent of the charge's holder."""
    exchange = pay("alice", 900, source="bob"), alices_part
    chain.expect_ok("alice", charge("alice", "alice"))
    chain.expect_failure("consent_missing", "bob+alice", *exchange)
    chain.expect_ok("alice+bob", discharge(), *exchange)


@pytest.mark.parametrize(
    ("holder", "condition"),
    [("alice", "is not a witness"), ("carol", "must be the only one in its transaction")],
)
def test_a_lender_pays_nothing_for_the_pledge_of_a_title_that_was_charged_meanwhile(
    chain: Chain, holder: str, condition: str
) -> None:
    signed = chain.transaction("alice+bob", pledge(chain), pay("alice", 400, source="bob"))
    chain.expect_ok("alice", charge(holder, "alice"))
    receipt, message, _ = simulate(chain.state, signed, chain.next_time_ms)
    assert receipt.code == "consent_missing"
    assert condition in message


def test_a_discharge_is_advised_only_together_with_a_transfer_to_the_holder(chain: Chain) -> None:
    def advice(*operations: Operation) -> str:
        signed = chain.transaction("alice+bob", *operations)
        _, message, _ = simulate(chain.state, signed, chain.next_time_ms)
        return message

    chain.expect_ok("alice", charge("bob", "alice"))
    assert "repays the holder by `transfer`" in advice(pay("carol", 2, LOT), pay("bob", 1))
    assert "use no settlement" in advice(pledge(chain))
    for number in range(11):
        chain.expect_ok("alice+bob", charge("bob", "alice", document=sha256(bytes([number]))))
    one_too_many = charge("bob", "alice", document=OTHER_DOCUMENT)
    assert advice(one_too_many).endswith("12 encumbrances; wait until it has fewer")


def test_a_title_that_could_not_be_delivered_cannot_be_locked(chain: Chain) -> None:
    chain.expect_ok("alice", charge("alice", "alice"))
    chain.expect_failure("consent_missing", "alice", pledge(chain))


def test_an_offer_cannot_be_accepted_after_the_buyer_has_lent_on_the_title(chain: Chain) -> None:
    sale = offer(chain)
    chain.expect_ok("alice", charge("bob", "alice"))
    chain.expect_failure("consent_missing", "alice", affirm(sale))


def test_a_lender_takes_a_title_by_discharging_it_with_the_transfer(chain: Chain) -> None:
    chain.expect_ok("alice", charge("bob", "alice"))
    chain.expect_ok("bob+alice", discharge(), pay("bob", 2, LOT, source="alice"))


@pytest.mark.parametrize(
    ("holder", "shares", "code"),
    [("dave", 2, "consent_missing"), ("carol", 1, "consent_missing"), ("bob", 2, "ok")],
)
def test_delivery_checks_the_charges_of_a_title_that_was_locked_in_the_genesis(
    holder: str, shares: int, code: str
) -> None:
    """Only the receiver's charge allows the delivery, and it remains."""
    genesis = make_economy()
    proposal = pledge(Chain(genesis), shares)
    old_charge = Encumbrance(address(holder), DOCUMENT, is_charge=True, owner=None, until_ms=None)
    records = {**genesis.records, **locked_title_records(proposal, old_charge)}
    genesis = replace(genesis, records=records)
    validate_genesis(genesis)
    chain = Chain(genesis)
    assert chain.send("carol", affirm(settlement_id(address("alice"), proposal))).code == code
    assert encumbrance_count(chain) == 1


def test_delivery_keeps_a_witnesss_caveat(chain: Chain) -> None:
    chain.expect_ok("land", caveat("carol", chain.until()))
    sale = offer(chain)
    chain.expect_ok("alice", affirm(sale))
    chain.expect_ok("carol", affirm(sale))
    assert encumbrance_count(chain) == 1


def test_a_charged_title_is_sold_only_whole(chain: Chain) -> None:
    sale = offer(chain, shares=1)
    chain.expect_ok("alice", charge("carol", "alice"))
    chain.expect_failure("consent_missing", "alice", affirm(sale))


def test_a_charged_title_can_be_sold_to_several_buyers_at_once(chain: Chain) -> None:
    chain.expect_ok("alice", charge("carol", "alice"))
    legs = leg("alice", "bob", LOT, 1), leg("alice", "dave", LOT, 1)
    sale = chain.propose("alice", propose_settlement(chain.until(), *legs, witnesses=("carol",)))
    chain.expect_ok("carol", affirm(sale))
    assert encumbrance_count(chain) == 0


def test_a_witness_may_affirm_only_after_the_titles_are_locked(chain: Chain) -> None:
    """Otherwise the seller could borrow from the witness afterwards and have the charge removed."""
    sale = offer(chain)
    chain.expect_failure("not_party", "carol", affirm(sale))
    chain.expect_ok("alice", affirm(sale))
    chain.expect_failure("owner_missing", "alice", charge("carol", "alice"))
    chain.expect_ok("carol", affirm(sale))


def test_all_parties_together_can_cancel_when_the_witness_is_silent(chain: Chain) -> None:
    sale = offer(chain)
    chain.expect_ok("alice", affirm(sale))
    for party in ("alice", "bob"):
        chain.expect_failure("not_party", party, cancel(sale))
    chain.expect_ok("alice+bob", cancel(sale))
    assert (chain.balance("alice", LOT), chain.balance("bob")) == (2, 1_000)


def test_the_givers_cannot_cancel_an_escrow_without_its_receiver(chain: Chain) -> None:
    proposal = propose_settlement(chain.until(), leg("alice", "bob", MYR, 5), witnesses=("carol",))
    chain.expect_failure("not_party", "alice", cancel(chain.propose("alice", proposal)))


def test_a_frozen_party_cannot_join_a_cancellation(chain: Chain) -> None:
    sale = offer(chain)
    chain.expect_ok("alice", affirm(sale))
    chain.expect_ok("police", freeze("alice", chain.until()))
    chain.expect_failure("account_frozen", "bob+alice", cancel(sale))


@pytest.mark.parametrize(
    ("giver", "receiver", "witness"),
    [("nobody", "bob", "carol"), ("bob", "nobody", "carol"), ("bob", "carol", "nobody")],
)
def test_parties_and_witnesses_must_be_registered(
    chain: Chain, giver: str, receiver: str, witness: str
) -> None:
    legs = leg("dave", "alice", MYR, 1), leg(giver, receiver, MYR, 1)
    proposal = propose_settlement(chain.until(), *legs, witnesses=(witness,))
    chain.expect_failure("account_unknown", "alice", proposal)
