"""The field ``agencies`` lists an agency only if the rules needed its power."""

from typing import Any

from ledger.instruments.governance import SetOrganisation
from ledger.instruments.settlements import Leg, SettlementEnded, settlement_id
from ledger.instruments.titles import TitleDischarged
from ledger.operation import Operation
from ledger.records import AssetClass
from ledger.values import Digest
from tests.support import operations as make
from tests.support.genesis import MYR, address
from tests.support.operations import LOT, affirm, cancel, leg
from tools.generate.chains.jurisdiction import make_jurisdiction
from tools.generate.chains.script import Script


def _check(script: Script, case: str, sender: str, operation: Operation, *agencies: str) -> None:
    """Execute an operation whose events must list exactly these agencies."""
    events = script.check(case, "ok", sender, operation).events
    found = {
        event.agencies for event in events if isinstance(event, SettlementEnded | TitleDischarged)
    }
    assert found == {agencies}, f"{case}: expected {agencies}, got {found}"


def _propose(script: Script, sender: str, *legs: Leg, witness: str = "dave") -> Digest:
    proposal = make.propose_settlement(script.chain.until(), *legs, witnesses=(witness,))
    return script.propose(sender, proposal)


def _discharges(script: Script) -> None:
    change = SetOrganisation("land", 1, (AssetClass.ENFORCEMENT,), address("land"))
    script.prepare("land", script.chain.sign_change(change))
    script.prepare("land", make.title(alice=1), make.caveat("bob", script.chain.until()))
    removal = make.discharge(make.OTHER_DOCUMENT)
    _check(script, "an agency removes a caveat as the registrar", "land", removal)
    charge = make.charge("police", "alice")
    script.prepare("alice", charge)
    _check(script, "an agency discharges its own charge", "police", make.discharge())
    script.prepare("alice", charge)
    sale = _propose(script, "alice", leg("alice", "bob", LOT, 1), witness="police")
    _check(script, "an agency's affirmation delivers and removes a charge", "police", affirm(sale))


def _exchanges(script: Script) -> None:
    script.prepare("alice", make.pay("police", 10))
    legs = leg("alice", "police", MYR, 2), leg("police", "alice", MYR, 1)
    exchange = script.propose("alice", make.propose_settlement(script.chain.until(), *legs))
    _check(script, "an agency completes an exchange as a giver", "police", affirm(exchange))
    locked = _propose(script, "alice", leg("alice", "bob", MYR, 1))
    _check(script, "an agency cancels with all parties", "police+alice+bob", cancel(locked))


def _cancellations(script: Script, giver: str, *, is_frozen: bool) -> None:
    """The police cancel in each role that needs no power, although a freeze would allow it too."""
    gift = leg(giver, "police", MYR, 1)
    roles = {
        "a giver": _propose(script, giver, gift, leg("police", giver, MYR, 1)),
        "a receiver": _propose(script, giver, gift),
        "a witness": _propose(script, giver, leg(giver, "bob", MYR, 1), witness="police"),
    }
    if is_frozen:
        script.prepare("police+court", make.freeze(giver, script.chain.until(), "court"))
    whose = "a frozen giver's settlement" if is_frozen else "a settlement"
    for role, settlement in roles.items():
        _check(script, f"an agency cancels {whose} as {role}", "police", cancel(settlement))


def _frozen_givers(script: Script) -> None:
    first, second, expiring = [
        _propose(script, "bob", leg("bob", "alice", MYR, amount)) for amount in (1, 2, 3)
    ]
    alone = make.freeze("bob", script.chain.until())
    # A frozen giver cannot co-sign, so only an agency's power can allow such a cancellation.
    case = "an agency cancels with all parties, and one agency has frozen a giver"
    script.check(case, "account_frozen", "police+bob+alice", alone, cancel(first))
    script.prepare("police+court", make.freeze("bob", script.chain.until(days=30), "court"))
    case = "an agency cancels with all parties, and two agencies have frozen a giver"
    _check(script, case, "police+bob+alice", cancel(first), "police")
    case = "a second agency signs the cancellation of a frozen giver's settlement"
    _check(script, case, "police+court", cancel(second, "court"), "police")
    script.wait_until(script.chain.until(days=2))
    case = "an agency cancels a frozen giver's expired settlement"
    _check(script, case, "police", cancel(expiring))


def _holds(script: Script) -> None:
    def place(signers: str, amount: int) -> Digest:
        order = make.hold("alice", amount, script.chain.until())
        script.prepare(signers, order)
        return settlement_id(address("police"), order)

    case = "a second agency signs the lifting of a single-agency hold"
    _check(script, case, "police+court", cancel(place("police", 1), "court"), "police")
    case = "both agencies sign the payout of a joint hold"
    _check(script, case, "court+police", affirm(place("police+court", 2)), "court")

    hold = place("police+court", 3)
    exchange = _propose(script, "alice", leg("alice", "bob", MYR, 1))
    script.wait_until(script.chain.until(days=2))
    _check(script, "both agencies release an expired hold", "police+court", cancel(hold, "court"))
    _check(script, "an agency cancels an expired exchange", "police", cancel(exchange))


def document() -> dict[str, Any]:
    """Return the content of ``execution-agencies.json``."""
    script = Script(make_jurisdiction())
    script.section = "6.4"
    _discharges(script)
    _exchanges(script)
    _holds(script)
    _cancellations(script, "alice", is_frozen=False)
    _cancellations(script, "carol", is_frozen=True)
    _frozen_givers(script)
    return script.document()
