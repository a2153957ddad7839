"""End-to-end scenarios that combine several instruments, and attempts to abuse them.

``Chain.expect_failure`` also checks that each failed transaction leaves the state unchanged.
``tests/unit/property`` runs random operations against an independent model of the rules.
"""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.errors import GenesisError, InvalidOperation
from ledger.genesis import (
    Genesis,
    genesis_json,
    parse_genesis,
    records_by_key,
    successor_genesis,
    validate_genesis,
)
from ledger.instruments.accounts import AdoptAccount, SetKeys, SetStatus
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.assets import AuthoriseHolder, Burn
from ledger.instruments.orders import OrderHold
from ledger.instruments.organisations import RevokeLicence, Sandbox
from ledger.instruments.settlements import Settlement, SettlementOutcome, settlement_id
from ledger.records import (
    AccountStatus,
    Asset,
    AssetClass,
    AssetPolicy,
    EpochRecord,
    ValidatorsRecord,
)
from ledger.registry import RECORDS
from ledger.transaction import Receipt
from ledger.values import DAY_MS, Amount, Digest, StrictDecoder, TimeMs, encode
from node.home.directory import Database
from tests.support.chain import Chain, proven_value
from tests.support.genesis import INVOICES, LAND, MYR, THB, address, key_weight, make_economy
from tests.support.operations import (
    DOCUMENT,
    LOT,
    OTHER_DOCUMENT,
    affirm,
    cancel,
    caveat,
    charge,
    create,
    discharge,
    grant,
    leg,
    mint,
    pay,
    propose_settlement,
    title,
)

SECRET = b"s" * 32
AUTHORISED_HOLDERS_ONLY = AssetPolicy(holder_authorisation=True)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


def test_a_bond_is_issued_under_a_licence_and_sold_against_ringgit(chain: Chain) -> None:
    bond = create("bank/BOND", AssetClass.SECURITY)
    chain.expect_failure("licence_missing", "bank", bond)
    chain.expect_failure(
        "power_missing", "police", grant("bank", AssetClass.SECURITY, chain.until())
    )
    chain.expect_ok("central", grant("bank", AssetClass.SECURITY, chain.until()))
    chain.expect_ok("bank", bond)
    chain.expect_ok("issuer", mint("alice", 10, "bank/BOND"))
    legs = leg("alice", "bob", "bank/BOND", 10), leg("bob", "alice", MYR, 900)
    sale = chain.propose("alice", propose_settlement(chain.until(), *legs))
    chain.expect_failure("insufficient_balance", "alice", pay("carol", 1, "bank/BOND"))
    chain.expect_failure("not_party", "carol", affirm(sale))
    chain.expect_ok("bob", affirm(sale))
    assert (chain.balance("bob", "bank/BOND"), chain.balance("alice")) == (10, 1_900)
    chain.expect_failure("settlement_closed", "bob", affirm(sale))
    key = Settlement.key(sale)
    record = chain.state.record(key)
    assert isinstance(record, Settlement)
    assert record.outcome is SettlementOutcome.DELIVERED
    assert proven_value(chain.state.root, key, chain.state.prove(key)), "the delivery can be proven"


def test_a_licence_ends_at_the_same_transaction_on_every_node(chain: Chain) -> None:
    revoke = RevokeLicence(None, "bank", AssetClass.E_MONEY)
    mints = [chain.transaction("issuer", mint("alice", 1)) for _ in range(2)]
    blocks = [mints[0]], [chain.transaction("central", revoke), mints[1]]
    for node in (chain, Chain(make_economy()), Chain(make_economy())):
        codes = [[receipt.code for receipt in node.execute(*each).receipts] for each in blocks]
        assert codes == [["ok"], ["ok", "licence_missing"]]
    chain.expect_failure("licence_missing", "central", revoke)
    chain.expect_ok("alice", pay("bob", 1))
    until = chain.until()
    chain.expect_ok("central", grant("bank", AssetClass.E_MONEY, until))
    chain.expect_ok("issuer", mint("alice", 1), time_ms=until)
    chain.expect_failure("licence_missing", "issuer", mint("alice", 1), time_ms=until + 1)


