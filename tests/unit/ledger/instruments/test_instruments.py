"""The cases of the mission, each from beginning to end, and what somebody will try.

Every refusal in them leaves the state as it was (``Chain.no``). ``tests/property`` plays all
operations at random beside rules that were written separately.
"""

from __future__ import annotations

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.errors import InvalidOperation
from ledger.genesis import Genesis, genesis_json, parse_genesis, records_by_key, successor_genesis
from ledger.instruments.accounts import AdoptAccount, SetKeys, SetStatus
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.assets import AuthoriseHolder, Burn
from ledger.instruments.orders import OrderHold
from ledger.instruments.organisations import RevokeLicence, Sandbox
from ledger.instruments.settlements import Settlement, SettlementOutcome, settlement_id
from ledger.records import AccountStatus, Asset, AssetPolicy, EpochRecord, Holding, ValidatorsRecord
from ledger.registry import RECORDS
from ledger.transaction import Receipt
from ledger.values import DAY_MS, Amount, Digest, StrictDecoder, TimeMs, encode
from tests.world.chain import Chain, proven
from tests.world.genesis import INVOICES, LAND, MYR, THB, C, address, country, key_weight
from tests.world.operations import (
    DOCUMENT,
    LOT,
    OTHER,
    affirm,
    cancel,
    caveat,
    charge,
    create,
    free,
    grant,
    leg,
    mint,
    pay,
    terms,
    title,
)

SECRET = b"s" * 32
HELD_BY_FEW = AssetPolicy(True, None, None, False)


@pytest.fixture
def world() -> Chain:
    return Chain(country())


def test_a_bond_is_issued_under_a_licence_and_sold_against_ringgit(world: Chain) -> None:
    bond = create("bank/BOND", C.SECURITY)
    world.no("licence_missing", "bank", bond)
    world.no("power_missing", "police", grant("bank", C.SECURITY, world.until()))
    world.ok("central", grant("bank", C.SECURITY, world.until()))
    world.ok("bank", bond)
    world.ok("issuer", mint("alice", 10, "bank/BOND"))
    legs = leg("alice", "bob", "bank/BOND", 10), leg("bob", "alice", MYR, 900)
    sale = world.proposed("alice", terms(world.until(), *legs))
    world.no("insufficient_balance", "alice", pay("carol", 1, "bank/BOND"))
    world.no("not_party", "carol", affirm(sale))
    world.ok("bob", affirm(sale))
    assert (world.balance("bob", "bank/BOND"), world.balance("alice")) == (10, 1_900)
    world.no("settlement_closed", "bob", affirm(sale))
    key = Settlement.key(sale)
    record = world.state.record(key)
    assert isinstance(record, Settlement)
    assert record.outcome is SettlementOutcome.DELIVERED
    assert proven(world.state.root, key, world.state.prove(key)), "that these terms were delivered"


def test_a_licence_ends_at_a_height_on_every_node_and_in_replay(world: Chain) -> None:
    revoke = RevokeLicence(None, "bank", C.E_MONEY)
    mints = [world.transaction("issuer", mint("alice", 1)) for _ in range(2)]
    blocks = [mints[0]], [world.transaction("central", revoke), mints[1]]
    for node in (world, Chain(country()), Chain(country())):
        codes = [[receipt.code for receipt in node.execute(*each).receipts] for each in blocks]
        assert codes == [["ok"], ["ok", "licence_missing"]]
    world.no("licence_missing", "central", revoke)
    world.ok("alice", pay("bob", 1))
    until = world.until()
    world.ok("central", grant("bank", C.E_MONEY, until))
    world.ok("issuer", mint("alice", 1), time_ms=until)
    world.no("licence_missing", "issuer", mint("alice", 1), time_ms=until + 1)


