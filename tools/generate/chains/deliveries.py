"""The rules of an asset that apply when a settlement locks it and delivers it."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from ledger.genesis import asset_records
from ledger.instruments.accounts import SetStatus
from ledger.instruments.assets import AuthoriseHolder
from ledger.instruments.organisations import RevokeLicence, Sandbox
from ledger.instruments.settlements import Leg
from ledger.records import AccountStatus, AssetClass, AssetPolicy
from ledger.values import Amount, TimeMs
from tests.support import operations as make
from tests.support.genesis import LAND, MYR, THB, address, make_asset
from tests.support.operations import DOCUMENT, LOT, OTHER_DOCUMENT, affirm, cancel, leg
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script
from tools.generate.chains.settlements import UNTIL_MS, propose_all, terms

_TOKEN: Final = "bank/TOKEN"
_POLICY: Final = AssetPolicy(
    holder_authorisation=True, transfer_max=Amount(10), day_max=Amount(15), memo_required=True
)


def _locking(script: Script) -> None:
    def tokens(amount: int, receiver: str = "bob") -> Leg:
        return leg("alice", receiver, _TOKEN, amount)

    cases = (
        ("a suspended receiver", "account_suspended", "", [leg("alice", "sam", MYR, 1)]),
        ("an unauthorised receiver", "holder_not_authorised", "trade", [tokens(1, "dave")]),
        ("the receiver, before the memo", "holder_not_authorised", "", [tokens(2, "dave")]),
        ("a lock without a memo", "memo_required", "", [tokens(1)]),
        ("the memo, before the balance", "memo_required", "", [tokens(101)]),
        ("a lock above the balance", "insufficient_balance", "", [leg("alice", "bob", THB, 3)]),
        ("a lock above transfer_max", "transfer_limit_exceeded", "trade", [tokens(11)]),
        ("two legs above day_max", "day_limit_exceeded", "trade", [tokens(10), tokens(6)]),
        ("two legs reach both limits", "ok", "trade", [tokens(10), tokens(5)]),
        ("a leg to the issuer has no limits", "ok", "trade", [tokens(20, "issuer")]),
    )
    ids = propose_all(script, "land", *(terms(*legs, witness="land") for *_, legs in cases))
    for (case, code, memo, _), settlement in zip(cases, ids, strict=True):
        script.check(case, code, "alice", affirm(settlement), memo=memo)
    script.check("a cancellation does not lower today's total", "ok", "land", cancel(ids[-2]))


def _delivery_of_tokens(script: Script) -> None:
    """Change the state while amounts are locked. The witness is always the last to affirm."""
    check = script.check
    to_carol = terms(leg("bob", "carol", _TOKEN, 1), witness="land")
    to_issuer = terms(leg("bob", "issuer", _TOKEN, 1), witness="land")
    sale, other_sale, redemption = propose_all(
        script, "bob", to_carol, replace(to_carol, salt=1), to_issuer
    )
    (issue,) = propose_all(
        script, "issuer", terms(leg("issuer", "carol", _TOKEN, 1), witness="land")
    )
    withdrawals = {
        name: AuthoriseHolder(address("issuer"), _TOKEN, address(name), False)
        for name in ("bob", "carol", "issuer")
    }
    pause = replace(make.set_asset(_TOKEN, policy=_POLICY, is_paused=True), source=address("bank"))
    sandbox = Sandbox("bank/OTHER", Amount(1), 1)
    trial = replace(
        make.grant("bank", AssetClass.E_MONEY, UNTIL_MS, sandbox), source=address("central")
    )
    suspend = SetStatus(address("bank"), address("carol"), AccountStatus.SUSPENDED)
    activate = replace(suspend, status=AccountStatus.ACTIVE)
    check("delivery of a paused asset", "asset_paused", "land+bank", pause, affirm(sale))
    check("delivery outside a sandbox", "licence_missing", "land+central", trial, affirm(sale))
    check(
        "delivery from an unauthorised giver",
        "holder_not_authorised",
        "land+issuer",
        withdrawals["bob"],
        affirm(sale),
    )
    check(
        "delivery does not check the receiver again",
        "ok",
        "land+issuer+bank",
        withdrawals["carol"],
        suspend,
        affirm(sale),
        activate,
    )
    script.prepare("issuer", withdrawals["bob"], withdrawals["issuer"])
    check("delivery from the issuer needs no authorisation", "ok", "land", affirm(issue))
    check("the pause, before the giver", "asset_paused", "land+bank", pause, affirm(other_sale))
    check("delivery to the issuer is always possible", "ok", "land+bank", pause, affirm(redemption))
    check("a cancellation ignores the pause and the policy", "ok", "land", cancel(other_sale))


def _delivery_of_titles(script: Script) -> None:
    check = script.check
    script.prepare("land+alice", make.title(alice=2), make.charge("bank", "alice"))
    script.prepare("alice+bank", make.charge("bank", "alice", document=OTHER_DOCUMENT))
    whole = leg("alice", "bob", LOT, 2)
    halves = (leg("alice", "bob", LOT, 1), leg("alice", "carol", LOT, 1))
    check("a creditor only co-signs a delivery", "consent_missing", "alice+bank", terms(whole))
    part = terms(leg("alice", "bank", LOT, 1), leg("alice", "bank", MYR, 1))
    check("a part of a charged title is delivered", "consent_missing", "alice", part)
    sale = script.propose("bob", terms(*halves, witness="bank"))
    check("a witness affirms before the title is locked", "not_party", "bank", affirm(sale))
    check("a charged title is locked without consent", "ok", "alice", affirm(sale))
    check("two legs move the whole title, and both charges end", "ok", "bank", affirm(sale))

    script.prepare("land", make.caveat("dave", UNTIL_MS, owner="bob"))
    to_alice = terms(leg("bob", "alice", LOT, 1))
    check("a claimant is neither receiver nor witness", "consent_missing", "bob", to_alice)
    check("a caveat on another owner", "ok", "carol", terms(leg("carol", "bob", LOT, 1)))
    sale = script.propose("bob", terms(leg("bob", "alice", LOT, 1), witness="dave"))
    check("a witness consents to a part, and its caveat remains", "ok", "dave", affirm(sale))
    script.prepare("land", replace(make.caveat("carol", TimeMs(script.now_ms)), document=DOCUMENT))
    to_dave = terms(leg("bob", "dave", LOT, 1))
    check("the claimant receives, and another caveat has expired", "ok", "bob", to_dave)

    script.prepare("alice+dave", make.charge("bank", "alice", "dave"))
    legs = (leg("alice", "bank", LOT, 1), leg("dave", "bank", LOT, 1))
    foreclosure = script.propose("alice", terms(*legs))
    check("the creditor receives, and its charge remains", "ok", "dave", affirm(foreclosure))

    farm = f"{LAND}:FARM"
    script.prepare(
        "land", make.title("FARM", bob=1), replace(make.caveat("land", None), title=farm)
    )
    sale = script.propose("bob", terms(leg("bob", "alice", farm, 1), witness="land"))
    revoke = RevokeLicence(address("central"), "land", AssetClass.LAND)
    check("a registrar without a licence", "licence_missing", "land+central", revoke, affirm(sale))
    check("the registrar consents as a witness", "ok", "land", affirm(sale))


def document() -> dict[str, Any]:
    """Return the content of ``execution-deliveries.json``."""
    token = replace(make_asset(_TOKEN, "issuer"), policy=_POLICY)
    balances = {address(name): 100 for name in ("alice", "bob", "carol", "issuer")}
    script = Script(make_jurisdiction(asset_records(token, balances)))
    script.section = "4.6"
    _locking(script)
    _delivery_of_tokens(script)
    _delivery_of_titles(script)
    return script.document()