def test_currencies_are_exchanged_in_one_settlement_or_with_a_hash_lock(chain: Chain) -> None:
    legs = leg("alice", "dave", MYR, 100), leg("dave", "alice", THB, 750)
    deal = chain.propose("dave", propose_settlement(chain.until(), *legs))
    chain.expect_ok("dave", cancel(deal))
    assert chain.balance("dave", THB) == 1_000, "a giver can cancel until all have affirmed"
    chain.expect_failure("settlement_closed", "alice", affirm(deal))
    lock, until = sha256(SECRET), chain.until()
    mine = chain.propose(
        "alice", propose_settlement(until, leg("alice", "bob", MYR, 100), lock=lock)
    )
    theirs = chain.propose(
        "bob", propose_settlement(until, leg("bob", "alice", THB, 750), lock=lock)
    )
    chain.expect_failure("not_party", "alice", cancel(mine))
    chain.expect_failure("wrong_secret", "bob", affirm(mine, b"x" * 32))
    chain.expect_ok("bob", affirm(mine, SECRET))
    chain.expect_ok("carol", affirm(theirs, SECRET))
    assert (chain.balance("bob"), chain.balance("alice", THB)) == (1_100, 750)


def test_escrow_is_paid_or_returned_by_the_arbiter(chain: Chain) -> None:
    until = chain.until()
    first, second = (
        propose_settlement(until, leg("alice", "bob", MYR, amount), witnesses=("carol",))
        for amount in (100, 200)
    )
    paid, late = (chain.propose("alice", each) for each in (first, second))
    chain.expect_failure("settlement_exists", "alice", first)
    chain.expect_failure("not_party", "alice", cancel(paid))
    chain.expect_failure("not_party", "bob", affirm(paid))
    chain.expect_ok("carol", affirm(paid))
    assert chain.balances(MYR, "alice", "bob") == (700, 1_100)
    chain.expect_failure("settlement_closed", "carol", affirm(late), time_ms=until + 1)
    chain.expect_ok("dave", cancel(late), time_ms=until + 2)
    assert chain.balance("alice") == 900, "any account can cancel after the expiry"


def test_land_is_registered_charged_sold_and_protected_by_a_caveat(chain: Chain) -> None:
    chain.expect_failure("not_issuer", "alice", title(alice=3, carol=1))
    chain.expect_ok("land", title(alice=3, carol=1))
    chain.expect_failure("title_exists", "land", title(alice=1))
    chain.expect_failure("wrong_class", "land", mint("land", 1, LOT))
    chain.expect_failure("owner_missing", "alice", charge("bank", "alice", "carol"))
    chain.expect_ok("alice+carol", charge("bank", "alice", "carol"))
    chain.expect_failure("consent_missing", "alice", pay("bob", 3, LOT))
    chain.expect_ok("alice+bank", pay("bob", 3, LOT))
    chain.expect_failure("consent_missing", "bob", pay("alice", 3, LOT))
    chain.expect_failure("not_issuer", "land", discharge())
    chain.expect_ok("bank", discharge())
    until = chain.until()
    chain.expect_failure("not_issuer", "dave", caveat("dave", until, "bob"))
    chain.expect_ok("land", caveat("dave", until, "bob"))
    chain.expect_failure("consent_missing", "bob+carol", charge("bank", "bob", "carol"))
    chain.expect_ok("carol", pay("alice", 1, LOT))
    legs = leg("bob", "alice", LOT, 3), leg("alice", "bob", MYR, 800)
    sale = chain.propose("bob", propose_settlement(until, *legs))
    chain.expect_failure("consent_missing", "alice", affirm(sale))
    chain.expect_ok("alice", cancel(sale))
    again = propose_settlement(until + DAY_MS, *legs)
    chain.expect_ok("bob", again, time_ms=until + 1)  # the caveat has lapsed
    chain.expect_ok("alice", affirm(settlement_id(address("bob"), again)), time_ms=until + 2)
    assert (chain.balance("alice", LOT), chain.balance("bob")) == (4, 1_800)


def test_a_charged_house_is_sold_with_each_party_signing_separately(chain: Chain) -> None:
    """No transaction has two signers, so the parties need not sign within one validity window."""
    chain.expect_ok("land", title(alice=1))
    chain.expect_ok("alice", charge("bank", "alice"))
    legs = (
        leg("alice", "carol", LOT, 1),
        leg("carol", "issuer", MYR, 600),
        leg("carol", "alice", MYR, 300),
    )
    sale = chain.propose("carol", propose_settlement(chain.until(), *legs, witnesses=("bank",)))
    chain.expect_ok("alice", affirm(sale))
    chain.expect_failure("not_party", "alice", cancel(sale))
    chain.expect_failure("owner_missing", "alice", charge("dave", "alice", document=OTHER_DOCUMENT))
    chain.expect_ok("bank", discharge(), affirm(sale))
    assert (chain.balance("carol", LOT), chain.balance("alice")) == (1, 1_300)
    asset = chain.state.asset(LOT)
    assert asset is not None
    assert asset.encumbrances == ()


