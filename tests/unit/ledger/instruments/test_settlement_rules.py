"""Edge cases of settlements: valid terms, the rights of each party, deadlines and events."""

import pytest
from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.errors import InvalidOperation
from ledger.execution import simulate
from ledger.instruments.settlements import (
    BLANK_SECRET,
    Delivered,
    LegProposed,
    Locked,
    ProposeSettlement,
    Settlement,
    SettlementEnded,
    SettlementOutcome,
    Witnessed,
    settlement_id,
)
from ledger.operation import Operation
from ledger.values import Amount, Digest, encode
from tests.support.chain import Chain
from tests.support.genesis import MYR, THB, address, make_economy
from tests.support.operations import (
    LOT,
    affirm,
    cancel,
    charge,
    leg,
    pay,
    propose_settlement,
    title,
)

ALICE = address("alice")
BOB = address("bob")
CAROL = address("carol")
SECRET = b"s" * 32
HASH_LOCK = Digest(sha256(SECRET))
PAYMENT = leg("alice", "bob", MYR, 10)
COUNTER_PAYMENT = leg("bob", "alice", THB, 70)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


@pytest.mark.parametrize(
    "proposal",
    [
        pytest.param(
            propose_settlement(1, PAYMENT, leg("bob", "bob", MYR, 1)), id="giver is receiver"
        ),
        pytest.param(propose_settlement(1, PAYMENT, witnesses=("alice",)), id="witness is giver"),
        pytest.param(propose_settlement(1, PAYMENT, witnesses=("bob",)), id="witness is receiver"),
        pytest.param(
            propose_settlement(1, PAYMENT, witnesses=("carol", "carol")), id="repeated witness"
        ),
        pytest.param(
            propose_settlement(1, leg("bob", "alice", LOT, 1), lock=HASH_LOCK),
            id="title under a hash lock",
        ),
        pytest.param(
            propose_settlement(1, PAYMENT, witnesses=("carol",), lock=HASH_LOCK),
            id="witness beside a hash lock",
        ),
        pytest.param(
            propose_settlement(1, PAYMENT, COUNTER_PAYMENT, lock=HASH_LOCK),
            id="two legs under a hash lock",
        ),
    ],
)
def test_malformed_terms_are_rejected(chain: Chain, proposal: ProposeSettlement) -> None:
    with pytest.raises(InvalidOperation):
        chain.wire("alice", proposal)


def test_the_deadline_lies_between_now_and_366_days_ahead(chain: Chain) -> None:
    chain.expect_failure(
        "until_out_of_range", "alice", propose_settlement(chain.next_time_ms - 1, PAYMENT)
    )
    chain.expect_failure(
        "until_out_of_range", "alice", propose_settlement(chain.until(366) + 1, PAYMENT)
    )
    chain.expect_ok("alice", propose_settlement(chain.until(366), PAYMENT))


def test_an_outsider_cannot_propose_a_settlement(chain: Chain) -> None:
    chain.expect_failure("not_party", "carol", propose_settlement(chain.until(), PAYMENT))


def test_the_receiver_cannot_propose_a_hash_lock(chain: Chain) -> None:
    proposal = propose_settlement(chain.until(), PAYMENT, lock=HASH_LOCK)
    chain.expect_failure("not_party", "bob", proposal)


def test_a_secret_does_not_open_a_settlement_without_a_hash_lock(chain: Chain) -> None:
    settlement = chain.propose("bob", propose_settlement(chain.until(), PAYMENT))
    chain.expect_failure("wrong_secret", "alice", affirm(settlement, SECRET))


def test_a_payment_request_moves_nothing_until_the_giver_affirms(chain: Chain) -> None:
    settlement = chain.propose("bob", propose_settlement(chain.until(), PAYMENT))
    assert chain.balances(MYR, "alice", "bob") == (1_000, 1_000)
    chain.expect_ok("alice", affirm(settlement))
    assert chain.balances(MYR, "alice", "bob") == (990, 1_010)


def test_a_witness_does_not_agree_by_proposing(chain: Chain) -> None:
    settlement = chain.propose(
        "carol", propose_settlement(chain.until(), PAYMENT, witnesses=("carol",))
    )
    chain.expect_ok("alice", affirm(settlement))
    assert chain.balance("bob") == 1_000


def test_the_id_is_the_tagged_hash_of_the_terms_with_the_proposer_as_source() -> None:
    proposal = propose_settlement(1, PAYMENT)
    preimage = b"MBI-SETTLE-v1".ljust(16, b"\0") + encode(replace(proposal, source=ALICE))
    assert settlement_id(ALICE, proposal) == sha256(preimage)
    assert settlement_id(BOB, proposal) != settlement_id(ALICE, proposal)


def test_an_unknown_settlement_is_reported_as_closed(chain: Chain) -> None:
    chain.expect_failure("settlement_closed", "alice", affirm(HASH_LOCK))
    chain.expect_failure("settlement_closed", "alice", cancel(HASH_LOCK))


def test_at_its_deadline_a_settlement_is_still_binding_and_can_be_delivered(chain: Chain) -> None:
    until_ms = chain.until()
    settlement = chain.propose("alice", propose_settlement(until_ms, PAYMENT, witnesses=("carol",)))
    chain.expect_failure("not_party", "alice", cancel(settlement), time_ms=until_ms)
    chain.expect_failure("settlement_closed", "carol", affirm(settlement), time_ms=until_ms + 1)
    chain.expect_ok("carol", affirm(settlement), time_ms=until_ms)