def test_ringgit_against_baht_in_one_settlement_or_on_two_ledgers(world: Chain) -> None:
    legs = leg("alice", "dave", MYR, 100), leg("dave", "alice", THB, 750)
    deal = world.proposed("dave", terms(world.until(), *legs))
    world.ok("dave", cancel(deal))
    assert world.balance("dave", THB) == 1_000, "nobody is bound before everybody is"
    world.no("settlement_closed", "alice", affirm(deal))
    lock, until = sha256(SECRET), world.until()
    mine = world.proposed("alice", terms(until, leg("alice", "bob", MYR, 100), lock=lock))
    theirs = world.proposed("bob", terms(until, leg("bob", "alice", THB, 750), lock=lock))
    world.no("not_party", "alice", cancel(mine))
    world.no("wrong_secret", "bob", affirm(mine, b"x" * 32))
    world.ok("bob", affirm(mine, SECRET))
    world.ok("carol", affirm(theirs, SECRET))
    assert (world.balance("bob"), world.balance("alice", THB)) == (1_100, 750)
    half = world.proposed("alice", terms(until, *legs, lock=lock))
    world.no("wrong_secret", "carol", affirm(half, SECRET))  # dave has yet to affirm


def test_escrow_is_paid_or_returned_by_the_arbiter(world: Chain) -> None:
    until = world.until()
    first, second = (
        terms(until, leg("alice", "bob", MYR, amount), witnesses=("carol",))
        for amount in (100, 200)
    )
    paid, late = (world.proposed("alice", each) for each in (first, second))
    world.no("settlement_exists", "alice", first)
    world.no("not_party", "alice", cancel(paid))
    world.no("not_party", "bob", affirm(paid))
    world.ok("carol", affirm(paid))
    assert world.balances(MYR, "alice", "bob") == (700, 1_100)
    world.no("settlement_closed", "carol", affirm(late), time_ms=until + 1)
    world.ok("dave", cancel(late), time_ms=until + 2)
    assert world.balance("alice") == 900, "after its end anybody returns it"


def test_land_is_registered_charged_sold_and_protected_by_a_caveat(world: Chain) -> None:
    world.no("not_issuer", "alice", title(alice=3, carol=1))
    world.ok("land", title(alice=3, carol=1))
    world.no("title_exists", "land", title(alice=1))
    world.no("wrong_class", "land", mint("land", 1, LOT))
    world.no("owner_missing", "alice", charge("bank", "alice", "carol"))
    world.ok("alice+carol", charge("bank", "alice", "carol"))
    world.no("consent_missing", "alice", pay("bob", 3, LOT))
    world.ok("alice+bank", pay("bob", 3, LOT))
    world.no("consent_missing", "bob", pay("alice", 3, LOT))
    world.no("not_issuer", "land", free())
    world.ok("bank", free())
    until = world.until()
    world.no("not_issuer", "dave", caveat("dave", until, "bob"))
    world.ok("land", caveat("dave", until, "bob"))
    world.no("consent_missing", "bob+carol", charge("bank", "bob", "carol"))
    world.ok("carol", pay("alice", 1, LOT))
    legs = leg("bob", "alice", LOT, 3), leg("alice", "bob", MYR, 800)
    sale = world.proposed("bob", terms(until, *legs))
    world.no("consent_missing", "alice", affirm(sale))
    world.ok("alice", cancel(sale))
    again = terms(until + DAY_MS, *legs)
    world.ok("bob", again, time_ms=until + 1)  # the caveat has lapsed
    world.ok("alice", affirm(settlement_id(address("bob"), again)), time_ms=until + 2)
    assert (world.balance("alice", LOT), world.balance("bob")) == (4, 1_800)


def test_a_charged_house_is_sold_and_the_bank_paid_each_signing_alone(world: Chain) -> None:
    """No transaction carries two signatures: the ten minutes of its validity do not matter."""
    world.ok("land", title(alice=1))
    world.ok("alice", charge("bank", "alice"))
    legs = (
        leg("alice", "carol", LOT, 1),
        leg("carol", "issuer", MYR, 600),
        leg("carol", "alice", MYR, 300),
    )
    sale = world.proposed("carol", terms(world.until(), *legs, witnesses=("bank",)))
    world.ok("alice", affirm(sale))
    world.no("not_party", "alice", cancel(sale))
    world.no("owner_missing", "alice", charge("dave", "alice", document=OTHER))
    world.ok("bank", free(), affirm(sale))
    assert (world.balance("carol", LOT), world.balance("alice")) == (1, 1_300)
    asset = world.state.asset(LOT)
    assert asset is not None
    assert asset.encumbrances == ()