def test_a_title_is_not_delivered_with_an_encumbrance_that_the_terms_omit(chain: Chain) -> None:
    """This covers a third party's caveat and a charge that the seller holds."""
    chain.expect_ok("land", title(alice=1))
    legs = leg("alice", "bob", LOT, 1), leg("bob", "alice", MYR, 600)
    sale = chain.propose("alice", propose_settlement(chain.until(), *legs))
    chain.expect_ok("land", caveat("dave", chain.until()))
    chain.expect_failure("consent_missing", "bob", affirm(sale))
    chain.expect_ok("bob", cancel(sale))
    chain.expect_ok("land", discharge(OTHER_DOCUMENT))
    chain.expect_ok("alice", charge("alice", "alice"))
    chain.expect_ok("land", caveat("bob", chain.until()))
    sale = chain.propose("bob", propose_settlement(chain.until(), *legs))
    chain.expect_failure("consent_missing", "alice", affirm(sale))
    chain.expect_ok("alice", discharge(), affirm(sale))
    assert chain.balance("bob", LOT) == 1, "the buyer's own caveat does not block delivery"


def test_two_agencies_can_discharge_a_charge_without_its_holder(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1))
    chain.expect_ok("alice", charge("dave", "alice"))
    chain.expect_failure("second_agency_missing", "police", discharge(second="court"))
    chain.expect_failure("power_missing", "alice+court", discharge(second="court"))
    chain.expect_ok("police+court", discharge(second="court"))
    chain.expect_ok("alice", pay("land", 1, LOT))
    chain.expect_ok("land", Burn(None, LOT, Amount(1)))
    chain.expect_failure("title_exists", "land", title(bob=1))


def test_owners_cannot_block_a_caveat_by_adding_charges(chain: Chain) -> None:
    """Charges may fill only twelve of the sixteen slots."""
    chain.expect_ok("land", title(alice=1))
    charges = [charge("alice", "alice", document=Digest(bytes([n]) * 32)) for n in range(13)]
    for accepted in charges[:12]:
        chain.expect_ok("alice", accepted)
    chain.expect_failure("encumbrance_exists", "alice", charges[12])
    chain.expect_ok("land", caveat("dave", chain.until()))


def test_an_invoice_cannot_be_financed_twice(chain: Chain) -> None:
    chain.expect_ok("issuer", title("INV-77", INVOICES, alice=1))
    chain.expect_failure("title_exists", "issuer", title("INV-77", INVOICES, alice=1))
    name = f"{INVOICES}:INV-77"
    chain.expect_ok("alice", charge("bank", "alice", title=name))
    chain.expect_failure(
        "consent_missing", "alice", charge("thaibank", "alice", title=name, document=OTHER_DOCUMENT)
    )
    record, key = chain.state.asset(name), Asset.key(name)
    assert record is not None
    assert [entry.holder for entry in record.encumbrances] == [address("bank")]
    assert proven_value(chain.state.root, key, chain.state.prove(key)), (
        "one proof shows all charges"
    )


def test_a_sandbox_limits_the_asset_its_supply_and_its_holders(chain: Chain) -> None:
    coin, sandbox = "thaibank/TOK", Sandbox("thaibank/TOK", Amount(500), 2)
    token = create(coin, AssetClass.DEPOSIT, AUTHORISED_HOLDERS_ONLY, "thaibank")
    chain.expect_ok("central", grant("thaibank", AssetClass.DEPOSIT, chain.until(), sandbox))
    chain.expect_failure(
        "sandbox_exceeded", "thaibank", create(coin, AssetClass.DEPOSIT, issuer="thaibank")
    )
    chain.expect_ok("thaibank", token)
    chain.expect_failure("sandbox_exceeded", "thaibank", replace(token, asset="thaibank/TWO"))
    for holder in ("alice", "bob"):
        chain.expect_ok("thaibank", AuthoriseHolder(None, coin, address(holder), True))
    carol = AuthoriseHolder(None, coin, address("carol"), True)
    chain.expect_failure("sandbox_exceeded", "thaibank", carol)
    chain.expect_ok("thaibank", mint("alice", 500, coin))
    chain.expect_failure("sandbox_exceeded", "thaibank", mint("bob", 1, coin))
    chain.expect_ok("alice", pay("bob", 100, coin))
    chain.expect_ok("central", RevokeLicence(None, "thaibank", AssetClass.DEPOSIT))
    chain.expect_failure("licence_missing", "alice", pay("bob", 100, coin))
    chain.expect_ok("alice", pay("thaibank", 400, coin))
    chain.expect_ok("thaibank", Burn(None, coin, Amount(400)))


