"""Hold orders: placing, confirming and lifting them."""

from typing import Any

from msgspec.structs import replace

from ledger.instruments.accounts import AdoptAccount, SetKeys
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.orders import OrderHold
from ledger.instruments.settlements import settlement_id
from ledger.records import AssetClass, AssetPolicy
from ledger.values import DAY_MS, Amount, Digest
from tests.support import operations as make
from tests.support.genesis import MYR, THB, address, key_weight
from tests.support.operations import LOT, affirm, cancel
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script


def _hold(
    owner: str, until_ms: int, amount: int = 1, asset: str = MYR, second: str = "court"
) -> OrderHold:
    return replace(make.hold(owner, amount, until_ms, asset), second=address(second))


def _place(script: Script, signers: str, *orders: OrderHold) -> list[Digest]:
    """Prepare orders of the police and return their ids."""
    script.prepare(signers, *orders)
    return [settlement_id(address("police"), order) for order in orders]


def _appoint(script: Script, organisation: str, admin: str, *powers: AssetClass) -> None:
    change = SetOrganisation(organisation, 1, powers, address(admin))
    script.prepare("bank", script.chain.sign_change(change))


def _start_afresh(script: Script) -> int:
    """Wait until one agency may act alone on every holding, and return an expiry for its orders."""
    script.wait_until(script.now_ms + 30 * DAY_MS)
    return script.chain.until()


def _ordering(script: Script) -> None:
    check = script.check
    until_ms = script.chain.until()
    order = _hold("alice", until_ms)
    check("a regulator orders a hold", "power_missing", "central", order)
    check("an agency's ordinary account orders a hold", "not_organisation_admin", "officer", order)
    desk = ["police desk"]
    check(
        "a hold below the admin threshold", "insufficient_signatures", "police", order, signers=desk
    )
    unknown = replace(order, beneficiary=address("mallory"))
    check("an unknown beneficiary", "account_unknown", "police", unknown)
    for case, code, second, expiry_ms in (
        ("an unknown second account", "account_unknown", "mallory", until_ms),
        ("the accounts, before the expiry", "account_unknown", "mallory", 0),
        ("a co-signer that is no agency", "power_missing", "bob", until_ms),
        ("the agencies, before the expiry", "power_missing", "bob", 0),
        ("a frozen co-signer", "account_frozen", "frank", until_ms),
        ("an agency names itself", "second_agency_missing", "police", until_ms),
    ):
        check(case, code, "police+bob+frank", _hold("alice", expiry_ms, second=second))
    for case, owner, asset in (
        ("the owner holds nothing", "alice", THB),
        ("an unknown owner", "mallory", MYR),
        ("an unknown asset", "alice", "bank/NONE"),
    ):
        check(case, "insufficient_balance", "police", _hold(owner, until_ms, asset=asset))
    for case, code, keys, duration_ms in (
        ("a joint hold that expired 1 ms ago", "until_out_of_range", ["court"], -1),
        ("a joint hold of 366 days and 1 ms", "until_out_of_range", ["court"], 366 * DAY_MS + 1),
        ("a joint hold of 366 days", "ok", ["court"], 366 * DAY_MS),
        ("a single-agency hold that expired 1 ms ago", "until_out_of_range", [], -1),
        ("a single-agency hold of 3 days and 1 ms", "until_out_of_range", [], 3 * DAY_MS + 1),
        ("a co-signer below its admin threshold", "until_out_of_range", ["court desk"], 4 * DAY_MS),
        ("a single-agency hold of 3 days, after a joint one", "ok", [], 3 * DAY_MS),
    ):
        timed = _hold("bob", script.now_ms + duration_ms)
        check(case, code, "police", timed, signers=["police", *keys])
    ordered_ms = script.chain.chain.head().header.time_ms

    again = _hold("bob", until_ms)
    check("another agency acts alone on the same holding", "second_agency_missing", "tax", again)
    check("the expiry, before the 30 days", "until_out_of_range", "police", _hold("bob", 0))
    check("a joint hold within the 30 days", "ok", "police+court", again)
    check("the same order twice", "settlement_exists", "police+court", again)
    everything = _hold("bob", until_ms, 1_001, THB)
    check("a hold on another asset takes the whole balance", "ok", "police", everything)
    check("the 30 days, before the balance", "second_agency_missing", "police", everything)
    check("the balance, before the id", "insufficient_balance", "police+court", everything)
    later = _hold("bob", ordered_ms + 30 * DAY_MS)
    script.wait_until(later.until_ms - 1)
    check("alone again after 30 days less 1 ms", "second_agency_missing", "police", later)
    script.wait_until(later.until_ms)
    check("alone again after 30 days, with a hold that expires now", "ok", "police", later)