def test_a_buyer_never_gets_a_title_bound_behind_his_back(world: Chain) -> None:
    """Neither by a caveat of others, nor by a charge that the seller keeps for himself."""
    world.ok("land", title(alice=1))
    legs = leg("alice", "bob", LOT, 1), leg("bob", "alice", MYR, 600)
    sale = world.proposed("alice", terms(world.until(), *legs))
    world.ok("land", caveat("dave", world.until()))
    world.no("consent_missing", "bob", affirm(sale))
    world.ok("bob", cancel(sale))
    world.ok("land", free(OTHER))
    world.ok("alice", charge("alice", "alice"))
    world.ok("land", caveat("bob", world.until()))
    sale = world.proposed("bob", terms(world.until(), *legs))
    world.no("consent_missing", "alice", affirm(sale))
    world.ok("alice", free(), affirm(sale))
    assert world.balance("bob", LOT) == 1, "the buyer's own caveat does not stop him"


def test_two_agencies_free_a_title_whose_creditor_is_gone(world: Chain) -> None:
    world.ok("land", title(alice=1))
    world.ok("alice", charge("dave", "alice"))
    world.no("second_agency_missing", "police", free(second="court"))
    world.no("power_missing", "alice+court", free(second="court"))
    world.ok("police+court", free(second="court"))
    world.ok("alice", pay("land", 1, LOT))
    world.ok("land", Burn(None, LOT, Amount(1)))
    world.no("title_exists", "land", title(bob=1))


def test_owners_cannot_keep_a_caveat_out_with_friendly_charges(world: Chain) -> None:
    """Charges take twelve of sixteen places."""
    world.ok("land", title(alice=1))
    charges = [charge("alice", "alice", document=Digest(bytes([n]) * 32)) for n in range(13)]
    world.ok("alice", *charges[:12])
    world.no("encumbrance_exists", "alice", charges[12])
    world.ok("land", caveat("dave", world.until()))


def test_an_invoice_is_financed_once(world: Chain) -> None:
    world.ok("issuer", title("INV-77", INVOICES, alice=1))
    world.no("title_exists", "issuer", title("INV-77", INVOICES, alice=1))
    name = f"{INVOICES}:INV-77"
    world.ok("alice", charge("bank", "alice", title=name))
    world.no("consent_missing", "alice", charge("thaibank", "alice", title=name, document=OTHER))
    record, key = world.state.asset(name), Asset.key(name)
    assert record is not None
    assert [entry.holder for entry in record.encumbrances] == [address("bank")]
    assert proven(world.state.root, key, world.state.prove(key)), "one proof shows all charges"


def test_e_money_in_a_sandbox(world: Chain) -> None:
    coin, sandbox = "thaibank/TOK", Sandbox("thaibank/TOK", Amount(500), 2)
    token = create(coin, C.DEPOSIT, HELD_BY_FEW, "thaibank")
    world.ok("central", grant("thaibank", C.DEPOSIT, world.until(), sandbox))
    world.no("sandbox_exceeded", "thaibank", create(coin, C.DEPOSIT, issuer="thaibank"))
    world.ok("thaibank", token)
    world.no("sandbox_exceeded", "thaibank", replace(token, asset="thaibank/TWO"))
    for holder in ("alice", "bob"):
        world.ok("thaibank", AuthoriseHolder(None, coin, address(holder), True))
    carol = AuthoriseHolder(None, coin, address("carol"), True)
    world.no("sandbox_exceeded", "thaibank", carol)
    world.ok("thaibank", mint("alice", 500, coin))
    world.no("sandbox_exceeded", "thaibank", mint("bob", 1, coin))
    world.ok("alice", pay("bob", 100, coin))
    world.ok("central", RevokeLicence(None, "thaibank", C.DEPOSIT))
    world.no("licence_missing", "alice", pay("bob", 100, coin))
    world.ok("alice", pay("thaibank", 400, coin))
    world.ok("thaibank", Burn(None, coin, Amount(400)))


