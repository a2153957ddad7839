"""Cases for authorization (protocol section 3.3): the signatures that each operation needs."""

from typing import Any

from msgspec.structs import replace

from ledger.instruments.accounts import AdoptAccount, SetKeys, SetStatus
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.assets import AuthoriseHolder, Burn
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.organisations import RegisterOrganisation, RevokeLicence
from ledger.instruments.settlements import settlement_id
from ledger.operation import Operation, Threshold
from ledger.records import AccountStatus, AssetClass
from ledger.registry import OPERATIONS
from ledger.validators import Chamber
from ledger.values import TIME_MS_MAX, Amount, name_of
from tests.support import operations as make
from tests.support.genesis import MYR, address, key_weight, make_account
from tests.support.operations import DOCUMENT
from tools.generate.chains.script import Script
from tools.generate.chains.weighted import by, weighted_economy

UNSIGNED = "insufficient_signatures"


Row = tuple[str, Threshold, Operation, list[str]]
"""An actor, its threshold, an operation, and the other accounts that must sign."""


def operation_rows(script: Script) -> list[Row]:
    """Return rows that succeed one after another, and that include every operation."""
    admin = Threshold.ADMIN
    transfer = Threshold.TRANSFER
    until_ms = script.chain.until()
    keys = (key_weight("college"),)
    college = RegisterOrganisation(None, "college", "College", Chamber.COMMERCIAL, keys, 1, 1)
    change = script.chain.sign_change(SetOrganisation("bank", 2, (), address("bank")))
    legs = make.leg("alice", "bob", MYR, 1), make.leg("bob", "alice", MYR, 2)
    offer = make.propose_settlement(until_ms, *legs, witnesses=("bank",))
    offer_id = settlement_id(address("alice"), offer)
    rows: list[Row] = [
        ("central", admin, college, []),
        ("central", admin, make.grant("bank", AssetClass.DEPOSIT, until_ms), []),
        ("central", admin, RevokeLicence(None, "bank", AssetClass.DEPOSIT), []),
        ("bank", admin, make.register("erin"), []),
        ("bank", admin, SetStatus(None, address("erin"), AccountStatus.SUSPENDED), []),
        ("bank", admin, AdoptAccount(None, "bank", address("dave")), ["dave"]),
        ("bank", admin, make.create("bank/TOKEN"), []),
        ("bank", admin, make.set_asset("bank/TOKEN", is_paused=True), []),
        ("issuer", transfer, make.mint("issuer", 5), []),
        ("issuer", transfer, Burn(None, MYR, Amount(2)), []),
        ("issuer", transfer, AuthoriseHolder(None, MYR, address("dave"), True), []),
        ("alice", transfer, make.pay("bob", 1), []),
        ("land", transfer, make.title(alice=1), []),
        ("bank", transfer, make.charge("bank", "alice"), ["alice"]),
        ("land", transfer, make.caveat("bob", until_ms), []),
        ("bank", transfer, make.discharge(), []),
        ("alice", transfer, offer, []),
        ("bob", transfer, make.affirm(offer_id), []),
        ("bank", transfer, make.cancel(offer_id), []),
        ("police", admin, make.hold("bob", 1, until_ms), []),
        ("police", admin, make.freeze("erin", until_ms), []),
        ("police", admin, make.recover("erin", "heir"), ["court", "bank"]),
        ("alice", transfer, AnchorRecord(None, "inv-1", DOCUMENT), []),
        ("alice", transfer, change, []),
        ("bank", transfer, make.attest("bank"), []),
        ("bank", admin, make.revoke("bank"), []),
        ("bob", admin, SetKeys(None, (key_weight("bob"),), 1, 1), []),
    ]
    covered = {type(row[2]) for row in rows}
    missing = [name for name, kind in OPERATIONS.items() if kind not in covered]
    assert not missing, (
        f"add a row in which {', '.join(missing)} succeeds to `rows` in operation_rows, "
        "in tools/generate/chains/authority.py"
    )
    return rows