def _confirming(script: Script) -> None:
    check = script.check
    until_ms = _start_afresh(script)
    script.prepare("land+alice", make.title(alice=2), make.charge("bank", "alice"))
    order, internal, private, title = _place(
        script,
        "police",
        replace(_hold("alice", until_ms, 5), beneficiary=address("sam")),
        _hold("bob", until_ms, second="officer"),
        _hold("carol", until_ms, second="bank"),
        _hold("alice", until_ms, asset=LOT, second="clerk"),
    )
    for case, code, actor, operation in (
        ("the first agency confirms", "not_party", "police", affirm(order)),
        ("a third agency confirms", "not_party", "customs", affirm(order)),
        ("both agencies are the same", "not_party", "police", affirm(internal)),
        ("the second organisation is no agency", "power_missing", "bank", affirm(private)),
        ("the named account is not an admin", "not_organisation_admin", "clerk", affirm(title)),
        ("a hold has no secret", "wrong_secret", "court", affirm(order, b"s" * 32)),
        ("the admin confirms a part of a charged title", "ok", "court", affirm(title)),
        ("a hold is confirmed twice", "settlement_closed", "court", affirm(title)),
    ):
        check(case, code, actor, operation)
    desk = ["court desk"]
    check(
        "confirming below the admin threshold",
        "insufficient_signatures",
        "court",
        affirm(order),
        signers=desk,
    )
    policy = AssetPolicy(holder_authorisation=True, transfer_max=Amount(1), memo_required=True)
    script.prepare("bank", make.set_asset(policy=policy, is_paused=True))
    script.prepare("police", make.freeze("alice", until_ms))
    check("a freeze, a pause and a suspension do not stop a payout", "ok", "court", affirm(order))
    check(
        "a freeze, a pause and a policy do not stop a hold",
        "ok",
        "police+court",
        _hold("alice", until_ms, 5),
    )


def _after_earlier_operations(script: Script, order: Digest, until_ms: int) -> None:
    """Change an account and then act with it in the same transaction. ``order`` stays open."""
    check = script.check
    script.section = "3.3"
    check(
        "an actor that has just left an agency still belongs to it",
        "not_organisation_admin",
        "officer+bank",
        AdoptAccount(address("bank"), "bank", address("officer")),
        cancel(order),
    )
    check(
        "an actor that has just joined an agency does not yet belong to it",
        "not_party",
        "carol+police",
        AdoptAccount(address("police"), "police", address("carol")),
        cancel(order),
    )
    check(
        "a second account that has just moved has its new sponsor",
        "not_organisation_admin",
        "police+customs+surveyor",
        AdoptAccount(address("customs"), "customs", address("surveyor")),
        _hold("alice", until_ms, second="surveyor"),
    )
    new_keys = SetKeys(None, (key_weight("police 2"),), 1, 1)
    check(
        "an agency acts with the keys that it has just set",
        "insufficient_signatures",
        "police",
        new_keys,
        cancel(order),
    )