def test_a_sandbox_bounds_its_asset_also_after_the_issuer_changed_its_sponsor(world: Chain) -> None:
    """The new sponsor's licence was asked: another one, or none at all."""
    coin, until = "bank/TOK", world.until()
    world.ok("central", grant("bank", C.SECURITY, until, Sandbox(coin, Amount(500), 1)))
    world.ok("bank", create(coin, C.SECURITY, HELD_BY_FEW))
    world.ok("thaibank+issuer", AdoptAccount(None, "thaibank", address("issuer")))
    world.ok("issuer", AuthoriseHolder(None, coin, address("alice"), True))
    world.no("sandbox_exceeded", "issuer", AuthoriseHolder(None, coin, address("bob"), True))
    world.ok("central", grant("thaibank", C.SECURITY, until))
    world.no("sandbox_exceeded", "issuer", mint("alice", 501, coin))
    world.ok("issuer", mint("alice", 500, coin))


def order(
    world: Chain,
    days: int,
    document: Digest = DOCUMENT,
    second: str = "court",
    owner: str = "alice",
) -> OrderHold:
    what = address(owner), MYR, Amount(600), address("bob"), address(second)
    return OrderHold(None, *what, document, "Act 593 s. 51", world.until(days))


def test_a_court_order_freezes_and_a_second_agency_pays_out(world: Chain) -> None:
    world.no("power_missing", "bank", order(world, 2))
    world.no("power_missing", "police+bank", order(world, 2, second="bank"))
    world.no("second_agency_missing", "police", order(world, 2, second="police"))
    world.no("until_out_of_range", "police", order(world, 4))
    alone = order(world, 2)
    world.ok("police", alone)
    name = settlement_id(address("police"), alone)
    world.no("insufficient_balance", "alice", pay("carol", 500))
    world.no("not_party", "alice", cancel(name))
    world.no("not_party", "police", affirm(name))
    world.ok("police", cancel(name))
    world.no("second_agency_missing", "police", order(world, 2, OTHER))
    both = order(world, 200, OTHER)
    world.ok("police+court", both)
    world.ok("court", affirm(settlement_id(address("police"), both)))
    assert world.balances(MYR, "alice", "bob") == (400, 1_600)


def test_an_agency_acts_at_its_admin_threshold(world: Chain) -> None:
    """One clerk, who may only pay for the court, could confirm orders and take charges off."""
    world.ok("land", title(alice=1))
    world.ok("alice", charge("bob", "alice"))
    world.ok("court", SetKeys(None, (key_weight("court"), key_weight("judge")), 1, 2))
    hold = order(world, 2)
    world.ok("police", hold)
    pay_out = affirm(settlement_id(address("police"), hold))
    world.no("insufficient_signatures", "court", pay_out)
    world.no("until_out_of_range", "police+court", order(world, 9, owner="carol"))
    world.no("second_agency_missing", "police+court", free(second="court"))
    world.no("second_agency_missing", "court+police", free(second="police"))
    world.ok("court+judge", pay_out)
    world.ok("police+court+judge", order(world, 9, owner="carol"))
    world.ok("police+court+judge", free(second="court"))


def test_a_sponsor_cannot_keep_what_its_customer_has(world: Chain) -> None:
    """Without ``adopt_account`` a bank alone could freeze land and baht for ever."""
    suspend = SetStatus(None, address("alice"), AccountStatus.SUSPENDED)
    adopt = AdoptAccount(None, "thaibank", address("alice"))
    world.ok("land", title(alice=1))
    world.ok("bank", suspend)
    world.no("account_suspended", "alice", pay("bob", 1, LOT))
    world.no("insufficient_signatures", "thaibank", adopt)
    world.ok("thaibank+alice", adopt)
    world.ok("alice", pay("bob", 1, LOT))
    world.no("not_organisation_admin", "bank", suspend)
    world.no("admin_lockout", "thaibank+bank", replace(adopt, account=address("bank")))


