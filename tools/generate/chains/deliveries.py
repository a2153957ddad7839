"""The rules of an asset that apply when a settlement locks it and delivers it."""

from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from ledger.genesis import asset_records
from ledger.instruments.accounts import SetStatus
from ledger.instruments.assets import AuthoriseHolder
from ledger.instruments.organisations import RevokeLicence, Sandbox
from ledger.instruments.settlements import Leg, ProposeSettlement, settlement_id
from ledger.records import AccountStatus, AssetClass, AssetPolicy, Encumbrance
from ledger.values import Amount, TimeMs
from tests.support import operations as make
from tests.support.genesis import GENESIS_TIME_MS, LAND, MYR, THB, address, make_asset
from tests.support.operations import DOCUMENT, LOT, OTHER_DOCUMENT, affirm, cancel, leg
from tests.support.titles import charged_title_records, locked_title_records
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script
from tools.generate.chains.settlements import UNTIL_MS, propose_all, terms

_TOKEN: Final = "bank/TOKEN"
_POLICY: Final = AssetPolicy(
    holder_authorisation=True, transfer_max=Amount(10), day_max=Amount(15), memo_required=True
)


_LAPSED: Final = f"{LAND}:LAPSED"


class _GenesisSale(NamedTuple):
    """A sale for which alice locked a charged title of two shares. Its witness has not affirmed."""

    case: str
    code: str
    proposal: ProposeSettlement
    charge: Encumbrance


def _charge(holder: str, until_ms: TimeMs | None = None) -> Encumbrance:
    return Encumbrance(address(holder), DOCUMENT, is_charge=True, owner=None, until_ms=until_ms)


_EXPIRED_CHARGE: Final = _charge("bank", until_ms=TimeMs(GENESIS_TIME_MS))
_GENESIS_SALES: Final = (
    _GenesisSale(
        case="a creditor only co-signs a delivery",
        code="consent_missing",
        proposal=terms(leg("alice", "bob", f"{LAND}:A", 2), witness="land"),
        charge=_charge("bank"),
    ),
    _GenesisSale(
        case="a part of a charged title is delivered",
        code="consent_missing",
        proposal=terms(leg("alice", "bob", f"{LAND}:B", 1), witness="land"),
        charge=_charge("land"),
    ),
    _GenesisSale(
        case="a part of a title with an expired charge is delivered",
        code="consent_missing",
        proposal=terms(leg("alice", "bob", f"{LAND}:C", 1), witness="land"),
        charge=_EXPIRED_CHARGE,
    ),
    _GenesisSale(
        case="the creditor receives, and its charge remains",
        code="ok",
        proposal=terms(leg("alice", "bank", f"{LAND}:D", 2), witness="land"),
        charge=_charge("bank"),
    ),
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


def _locking_of_charged_titles(script: Script) -> None:
    """Every settlement has a witness, so that the checks of a delivery play no part."""
    check = script.check
    mill = f"{LAND}:MILL"
    first_charge = make.charge("bank", "alice", title=mill)
    script.prepare("land+alice", make.title("MILL", alice=2), first_charge)
    whole = leg("alice", "bob", mill, 2)
    half = leg("alice", "bob", mill, 1)
    money = leg("alice", "bob", MYR, 1)
    for case, legs, witness in (
        ("a creditor only co-signs a lock", [money, whole], "land"),
        ("a charged title is locked for its creditor", [leg("alice", "bank", mill, 2)], "land"),
        ("a part of a charged title is locked", [half, money], "bank"),
        ("the legs exceed the supply", [whole, leg("dave", "bob", mill, 1)], "bank"),
    ):
        check(case, "consent_missing", "alice+bank", terms(*legs, witness=witness))
    too_much = terms(whole, leg("alice", "bob", THB, 3), witness="land")
    check("all balances, before the charge", "insufficient_balance", "alice", too_much)

    payment = make.pay("carol", 1)
    sale = terms(whole, leg("bob", "alice", MYR, 1), witness="bank")
    sale_id = settlement_id(address("bob"), sale)
    check("a proposal that locks is not alone", "consent_missing", "alice", payment, sale)
    check("a buyer's lock need not be alone", "ok", "bob", payment, sale)
    lock = affirm(sale_id)
    check("an affirmation that locks is not alone", "consent_missing", "alice", lock, payment)

    second_charge = make.charge("carol", "alice", title=mill, document=OTHER_DOCUMENT)
    script.prepare("alice+bank", second_charge)
    check("the second creditor is no witness", "consent_missing", "alice", lock)
    by_second = terms(whole, witness="carol")
    check("the first creditor is no witness", "consent_missing", "alice", by_second)
    discharge = replace(make.discharge(OTHER_DOCUMENT), source=address("carol"), title=mill)
    script.prepare("carol", discharge)
    discharge = replace(discharge, source=address("bank"), document=DOCUMENT)
    gift = terms(half, witness="land")
    check("a title is discharged and then locked", "ok", "alice+bank", discharge, gift)
    script.prepare("land", affirm(settlement_id(address("alice"), gift)))

    script.prepare("alice+bob", make.charge("bank", "alice", "bob", title=mill))
    halves = terms(leg("alice", "dave", mill, 1), leg("bob", "dave", mill, 1), witness="bank")
    check("one of two owners locks its part of the whole", "ok", "alice", halves)
    order = make.hold("bob", 1, script.chain.until(), asset=mill)
    other_operation = make.pay("carol", 1, source="bob")
    check("a hold on a charged title is exempt", "ok", "police+bob", order, other_operation)

    lapsed = terms(leg("alice", "bob", _LAPSED, 2), witness="land")
    check("the holder of an expired charge is no witness", "consent_missing", "alice", lapsed)


def _locking_by_the_holder_of_the_charge(script: Script) -> None:
    """A giver cannot be a witness, and neither her signature nor her lock replaces that."""
    shed = f"{LAND}:SHED"
    own_charge = make.charge("alice", "alice", title=shed)
    script.prepare("land+alice", make.title("SHED", alice=2), own_charge)
    pledge = terms(leg("alice", "bob", shed, 2), witness="land")
    case = "an owner locks a title that she has charged to herself"
    script.check(case, "consent_missing", "alice", pledge)


def _delivery_of_titles_from_the_genesis(script: Script) -> None:
    for sale in _GENESIS_SALES:
        affirmation = affirm(settlement_id(address("alice"), sale.proposal))
        script.check(sale.case, sale.code, "land+bank", affirmation)


def _delivery_of_titles(script: Script) -> None:
    check = script.check
    script.prepare("land+alice", make.title(alice=2), make.charge("bank", "alice"))
    script.prepare("alice+bank", make.charge("bank", "alice", document=OTHER_DOCUMENT))
    halves = (leg("alice", "bob", LOT, 1), leg("alice", "carol", LOT, 1))
    sale = script.propose("bob", terms(*halves, witness="bank"))
    check("a witness affirms before the title is locked", "not_party", "bank", affirm(sale))
    check("a charged title is locked before its creditor affirms", "ok", "alice", affirm(sale))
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
    records = asset_records(token, balances) | charged_title_records(_LAPSED, _EXPIRED_CHARGE)
    for sale in _GENESIS_SALES:
        records |= locked_title_records(sale.proposal, sale.charge)
    script = Script(make_jurisdiction(records))
    script.section = "4.6"
    _locking(script)
    _delivery_of_tokens(script)
    _delivery_of_titles(script)
    _locking_of_charged_titles(script)
    _delivery_of_titles_from_the_genesis(script)
    _locking_by_the_holder_of_the_charge(script)
    return script.document()
