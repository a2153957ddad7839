"""Cases for fungible assets (protocol section 4.4): issuers, policies and sandboxes."""

from typing import Any

from msgspec.structs import replace

from ledger.instruments.accounts import AdoptAccount, SetStatus
from ledger.instruments.assets import AuthoriseHolder, Burn
from ledger.instruments.organisations import RevokeLicence, Sandbox
from ledger.operation import Operation
from ledger.records import AccountStatus, AssetClass, AssetPolicy
from ledger.values import AMOUNT_MAX, DAY_MS, Amount
from tests.support import operations as make
from tests.support.genesis import INVOICES, MYR, address
from tests.support.operations import DOCUMENT
from tools.generate.chains.script import Script
from tools.generate.chains.weighted import by

TOKEN = "bank/TOKEN"
BOND = "bank/BOND"
NOTE = "bank/NOTE"
NO_ASSET = "bank/NONE"
SECURITY = AssetClass.SECURITY
RESTRICTED = AssetPolicy(holder_authorisation=True)

NOT_ADMIN = "not_organisation_admin"
NOT_AUTHORISED = "holder_not_authorised"
NO_BALANCE = "insufficient_balance"
NO_LICENCE = "licence_missing"
SANDBOX = "sandbox_exceeded"


def _burn(amount: int, asset: str = MYR) -> Burn:
    return Burn(None, asset, Amount(amount))


def _authorise(holder: str, asset: str) -> Operation:
    return AuthoriseHolder(address("issuer"), asset, address(holder), True)


def _withdraw(holder: str, asset: str) -> Operation:
    return AuthoriseHolder(address("issuer"), asset, address(holder), False)


def _set_policy(asset: str, policy: AssetPolicy) -> Operation:
    return by("bank", make.set_asset(asset, policy=policy))


def _creation(script: Script) -> None:
    check = script.check
    check("an ordinary account creates", NOT_ADMIN, "issuer", make.create(TOKEN))
    check("another organisation creates", NOT_ADMIN, "thaibank", make.create(TOKEN))
    check(
        "creating for an unknown organisation", "organisation_unknown", "bank", make.create("no/X")
    )
    check("an unknown first issuer", "account_unknown", "bank", make.create(TOKEN, issuer="nobody"))
    check("the id before the issuer", "asset_exists", "bank", make.create(MYR, issuer="nobody"))
    check("the licence before the id", NO_LICENCE, "bank", make.create(MYR, SECURITY))


def _settings(script: Script) -> None:
    check = script.check
    check("the issuer changes the asset", NOT_ADMIN, "issuer", make.set_asset(is_paused=True))
    check("the admin before the asset", NOT_ADMIN, "thaibank", make.set_asset(NO_ASSET))
    check("changing an unknown asset", "asset_unknown", "bank", make.set_asset(NO_ASSET, "nobody"))
    check("an unknown new issuer", "account_unknown", "bank", make.set_asset(issuer="nobody"))
    check("a foreign new issuer", "foreign_issuer", "bank", make.set_asset(issuer="dave"))
    check("setting the terms", "ok", "bank", replace(make.set_asset(issuer="bob"), terms=DOCUMENT))
    check("nil keeps the terms", "ok", "bank", make.set_asset())
    check("pausing a register", "wrong_class", "bank", make.set_asset(INVOICES, is_paused=True))
    for field, policy in [
        ("holder_authorisation", RESTRICTED),
        ("transfer_max", AssetPolicy(transfer_max=Amount(1))),
        ("day_max", AssetPolicy(day_max=Amount(1))),
        ("memo_required", AssetPolicy(memo_required=True)),
    ]:
        check(f"a register with {field}", "wrong_class", "bank", _set_policy(INVOICES, policy))
    foreign = make.set_asset(INVOICES, "dave", is_paused=True)
    check("the issuer before the rule for registers", "foreign_issuer", "bank", foreign)