def test_a_log_is_anchored_and_an_invoice_paid_once(world: Chain) -> None:
    """Once for each account: nobody else uses its references up."""
    once = AnchorRecord(None, "INV/2026/0077", DOCUMENT)
    world.ok("bob", once)
    world.ok("alice", once, pay("bob", 100))
    world.no("anchor_exists", "alice", once, pay("bob", 100))


# --- What somebody will try -----------------------------------------------------------------------


def test_a_settlement_is_no_way_round_an_assets_policy(world: Chain) -> None:
    """A hold that moved value by itself did evade limits and memo."""
    for coin, policy, code in (
        ("bank/LIM", AssetPolicy(False, Amount(100), None, False), "transfer_limit_exceeded"),
        ("bank/MEM", AssetPolicy(False, None, None, True), "memo_required"),
    ):
        world.ok("bank", create(coin, C.E_MONEY, policy))
        world.ok("issuer", mint("alice", 900, coin))
        world.no(code, "alice", pay("bob", 101, coin))
        escrow = terms(world.until(), leg("alice", "bob", coin, 101), witnesses=("carol",))
        world.no(code, "alice", escrow)
        world.ok("alice", pay("bob", 100, coin), memo="invoice 1")


def test_each_party_needs_what_it_gives_before_it_receives(world: Chain) -> None:
    """There is no netting: who passes something on puts the net amounts into the terms."""
    legs = leg("alice", "dave", MYR, 100), leg("dave", "bob", MYR, 100)
    chained = world.proposed("alice", terms(world.until(), *legs))
    world.no("insufficient_balance", "dave", affirm(chained))


def test_what_no_state_could_allow_is_refused_before_it_is_sent(world: Chain) -> None:
    """An agency would make itself a second one, and an owner would confirm its own order."""
    until = world.until()
    for who, operation in (
        ("police", grant("bank", C.ENFORCEMENT, until)),
        ("central", grant("bank", C.LAND, until, Sandbox(LAND, Amount(1), 1))),
        ("bank", create("bank/M", C.MEMBERSHIP)),
        ("land", create("land/X", C.LAND, HELD_BY_FEW)),
        ("police", order(world, 2, second="alice")),
        ("alice", terms(until, leg("alice", "alice", MYR, 1))),
        ("alice", terms(until, leg("alice", "bob", LOT, 1), lock=DOCUMENT)),
    ):
        with pytest.raises(InvalidOperation):
            world.send(who, operation)


def test_a_regulator_does_not_touch_the_licence_of_another(world: Chain) -> None:
    granted, revoke = (
        grant("bank", C.SECURITY, world.until()),
        RevokeLicence(None, "bank", C.SECURITY),
    )
    world.ok("central", granted)
    world.no("foreign_licence", "regulator", granted)
    world.no("foreign_licence", "regulator", revoke)
    world.ok("central", revoke)
    world.ok("regulator", granted)


@pytest.mark.parametrize("amount", [1, 100, 101, 1_000, 1_001])
@pytest.mark.parametrize("to", ["bob", "issuer", "nobody"])
def test_a_transfer_and_a_settlement_of_one_leg_agree(amount: int, to: str) -> None:
    """``transfer`` is ``spend`` and ``credit`` written out: the same code, the same balances."""
    genesis = country()
    myr = genesis.records[Asset.key(MYR)]
    assert isinstance(myr, Asset)
    limited = records_by_key(
        replace(myr, policy=AssetPolicy(amount == 1, Amount(100), None, False))
    )
    results = []
    for is_transfer in (True, False):
        world = Chain(replace(genesis, records={**genesis.records, **limited}))
        settled = terms(world.until(), leg("alice", to, MYR, amount))
        code = world.send("alice", pay(to, amount) if is_transfer else settled).code
        results.append((code, world.balances(MYR, "alice", "bob")))
    assert results[0] == results[1]


