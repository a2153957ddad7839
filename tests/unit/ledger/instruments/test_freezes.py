"""Freezes, recoveries and holds, against debtors, thieves, a rogue agency and a rogue sponsor."""

import pytest
from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.errors import AccountFrozen, GenesisError, InvalidOperation, InvalidText
from ledger.execution import AdmissionRules
from ledger.genesis import Genesis, genesis_json, parse_genesis, successor_genesis, validate_genesis
from ledger.instruments.accounts import AdoptAccount, KeysChanged, SetKeys, SetStatus
from ledger.instruments.freezes import LIFT_FREEZE, AccountRecovered, FreezeOrdered
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.organisations import RevokeLicence
from ledger.instruments.settlements import Settlement, settlement_id
from ledger.records import Account, AccountStatus, AssetClass, AssetPolicy
from ledger.values import DAY_MS, Amount, Digest, TimeMs
from storage.relations import related_ids
from storage.schema import Topic
from tests.support.chain import Chain
from tests.support.genesis import MYR, THB, address, key_weight, make_economy
from tests.support.operations import (
    DOCUMENT,
    LOT,
    affirm,
    cancel,
    charge,
    freeze,
    hold,
    leg,
    pay,
    propose_settlement,
    recover,
    register,
    set_asset,
    title,
)

SECRET = b"s" * 32
ENFORCEMENT = (AssetClass.ENFORCEMENT,)
LIFT = freeze("alice", LIFT_FREEZE, "court")
RECOVERY = recover("alice", "heir")


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


def freeze_jointly(chain: Chain, name: str = "alice", days: int = 100) -> None:
    chain.expect_ok("police+court", freeze(name, chain.until(days), "court"))


def hide_money(chain: Chain) -> Digest:
    """Let alice lock all her money for bob, behind a hash lock that only she can open."""
    payment = leg("alice", "bob", MYR, 1_000)
    proposal = propose_settlement(chain.until(300), payment, lock=sha256(SECRET))
    return chain.propose("alice", proposal)


def place_hold(chain: Chain) -> Digest:
    order = hold("alice", 100, chain.until(100))
    chain.expect_ok("police+court", order)
    return settlement_id(address("police"), order)


def place_single_agency_hold(chain: Chain) -> Digest:
    order = hold("alice", 100, chain.until())
    chain.expect_ok("police", order)
    return settlement_id(address("police"), order)


def appoint(chain: Chain, organisation: str, admin: str, *powers: AssetClass) -> None:
    change = SetOrganisation(organisation, 1, powers, address(admin))
    chain.expect_ok("central", chain.sign_change(change))


def raise_admin_threshold(chain: Chain, name: str) -> None:
    """Make the account's admin threshold require the key "officer" in addition to its own."""
    chain.expect_ok(name, SetKeys(None, (key_weight(name), key_weight("officer")), 1, 2))


# --- A debtor -------------------------------------------------------------------------------------


def test_a_frozen_account_receives_but_cannot_spend_until_the_freeze_ends(chain: Chain) -> None:
    until_ms = chain.until(3)
    assert chain.send("police", freeze("alice", until_ms)).events == (
        FreezeOrdered(address("alice"), address("police"), None, DOCUMENT, until_ms, ("police",)),
    )
    chain.expect_ok("bob", pay("alice", 5))
    chain.expect_failure("account_frozen", "bob+alice", pay("bob", 5, source="alice"))
    chain.expect_failure("account_frozen", "alice", pay("bob", 5), time_ms=until_ms)
    chain.expect_ok("alice", pay("bob", 5), time_ms=until_ms + 1)


def test_a_frozen_account_is_rejected_at_admission_until_the_freeze_ends(chain: Chain) -> None:
    until_ms = chain.until(3)
    chain.expect_ok("police", freeze("alice", until_ms))
    for sender in ("alice", "bob+alice"):
        payment = chain.transaction(sender, pay("carol", 1, source="alice"), until_ms=until_ms + 9)
        with pytest.raises(AccountFrozen, match="is frozen by an enforcement agency until 2023"):
            AdmissionRules(chain.state, now_ms=until_ms, final_ms=0).validate(payment)
        AdmissionRules(chain.state, now_ms=until_ms + 1, final_ms=0).validate(payment)


