"""Cases for transactions with several operations: the state that each reads, and atomicity."""

from typing import Any

from msgspec.structs import replace

from ledger.instruments.accounts import AdoptAccount, SetKeys, SetStatus
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.organisations import RevokeLicence
from ledger.instruments.settlements import settlement_id
from ledger.records import AccountStatus, AssetClass
from tests.support import operations as make
from tests.support.genesis import MYR, THB, address, key_weight, make_account
from tests.support.operations import DOCUMENT
from tools.generate.chains.script import Script
from tools.generate.chains.weighted import by, weighted_economy

UNSIGNED = "insufficient_signatures"


def _adopt(name: str, organisation: str) -> AdoptAccount:
    return AdoptAccount(address(organisation), organisation, address(name))


def _rotate(name: str) -> SetKeys:
    return SetKeys(address(name), (key_weight(f"{name} 2"),), 1, 1)


def _actors_are_read_before(script: Script) -> None:
    script.section = "3.3"
    check = script.check
    until_ms = script.chain.until()
    pay = by("carol", make.pay("bob", 1))
    suspend = SetStatus(None, address("carol"), AccountStatus.SUSPENDED)
    reactivate = SetStatus(None, address("carol"), AccountStatus.ACTIVE)
    anchor = by("erin", AnchorRecord(None, "inv-1", DOCUMENT))
    mint = by("issuer", make.mint("bob", 1))

    case = "an account cannot act in the transaction that registers it"
    check(case, "account_unknown", "bank+erin", make.register("erin"), anchor)
    check("a source acts after its suspension", "ok", "bank+carol", suspend, pay)
    case = "a source cannot act after its reactivation"
    check(case, "account_suspended", "bank+carol", reactivate, pay)
    script.prepare("bank", reactivate)
    case = "keys from a recovery do not authorize a later operation"
    check(case, UNSIGNED, "police+court+bank+heir", make.recover("carol", "heir"), pay)
    check("replaced keys authorize a later operation", "ok", "carol", _rotate("carol"), pay)
    check("replaced keys do not authorize the next transaction", UNSIGNED, "carol", pay)
    case = "a source acts after its freeze"
    check(case, "ok", "police+carol 2", make.freeze("carol", until_ms), pay)
    case = "an issuer mints after it leaves the organisation"
    check(case, "ok", "thaibank+issuer", _adopt("issuer", "thaibank"), mint)
    case = "an issuer cannot mint after it returns to the organisation"
    check(case, "foreign_issuer", "bank+issuer", _adopt("issuer", "bank"), mint)
    case = "a power is that of the actor's former sponsor"
    freeze = by("officer", make.freeze("bob", until_ms))
    check(case, "not_organisation_admin", "bank+officer", _adopt("officer", "bank"), freeze)


def _other_accounts_are_read_after(script: Script) -> None:
    script.section = "3.3"
    check = script.check
    until_ms = script.chain.until()
    pay = by("alice", make.pay("erin", 1))
    suspend = SetStatus(address("bank"), address("erin"), AccountStatus.SUSPENDED)
    leave = _adopt("erin", "thaibank")

    check("a new account receives", "ok", "bank+alice", make.register("erin"), pay)
    check("a receiver that was just suspended", "account_suspended", "bank+alice", suspend, pay)
    case = "the former sponsor cannot suspend an account that was just adopted"
    check(case, "not_organisation_admin", "thaibank+erin+bank", leave, suspend)
    case = "an account that was just adopted becomes an issuer"
    check(case, "ok", "bank+issuer", _adopt("issuer", "bank"), make.create("bank/TOKEN"))
    case = "set_keys keeps the status that an earlier operation set"
    check(case, "ok", "bank+bob", replace(suspend, account=address("bob")), _rotate("bob"))

    script.section = "4.1"
    case = "a co-signer signs with keys that were just replaced"
    check(case, UNSIGNED, "thaibank+erin", _rotate("erin"), leave)
    case = "a co-signer was just frozen"
    check(case, "account_frozen", "police+thaibank+erin", make.freeze("erin", until_ms), leave)
    case = "a co-signer signs with its new keys too"
    check(case, "ok", "thaibank+erin+erin 2", _rotate("erin"), leave)


