"""Cases for organisations, licences, accounts, anchors and attestations."""

from typing import Any

from msgspec.structs import replace

from ledger.instruments.accounts import AdoptAccount, RegisterAccount, SetStatus
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.organisations import RegisterOrganisation, RevokeLicence, Sandbox
from ledger.records import AccountStatus, AssetClass
from ledger.validators import Chamber
from ledger.values import Amount
from tests.support import operations as make
from tests.support.genesis import address, key_weight, make_account
from tests.support.operations import DOCUMENT, OTHER_DOCUMENT
from tools.generate.chains.script import Script
from tools.generate.chains.weighted import by, weighted_economy

NOT_ADMIN = "not_organisation_admin"
UNSIGNED = "insufficient_signatures"
SECURITY = AssetClass.SECURITY


def _organisation(name: str, admin: str) -> RegisterOrganisation:
    return RegisterOrganisation(None, name, "Name", Chamber.GOVERNMENT, (key_weight(admin),), 1, 1)


def _suspend(name: str) -> SetStatus:
    return SetStatus(None, address(name), AccountStatus.SUSPENDED)


def _reactivate(name: str) -> SetStatus:
    return SetStatus(None, address(name), AccountStatus.ACTIVE)


def _adopt(name: str, organisation: str = "thaibank") -> AdoptAccount:
    return AdoptAccount(None, organisation, address(name))


def _powers(script: Script) -> None:
    script.section = "4.1"
    check = script.check
    grant = make.grant("bank", AssetClass.DEPOSIT, script.chain.until())
    check("only the admin uses a power", NOT_ADMIN, "analyst", grant)
    check("the power is checked before the admin", "power_missing", "alice", grant)
    check("a power covers only its class", "power_missing", "regulator", grant)


def _expiry(script: Script) -> None:
    script.section = "4.1"
    check = script.check
    last_ms = script.now_ms + 5_000
    script.prepare("central", make.grant("bank", AssetClass.DEPOSIT, last_ms))
    script.wait_until(last_ms)
    case = "a licence is in force at its until_ms"
    check(case, "ok", "bank", make.create("bank/ONE", AssetClass.DEPOSIT))
    script.wait_until(last_ms + 1)
    case = "a licence has expired 1 ms later"
    check(case, "licence_missing", "bank", make.create("bank/TWO", AssetClass.DEPOSIT))
    case = "an expiry is 1 ms before the block time"
    check(case, "until_out_of_range", "police", make.freeze("dave", script.now_ms - 1))
    check("an expiry is the block time", "ok", "police", make.freeze("dave", script.now_ms))


def _frozen_accounts(script: Script) -> None:
    script.section = "4.1"
    check = script.check
    last_ms = script.now_ms + 10_000
    freezes = make.freeze("bob", last_ms), make.freeze("carol", last_ms + 10_000)
    script.prepare("police", *freezes)
    check("a frozen account cannot co-sign", "account_frozen", "thaibank+bob", _adopt("bob"))
    case = "a frozen co-signer is below the threshold in question"
    check(case, UNSIGNED, "thaibank+bob clerk", _adopt("bob"))
    check("an unneeded signature of a frozen account", "ok", "alice+bob", make.pay("bob", 1))
    script.wait_until(last_ms)
    check("a co-signer in the last ms of a freeze", "account_frozen", "thaibank+bob", _adopt("bob"))
    script.wait_until(last_ms + 1)
    check("a co-signer 1 ms after a freeze", "ok", "thaibank+bob", _adopt("bob"))
    script.section = "3.3"
    script.wait_until(last_ms + 10_000)
    check("a sender in the last ms of a freeze", "account_frozen", "carol", make.pay("bob", 1))
    script.wait_until(last_ms + 10_001)
    check("a sender 1 ms after a freeze", "ok", "carol", make.pay("bob", 1))


def _organisations(script: Script) -> None:
    script.section = "4.2"
    check = script.check
    college = _organisation("college", "dave")
    case = "registering an organisation needs the membership power"
    check(case, "power_missing", "regulator", _organisation("college", "college"))
    check("the admin's address is taken", "account_exists", "central", college)
    case = "the id is checked before the admin's address"
    check(case, "organisation_exists", "central", _organisation("bank", "dave"))
    check("another number gives another admin", "ok", "central", replace(college, number=1))
    script.prepare("central", _organisation("school", "school"))
    case = "a new organisation has no membership licence"
    check(case, "licence_missing", "school", make.register("erin", "school"))


def _licences(script: Script) -> None:
    script.section = "4.2"
    check = script.check
    until_ms = script.chain.until()
    grant = make.grant("bank", SECURITY, until_ms)
    revoke = RevokeLicence(None, "bank", SECURITY)
    unknown = "organisation_unknown"
    check("a licence for an unknown holder", unknown, "central", replace(grant, holder="nobody"))
    check("a licence for an invalid id", unknown, "central", replace(grant, holder="NO!"))
    check("revoking a licence that never existed", "licence_missing", "central", revoke)
    check(
        "revoking from an invalid id", "licence_missing", "central", replace(revoke, holder="NO!")
    )
    sandbox = Sandbox("not an id", Amount(1), 1)
    check("a sandbox's asset is not checked", "ok", "central", replace(grant, sandbox=sandbox))
    check("a new licence may have expired", "ok", "central", make.grant("land", SECURITY, 0))

    last_ms = script.now_ms + 5_000
    check(
        "a regulator replaces its licence", "ok", "central", make.grant("bank", SECURITY, last_ms)
    )
    script.wait_until(last_ms)
    check("another regulator's licence is in force", "foreign_licence", "regulator", grant)
    script.wait_until(last_ms + 1)
    check("another regulator's licence has expired", "ok", "regulator", grant)
    script.prepare("regulator", revoke)
    check("revoking a licence twice", "licence_missing", "regulator", revoke)

    script.prepare("regulator", grant, make.grant("land", SECURITY, until_ms))
    change = SetOrganisation("regulator", 1, (AssetClass.GOODS,), address("regulator"))
    script.prepare("alice", script.chain.sign_change(change))
    check("a regulator without the power cannot revoke", "power_missing", "regulator", revoke)
    check("revoking the licence of a regulator without the power", "ok", "central", revoke)
    case = "replacing the licence of a regulator without the power"
    check(case, "ok", "central", make.grant("land", SECURITY, until_ms))


