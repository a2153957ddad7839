"""Cases for idempotency keys. ``blocks.json`` has several attempts in one block."""

from typing import Any

from msgspec.structs import replace

from ledger.idempotency import IdempotencyEntry, idempotency_key_hash, request_hash
from ledger.instruments.accounts import SetKeys, SetStatus
from ledger.instruments.anchors import AnchorRecord
from ledger.records import AccountStatus
from ledger.values import DAY_MS, TimeMs
from tests.support.genesis import GENESIS_TIME_MS, address, key_weight
from tests.support.operations import DOCUMENT, freeze, pay
from tools.generate.chains.script import Script
from tools.generate.chains.weighted import by, weighted_economy

DUPLICATE = "idempotency_duplicate"
CONFLICT = "idempotency_conflict"
PAYMENT = pay("bob", 5)


def genesis_entry(sender: str, idempotency_key: str) -> IdempotencyEntry:
    """Return the entry of a key with which a named account made ``PAYMENT`` before the genesis."""
    return IdempotencyEntry(
        key_hash=idempotency_key_hash(address(sender), idempotency_key),
        request_hash=request_hash([PAYMENT], ""),
        transaction_id=DOCUMENT,
        time_ms=TimeMs(GENESIS_TIME_MS - 1),
    )


def _requests(script: Script) -> None:
    check = script.check
    check("the first use of a key extends the log", "ok", "alice", PAYMENT, idempotency_key="a")
    check("the same request again", DUPLICATE, "alice", PAYMENT, idempotency_key="a")
    case = "the same request with other signers"
    check(case, DUPLICATE, "alice+carol", PAYMENT, idempotency_key="a")
    check("another amount", CONFLICT, "alice", pay("bob", 6), idempotency_key="a")
    check("another memo", CONFLICT, "alice", PAYMENT, memo="rent", idempotency_key="a")
    check("one more operation", CONFLICT, "alice", PAYMENT, PAYMENT, idempotency_key="a")
    case = "the sender as the source in place of nil"
    check(case, CONFLICT, "alice", by("alice", PAYMENT), idempotency_key="a")
    check("a conflict does not replace the entry", DUPLICATE, "alice", PAYMENT, idempotency_key="a")
    check(
        "the same request with the key in upper case", "ok", "alice", PAYMENT, idempotency_key="A"
    )
    check("the same request without a key leaves the log alone", "ok", "alice", PAYMENT)
    check("the same request without a key again", "ok", "alice", PAYMENT)
    anchor = AnchorRecord(None, "b", DOCUMENT)
    script.prepare("alice", anchor)
    case = "a key that is also the reference of an anchor, with two operations and a memo"
    check(case, "ok", "alice", PAYMENT, pay("carol", 1), memo="café", idempotency_key="b")
    case = "the same operations in another order"
    check(case, CONFLICT, "alice", pay("carol", 1), PAYMENT, memo="café", idempotency_key="b")


def _senders(script: Script) -> None:
    check = script.check
    check("another sender uses the same key", "ok", "carol", PAYMENT, idempotency_key="a")
    from_alice = by("alice", PAYMENT)
    check("a key with a source", "ok", "bob+alice", from_alice, idempotency_key="c")
    case = "the same key and source with another sender"
    check(case, "ok", "carol+alice", from_alice, idempotency_key="c")
    check("the source's own key is still unused", "ok", "alice", from_alice, idempotency_key="c")


def _failures(script: Script) -> None:
    check = script.check
    large = pay("bob", 1_000)
    check("an attempt fails", "insufficient_balance", "carol", large, idempotency_key="d")
    case = "a stranger cannot use the sender's key"
    check(case, "insufficient_signatures", "carol", PAYMENT, signers=["bob"], idempotency_key="d")
    script.prepare("bob", pay("carol", 5))
    check("failures have left the key unused", "ok", "carol", large, idempotency_key="d")


def _precedence(script: Script) -> None:
    def check_both(situation: str) -> None:
        for name, code, amount in (("duplicate", DUPLICATE, 1_000), ("conflict", CONFLICT, 999)):
            case = f"a {name} of a sender that {situation}"
            script.check(case, code, "carol", pay("bob", amount), idempotency_key="d")

    check_both("has spent the money")
    script.prepare("carol", SetKeys(None, (key_weight("carol 2"),), 1, 1))
    check_both("has replaced the keys that sign")
    script.prepare("police", freeze("carol", script.chain.until()))
    check_both("is frozen")
    script.prepare("bank", SetStatus(None, address("carol"), AccountStatus.SUSPENDED))
    check_both("is suspended")
    case = "a conflict with an unknown source"
    script.check(case, CONFLICT, "alice", by("nobody", PAYMENT), idempotency_key="a")


def _giving_up(script: Script) -> None:
    check = script.check
    case = "giving up below the transfer threshold"
    check(case, "insufficient_signatures", "alice", signers=["alice intern"], idempotency_key="e")
    check("an unknown sender gives up", "account_unknown", "nobody", idempotency_key="e")
    check("a suspended sender gives up", "account_suspended", "carol", idempotency_key="e")
    script.prepare("police", freeze("dave", script.chain.until()))
    check("a frozen sender gives up", "account_frozen", "dave", idempotency_key="e")
    case = "giving up at the transfer threshold"
    check(case, "ok", "alice", signers=["alice clerk"], idempotency_key="e")
    check("an attempt after giving up", CONFLICT, "alice", PAYMENT, idempotency_key="e")
    check("giving up twice", DUPLICATE, "alice", idempotency_key="e")
    check("giving up after a success", CONFLICT, "alice", idempotency_key="a")


def _genesis_keys(script: Script) -> None:
    check = script.check
    check(
        "a repeat of a request in the genesis", DUPLICATE, "alice", PAYMENT, idempotency_key="old"
    )
    check("a conflict with the genesis", CONFLICT, "alice", pay("bob", 6), idempotency_key="old")
    check("a duplicate of an unknown sender", DUPLICATE, "nobody", PAYMENT, idempotency_key="old")


def _ten_years_later(script: Script) -> None:
    check = script.check
    script.wait_until(script.now_ms + 3_653 * DAY_MS)
    check("a repeat after ten years", DUPLICATE, "alice", PAYMENT, idempotency_key="a")
    check("a conflict after ten years", CONFLICT, "alice", pay("bob", 6), idempotency_key="a")
    case = "an attempt ten years after giving up"
    check(case, CONFLICT, "alice", PAYMENT, idempotency_key="e")
    case = "a repeat ten years after the genesis"
    check(case, DUPLICATE, "alice", PAYMENT, idempotency_key="old")


def document() -> dict[str, Any]:
    """Return the content of ``execution-idempotency.json``."""
    entries = genesis_entry("alice", "old"), genesis_entry("nobody", "old")
    script = Script(replace(weighted_economy(), idempotency_keys=entries))
    script.section = "2.8"
    _requests(script)
    _senders(script)
    _failures(script)
    _precedence(script)
    _giving_up(script)
    script.section = "7"
    _genesis_keys(script)
    script.section = "2.8"
    _ten_years_later(script)
    return script.document()