def order(
    chain: Chain,
    days: int,
    document: Digest = DOCUMENT,
    second: str = "court",
    owner: str = "alice",
) -> OrderHold:
    return OrderHold(
        source=None,
        owner=address(owner),
        asset=MYR,
        amount=Amount(600),
        beneficiary=address("bob"),
        second=address(second),
        document=document,
        basis="Act 593 s. 51",
        until_ms=chain.until(days),
    )


def test_a_hold_order_locks_funds_and_a_second_agency_pays_them_out(chain: Chain) -> None:
    chain.expect_failure("power_missing", "bank", order(chain, 2))
    chain.expect_failure("power_missing", "police+bank", order(chain, 2, second="bank"))
    chain.expect_failure("second_agency_missing", "police", order(chain, 2, second="police"))
    chain.expect_failure("until_out_of_range", "police", order(chain, 4))
    alone = order(chain, 2)
    chain.expect_ok("police", alone)
    name = settlement_id(address("police"), alone)
    chain.expect_failure("insufficient_balance", "alice", pay("carol", 500))
    chain.expect_failure("not_party", "alice", cancel(name))
    chain.expect_failure("not_party", "police", affirm(name))
    chain.expect_ok("police", cancel(name))
    chain.expect_failure("second_agency_missing", "police", order(chain, 2, OTHER_DOCUMENT))
    both = order(chain, 200, OTHER_DOCUMENT)
    chain.expect_ok("police+court", both)
    chain.expect_ok("court", affirm(settlement_id(address("police"), both)))
    assert chain.balances(MYR, "alice", "bob") == (400, 1_600)


def test_an_agency_must_sign_with_its_admin_threshold(chain: Chain) -> None:
    """A key that can only make payments must not confirm orders or discharge titles."""
    chain.expect_ok("land", title(alice=1))
    chain.expect_ok("alice", charge("bob", "alice"))
    chain.expect_ok("court", SetKeys(None, (key_weight("court"), key_weight("judge")), 1, 2))
    hold = order(chain, 2)
    chain.expect_ok("police", hold)
    pay_out = affirm(settlement_id(address("police"), hold))
    chain.expect_failure("insufficient_signatures", "court", pay_out)
    chain.expect_failure("until_out_of_range", "police+court", order(chain, 9, owner="carol"))
    chain.expect_failure("second_agency_missing", "police+court", discharge(second="court"))
    chain.expect_failure("second_agency_missing", "court+police", discharge(second="police"))
    chain.expect_ok("court+judge", pay_out)
    chain.expect_ok("police+court+judge", order(chain, 9, owner="carol"))
    chain.expect_ok("police+court+judge", discharge(second="court"))


def test_a_suspended_account_can_move_to_another_sponsor(chain: Chain) -> None:
    """Without ``adopt_account``, a bank could freeze all of a customer's assets permanently."""
    suspend = SetStatus(None, address("alice"), AccountStatus.SUSPENDED)
    adopt = AdoptAccount(None, "thaibank", address("alice"))
    chain.expect_ok("land", title(alice=1))
    chain.expect_ok("bank", suspend)
    chain.expect_failure("account_suspended", "alice", pay("bob", 1, LOT))
    chain.expect_failure("insufficient_signatures", "thaibank", adopt)
    chain.expect_ok("thaibank+alice", adopt)
    chain.expect_ok("alice", pay("bob", 1, LOT))
    chain.expect_failure("not_organisation_admin", "bank", suspend)
    chain.expect_failure("admin_lockout", "thaibank+bank", replace(adopt, account=address("bank")))


def test_an_anchor_prevents_paying_an_invoice_twice(chain: Chain) -> None:
    """References are per account, so bob's anchor does not block alice's."""
    once = AnchorRecord(None, "INV/2026/0077", DOCUMENT)
    chain.expect_ok("bob", once)
    chain.expect_ok("alice", once, pay("bob", 100))
    chain.expect_failure("anchor_exists", "alice", once, pay("bob", 100))


