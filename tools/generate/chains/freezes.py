"""Orders about a whole account: freezes and recoveries."""

from typing import Any

from msgspec.structs import replace

from ledger.instruments.organisations import RevokeLicence
from ledger.records import AssetClass
from ledger.values import DAY_MS
from tests.support import operations as make
from tests.support.genesis import key_weight
from tests.support.operations import freeze, recover
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script


def _authority_to_freeze(script: Script) -> None:
    check = script.check
    until_ms = script.chain.until()
    order = freeze("alice", until_ms)
    joint = freeze("alice", until_ms, "court")
    desk = ["police desk"]
    check(
        "a freeze below the admin threshold",
        "insufficient_signatures",
        "police",
        order,
        signers=desk,
    )
    for case, code, actor, name in (
        ("a regulator freezes", "power_missing", "central", "alice"),
        ("an agency's ordinary account freezes", "not_organisation_admin", "officer", "alice"),
        ("an unknown account is frozen", "account_unknown", "police", "mallory"),
        ("an agency's admin is frozen", "admin_lockout", "police", "court"),
        ("an admin without powers is frozen", "ok", "police", "thaibank"),
        ("an agency's ordinary account is frozen", "ok", "police", "clerk"),
    ):
        check(case, code, actor, freeze(name, until_ms))
    regulator = freeze("central", until_ms, "court")
    check("two agencies freeze a regulator's admin", "admin_lockout", "police+court", regulator)
    check("the lockout, before the expiry", "admin_lockout", "police", freeze("court", 1))
    check("the second agency has not signed a freeze", "second_agency_missing", "police", joint)
    expired = freeze("alice", 1, "court")
    check("the agencies, before the expiry", "second_agency_missing", "police", expired)


def _durations(script: Script) -> None:
    check = script.check
    for case, code, name, second, duration_ms in (
        ("a freeze that expired 1 ms ago", "until_out_of_range", "alice", None, -1),
        ("a freeze of 3 days and 1 ms", "until_out_of_range", "alice", None, 3 * DAY_MS + 1),
        ("a freeze of 3 days, which court only co-signs", "ok", "alice", None, 3 * DAY_MS),
        ("one agency changes a freeze", "second_agency_missing", "alice", None, DAY_MS),
        ("the last freeze, before the expiry", "second_agency_missing", "alice", None, 4 * DAY_MS),
        ("a joint freeze that expired 1 ms ago", "until_out_of_range", "alice", "court", -1),
        ("366 days and 1 ms", "until_out_of_range", "alice", "court", 366 * DAY_MS + 1),
        ("two agencies extend a freeze to 366 days", "ok", "alice", "court", 366 * DAY_MS),
        ("a freeze that expires now", "ok", "carol", None, 0),
    ):
        check(case, code, "police+court", freeze(name, script.now_ms + duration_ms, second))

    until_ms = script.chain.until()
    script.prepare("police+court", freeze("bob", until_ms, "court"))
    check("a frozen account receives", "ok", "carol", make.pay("bob", 1))
    script.wait_until(until_ms)
    check(
        "an account is frozen in the last millisecond",
        "account_frozen",
        "bob",
        make.pay("carol", 1),
    )
    script.wait_until(until_ms + 1)
    check("a freeze has expired", "ok", "bob", make.pay("carol", 1))
    again = freeze("bob", until_ms + 31 * DAY_MS)
    script.wait_until(until_ms + 30 * DAY_MS - 1)
    check("alone, 30 days less 1 ms after a freeze ended", "second_agency_missing", "police", again)
    script.wait_until(until_ms + 30 * DAY_MS)
    check("alone, 30 days after a joint freeze ended", "ok", "police", again)