def test_a_frozen_account_cannot_move_to_another_sponsor(chain: Chain) -> None:
    freeze_jointly(chain)
    adoption = AdoptAccount(None, "thaibank", address("alice"))
    chain.expect_failure("account_frozen", "thaibank+alice", adoption)


def test_a_frozen_account_cannot_cosign_a_charge(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1))
    freeze_jointly(chain)
    chain.expect_failure("account_frozen", "bob+alice", charge("bob", "alice"))


def test_a_frozen_creditor_cannot_consent_to_a_transfer(chain: Chain) -> None:
    chain.expect_ok("land", title(bob=1))
    chain.expect_ok("bob", charge("alice", "bob"))
    freeze_jointly(chain)
    chain.expect_failure("account_frozen", "bob+alice", pay("carol", 1, LOT))


def test_a_freeze_overrides_a_hash_lock_and_does_not_extend_its_expiry(chain: Chain) -> None:
    settlement = hide_money(chain)
    freeze_jointly(chain, days=366)
    chain.expect_failure("account_frozen", "bob", affirm(settlement, SECRET))
    later_ms = chain.until(300)
    chain.expect_ok("police+court", LIFT, time_ms=later_ms)
    chain.expect_failure("settlement_closed", "bob", affirm(settlement, SECRET), time_ms=later_ms)


@pytest.mark.parametrize("last", ["bob", "carol"], ids=["counterparty", "witness"])
def test_a_settlement_with_a_frozen_giver_is_not_delivered(chain: Chain, last: str) -> None:
    legs = leg("alice", "bob", MYR, 900), leg("bob", "alice", THB, 1)
    proposal = propose_settlement(chain.until(), *legs, witnesses=("carol",))
    settlement = chain.propose("alice", proposal)
    chain.expect_ok("carol" if last == "bob" else "bob", affirm(settlement))
    chain.expect_ok("police", freeze("alice", chain.until()))
    chain.expect_failure("account_frozen", last, affirm(settlement))
    chain.expect_ok("police+court", LIFT)
    chain.expect_ok(last, affirm(settlement))


def test_a_settlement_with_a_frozen_receiver_is_delivered(chain: Chain) -> None:
    freeze_jointly(chain)
    chain.propose("bob", propose_settlement(chain.until(), leg("bob", "alice", MYR, 5)))
    assert chain.balance("alice") == 1_005


def test_one_agency_can_reach_money_hidden_in_a_settlement_under_a_joint_freeze(
    chain: Chain,
) -> None:
    settlement = hide_money(chain)
    freeze_jointly(chain, days=1)  # The number of agencies decides, not the length of the freeze.
    order = hold("alice", 1_000, chain.until())
    chain.expect_failure("insufficient_balance", "police", order)
    chain.expect_ok("police", cancel(settlement), order)
    chain.expect_ok("court", affirm(settlement_id(address("police"), order)))
    assert chain.balances(MYR, "alice", "dave") == (0, 1_000)


def test_cancelling_a_frozen_givers_settlement_needs_an_agencys_admin_threshold(
    chain: Chain,
) -> None:
    settlement = hide_money(chain)
    freeze_jointly(chain)
    chain.expect_ok("police", register("constable", "police"))
    raise_admin_threshold(chain, "police")
    chain.expect_failure("not_party", "central", cancel(settlement))
    chain.expect_failure("not_organisation_admin", "constable", cancel(settlement))
    chain.expect_failure("insufficient_signatures", "police", cancel(settlement))
    chain.expect_ok("police+officer", cancel(settlement))


# --- One rogue agency -----------------------------------------------------------------------------