def _lifting(script: Script) -> None:
    check = script.check
    until_ms = _start_afresh(script)
    orders = [_hold(owner, until_ms) for owner in ("alice", "bob", "carol")]
    first, second, expiring = _place(script, "police", *orders)
    for case, code, actor in (
        ("the owner lifts a hold", "not_party", "alice"),
        ("the beneficiary lifts a hold", "not_party", "dave"),
        ("a third agency lifts a hold", "not_party", "customs"),
        ("an agency's ordinary account lifts a hold", "not_organisation_admin", "officer"),
    ):
        check(case, code, actor, cancel(first))
    desk = ["police desk"]
    check(
        "lifting below the admin threshold",
        "insufficient_signatures",
        "police",
        cancel(first),
        signers=desk,
    )
    _after_earlier_operations(script, first, until_ms)

    script.section = "4.7"
    check("the first agency lifts, and second is ignored", "ok", "police", cancel(first, "mallory"))
    check("the second agency lifts", "ok", "court", cancel(second))
    joint, expiring_joint = _place(
        script, "police+court", _hold("bob", until_ms, 2), _hold("bob", until_ms, 3)
    )
    for case, code, signers, named in (
        ("both sign, but second is not given", "second_agency_missing", "police+court", None),
        ("second is given, but has not signed", "second_agency_missing", "police", "court"),
        ("a third agency replaces the second", "not_party", "police+customs", "customs"),
        ("a third agency replaces the first", "not_party", "customs+court", "court"),
        ("two agencies, before the order's agencies", "second_agency_missing", "tax", "customs"),
        ("both agencies lift, in the other order", "ok", "court+police", "police"),
    ):
        check(case, code, signers, cancel(joint, named))
    script.wait_until(until_ms)
    check("the owner lifts a hold in its last millisecond", "not_party", "carol", cancel(expiring))
    script.wait_until(until_ms + 1)
    check(
        "any account lifts expired holds", "ok", "alice", cancel(expiring_joint), cancel(expiring)
    )


def _changed_agencies(script: Script) -> None:
    check = script.check
    until_ms = _start_afresh(script)
    single, orphan, expired = _place(
        script,
        "police",
        _hold("alice", until_ms),
        _hold("bob", until_ms),
        _hold("carol", script.now_ms),
    )
    joint, joint_orphan = _place(
        script, "police+court", _hold("bob", until_ms, 2), _hold("bob", until_ms, 3)
    )
    check("an expired hold is confirmed", "settlement_closed", "court", affirm(expired))
    _appoint(script, "court", "court")
    check("a third agency lifts while only the first has power", "not_party", "tax", cancel(single))
    _appoint(script, "court", "clerk", AssetClass.ENFORCEMENT)
    check("a replaced admin confirms", "not_organisation_admin", "court", affirm(single))
    check("a replaced admin lifts", "not_organisation_admin", "court", cancel(single))
    check("the new admin confirms", "ok", "clerk", affirm(single))

    _appoint(script, "police", "police")
    for case, code, signers, operation in (
        ("the first agency has lost its power", "power_missing", "clerk", affirm(orphan)),
        ("an agency without its power lifts", "power_missing", "police", cancel(orphan)),
        ("a third agency lifts while one has its power", "not_party", "tax", cancel(orphan)),
        ("the remaining agency lifts alone", "second_agency_missing", "clerk", cancel(joint)),
        ("the remaining agency is left out", "not_party", "tax+customs", cancel(joint, "customs")),
        ("the remaining agency lifts with a third", "ok", "tax+clerk", cancel(joint, "clerk")),
    ):
        check(case, code, signers, operation)
    _appoint(script, "court", "clerk")
    check("neither has its power, and the owner lifts", "power_missing", "bob", cancel(orphan))
    check("neither has its power, and a third agency lifts", "ok", "tax", cancel(orphan))
    check(
        "neither has its power, and two others lift",
        "ok",
        "tax+customs",
        cancel(joint_orphan, "customs"),
    )


def document() -> dict[str, Any]:
    """Return the content of ``execution-holds.json``."""
    script = Script(make_jurisdiction())
    script.section = "4.7"
    _ordering(script)
    _confirming(script)
    _lifting(script)
    _changed_agencies(script)
    return script.document()