def _agencies(script: Script) -> None:
    """These rules read the actor's sponsor before the transaction, and its keys afterwards."""
    script.section = "4.7"
    check = script.check
    until_ms = script.chain.until()
    hold = make.hold("alice", 1, until_ms)
    script.prepare("police", hold)
    lift = make.cancel(settlement_id(address("police"), hold))
    case = "lifting a hold reads the actor's former sponsor"
    check(case, "not_organisation_admin", "officer+bank", _adopt("officer", "bank"), lift)
    case = "lifting a hold ignores the actor's new sponsor"
    check(case, "not_party", "alice+police", _adopt("alice", "police"), lift)
    check("lifting a hold reads the actor's new keys", UNSIGNED, "police", _rotate("police"), lift)
    case = "two agencies sign with the actor's new keys"
    freeze = make.freeze("alice", until_ms, second="court")
    check(case, "second_agency_missing", "police+court", _rotate("police"), freeze)


def _licences_and_assets(script: Script) -> None:
    script.section = "3.3"
    check = script.check
    grant = make.grant("bank", AssetClass.DEPOSIT, script.chain.until())
    create = by("bank", make.create("bank/SAVINGS", AssetClass.DEPOSIT))
    mint = by("issuer", make.mint("alice", 1, "bank/SAVINGS"))
    check(
        "a new licence and a new asset are used", "ok", "central+bank+issuer", grant, create, mint
    )
    revoke = RevokeLicence(None, "bank", AssetClass.DEPOSIT)
    check("a licence that was just revoked", "licence_missing", "central+issuer", revoke, mint)
    replace_issuer = make.set_asset("bank/SAVINGS", issuer="bank")
    check("an issuer that was just replaced", "not_issuer", "bank+issuer", replace_issuer, mint)
    check("an issuer that was just appointed", "ok", "bank", replace_issuer, by("bank", mint))


def _atomicity(script: Script) -> None:
    script.section = "5.3"
    check = script.check
    anchor = AnchorRecord(None, "inv-1", DOCUMENT)
    pay = make.pay("alice", 600, THB)
    case = "a failure undoes a new anchor and a new holding"
    check(case, "insufficient_balance", "dave", anchor, pay, pay)
    check("the undone operations succeed later", "ok", "dave", anchor, pay)
    small = make.pay("alice", 1, THB)
    case = "a failure undoes repeated writes, and the first failure is recorded"
    check(case, "anchor_exists", "dave", small, small, anchor, pay)
    back = make.pay("dave", 601, THB, source="alice")
    check("an operation spends an amount that was just received", "ok", "dave+alice", small, back)


def _events(script: Script) -> None:
    """Show both sides of the limit in one failure, because a receipt of 1,000 events is large."""
    script.section = "6.4"
    legs = [make.leg("alice", "dave", MYR, 1)] * 16
    # The proposal is delivered at once, with three events for each leg and one for its end.
    proposal = make.propose_settlement(script.chain.until(), *legs)
    proposals = [replace(proposal, salt=salt) for salt in range(20)]
    payments = [make.pay("dave", 1)] * 22
    case = "operation 39 of 0 to 41 emits event 1,000, so operation 40 fails"
    script.check(case, "too_many_events", "alice", *proposals, *payments)


def document() -> dict[str, Any]:
    """Return the content of ``execution-sequences.json``."""
    script = Script(weighted_economy(make_account("officer", "police")))
    _actors_are_read_before(script)
    _other_accounts_are_read_after(script)
    _agencies(script)
    _licences_and_assets(script)
    _atomicity(script)
    _events(script)
    return script.document()