# --- Attempts at abuse ----------------------------------------------------------------------------


def test_a_settlement_cannot_bypass_an_assets_policy(chain: Chain) -> None:
    for coin, policy, code in (
        ("bank/LIM", AssetPolicy(transfer_max=Amount(100)), "transfer_limit_exceeded"),
        ("bank/MEM", AssetPolicy(memo_required=True), "memo_required"),
    ):
        chain.expect_ok("bank", create(coin, AssetClass.E_MONEY, policy))
        chain.expect_ok("issuer", mint("alice", 900, coin))
        chain.expect_failure(code, "alice", pay("bob", 101, coin))
        escrow = propose_settlement(
            chain.until(), leg("alice", "bob", coin, 101), witnesses=("carol",)
        )
        chain.expect_failure(code, "alice", escrow)
        chain.expect_ok("alice", pay("bob", 100, coin), memo="invoice 1")


def test_the_legs_of_a_settlement_are_not_netted(chain: Chain) -> None:
    """A party must hold an amount that it passes on, even if another leg would pay it."""
    legs = leg("alice", "dave", MYR, 100), leg("dave", "bob", MYR, 100)
    chained = chain.propose("alice", propose_settlement(chain.until(), *legs))
    chain.expect_failure("insufficient_balance", "dave", affirm(chained))


def test_contradictory_operations_are_rejected_when_they_are_signed(chain: Chain) -> None:
    until = chain.until()
    for sender, operation in (
        ("police", grant("bank", AssetClass.ENFORCEMENT, until)),
        ("central", grant("bank", AssetClass.LAND, until, Sandbox(LAND, Amount(1), 1))),
        ("bank", create("bank/M", AssetClass.MEMBERSHIP)),
        ("land", create("land/X", AssetClass.LAND, AUTHORISED_HOLDERS_ONLY)),
        ("police", order(chain, 2, second="alice")),
        ("alice", propose_settlement(until, leg("alice", "alice", MYR, 1))),
        ("alice", propose_settlement(until, leg("alice", "bob", LOT, 1), lock=DOCUMENT)),
    ):
        with pytest.raises(InvalidOperation):
            chain.send(sender, operation)


def test_a_regulator_cannot_change_another_regulators_licence(chain: Chain) -> None:
    granted, revoke = (
        grant("bank", AssetClass.SECURITY, chain.until()),
        RevokeLicence(None, "bank", AssetClass.SECURITY),
    )
    chain.expect_ok("central", granted)
    chain.expect_failure("foreign_licence", "regulator", granted)
    chain.expect_failure("foreign_licence", "regulator", revoke)
    chain.expect_ok("central", revoke)
    chain.expect_ok("regulator", granted)


@pytest.mark.parametrize("amount", [1, 100, 101, 1_000, 1_001])
@pytest.mark.parametrize("to", ["bob", "issuer", "nobody"])
def test_a_transfer_and_a_single_leg_settlement_have_the_same_result(amount: int, to: str) -> None:
    """``Transfer.apply`` is an optimized copy of ``debit`` and ``credit``, so both must agree."""
    genesis = make_economy()
    myr = genesis.records[Asset.key(MYR)]
    assert isinstance(myr, Asset)
    limited = records_by_key(
        replace(myr, policy=AssetPolicy(holder_authorisation=amount == 1, transfer_max=Amount(100)))
    )
    results = []
    for is_transfer in (True, False):
        chain = Chain(replace(genesis, records={**genesis.records, **limited}))
        settled = propose_settlement(chain.until(), leg("alice", to, MYR, amount))
        code = chain.send("alice", pay(to, amount) if is_transfer else settled).code
        results.append((code, chain.balances(MYR, "alice", "bob")))
    assert results[0] == results[1]


def test_open_settlements_do_not_add_reads_to_later_blocks(chain: Chain) -> None:
    """A block reads only the records that its transactions refer to."""
    chain.expect_ok("land", title(alice=100))
    reads = []
    for count in (1, 99):
        sale = propose_settlement(chain.until(), leg("alice", "bob", LOT, 1), witnesses=("carol",))
        chain.expect_ok("alice", *(replace(sale, salt=number) for number in range(count)))
        chain.state = Database(chain.store, chain.chain_id, cache_bytes=0).state
        look_up = chain.store.cursor().at_or_before
        with patch.object(chain.store, "at_or_before", wraps=look_up) as read:
            step = chain.apply(chain.next_block([chain.wire("carol", pay("bob", 1))]))
        chain.save(step)
        reads.append(read.call_args_list)
    assert reads[0] == reads[-1] != []


