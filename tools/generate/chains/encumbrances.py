"""Charges and caveats: adding and removing them, and the consent that they require."""

from typing import Any, Final

from msgspec.structs import replace

from ledger.instruments.titles import ChargeTitle, DischargeTitle, EnterCaveat
from ledger.values import DAY_MS, Digest, TimeMs
from tests.support import operations as make
from tests.support.genesis import LAND, MYR, address
from tests.support.operations import LOT
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script

_NO_TITLE: Final = f"{LAND}:NONE"


def _document(number: int) -> Digest:
    return Digest(bytes([number]) * 32)


def charge_on(title: str, number: int, holder: str, *owners: str) -> ChargeTitle:
    return make.charge(holder, *owners, title=title, document=_document(number))


def caveat_on(
    title: str, number: int, holder: str, until_ms: int | None, owner: str | None = None
) -> EnterCaveat:
    caveat = make.caveat(holder, None if until_ms is None else TimeMs(until_ms), owner)
    return replace(caveat, title=title, document=_document(number))


def discharge_from(title: str, number: int, second: str | None = None) -> DischargeTitle:
    return replace(make.discharge(_document(number), second), title=title)


def _charges(script: Script) -> None:
    """Charge ``LOT``, of which alice and bob own two shares each, to bank and to sam."""
    script.section = "4.5"
    check = script.check
    script.prepare("land", make.title(alice=2, bob=2), make.title("FROZEN", frank=1))
    for case, code, signers, title, owners in (
        ("a charge on an unknown title", "asset_unknown", "alice", _NO_TITLE, "mallory"),
        ("a charge on money", "owner_missing", "alice+bob+carol", MYR, "alice bob carol"),
        ("a named owner is unknown", "account_unknown", "alice+bob", LOT, "alice bob mallory"),
        ("a named owner has not signed", "owner_missing", "alice", LOT, "alice bob"),
        ("a signing owner is not named", "owner_missing", "alice+bob", LOT, "alice"),
        ("half of the shares, named twice", "owner_missing", "alice", LOT, "alice alice"),
        ("a frozen owner signs", "account_frozen", "bob+frank", f"{LAND}:FROZEN", "frank"),
        ("a frozen owner, before the kind of asset", "account_frozen", "bob+frank", MYR, "frank"),
        ("a frozen, then an unknown owner", "account_frozen", "bob+frank", LOT, "frank mallory"),
        ("an unknown, then a frozen owner", "account_unknown", "bob+frank", LOT, "mallory frank"),
    ):
        check(case, code, signers, charge_on(title, 1, "bank", *owners.split()))
    first = charge_on(LOT, 1, "bank", "alice", "bob", "alice", "frank")
    unknown = replace(first, holder=address("mallory"))
    check("an unregistered creditor", "account_unknown", "alice+bob", unknown)
    offer = make.propose_settlement(
        script.chain.until(), make.leg("bob", "carol", LOT, 1), witnesses=("bank",)
    )
    check("a share is locked in a settlement", "owner_missing", "bob+alice", offer, first)
    check(
        "repeated owners and names without a signature are ignored", "ok", "dave+alice+bob", first
    )
    second = charge_on(LOT, 2, "sam", "alice", "bob")
    check("a second charge without consent", "consent_missing", "alice+bob", second)
    check("consent, before the creditor", "consent_missing", "alice+bob", unknown)
    payment = make.pay("bob", 1)
    check("a second charge is not alone", "consent_missing", "alice+bob+bank", payment, second)
    check("a second charge with consent", "ok", "alice+bob+bank", second)

    script.section = "4.4"
    sale = make.pay("carol", 1, LOT)
    check("the first creditor has not signed", "consent_missing", "alice+sam", sale)
    check("the second creditor has not signed", "consent_missing", "alice+bank", sale)
    check("consent, before the receiver", "consent_missing", "alice", make.pay("mallory", 1, LOT))
    check("a charged title is not moved alone", "consent_missing", "alice+bank+sam", sale, payment)
    keys = ["alice", "bank desk", "sam"]
    check("the transfer threshold and a suspended holder", "ok", "alice", sale, signers=keys)


def _discharges(script: Script) -> None:
    script.section = "4.5"
    check = script.check
    check("a discharge of an unknown title", "asset_unknown", "bank", discharge_from(_NO_TITLE, 1))
    check(
        "an unknown document, before the actor",
        "encumbrance_unknown",
        "bob",
        discharge_from(LOT, 9),
    )
    check("an owner removes a charge", "not_issuer", "alice", discharge_from(LOT, 1))
    check("the registrar removes a charge", "not_issuer", "land", discharge_from(LOT, 1))
    check(
        "the creditor only co-signs a discharge", "not_issuer", "alice+bank", discharge_from(LOT, 1)
    )
    check(
        "the creditor names an agency",
        "power_missing",
        "bank+court",
        discharge_from(LOT, 1, "court"),
    )
    script.section = "4.1"
    for case, code, actor, second in (
        ("the second agency is unknown, before the power", "account_unknown", "bob", "mallory"),
        ("the actor is no agency", "power_missing", "central", "court"),
        ("the actor is not its agency's admin", "not_organisation_admin", "officer", "court"),
        ("the second account is no agency", "power_missing", "police", "central"),
        ("the second account is not an admin", "not_organisation_admin", "police", "clerk"),
        ("the actor, before the second account", "not_organisation_admin", "officer", "central"),
    ):
        check(case, code, f"{actor}+{second}", discharge_from(LOT, 1, second))
    for case, second, keys in (
        ("one agency names itself", "police", ["police"]),
        ("the second agency has not signed", "court", ["police"]),
        ("the actor is below its admin threshold", "court", ["police desk", "court"]),
        ("the second agency is below its admin threshold", "court", ["police", "court desk"]),
    ):
        check(case, "second_agency_missing", "police", discharge_from(LOT, 1, second), signers=keys)
    script.section = "4.5"
    check("two agencies remove a charge", "ok", "police+court", discharge_from(LOT, 1, "court"))


