"""Titles: registering and burning them, and the authority of their registrar."""

from typing import Any, Final

from msgspec.structs import replace

from ledger.genesis import organisation_records, records_by_key
from ledger.instruments.accounts import AdoptAccount
from ledger.instruments.assets import AuthoriseHolder, Burn
from ledger.instruments.organisations import RevokeLicence
from ledger.instruments.titles import Share
from ledger.records import AssetClass, AssetPolicy
from ledger.validators import Chamber
from ledger.values import Amount
from tests.support import operations as make
from tests.support.genesis import INVOICES, LAND, address, make_asset, make_organisation
from tests.support.operations import DOCUMENT, LOT, OTHER_DOCUMENT
from tools.generate.chains.encumbrances import caveat_on, charge_on, discharge_from
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script

_CLASSES: Final = {
    "land/VOUCHER": AssetClass.VOUCHER,
    "land/PATENTS": AssetClass.PROPERTY,
    "land/GOODS": AssetClass.GOODS,
}


def _registration(script: Script) -> None:
    script.section = "4.5"
    check = script.check
    title = make.title(alice=1)
    unsigned = replace(title, source=address("land"))
    unknown = replace(unsigned, register="land/NONE")
    check("an unknown register, before the threshold", "asset_unknown", "bob", unknown)
    check("the registrar has not signed a title", "insufficient_signatures", "bob", unsigned)
    check("a colleague of the registrar registers", "not_issuer", "surveyor", title)
    check("an unregistered owner", "account_unknown", "land", make.title(alice=1, mallory=1))
    check("a suspended owner", "account_suspended", "land", make.title(alice=1, sam=1))
    voucher, *others = (replace(title, register=register) for register in _CLASSES)
    check("class 5 is not a register", "wrong_class", "land", voucher)
    invoice = replace(title, register=INVOICES, source=address("issuer"))
    check("classes 7 to 9 are registers", "ok", "land+issuer", *others, invoice)
    frozen = make.title("FROZEN", frank=1)
    check("the transfer threshold, and a frozen owner", "ok", "land", frozen, signers=["land desk"])

    terms = replace(make.set_asset(LAND, "land"), terms=DOCUMENT)
    authorise = AuthoriseHolder(None, LAND, address("alice"), True)
    copy = make.title("COPY", bob=1)
    check("a title copies the terms and authorisations", "ok", "land", terms, authorise, copy)
    alice = Share(address("alice"), Amount(1))
    twice = replace(title, owners=(alice, Share(address("bob"), Amount(2)), alice))
    check("an owner that is named twice is credited twice", "ok", "land", twice)
    check("a used reference, before the owners", "title_exists", "land", make.title(mallory=1))
    check("a title is not a register", "wrong_class", "land", replace(title, register=LOT))

    script.section = "4.4"
    for field, policy in {
        "holder_authorisation": AssetPolicy(holder_authorisation=True),
        "transfer_max": AssetPolicy(transfer_max=Amount(1)),
        "day_max": AssetPolicy(day_max=Amount(1)),
        "memo_required": AssetPolicy(memo_required=True),
    }.items():
        restrict = make.set_asset(LAND, "land", policy)
        check(f"a register cannot get {field}", "wrong_class", "land", restrict)


def _burning(script: Script) -> None:
    script.section = "4.4"
    check = script.check
    shed = f"{LAND}:SHED"
    script.prepare("land", make.title("SHED", land=2))
    whole = Burn(None, shed, Amount(2))
    check("a part of a title is burned", "wrong_class", "land", Burn(None, shed, Amount(1)))
    check(
        "the balance, before the whole", "insufficient_balance", "land", Burn(None, LOT, Amount(1))
    )
    script.prepare("land", caveat_on(shed, 1, "carol", script.chain.until()))
    check("a title is burned without consent", "consent_missing", "land", whole)
    check("a title is burned with consent", "ok", "land+carol", whole)
    script.section = "4.5"
    check("a burned title's reference", "title_exists", "land", make.title("SHED", alice=1))
    check(
        "a burned title is charged",
        "owner_missing",
        "land+carol",
        charge_on(shed, 2, "bank", "land"),
    )