def _shortening(script: Script) -> None:
    check = script.check
    until_ms = script.chain.until()
    same = freeze("surveyor", until_ms, "court")
    shorter = freeze("surveyor", until_ms - 1, "court")
    lift = freeze("surveyor", 0, "court")
    script.prepare("police", freeze("surveyor", until_ms))
    check("two agencies shorten one agency's freeze", "until_out_of_range", "police+court", shorter)
    check("two agencies keep the end of a freeze", "ok", "police+court", same)
    check("two agencies shorten a joint freeze", "until_out_of_range", "police+court", shorter)
    check("the agencies, before the shortening", "second_agency_missing", "police", shorter)
    check("a freeze is lifted, and a shorter one ordered", "ok", "police+court", lift, shorter)


def _lifting(script: Script) -> None:
    check = script.check
    lift = freeze("alice", 0, "court")
    for case, code, signers, operation in (
        ("one agency lifts its own freeze", "second_agency_missing", "police", freeze("bob", 0)),
        ("one agency lifts where no freeze was", "until_out_of_range", "police", freeze("dave", 0)),
        ("the second agency has not signed the lifting", "second_agency_missing", "police", lift),
        ("any two agencies lift, and the freeze stays joint", "ok", "tax+court", lift),
        ("an account that is not frozen", "until_out_of_range", "police+court", lift),
        ("the agencies, before the freeze", "second_agency_missing", "police", lift),
        ("an account acts after the lifting", "ok", "alice", make.pay("bob", 1)),
        (
            "alone, just after a lifting",
            "second_agency_missing",
            "police",
            freeze("alice", script.chain.until()),
        ),
    ):
        check(case, code, signers, operation)


def _recoveries(script: Script) -> None:
    check = script.check
    order = recover("carol", "heir")
    for case, code, signers, name in (
        ("a regulator recovers", "power_missing", "central+court+bank", "carol"),
        ("the power, before the account", "power_missing", "central+court", "mallory"),
        ("an unknown account is recovered", "account_unknown", "police+court", "mallory"),
        ("an admin is recovered", "admin_lockout", "police+court+bank", "bank"),
        ("the lockout, before the agencies", "admin_lockout", "police", "bank"),
        ("one agency recovers", "second_agency_missing", "police+bank", "carol"),
        ("the first agency is the sponsor", "second_agency_missing", "police+court", "officer"),
        ("the second agency is the sponsor", "second_agency_missing", "police+court", "clerk"),
        ("a third agency is the sponsor", "ok", "tax+court+police", "officer"),
        ("the sponsor has not signed", "insufficient_signatures", "police+court", "carol"),
    ):
        check(case, code, signers, recover(name, "heir"))
    for case, keys in (
        ("a recovery below the admin threshold", ["police desk", "court", "bank"]),
        ("the sponsor is below its admin threshold", ["police", "court", "bank desk"]),
    ):
        check(case, "insufficient_signatures", "police", order, signers=keys)
    stop = freeze("bank", script.chain.until())
    check("the sponsor's admin is frozen", "account_frozen", "police+court+bank", stop, order)
    frozen = recover("frank", "heir")
    suspended = recover("sam", "heir")
    check(
        "a recovery keeps a freeze and a suspension", "ok", "police+court+bank", frozen, suspended
    )
    heirs = (key_weight("heir", 2), key_weight("executor", 3))
    shared = replace(order, keys=heirs, transfer_threshold=2, admin_threshold=5)
    check("a recovery sets keys and thresholds", "ok", "police+court+bank", shared)
    payment = make.pay("bob", 1)
    check("the old key after a recovery", "insufficient_signatures", "carol", payment)
    check("the new key after a recovery", "ok", "carol", payment, signers=["heir"])

    script.prepare("central", RevokeLicence(None, "bank", AssetClass.MEMBERSHIP))
    check("the sponsor has no licence", "licence_missing", "police+court+bank", order)
    check("the licence, before the sponsor's signature", "licence_missing", "police+court", order)
    check("the agencies, before the licence", "second_agency_missing", "police+bank", order)


def document() -> dict[str, Any]:
    """Return the content of ``execution-freezes.json``."""
    script = Script(make_jurisdiction())
    script.section = "4.7"
    _authority_to_freeze(script)
    _durations(script)
    _lifting(script)
    _recoveries(script)
    _shortening(script)
    return script.document()
