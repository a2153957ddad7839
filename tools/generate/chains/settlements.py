"""Settlements: proposing, affirming and cancelling them."""

from typing import Any, Final

from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.instruments.settlements import Leg, ProposeSettlement, settlement_id
from ledger.values import DAY_MS, Digest, TimeMs
from tests.support import operations as make
from tests.support.genesis import GENESIS_TIME_MS, MYR, THB, address
from tests.support.operations import DOCUMENT, affirm, cancel, leg
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script

UNTIL_MS: Final = TimeMs(GENESIS_TIME_MS + 2 * DAY_MS)
"""The expiry of most settlements. Only the last cases reach it."""

_SECRET: Final = b"s" * 32
_PAYMENT: Final = leg("alice", "bob", MYR, 1)
_EXCHANGE: Final = (_PAYMENT, leg("bob", "alice", THB, 2))


def terms(*legs: Leg, witness: str | None = None, salt: int = 0) -> ProposeSettlement:
    witnesses = () if witness is None else (witness,)
    return replace(make.propose_settlement(UNTIL_MS, *legs, witnesses=witnesses), salt=salt)


def propose_all(script: Script, actor: str, *proposals: ProposeSettlement) -> list[Digest]:
    """Prepare several settlements in one transaction, which has a memo, and return their ids."""
    script.prepare(actor, *proposals, memo="trade")
    return [settlement_id(address(actor), proposal) for proposal in proposals]


def _proposals(script: Script) -> None:
    check = script.check
    for case, code, duration_ms in (
        ("a settlement that expired 1 ms ago", "until_out_of_range", -1),
        ("a settlement that expires now", "ok", 0),
        ("a settlement of 366 days", "ok", 366 * DAY_MS),
        ("a settlement of 366 days and 1 ms", "until_out_of_range", 366 * DAY_MS + 1),
    ):
        check(case, code, "bob", make.propose_settlement(script.now_ms + duration_ms, _PAYMENT))
    no_asset = leg("alice", "bob", "bank/NONE", 1)
    no_giver = leg("mallory", "bob", MYR, 1)
    no_receiver = leg("alice", "mallory", MYR, 1)
    for case, code, actor, proposal in (
        (
            "the expiry, before the actor",
            "until_out_of_range",
            "dave",
            make.propose_settlement(0, _PAYMENT),
        ),
        ("the actor, before the assets", "not_party", "dave", terms(no_asset)),
        ("an unknown asset", "asset_unknown", "bob", terms(_PAYMENT, no_asset)),
        ("all assets, before the parties", "asset_unknown", "bob", terms(no_giver, no_asset)),
        ("an unknown giver", "account_unknown", "bob", terms(no_giver)),
        ("an unknown receiver", "account_unknown", "bob", terms(_PAYMENT, no_receiver)),
        ("an unknown witness", "account_unknown", "bob", terms(_PAYMENT, witness="mallory")),
        ("a receiver proposes", "ok", "bob", terms(_PAYMENT)),
        ("another salt gives another id", "ok", "bob", terms(_PAYMENT, salt=2**32 - 1)),
        ("another proposer, the only giver, delivers at once", "ok", "alice", terms(_PAYMENT)),
        ("the id of a closed settlement", "settlement_exists", "alice", terms(_PAYMENT)),
    ):
        check(case, code, actor, proposal)
    by_source = replace(terms(_PAYMENT), source=address("bob"))
    check("the id names the actor, not the sender", "settlement_exists", "dave+bob", by_source)
    by_source = replace(by_source, salt=1)
    check("the record names the actor, not the sender", "ok", "dave+bob", by_source)


def _affirmations(script: Script) -> None:
    check = script.check
    legs = (leg("bob", "frank", THB, 3), _PAYMENT, leg("bob", "alice", THB, 2))
    proposal = make.propose_settlement(UNTIL_MS, *legs, witnesses=("land", "bank"))
    trade = settlement_id(address("bank"), proposal)
    check("an unknown settlement is affirmed", "settlement_closed", "bob", affirm(trade))
    check("a witness proposes, and each giver waits once", "ok", "bank", proposal)
    check("a stranger affirms", "not_party", "dave", affirm(trade))
    check("a secret without a hash lock", "wrong_secret", "bob", affirm(trade, _SECRET))
    check("a witness affirms before the givers of money", "ok", "bank", affirm(trade))
    check("a giver locks two legs, one for a frozen receiver", "ok", "bob", affirm(trade))
    check("a giver affirms twice", "not_party", "bob", affirm(trade))
    check("the last giver affirms while a witness waits", "ok", "alice", affirm(trade))
    check("the last witness completes the settlement", "ok", "land", affirm(trade))
    check("a delivered settlement is affirmed", "settlement_closed", "land", affirm(trade))

    frozen, request = propose_all(
        script, "bob", terms(_PAYMENT, leg("frank", "bob", MYR, 1)), terms(_PAYMENT, salt=2)
    )
    check("another giver is frozen", "account_frozen", "alice", affirm(frozen))
    check("the actor, before the freeze", "not_party", "dave", affirm(frozen))
    check("a receiver that gives nothing affirms", "not_party", "bob", affirm(request))

    locked = replace(terms(_PAYMENT), lock=sha256(_SECRET))
    check("a receiver proposes a hash lock", "not_party", "bob", locked)
    first, second, third = propose_all(
        script, "alice", *(replace(locked, salt=n) for n in range(3))
    )
    check("a hash lock is affirmed without a secret", "not_party", "bob", affirm(first))
    check("the giver cancels under a hash lock", "not_party", "alice", cancel(first))
    check("a stranger reveals the secret", "ok", "dave", affirm(first, _SECRET))
    check("the giver reveals the secret and locks nothing", "ok", "alice", affirm(second, _SECRET))
    check("a cancelled settlement keeps its hash lock", "ok", "bob", cancel(third))
    check("a secret after cancellation", "settlement_closed", "bob", affirm(third, _SECRET))