def test_only_an_agency_can_freeze(chain: Chain) -> None:
    chain.expect_failure("power_missing", "bank", freeze("alice", chain.until()))


@pytest.mark.parametrize(("second", "days"), [(None, 3), ("court", 366)])
def test_the_longest_freeze_depends_on_the_number_of_agencies(
    chain: Chain, second: str | None, days: int
) -> None:
    too_long = freeze("alice", chain.until(days) + 1, second)
    chain.expect_failure("until_out_of_range", "police+court", too_long)
    chain.expect_ok("police+court", freeze("alice", chain.until(days), second))


@pytest.mark.parametrize(
    ("signers", "second", "code"),
    [
        ("police", "court", "second_agency_missing"),
        ("police", "police", "second_agency_missing"),
        ("police+bank", "bank", "power_missing"),
    ],
)
def test_the_second_agency_must_be_another_agency_that_signs(
    chain: Chain, signers: str, second: str, code: str
) -> None:
    chain.expect_failure(code, signers, freeze("alice", chain.until(), second))
    freeze_jointly(chain)
    chain.expect_failure(code, signers, freeze("alice", LIFT_FREEZE, second))


@pytest.mark.parametrize("second", [None, "court"])
def test_one_agency_must_wait_30_days_after_the_end_of_any_freeze(
    chain: Chain, second: str | None
) -> None:
    end_ms = chain.until()
    chain.expect_ok("police+court", freeze("alice", end_ms, second))
    allowed_ms = end_ms + 30 * DAY_MS
    again = freeze("alice", allowed_ms + DAY_MS)
    chain.expect_failure("second_agency_missing", "court", again, time_ms=allowed_ms - 1)
    chain.expect_ok("court", again, time_ms=allowed_ms)


def test_one_agency_cannot_shorten_or_lift_a_freeze(chain: Chain) -> None:
    freeze_jointly(chain)
    for until_ms in (LIFT_FREEZE, chain.until()):
        chain.expect_failure("second_agency_missing", "police", freeze("alice", until_ms))


def test_two_agencies_shorten_a_freeze_only_by_lifting_it(chain: Chain) -> None:
    until_ms = chain.until(180)
    shorter = freeze("alice", until_ms - 1, "court")
    for _ in range(2):
        chain.expect_ok("police+court", freeze("alice", until_ms, "court"))
        chain.expect_failure("until_out_of_range", "police+court", shorter)
    chain.expect_ok("police+court", LIFT, shorter)
    chain.expect_ok("alice", pay("bob", 1), time_ms=until_ms)


def test_one_agency_cannot_renew_a_freeze_that_two_agencies_have_lifted(chain: Chain) -> None:
    freeze_jointly(chain)
    chain.expect_ok("police+court", LIFT)
    chain.expect_ok("alice", pay("bob", 1))
    chain.expect_failure("second_agency_missing", "police", freeze("alice", chain.until()))


def test_only_an_existing_freeze_can_be_lifted_and_only_with_zero(chain: Chain) -> None:
    chain.expect_failure("until_out_of_range", "police+court", LIFT)
    freeze_jointly(chain)
    late = freeze("alice", chain.until(-1), "court")
    chain.expect_failure("until_out_of_range", "police+court", late)


def test_one_agency_cannot_cancel_settlements_under_its_own_freeze(chain: Chain) -> None:
    """An earlier joint freeze that has ended gives no such right either."""
    settlement = hide_money(chain)
    freeze_jointly(chain, days=1)
    later_ms = chain.until(40)
    chain.expect_failure("not_party", "police", cancel(settlement), time_ms=later_ms)
    chain.expect_ok("police", freeze("alice", later_ms + DAY_MS), time_ms=later_ms)
    chain.expect_failure("not_party", "police", cancel(settlement), time_ms=later_ms)