def _accounts(script: Script) -> None:
    script.section = "4.3"
    check = script.check
    keys = key_weight("erin", 2), key_weight("alice", 5)
    check("an account with two keys", "ok", "bank", RegisterAccount(None, "bank", keys, 2, 7, 9))
    check("another sponsor has the address", "account_exists", "bank", make.register("dave"))
    check("the admin of another organisation", NOT_ADMIN, "thaibank", make.register("erin"))

    check("suspending an unknown account", "account_unknown", "bank", _suspend("nobody"))
    check("an ordinary account suspends", NOT_ADMIN, "alice", _suspend("carol"))
    check("another organisation suspends", NOT_ADMIN, "thaibank", _suspend("carol"))
    check("reactivating the admin", "admin_lockout", "bank", _reactivate("bank"))
    script.prepare("bank", _suspend("carol"))
    check("a suspended account pays", "account_suspended", "carol", make.pay("bob", 1))
    check("another organisation reactivates", NOT_ADMIN, "thaibank", _reactivate("carol"))

    check("an ordinary account adopts", NOT_ADMIN, "dave+alice", _adopt("alice"))
    case = "adopting for an unknown organisation"
    check(case, "organisation_unknown", "thaibank+alice", _adopt("alice", "nobody"))
    check("adopting an unknown account", "account_unknown", "thaibank+nobody", _adopt("nobody"))
    check("adopting an admin", "admin_lockout", "thaibank+bank", _adopt("bank"))
    check("adopting an admin that has not signed", "admin_lockout", "thaibank", _adopt("bank"))
    check("the adopted account has not signed", UNSIGNED, "thaibank", _adopt("alice"))
    case = "the adopted account meets only its transfer threshold"
    check(case, UNSIGNED, "thaibank+alice clerk", _adopt("alice"))


def _anchors(script: Script) -> None:
    script.section = "4.8"
    check = script.check
    anchor = AnchorRecord(None, "inv-1", DOCUMENT)
    check("a reference twice in a transaction", "anchor_exists", "alice", anchor, anchor)
    script.prepare("alice", anchor)
    other = replace(anchor, document=OTHER_DOCUMENT)
    check("a used reference with another document", "anchor_exists", "alice", other)
    check("a reference belongs to the actor", "ok", "alice+bob", by("bob", anchor))
    check("references are case-sensitive", "ok", "alice", replace(anchor, reference="INV-1"))


def _attestations(script: Script) -> None:
    script.section = "4.10"
    check = script.check
    past = "until_out_of_range"
    check("an ordinary account attests", NOT_ADMIN, "alice", make.attest("bank"))
    check("an unknown organisation attests", "organisation_unknown", "bank", make.attest("nobody"))
    check("an attestation expired 1 ms ago", past, "bank", make.attest("bank", script.now_ms - 1))
    check("an attestation expires now", "ok", "bank", make.attest("bank", script.now_ms))
    check(
        "an expired attestation is not renewed", "attestation_exists", "bank", make.attest("bank")
    )
    check("the expiry is checked before the record", past, "bank", make.attest("bank", 0))
    case = "revoking a document that only another organisation attested"
    check(case, "attestation_unknown", "land", make.revoke("land"))
    check("a second organisation attests", "ok", "land", make.attest("land"))
    check("an ordinary account revokes", NOT_ADMIN, "alice", make.revoke("bank"))
    check("another organisation revokes", NOT_ADMIN, "land", make.revoke("bank"))
    script.prepare("land", make.revoke("land"))
    check("revoking a document twice", "attestation_revoked", "land", make.revoke("land"))


def _without_membership(script: Script) -> None:
    script.section = "4.3"
    check = script.check
    missing = "licence_missing"
    script.prepare("central", RevokeLicence(None, "bank", AssetClass.MEMBERSHIP))
    check("registering without a licence", missing, "bank", make.register("erin"))
    check("the admin is checked before the licence", NOT_ADMIN, "alice", make.register("erin"))
    check("adopting without a licence", missing, "bank+dave", _adopt("dave", "bank"))
    check("suspending without a licence", missing, "bank", _suspend("alice"))
    check("the licence is checked before the lockout", missing, "bank", _suspend("bank"))
    check("reactivating needs no licence", "ok", "bank", _reactivate("carol"))
    check("paying needs no licence of the sponsor", "ok", "carol", make.pay("alice", 1))
    check("leaving needs no licence of the sponsor", "ok", "thaibank+alice", _adopt("alice"))
    script.section = "4.10"
    attest = replace(make.attest("bank"), document=OTHER_DOCUMENT)
    check("attesting without a licence", missing, "bank", attest)
    check("revoking an expired attestation without a licence", "ok", "bank", make.revoke("bank"))


def document() -> dict[str, Any]:
    """Return the content of ``execution-members.json``."""
    script = Script(weighted_economy(make_account("analyst", "central")))
    _powers(script)
    _expiry(script)
    _frozen_accounts(script)
    _organisations(script)
    _licences(script)
    _accounts(script)
    _anchors(script)
    _attestations(script)
    _without_membership(script)
    return script.document()