def _caveats(script: Script) -> None:
    script.section = "4.5"
    check = script.check
    farm = f"{LAND}:FARM"
    script.prepare("land", make.title("FARM", alice=5, bob=5))
    until_ms = script.chain.until()
    caveat = caveat_on(farm, 1, "carol", until_ms, owner="alice")
    unsigned = replace(caveat, source=address("land"))
    unknown = replace(unsigned, title=_NO_TITLE)
    check("an unknown title, before the threshold", "asset_unknown", "bob", unknown)
    check("the registrar has not signed a caveat", "insufficient_signatures", "bob", unsigned)
    check("a colleague of the registrar enters a caveat", "not_issuer", "surveyor", caveat)
    for case, code, operation in (
        ("a caveat on a register", "wrong_class", replace(caveat, title=LAND)),
        (
            "a claimant's caveat without expiry",
            "until_out_of_range",
            caveat_on(farm, 1, "bob", None),
        ),
        ("an unregistered claimant", "account_unknown", caveat_on(farm, 1, "mallory", until_ms)),
        (
            "a caveat's owner is unknown",
            "account_unknown",
            replace(caveat, owner=address("mallory")),
        ),
        ("expiry, before the owner", "until_out_of_range", caveat_on(farm, 1, "bob", 0, "mallory")),
    ):
        check(case, code, "land", operation)
    for case, code, duration_ms in (
        ("a caveat that expired 1 ms ago", "until_out_of_range", -1),
        ("a caveat of 2,196 days and 1 ms", "until_out_of_range", 2196 * DAY_MS + 1),
        ("a caveat of 2,196 days", "ok", 2196 * DAY_MS),
    ):
        check(case, code, "land", caveat_on(farm, 2, "frank", script.now_ms + duration_ms, "bob"))
    check("the transfer threshold enters a caveat", "ok", "land", caveat, signers=["land desk"])
    check("a caveat repeats a document", "encumbrance_exists", "land", caveat)

    script.section = "4.4"
    sale = make.pay("dave", 1, farm)
    check("a frozen claimant consents", "account_frozen", "bob+frank", sale)
    check("a frozen claimant has not signed", "consent_missing", "bob", sale)
    check("a caveat allows several operations", "ok", "alice+carol", sale, sale)
    check("caveats on other owners do not bind", "ok", "dave", make.pay("bob", 2, farm))
    script.section = "4.5"
    check("the registrar removes a claimant's caveat", "ok", "land", discharge_from(farm, 2))
    charge = charge_on(farm, 3, "bank", "bob", "alice")
    check("a caveat on the second owner of a charge", "consent_missing", "bob+alice", charge)
    script.section = "4.4"
    script.wait_until(until_ms)
    check("a caveat binds in its last millisecond", "consent_missing", "alice", sale)
    script.wait_until(until_ms + 1)
    check("an expired caveat does not bind", "ok", "alice", sale)

    script.section = "4.5"
    brief = caveat_on(farm, 4, "dave", script.now_ms)
    check("a caveat that expires now replaces an expired one", "ok", "land", brief)
    again = caveat_on(farm, 4, "carol", script.now_ms)
    check("the document of an expired caveat is used again", "ok", "land", again)
    check("an expired caveat can be discharged", "ok", "carol", discharge_from(farm, 4))


def _limits(script: Script) -> None:
    script.section = "4.5"
    check = script.check
    mill = f"{LAND}:MILL"
    until_ms = script.chain.until()
    caveats = [caveat_on(mill, number, "carol", until_ms) for number in range(16)]
    script.prepare("land", make.title("MILL", alice=1), *caveats[:11])
    twelfth, thirteenth = (charge_on(mill, number, "carol", "alice") for number in (20, 21))
    check("a charge is the 12th encumbrance", "ok", "alice+carol", twelfth)
    check("a charge is the 13th encumbrance", "encumbrance_exists", "alice+carol", thirteenth)
    check("a caveat is the 16th encumbrance", "ok", "land", *caveats[11:15])
    check("a caveat is the 17th encumbrance", "encumbrance_exists", "land", caveats[15])
    script.wait_until(until_ms + 1)
    check("expired caveats do not count", "ok", "alice+carol", thirteenth)


def document() -> dict[str, Any]:
    """Return the content of ``execution-encumbrances.json``."""
    script = Script(make_jurisdiction())
    _charges(script)
    _discharges(script)
    _caveats(script)
    _limits(script)
    return script.document()