def _cancellations(script: Script) -> None:
    check = script.check
    proposals = [terms(*_EXCHANGE, witness="land", salt=salt) for salt in range(6)]
    first, second, *agreed = propose_all(script, "alice", *proposals)
    script.prepare("bob", *map(affirm, agreed))
    by_witness, by_all, by_agency, expiring = agreed
    check("an unknown settlement is cancelled", "settlement_closed", "bob", cancel(DOCUMENT))
    check("a stranger cancels while a giver waits", "not_party", "dave", cancel(first))
    check("a giver cancels while another waits", "ok", "alice", cancel(first))
    check(
        "the waiting giver cancels, and second is ignored", "ok", "bob", cancel(second, "mallory")
    )
    first_waits = script.propose("bob", terms(*_EXCHANGE))
    check("the last giver cancels while the first waits", "ok", "bob", cancel(first_waits))
    check("a cancelled settlement is cancelled", "settlement_closed", "land", cancel(second))
    check("a witness cancels after all givers", "ok", "land", cancel(by_witness))
    check("the first giver cancels alone", "not_party", "alice", cancel(by_all))
    check("the second giver cancels alone", "not_party", "bob", cancel(by_all))
    check("a stranger cancels with all parties", "ok", "dave+alice+bob", cancel(by_all))
    gift = script.propose("carol", terms(leg("carol", "frank", MYR, 1), witness="land"))
    check("a receiver has not signed a cancellation", "not_party", "carol", cancel(gift))
    check("a frozen party signs a cancellation", "account_frozen", "carol+frank", cancel(gift))
    check("the giver, before the frozen receiver", "not_party", "dave+frank", cancel(gift))

    bob_first = script.propose("bob", terms(*reversed(_EXCHANGE), witness="land"))
    script.prepare("alice", affirm(bob_first))
    order = cancel(by_agency)
    check("an agency cancels without a freeze", "not_party", "police", order)
    alone = make.freeze("bob", UNTIL_MS)
    check("an agency cancels under its own freeze", "not_party", "police", alone, order)
    receiver = make.freeze("frank", script.chain.until(366), "court")
    check("only a receiver is jointly frozen", "not_party", "police+court", receiver, cancel(gift))
    script.prepare("police+court", make.freeze("bob", UNTIL_MS, "court"))
    lift = make.freeze("bob", 0, "court")
    check("the joint freeze has ended", "not_party", "police+court", lift, order)
    check("a regulator cancels under a joint freeze", "not_party", "central", order)
    check("an agency's ordinary account cancels", "not_organisation_admin", "officer", order)
    desk = ["police desk"]
    check(
        "an agency below its admin threshold",
        "insufficient_signatures",
        "police",
        order,
        signers=desk,
    )
    check("a witness affirms while a giver is frozen", "account_frozen", "land", affirm(by_agency))
    check("any agency cancels under a joint freeze", "ok", "customs", order)
    check("the jointly frozen giver is not the last", "ok", "customs", cancel(bob_first))

    punctual, late = propose_all(
        script, "dave", *(terms(leg("alice", "dave", MYR, n)) for n in (1, 2))
    )
    script.wait_until(UNTIL_MS)
    check(
        "in the last millisecond, a giver can affirm but a stranger cannot cancel",
        "not_party",
        "alice+carol",
        affirm(punctual),
        replace(cancel(expiring), source=address("carol")),
    )
    script.wait_until(UNTIL_MS + 1)
    check("an expired settlement is affirmed", "settlement_closed", "alice", affirm(late))
    check("a stranger cancels an expired settlement", "ok", "carol", cancel(expiring))


def document() -> dict[str, Any]:
    """Return the content of ``execution-settlements.json``."""
    script = Script(make_jurisdiction())
    script.section = "4.6"
    _proposals(script)
    _affirmations(script)
    _cancellations(script)
    return script.document()