def _supply(script: Script) -> None:
    check = script.check
    room = AMOUNT_MAX - script.chain.supply()
    check("the admin mints", "not_issuer", "bank", make.mint("alice", 1))
    check("minting a register", "wrong_class", "issuer", make.mint("alice", 1, INVOICES))
    check("minting to an unknown account", "account_unknown", "issuer", make.mint("nobody", 1))
    check(
        "the supply before the receiver", "supply_overflow", "issuer", make.mint("nobody", room + 1)
    )
    check("the largest supply", "ok", "issuer", make.mint("issuer", room))
    check("one unit more than the largest supply", "supply_overflow", "issuer", make.mint("bob", 1))
    check("burning an unknown asset", "asset_unknown", "issuer", _burn(1, NO_ASSET))
    check("a holder burns", "not_issuer", "alice", _burn(1))
    check("burning more than the balance", NO_BALANCE, "issuer", _burn(room + 1))
    check("burning the whole balance", "ok", "issuer", _burn(room))


def _payments(script: Script) -> None:
    check = script.check
    check("paying an unknown asset", "asset_unknown", "alice", make.pay("alice", 1, NO_ASSET))
    check("paying oneself", "self_transfer", "alice", make.pay("alice", 1))
    check("paying an unknown account", "account_unknown", "alice", make.pay("nobody", 1))
    check("the receiver before the balance", "account_unknown", "dave", make.pay("nobody", 1))
    check("paying without a holding", NO_BALANCE, "dave", make.pay("bob", 1))
    check("paying more than the balance", NO_BALANCE, "carol", make.pay("bob", 1_001))
    check("paying the whole balance", "ok", "carol", make.pay("bob", 1_000))