def _owners_without_shares(script: Script) -> None:
    script.section = "4.5"
    barn = f"{LAND}:BARN"
    caveat = caveat_on(barn, 1, "carol", script.chain.until(), owner="bob")
    script.prepare("land", make.title("BARN", alice=1), caveat)
    charge = charge_on(barn, 2, "bank", "alice", "bob")
    script.check("a caveat binds a named owner who signs", "consent_missing", "alice+bob", charge)
    script.check("a caveat on a named owner who does not sign is ignored", "ok", "alice", charge)


def _registrar(script: Script) -> None:
    """Replace the registrar, and then take its authority away in both possible ways."""
    script.section = "4.1"
    check = script.check
    park = f"{LAND}:PARK"
    until_ms = script.chain.until()
    script.prepare(
        "land",
        make.title("PARK", alice=5, bob=5),
        caveat_on(park, 1, "land", None, owner="alice"),
        caveat_on(park, 2, "land", until_ms, owner="bob"),
        replace(make.set_asset(LAND, "surveyor"), terms=OTHER_DOCUMENT),
    )
    sale = make.pay("dave", 1, park)
    caveat = caveat_on(park, 3, "surveyor", until_ms, owner="bob")
    check("the former registrar enters a caveat", "not_issuer", "land", caveat)
    check("the former registrar consents", "consent_missing", "alice+land", sale)
    check("the new registrar consents, and the title is not stored", "ok", "alice+surveyor", sale)
    check("a caveat with an expiry keeps its holder", "consent_missing", "bob+surveyor", sale)
    offer = make.propose_settlement(
        until_ms, make.leg("alice", "dave", park, 1), witnesses=("surveyor",)
    )
    affirmation = make.affirm(script.propose("alice", offer))
    check("a delivery that removes no charge does not store it", "ok", "surveyor", affirmation)
    withdrawal = AuthoriseHolder(None, park, address("alice"), False)
    check("a title has no authorisation to withdraw", "wrong_class", "surveyor", withdrawal)
    check("a changed title stores the new registrar and terms", "ok", "surveyor", caveat)

    def check_authority(reason: str, code: str) -> None:
        for section, action, sender, operation in (
            ("4.4", "consents", "alice+surveyor", sale),
            ("4.5", "registers a title", "surveyor", make.title("LATE", alice=1)),
            ("4.5", "enters a caveat", "surveyor", caveat_on(park, 4, "carol", until_ms)),
            ("4.5", "removes a caveat", "surveyor", discharge_from(park, 3)),
        ):
            script.section = section
            check(f"a registrar {reason} {action}", code, sender, operation)

    yard = f"{LAND}:YARD"
    script.prepare("surveyor", make.title("YARD", alice=1))
    script.prepare("alice", charge_on(yard, 1, "bank", "alice"))
    script.prepare("bank+surveyor", AdoptAccount(None, "bank", address("surveyor")))
    check_authority("with another sponsor", "foreign_issuer")
    script.prepare(
        "land+surveyor+central",
        AdoptAccount(None, "land", address("surveyor")),
        RevokeLicence(address("central"), "land", AssetClass.LAND),
    )
    check_authority("without a licence", "licence_missing")
    script.section = "4.4"
    check("consent to a caveat with an expiry needs no licence", "ok", "bob+land+surveyor", sale)
    check("consent to a charge needs no licence", "ok", "alice+bank", make.pay("dave", 1, yard))


def document() -> dict[str, Any]:
    """Return the content of ``execution-titles.json``."""
    land = make_organisation("land", Chamber.GOVERNMENT)
    licences = organisation_records(land, _CLASSES.values())
    assets = (make_asset(asset, "land", asset_class) for asset, asset_class in _CLASSES.items())
    script = Script(make_jurisdiction(licences, records_by_key(*assets)))
    _registration(script)
    _burning(script)
    _owners_without_shares(script)
    _registrar(script)
    return script.document()