def test_a_transaction_with_too_many_events_fails(chain: Chain) -> None:
    """A title with sixteen owners emits seventeen events, so 59 titles would emit 1,003."""
    owners = title(alice=1).owners * 16
    titles = [replace(title(f"LOT-{n}"), owners=owners) for n in range(59)]
    receipt = chain.send("land", *titles)
    assert (receipt.code, receipt.operation_index) == ("too_many_events", 58)
    single = [AnchorRecord(None, f"DOC-{n}", DOCUMENT) for n in range(15)]
    assert chain.send("land", *titles[:58], *single).code == "too_many_events"
    receipt = chain.send("land", *titles[:58], *single[:14])
    assert receipt.code == "ok"
    assert StrictDecoder(Receipt, 2**19).decode(encode(receipt)) == receipt


# --- Successor networks ---------------------------------------------------------------------------


def make_used_chain() -> tuple[Chain, Digest]:
    """Return a chain with records of most types, and the id of an open settlement."""
    chain = Chain(make_economy())
    chain.expect_ok("land", title(alice=3))
    chain.expect_ok("alice", charge("bank", "alice"))
    chain.expect_ok("central", RevokeLicence(None, "thaibank", AssetClass.E_MONEY))
    chain.expect_ok("alice", AnchorRecord(None, "invoice-1", DOCUMENT))
    chain.expect_ok("alice", SetKeys(None, (key_weight("alice"), key_weight("her phone")), 1, 2))
    hold = address("carol"), MYR, Amount(5), address("land"), address("court"), DOCUMENT, ""
    chain.expect_ok("police", OrderHold(None, *hold, chain.until()))
    legs = leg("alice", "bob", MYR, 300), leg("bob", "alice", THB, 9)
    return chain, chain.propose("alice", propose_settlement(chain.until(), *legs))


def successor_of(chain: Chain) -> Genesis:
    """Return the successor genesis of a chain's current state."""
    state = [(key, record) for key in chain.state.keys(b"") if (record := chain.state.record(key))]
    time_ms = TimeMs(chain.next_time_ms - 1)
    return successor_genesis(
        chain.genesis, state, time_ms, chain.genesis.validators[:1], idempotency_entries=()
    )


def test_a_successor_network_keeps_all_ownership() -> None:
    former, settlement = make_used_chain()
    genesis = successor_of(former)
    assert genesis == successor_of(former) == parse_genesis(genesis_json(genesis))
    chain = Chain(genesis)
    assert [member.name for member in chain.state.validators.members] == ["regulator-1"]
    assert former.balances(MYR, "alice", "carol") == (700, 995)
    assert chain.balances(MYR, "alice", "carol") == (700, 995), "locked amounts stay locked"
    keys = {*former.state.keys(b""), *chain.state.keys(b"")}
    changed = {RECORDS[key[0]] for key in keys if chain.state.get(key) != former.state.get(key)}
    assert changed == {ValidatorsRecord, EpochRecord}
    chain.expect_ok("bob", affirm(settlement))
    chain.expect_failure("consent_missing", "alice", pay("bob", 1, LOT))
    assert chain.chain_id != former.chain_id, "old signatures cannot be replayed"


def test_a_genesis_cannot_have_a_hash_lock_that_is_still_waiting() -> None:
    """Its secret would leave an open settlement that no longer matches its id or exports."""
    chain = Chain(make_economy())
    swap = propose_settlement(chain.until(), leg("alice", "bob", MYR, 1), lock=sha256(b"s" * 32))
    key = Settlement.key(chain.propose("alice", swap))
    genesis = successor_of(chain)
    waiting = replace(chain.state.record(key), waiting=(address("carol"),))
    with pytest.raises(GenesisError, match="hash lock must not be waiting"):
        validate_genesis(replace(genesis, records={**genesis.records, key: waiting}))


def test_a_payment_request_must_name_an_existing_asset(chain: Chain) -> None:
    """Otherwise any text could reach an event and the index."""
    request = propose_settlement(chain.until(), leg("bob", "alice", "x" * 110, 1))
    chain.expect_failure("asset_unknown", "alice", request)