def test_one_agency_cannot_shield_a_frozen_debtor_by_repeating_its_own_hold(chain: Chain) -> None:
    freeze_jointly(chain)
    shield = replace(hold("alice", 1_000, chain.until()), second=address("bob"))
    chain.expect_ok("police", shield)
    renewal = cancel(settlement_id(address("police"), shield)), replace(shield, basis="again")
    chain.expect_failure("second_agency_missing", "police", *renewal)


@pytest.mark.parametrize("admin", ["court", "central"])
def test_the_admin_of_an_organisation_with_powers_cannot_be_frozen(
    chain: Chain, admin: str
) -> None:
    chain.expect_failure("admin_lockout", "police", freeze(admin, chain.until()))
    chain.expect_failure("admin_lockout", "police+court", freeze(admin, chain.until(), "court"))
    chain.expect_ok("police", freeze("bank", chain.until()))


def test_freezing_the_successor_does_not_stop_the_validators_from_replacing_an_agencys_admin(
    chain: Chain,
) -> None:
    chain.expect_ok("police", freeze("carol", chain.until()), freeze("bob", chain.until()))
    appoint(chain, "police", "carol", *ENFORCEMENT)
    chain.expect_ok("carol", freeze("police", chain.until()))
    appoint(chain, "thaibank", "bob")  # An office without powers gives no protection.
    chain.expect_failure("account_frozen", "bob", pay("alice", 1))


# --- Holds ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("actor", ["alice", "dave", "alice+dave", "central"])
def test_the_owner_and_the_beneficiary_cannot_lift_an_order(chain: Chain, actor: str) -> None:
    chain.expect_failure("not_party", actor, cancel(place_single_agency_hold(chain)))
    chain.expect_failure("power_missing", f"{actor}+court", cancel(place_hold(chain), "court"))


@pytest.mark.parametrize(("agency", "other"), [("police", "court"), ("court", "police")])
def test_a_joint_hold_is_lifted_only_by_both_of_its_agencies(
    chain: Chain, agency: str, other: str
) -> None:
    order = place_hold(chain)
    appoint(chain, "regulator", "regulator", *ENFORCEMENT)
    for second in (None, agency, other):
        chain.expect_failure("second_agency_missing", agency, cancel(order, second))
    chain.expect_failure("not_party", f"{agency}+regulator", cancel(order, "regulator"))
    chain.expect_ok(f"{agency}+{other}", cancel(order, other))
    assert chain.balance("alice") == 1_000


def test_a_short_hold_that_both_agencies_signed_is_joint_until_it_expires(chain: Chain) -> None:
    order = hold("alice", 100, chain.until())
    chain.expect_ok("police+court", order)
    lift = cancel(settlement_id(address("police"), order))
    chain.expect_failure("second_agency_missing", "police", lift, time_ms=order.until_ms)
    chain.expect_ok("alice", lift, time_ms=order.until_ms + 1)


@pytest.mark.parametrize(("remaining", "former"), [("police", "court"), ("court", "police")])
def test_another_agency_replaces_one_that_has_lost_its_power(
    chain: Chain, remaining: str, former: str
) -> None:
    order = place_hold(chain)
    appoint(chain, former, former)
    for substitute in ("regulator", "bank"):
        appoint(chain, substitute, substitute, *ENFORCEMENT)
    chain.expect_failure("second_agency_missing", remaining, cancel(order))
    chain.expect_failure("power_missing", f"{remaining}+{former}", cancel(order, former))
    chain.expect_failure("not_party", "regulator+bank", cancel(order, "bank"))
    chain.expect_ok(f"regulator+{remaining}", cancel(order, remaining))


def test_lifting_a_joint_hold_takes_two_agencies_even_if_both_have_been_replaced(
    chain: Chain,
) -> None:
    order = place_hold(chain)
    for former, substitute in (("police", "regulator"), ("court", "bank")):
        appoint(chain, former, former)
        appoint(chain, substitute, substitute, *ENFORCEMENT)
    chain.expect_failure("second_agency_missing", "regulator", cancel(order))
    chain.expect_ok("regulator+bank", cancel(order, "bank"))