def _limits(script: Script) -> None:
    check = script.check
    limits = AssetPolicy(transfer_max=Amount(10), day_max=Amount(15))
    script.prepare("bank", _set_policy(MYR, limits))
    check("the balance before the limits", NO_BALANCE, "alice", make.pay("bob", 1_001))
    check("transfer_max before day_max", "transfer_limit_exceeded", "alice", make.pay("bob", 16))
    check("exactly transfer_max", "ok", "alice", make.pay("bob", 10))
    check("paying the issuer is not limited or counted", "ok", "alice", make.pay("issuer", 100))
    check("the issuer is not limited or counted", "ok", "issuer", make.pay("alice", 50))
    check("one unit more than day_max", "day_limit_exceeded", "alice", make.pay("carol", 6))
    check("exactly day_max", "ok", "alice", make.pay("carol", 5))
    check("each account has its own total", "ok", "bob", make.pay("alice", 10))
    midnight_ms = (script.now_ms // DAY_MS + 1) * DAY_MS
    script.wait_until(midnight_ms - 1)
    check("the last ms of the day", "day_limit_exceeded", "alice", make.pay("bob", 1))
    script.wait_until(midnight_ms)
    check("the first ms of the next day", "ok", "alice", make.pay("bob", 9))

    script.prepare("bank", _set_policy(MYR, AssetPolicy(memo_required=True)))
    check("paying the issuer needs a memo too", "memo_required", "alice", make.pay("issuer", 1))
    check("the memo before the receiver", "memo_required", "issuer", make.pay("nobody", 1))
    check("minting needs no memo", "ok", "issuer", make.mint("alice", 1))
    check("without day_max the total stays", "ok", "alice", make.pay("bob", 20), memo="rent")


def _pauses(script: Script) -> None:
    check = script.check
    script.prepare("bank", make.set_asset(is_paused=True))
    check("paying a paused asset", "asset_paused", "alice", make.pay("bob", 1))
    check("the issuer pays a paused asset", "asset_paused", "issuer", make.pay("bob", 1))
    check("minting a paused asset", "asset_paused", "issuer", make.mint("bob", 1))
    check("minting a paused asset to the issuer", "ok", "issuer", make.mint("issuer", 1))
    suspend = SetStatus(None, address("issuer"), AccountStatus.SUSPENDED)
    refund = make.pay("issuer", 1, source="alice")
    check("paying a suspended issuer", "account_suspended", "bank+alice", suspend, refund)
    suspend = SetStatus(None, address("bob"), AccountStatus.SUSPENDED)
    pay = make.pay("bob", 1, source="alice")
    check("the receiver's status before the pause", "account_suspended", "bank+alice", suspend, pay)


def _holders(script: Script) -> None:
    check = script.check
    policy = replace(RESTRICTED, transfer_max=Amount(10))
    script.prepare("bank", make.create(TOKEN, policy=policy))
    check(
        "authorising for an unknown asset", "asset_unknown", "issuer", _authorise("bob", NO_ASSET)
    )
    check("the admin authorises", "not_issuer", "bank", by("bank", _authorise("bob", TOKEN)))
    check("a holder withdraws", "not_issuer", "alice", by("alice", _withdraw("bob", TOKEN)))
    check(
        "authorising an unknown account", "account_unknown", "issuer", _authorise("nobody", TOKEN)
    )
    check(
        "withdrawing from an unknown account",
        "account_unknown",
        "issuer",
        _withdraw("nobody", TOKEN),
    )
    check("the holder before the policy", "account_unknown", "issuer", _withdraw("nobody", MYR))
    check("withdrawing from an open asset", "wrong_class", "issuer", _withdraw("alice", MYR))
    check("authorising in advance", "ok", "issuer", _authorise("dave", MYR))
    check("a withdrawal creates an empty holding", "ok", "issuer", _withdraw("carol", TOKEN))
    holders = _authorise("alice", TOKEN), _authorise("alice", TOKEN), _authorise("bob", TOKEN)
    check("a repeated authorisation counts once", "ok", "issuer", *holders)
    supply = make.mint("issuer", 50, TOKEN), make.pay("alice", 30, TOKEN)
    check("the issuer needs no authorisation", "ok", "issuer", *supply)
    check("an unauthorised receiver", NOT_AUTHORISED, "alice", make.pay("carol", 1, TOKEN))
    check("a withdrawal keeps the balance and the count", "ok", "issuer", _withdraw("alice", TOKEN))
    check("an unauthorised sender", NOT_AUTHORISED, "alice", make.pay("bob", 1, TOKEN))
    check(
        "the balance before the sender's authorisation",
        NO_BALANCE,
        "alice",
        make.pay("bob", 31, TOKEN),
    )
    check(
        "the sender's authorisation before the limits",
        NOT_AUTHORISED,
        "alice",
        make.pay("bob", 11, TOKEN),
    )
    check("an unauthorised sender pays the issuer", "ok", "alice", make.pay("issuer", 1, TOKEN))


def _former_issuer(script: Script) -> None:
    check = script.check
    foreign = "foreign_issuer"
    script.prepare("thaibank+issuer", AdoptAccount(None, "thaibank", address("issuer")))
    check("an issuer that has left mints", foreign, "issuer", make.mint("bob", 1, TOKEN))
    check("an issuer that has left burns", foreign, "issuer", _burn(1, TOKEN))
    check("an issuer that has left withdraws", foreign, "issuer", _withdraw("bob", TOKEN))
    script.prepare("central", RevokeLicence(None, "bank", AssetClass.E_MONEY))
    check(
        "the licence before the issuer's sponsor", NO_LICENCE, "issuer", make.mint("bob", 1, TOKEN)
    )
    script.prepare("bank+issuer", AdoptAccount(None, "bank", address("issuer")))


def _without_licence(script: Script) -> None:
    check = script.check
    check("minting without a licence", NO_LICENCE, "issuer", make.mint("bob", 1, TOKEN))
    check("the issuer before the licence", "not_issuer", "bank", make.mint("bob", 1, TOKEN))
    check("authorising without a licence", NO_LICENCE, "issuer", _authorise("carol", TOKEN))
    check("opening an asset without a licence", NO_LICENCE, "bank", make.set_asset(TOKEN))
    check("an asset circulates after a full licence", "ok", "issuer", make.pay("bob", 1, TOKEN))
    check("withdrawing needs no licence", "ok", "issuer", _withdraw("bob", TOKEN))
    check("burning needs no licence", "ok", "issuer", _burn(1, TOKEN))
    check("changing an open asset needs no licence", "ok", "bank", make.set_asset())
    check("other changes need no licence", "ok", "bank", _set_policy(TOKEN, RESTRICTED))


def _sandbox(script: Script) -> None:
    check = script.check
    last_ms = script.chain.until()
    full = make.grant("bank", SECURITY, last_ms)
    trial = replace(full, sandbox=Sandbox(BOND, Amount(100), 3))
    note = by("bank", make.create(NOTE, SECURITY)), by("issuer", make.mint("alice", 9, NOTE))
    script.prepare("central+bank+issuer", full, *note, trial)
    other = make.create("bank/OTHER", SECURITY, RESTRICTED)
    check("creating an asset that the sandbox does not name", SANDBOX, "bank", other)
    check(
        "the issuer before the sandbox",
        "foreign_issuer",
        "bank",
        replace(other, issuer=address("dave")),
    )
    check("creating an open asset in a sandbox", SANDBOX, "bank", make.create(BOND, SECURITY))
    check("creating the sandbox's asset", "ok", "bank", make.create(BOND, SECURITY, RESTRICTED))
    check("opening the sandbox's asset", SANDBOX, "bank", make.set_asset(BOND))

    holders = [_authorise(name, BOND) for name in ("alice", "bob", "carol")]
    check("exactly holders_max", "ok", "issuer", *holders)
    check("one more than holders_max", SANDBOX, "issuer", _authorise("dave", BOND))
    again = _authorise("bob", BOND), _withdraw("carol", BOND)
    check("repeating and withdrawing at holders_max", "ok", "issuer", *again)
    check("a withdrawal frees no place", SANDBOX, "issuer", _authorise("carol", BOND))
    check("exactly supply_max", "ok", "issuer", make.mint("alice", 100, BOND))
    check("one unit more than supply_max", SANDBOX, "issuer", make.mint("alice", 1, BOND))
    check("the sandbox before the receiver", SANDBOX, "issuer", make.mint("nobody", 1, BOND))
    check(
        "overflow before the sandbox",
        "supply_overflow",
        "issuer",
        make.mint("bob", AMOUNT_MAX, BOND),
    )

    # NOTE was created under the full licence, which the sandbox has replaced.
    check("an older open asset still circulates", "ok", "alice", make.pay("bob", 1, NOTE))
    note_trial = replace(full, sandbox=Sandbox(NOTE, Amount(100), 3))
    mint = by("issuer", make.mint("issuer", 1, NOTE))
    check("minting an open asset in a sandbox", SANDBOX, "central+issuer", note_trial, mint)
    holders = [_authorise(name, NOTE) for name in ("alice", "bob", "carol")]
    script.prepare("bank+issuer", _set_policy(NOTE, RESTRICTED), *holders)
    check("minting an asset that the sandbox does not name", SANDBOX, "issuer", mint)
    check(
        "holders_max limits every asset of the class", SANDBOX, "issuer", _authorise("dave", NOTE)
    )
    check(
        "paying an asset that the sandbox does not name",
        NO_LICENCE,
        "alice",
        make.pay("bob", 1, NOTE),
    )
    check("opening an asset that the sandbox does not name", SANDBOX, "bank", make.set_asset(NOTE))

    script.wait_until(last_ms)
    check("paying in the last ms of a sandbox", "ok", "alice", make.pay("bob", 1, BOND))
    script.wait_until(last_ms + 1)
    check("paying 1 ms after a sandbox", NO_LICENCE, "alice", make.pay("bob", 1, BOND))
    check("circulation before authorisation", NO_LICENCE, "alice", make.pay("dave", 1, BOND))
    check("paying the issuer after a sandbox", "ok", "alice", make.pay("issuer", 1, BOND))
    check("opening an asset after a sandbox", NO_LICENCE, "bank", make.set_asset(BOND))
    pause = make.set_asset(BOND, policy=RESTRICTED, is_paused=True)
    pay = make.pay("bob", 1, BOND, source="alice")
    check("the pause before the end of a sandbox", "asset_paused", "bank+alice", pause, pay)
    renewal = make.grant("bank", SECURITY, script.chain.until())
    opening = by("bank", make.set_asset(BOND))
    check("opening an asset under a full licence", "ok", "central+bank", renewal, opening)


def document() -> dict[str, Any]:
    """Return the content of ``execution-assets.json``."""
    script = Script()
    script.section = "4.4"
    _creation(script)
    _settings(script)
    _supply(script)
    _payments(script)
    _limits(script)
    _pauses(script)
    _holders(script)
    _former_issuer(script)
    _without_licence(script)
    _sandbox(script)
    return script.document()