def _every_operation(script: Script) -> None:
    """Run each operation without its actor's signature, with too little weight, and with enough."""
    for actor, threshold, operation, others in operation_rows(script):
        name = name_of(type(operation))
        relayed = by(actor, operation)
        signers = ["carol", *others]
        case = f"{name}: the source has not signed"
        script.check(case, UNSIGNED, "carol", relayed, signers=signers)
        if threshold is Threshold.ADMIN:
            case = f"{name}: the sender meets only its transfer threshold"
            script.check(case, UNSIGNED, actor, operation, signers=[f"{actor} clerk", *others])
        key = actor if threshold is Threshold.ADMIN else f"{actor} clerk"
        case = f"{name}: the source meets its {threshold.value} threshold exactly"
        script.check(case, "ok", "carol", relayed, signers=[*signers, key])


def _weights(script: Script) -> None:
    check = script.check
    pay = make.pay("bob", 1)
    check("the sender's weight is too low", UNSIGNED, "alice", pay, signers=["alice intern"])
    check("the sender's weight is just enough", "ok", "alice", pay, signers=["alice clerk"])
    check("the source's weight is too low", UNSIGNED, "carol+alice intern", by("alice", pay))
    check("only the source has signed", UNSIGNED, "carol", by("alice", pay), signers=["alice"])
    check("the source is the sender", "ok", "alice", by("alice", pay))
    check("an unrelated signature is ignored", "ok", "alice+nobody", pay)
    check("the second source has not signed", UNSIGNED, "carol", pay, by("alice", pay))
    both = ["bank clerk", "bank intern"]
    check("the weights of two keys add up", "ok", "bank", make.register("frank"), signers=both)


def _actors(script: Script) -> None:
    check = script.check
    pay = make.pay("bob", 1)
    anchor = AnchorRecord(None, "inv-2", DOCUMENT)
    check("a suspended sender", "account_suspended", "suspended", anchor)
    check(
        "a suspended sender that only relays",
        "account_suspended",
        "suspended+alice",
        by("alice", pay),
    )
    check("an unknown source", "account_unknown", "alice+nobody", by("nobody", anchor))
    check("a suspended source", "account_suspended", "alice+suspended", by("suspended", anchor))
    check("a frozen source", "account_frozen", "alice+frozen", by("frozen", anchor))
    check("a sender that is suspended and frozen", "account_suspended", "erin", anchor)
    check("the sender is checked before a source", "account_frozen", "frozen", by("nobody", anchor))
    sources = by("frozen", anchor), by("nobody", anchor)
    check("the sources are checked in order", "account_frozen", "alice", *sources)
    case = "a source is checked before the sender's weight"
    check(case, "account_unknown", "alice", by("nobody", anchor), signers=["bob"])
    case = "a source is checked before an earlier operation fails"
    check(case, "account_unknown", "alice", make.pay("alice", 1), by("nobody", anchor))


def _order_of_requirements(script: Script) -> None:
    for case, code, operation in [
        ("the threshold before the organisation", UNSIGNED, make.register("gina", "nobody")),
        ("the threshold before the power", UNSIGNED, make.grant("bank", AssetClass.LAND, 0)),
        ("mint: the asset before the threshold", "asset_unknown", make.mint("bob", 1, "bank/NO")),
        ("burn: the threshold before the asset", UNSIGNED, Burn(None, "bank/NO", Amount(1))),
        ("transfer: the threshold before the asset", UNSIGNED, make.pay("bob", 1, "bank/NO")),
        ("set_asset: the threshold before the asset", UNSIGNED, make.set_asset("bank/NO")),
        (
            "authorise_holder: the asset before the threshold",
            "asset_unknown",
            AuthoriseHolder(None, "bank/NO", address("bob"), True),
        ),
        (
            "set_status: the account before the threshold",
            "account_unknown",
            SetStatus(None, address("nobody"), AccountStatus.ACTIVE),
        ),
    ]:
        script.check(case, code, "carol", by("alice", operation))


def document() -> dict[str, Any]:
    """Return the content of ``execution-authority.json``."""
    suspended = replace(make_account("suspended", "bank"), status=AccountStatus.SUSPENDED)
    frozen = replace(make_account("frozen", "bank"), frozen_until_ms=TIME_MS_MAX)
    script = Script(weighted_economy(suspended, frozen))
    script.section = "3.3"
    _every_operation(script)
    _weights(script)
    _actors(script)
    _order_of_requirements(script)
    return script.document()