def test_what_waits_costs_the_next_block_nothing(world: Chain) -> None:
    """However many titles are charged and settlements open: a block reads what it names."""
    world.ok("land", title(alice=100))
    reads = []
    for count in (1, 99):
        sale = terms(world.until(), leg("alice", "bob", LOT, 1), witnesses=("carol",))
        world.ok("alice", *(replace(sale, salt=number) for number in range(count)))
        world.restart()  # with an empty cache
        with patch.object(world.store, "get", wraps=world.store.get) as read:
            step = world.apply(world.next_block([world.wire("carol", pay("bob", 1))]))
        world.save(step)
        reads.append(read.call_args_list)
    assert reads[0] == reads[-1] != []


def test_a_transaction_has_no_more_events_than_a_receipt_holds(world: Chain) -> None:
    """Each title of sixteen owners is seventeen events: 59 titles would be 1,003."""
    owners = title(alice=1).owners * 16
    titles = [replace(title(f"LOT-{n}"), owners=owners) for n in range(59)]
    receipt = world.send("land", *titles)
    assert (receipt.code, receipt.operation_index) == ("too_many_events", 58)
    single = [AnchorRecord(None, f"DOC-{n}", DOCUMENT) for n in range(15)]
    assert world.send("land", *titles[:58], *single).code == "too_many_events"
    receipt = world.send("land", *titles[:58], *single[:14])
    assert receipt.code == "ok"
    assert StrictDecoder(Receipt, 2**19).decode(encode(receipt)) == receipt


# --- A network that lost its validators begins anew with all that was owned -----------------------


def economy() -> tuple[Chain, Digest]:
    """Return a chain on which most kinds of record are used, and an open settlement."""
    world = Chain(country())
    world.ok("land", title(alice=3))
    world.ok("alice", charge("bank", "alice"))
    world.ok("central", RevokeLicence(None, "thaibank", C.E_MONEY))
    world.ok("alice", AnchorRecord(None, "invoice-1", DOCUMENT))
    world.ok("alice", SetKeys(None, (key_weight("alice"), key_weight("her phone")), 1, 2))
    hold = address("carol"), MYR, Amount(5), address("land"), address("court"), DOCUMENT, ""
    world.ok("police", OrderHold(None, *hold, world.until()))
    legs = leg("alice", "bob", MYR, 300), leg("bob", "alice", THB, 9)
    return world, world.proposed("alice", terms(world.until(), *legs))


def left_by(world: Chain) -> Genesis:
    """Return the genesis of its successor, as another node with the same files makes it."""
    state = [(key, record) for key in world.state.keys(b"") if (record := world.state.record(key))]
    time_ms = TimeMs(world.next_time_ms - 1)
    return successor_genesis(world.genesis, state, time_ms, world.genesis.validators[:1])


def test_everything_that_was_owned_is_there_in_the_next_network() -> None:
    former, settlement = economy()
    genesis = left_by(former)
    assert genesis == left_by(former) == parse_genesis(genesis_json(genesis))
    world = Chain(genesis)
    assert [member.name for member in world.state.validators.members] == ["regulator-1"]
    assert former.balances(MYR, "alice", "carol") == (700, 995)
    assert world.balances(MYR, "alice", "carol") == (1_000, 1_000), "what waited is given back"
    keys = {*former.state.keys(b""), *world.state.keys(b"")}
    changed = {RECORDS[key[0]] for key in keys if world.state.get(key) != former.state.get(key)}
    assert changed == {Holding, Settlement, ValidatorsRecord, EpochRecord}
    world.no("settlement_closed", "bob", affirm(settlement))
    world.no("consent_missing", "alice", pay("bob", 1, LOT))
    assert world.chain_id != former.chain_id, "nothing that was signed there holds here"


def test_a_request_to_pay_names_an_asset_that_exists(world: Chain) -> None:
    """Any text got into an event, and one too long for the index stopped every node for good."""
    request = terms(world.until(), leg("bob", "alice", "€" * 110, 1))
    world.no("asset_unknown", "alice", request)