@pytest.mark.parametrize("agency", ["police", "court"])
def test_either_agency_lifts_a_single_agency_hold_at_its_admin_threshold(
    chain: Chain, agency: str
) -> None:
    order = place_single_agency_hold(chain)
    raise_admin_threshold(chain, agency)
    chain.expect_failure("insufficient_signatures", agency, cancel(order))
    chain.expect_ok(f"{agency}+officer", cancel(order))
    assert chain.balance("alice") == 1_000


@pytest.mark.parametrize("agency", ["police", "court"])
def test_an_order_is_paid_out_only_while_both_agencies_have_their_power(
    chain: Chain, agency: str
) -> None:
    order = place_single_agency_hold(chain)
    appoint(chain, agency, agency)
    chain.expect_failure("power_missing", "court", affirm(order))
    chain.expect_failure("power_missing", agency, cancel(order))
    appoint(chain, agency, agency, *ENFORCEMENT)
    chain.expect_ok("court", affirm(order))


def test_an_order_passes_from_a_replaced_admin_to_its_successor(chain: Chain) -> None:
    order = place_hold(chain)
    appoint(chain, "court", "carol", *ENFORCEMENT)
    for operation in (affirm(order), cancel(order, "police")):
        chain.expect_failure("not_organisation_admin", "court+police", operation)
    chain.expect_ok("carol", affirm(order))


def test_a_third_agency_can_lift_an_order_only_when_both_others_have_lost_their_power(
    chain: Chain,
) -> None:
    order = place_single_agency_hold(chain)
    appoint(chain, "regulator", "regulator", *ENFORCEMENT)
    chain.expect_failure("not_party", "regulator", affirm(order))
    for agency in ("police", "court"):
        chain.expect_failure("not_party", "regulator", cancel(order))
        appoint(chain, agency, agency)
    chain.expect_failure("power_missing", "alice", cancel(order))
    chain.expect_ok("regulator", cancel(order))


def test_orders_ignore_pause_and_policy(chain: Chain) -> None:
    strict = AssetPolicy(holder_authorisation=True, transfer_max=Amount(1), memo_required=True)
    chain.expect_ok("bank", set_asset(policy=strict, is_paused=True))
    chain.expect_ok("court", affirm(place_hold(chain)))
    assert chain.balance("dave") == 100


# --- Exports --------------------------------------------------------------------------------------


def export(chain: Chain) -> Genesis:
    state = [(key, record) for key in chain.state.keys(b"") if (record := chain.state.record(key))]
    time_ms = TimeMs(chain.genesis.time_ms + 1)
    successor = successor_genesis(
        chain.genesis, state, time_ms, chain.genesis.validators, idempotency_entries=()
    )
    return parse_genesis(genesis_json(successor))


def test_an_export_keeps_orders_settlements_and_freezes(chain: Chain) -> None:
    order = place_hold(chain)
    proposal = propose_settlement(chain.until(), leg("alice", "bob", MYR, 9), witnesses=("carol",))
    settlement = chain.propose("alice", proposal)
    freeze_jointly(chain)
    successor = Chain(export(chain))
    assert successor.balance("alice") == 891
    locking = related_ids(successor.store, Topic.account(address("alice")))
    assert set(locking) == {order, settlement}, "the account's page must list the locked amounts"
    successor.expect_failure("account_frozen", "alice", pay("bob", 1))
    successor.expect_ok("police", cancel(settlement))
    successor.expect_failure("second_agency_missing", "police", cancel(order))
    successor.expect_ok("court", affirm(order))
    assert successor.balances(MYR, "alice", "dave") == (900, 100)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"agencies": ()}, "two agencies"),
        ({"is_order": False}, "two agencies"),
        ({"agencies": ("police", "nobody")}, "nobody does not exist"),
        ({"waiting": ()}, "hash of its terms"),
        ({"hold": None}, "hash of its terms"),
        ({"legs": (leg("alice", "bob", MYR, 100),)}, "hash of its terms"),
        ({"witnesses": (address("nobody"),)}, "not registered"),
        ({"legs": (leg("alice", "nobody", MYR, 100),)}, "not registered"),
    ],
)
def test_a_genesis_with_an_inconsistent_order_is_rejected(
    chain: Chain, changes: dict[str, object], reason: str
) -> None:
    key = Settlement.key(place_hold(chain))
    genesis = export(chain)
    records = {**genesis.records, key: replace(genesis.records[key], **changes)}
    with pytest.raises(GenesisError, match=reason):
        validate_genesis(replace(genesis, records=records))