@pytest.mark.parametrize("party", ["alice", "bob", "carol", "dave"])
def test_every_party_may_cancel_until_the_last_giver_has_affirmed(chain: Chain, party: str) -> None:
    legs = [PAYMENT, leg("dave", "bob", THB, 1)]
    settlement = chain.propose(
        "alice", propose_settlement(chain.until(), *legs, witnesses=("carol",))
    )
    chain.expect_ok(party, cancel(settlement))
    assert chain.balance("alice") == 1_000


def test_a_giver_that_reveals_the_secret_does_not_pay_twice(chain: Chain) -> None:
    settlement = chain.propose("alice", propose_settlement(chain.until(), PAYMENT, lock=HASH_LOCK))
    chain.expect_ok("alice", affirm(settlement, SECRET))
    assert chain.balances(MYR, "alice", "bob") == (990, 1_010)


def simulated_code(chain: Chain, sender: str, *operations: Operation) -> str:
    transaction = chain.transaction(sender, *operations)
    receipt, _, _ = simulate(chain.state, transaction, chain.next_time_ms)
    return receipt.code


def test_the_blank_secret_opens_a_hash_lock_only_in_a_simulation(chain: Chain) -> None:
    settlement = chain.propose("alice", propose_settlement(chain.until(), PAYMENT, lock=HASH_LOCK))
    claim = affirm(settlement, BLANK_SECRET)
    assert simulated_code(chain, "bob", claim) == "ok"
    assert simulated_code(chain, "bob", pay("carol", 1), claim) == "ok"
    chain.expect_failure("wrong_secret", "bob", claim)


@pytest.mark.parametrize(
    ("secret", "code"), [(SECRET, "ok"), (b"x" * 32, "wrong_secret"), (None, "not_party")]
)
def test_a_simulation_checks_any_other_secret_against_the_real_hash_lock(
    chain: Chain, secret: bytes | None, code: str
) -> None:
    settlement = chain.propose("alice", propose_settlement(chain.until(), PAYMENT, lock=HASH_LOCK))
    assert simulated_code(chain, "bob", affirm(settlement, secret)) == code


def test_a_simulated_blank_secret_needs_a_settlement_with_a_hash_lock(chain: Chain) -> None:
    request = chain.propose("bob", propose_settlement(chain.until(), PAYMENT))
    assert simulated_code(chain, "alice", affirm(request, BLANK_SECRET)) == "wrong_secret"
    unknown = Digest(b"u" * 32)
    assert simulated_code(chain, "alice", affirm(unknown, BLANK_SECRET)) == "settlement_closed"


def test_a_charged_title_is_delivered_only_with_the_chargee_as_witness(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1))
    chain.expect_ok("alice", charge("bank", "alice"))
    sale = leg("alice", "bob", LOT, 1)
    chain.expect_failure("consent_missing", "alice", propose_settlement(chain.until(), sale))
    settlement = chain.propose(
        "alice", propose_settlement(chain.until(), sale, witnesses=("bank",))
    )
    chain.expect_ok("bank", affirm(settlement))
    assert chain.balance("bob", LOT) == 1


def test_each_step_of_a_delivery_is_reported_by_events(chain: Chain) -> None:
    proposal = propose_settlement(chain.until(), PAYMENT, COUNTER_PAYMENT, witnesses=("carol",))
    settlement = settlement_id(ALICE, proposal)
    assert chain.send("alice", proposal).events == (
        LegProposed(settlement, ALICE, BOB, MYR, Amount(10)),
        LegProposed(settlement, BOB, ALICE, THB, Amount(70)),
        Witnessed(settlement, CAROL, has_agreed=False),
        Locked(settlement, ALICE, BOB, MYR, Amount(10)),
    )
    assert chain.send("carol", affirm(settlement)).events == (
        Witnessed(settlement, CAROL, has_agreed=True),
    )
    assert chain.send("bob", affirm(settlement)).events == (
        Locked(settlement, BOB, ALICE, THB, Amount(70)),
        SettlementEnded(settlement, SettlementOutcome.DELIVERED, ()),
        Delivered(settlement, ALICE, BOB, MYR, Amount(10)),
        Delivered(settlement, BOB, ALICE, THB, Amount(70)),
    )


def test_a_cancellation_refunds_only_locked_legs_and_clears_the_terms(chain: Chain) -> None:
    proposal = propose_settlement(chain.until(), PAYMENT, COUNTER_PAYMENT, witnesses=("carol",))
    settlement = chain.propose("alice", proposal)
    assert chain.send("bob", cancel(settlement)).events == (
        SettlementEnded(settlement, SettlementOutcome.CANCELLED, ()),
        Delivered(settlement, ALICE, ALICE, MYR, Amount(10)),
    )
    record = chain.state.record(Settlement.key(settlement))
    assert record.outcome is SettlementOutcome.CANCELLED
    assert (record.legs, record.waiting, record.witnesses) == ((), (), ())


def test_a_pure_receiver_may_cancel_at_any_time_but_an_outsider_may_not(chain: Chain) -> None:
    legs = [PAYMENT, leg("dave", "carol", THB, 1)]
    proposal = propose_settlement(chain.until(), *legs, witnesses=("bank",))
    settlement = chain.propose("alice", proposal)
    chain.expect_failure("not_party", "issuer", cancel(settlement))
    chain.expect_ok("dave", affirm(settlement))
    chain.expect_ok("carol", cancel(settlement))