def test_a_genesis_cannot_freeze_the_admin_of_an_organisation_with_powers(chain: Chain) -> None:
    key = Account.key(address("court"))
    frozen = replace(chain.genesis.records[key], frozen_until_ms=chain.until())
    with pytest.raises(GenesisError, match="must not be frozen"):
        validate_genesis(replace(chain.genesis, records={**chain.genesis.records, key: frozen}))


# --- Recovery -------------------------------------------------------------------------------------


def test_a_recovery_gives_the_whole_account_to_the_new_keys(chain: Chain) -> None:
    accounts = map(address, ("alice", "police", "court", "bank"))
    assert chain.send("police+court+bank", RECOVERY).events == (
        AccountRecovered(*accounts, DOCUMENT, ("police", "court"), "bank"),  # type: ignore[call-arg, arg-type]
        KeysChanged(address("alice"), (key_weight("heir"),), 1, 1),
    )
    chain.expect_failure("insufficient_signatures", "alice", pay("bob", 1))
    chain.expect_ok("alice", pay("bob", 1_000), signers=["heir"])


@pytest.mark.parametrize(
    ("signers", "code"),
    [
        ("police+court", "insufficient_signatures"),
        ("police+bank", "second_agency_missing"),
        ("bank+court", "power_missing"),
    ],
)
def test_a_recovery_needs_two_agencies_and_the_sponsor(
    chain: Chain, signers: str, code: str
) -> None:
    chain.expect_failure(code, signers, RECOVERY)


@pytest.mark.parametrize("sponsor", ["police", "court"])
def test_a_recovery_needs_three_distinct_organisations(chain: Chain, sponsor: str) -> None:
    chain.expect_ok(sponsor, register("erin", sponsor))
    chain.expect_failure("second_agency_missing", "police+court", recover("erin", "heir"))


def test_the_sponsor_signs_a_recovery_at_its_admin_threshold(chain: Chain) -> None:
    raise_admin_threshold(chain, "bank")
    chain.expect_failure("insufficient_signatures", "police+court+bank", RECOVERY)
    chain.expect_ok("police+court+bank+officer", RECOVERY)


def test_an_organisations_admin_cannot_be_recovered(chain: Chain) -> None:
    chain.expect_failure("admin_lockout", "police+court+bank", recover("bank", "heir"))


def test_neither_a_recovery_nor_the_sponsor_ends_a_freeze(chain: Chain) -> None:
    freeze_jointly(chain)
    chain.expect_ok("police+court+bank", RECOVERY)
    chain.expect_ok("bank", SetStatus(None, address("alice"), AccountStatus.ACTIVE))
    chain.expect_failure("account_frozen", "alice", pay("bob", 1), signers=["heir"])


def test_a_sponsor_without_a_licence_cannot_consent_to_a_recovery(chain: Chain) -> None:
    chain.expect_ok("central", RevokeLicence(None, "bank", AssetClass.MEMBERSHIP))
    chain.expect_failure("licence_missing", "police+court+bank", RECOVERY)


def test_the_text_and_keys_of_an_order_are_validated(chain: Chain) -> None:
    for operation in (LIFT, RECOVERY):
        with pytest.raises(InvalidText):
            chain.transaction("police", replace(operation, basis="Act\n613"))
    with pytest.raises(InvalidOperation):
        chain.transaction("police", replace(RECOVERY, admin_threshold=2))
