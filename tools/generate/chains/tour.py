"""The first chain for an implementer: every operation succeeds, and every receipt code occurs."""

from typing import Any

from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.instruments.accounts import AdoptAccount, SetKeys, SetStatus
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.assets import AuthoriseHolder, Burn
from ledger.instruments.governance import SetOrganisation, SetParameters, SetValidators
from ledger.instruments.organisations import RegisterOrganisation, RevokeLicence, Sandbox
from ledger.instruments.settlements import settlement_id
from ledger.instruments.titles import Share
from ledger.operation import Operation
from ledger.records import AccountStatus, AssetClass, AssetPolicy
from ledger.validators import Chamber
from ledger.values import AMOUNT_MAX, Amount, PublicKey, name_of
from tests.support import operations as make
from tests.support.genesis import MYR, THB, address, key_weight
from tests.support.operations import DOCUMENT, LOT
from tools.generate.chains.script import Script


class _Tour(Script):
    """A script whose cases are named after their last operation and their code."""

    def run(self, code: str, sender: str, *operations: Operation, **options: Any) -> None:
        case = f"{name_of(type(operations[-1]))} gives {code}"
        self.check(case, code, sender, *operations, **options)


def _accounts(script: _Tour) -> None:
    script.section = "3.3"
    run = script.run
    run("account_unknown", "erin", make.pay("bob", 1))
    run("insufficient_signatures", "alice", make.pay("bob", 1), signers=["bob"])
    run("organisation_unknown", "bank", make.register("erin", "nobody"))
    run("not_organisation_admin", "alice", make.register("erin"))
    script.section = "4.3"
    run("ok", "bank", make.register("erin"))
    run("account_exists", "bank", make.register("erin"))
    run("ok", "erin", SetKeys(None, (key_weight("erin"), key_weight("erin 2")), 1, 1))
    run("admin_lockout", "bank", SetStatus(None, address("bank"), AccountStatus.SUSPENDED))
    run("ok", "bank", SetStatus(None, address("erin"), AccountStatus.SUSPENDED))
    run("account_suspended", "alice", make.pay("erin", 1))
    run("ok", "thaibank+erin", AdoptAccount(None, "thaibank", address("erin")))


def _organisations(script: _Tour) -> None:
    script.section = "4.2"
    run = script.run
    keys = (key_weight("college"),)
    college = RegisterOrganisation(
        None, "college", "\u0643\u0648\u0762", Chamber.COMMERCIAL, keys, 1, 1
    )
    run("power_missing", "bank", college)
    run("ok", "central", college)
    run("organisation_exists", "central", college)
    sandbox = Sandbox("bank/BOND", Amount(100), 1)
    run("ok", "central", make.grant("bank", AssetClass.SECURITY, script.chain.until(), sandbox))
    run("foreign_licence", "regulator", RevokeLicence(None, "bank", AssetClass.SECURITY))
    run("sandbox_exceeded", "bank", make.create("bank/OTHER", AssetClass.SECURITY))
    run("ok", "central", RevokeLicence(None, "bank", AssetClass.SECURITY))
    run("licence_missing", "bank", make.create("bank/BOND", AssetClass.SECURITY))


def _assets(script: _Tour) -> None:
    script.section = "4.4"
    run = script.run
    token = "bank/TOKEN"
    policy = AssetPolicy(True, Amount(10), Amount(15), memo_required=True)
    run("foreign_issuer", "bank", make.create(token, issuer="dave"))
    run("ok", "bank", make.create(token, policy=policy))
    run("asset_exists", "bank", make.create(token))
    run("asset_unknown", "issuer", make.mint("alice", 1, "bank/NONE"))
    run("not_issuer", "alice", make.mint("alice", 1, token))
    run("holder_not_authorised", "issuer", make.mint("alice", 50, token))
    for holder in ("alice", "bob"):
        run("ok", "issuer", AuthoriseHolder(None, token, address(holder), True))
    run("ok", "issuer", make.mint("alice", 50, token))
    run("supply_overflow", "issuer", make.mint("alice", AMOUNT_MAX, token))
    run("self_transfer", "alice", make.pay("alice", 1, token))
    run("memo_required", "alice", make.pay("bob", 1, token))
    run("insufficient_balance", "alice", make.pay("bob", 51, token), memo="rent")
    run("transfer_limit_exceeded", "alice", make.pay("bob", 11, token), memo="rent")
    run("ok", "alice", make.pay("bob", 10, token), memo="rent")
    run("day_limit_exceeded", "alice", make.pay("bob", 10, token), memo="rent")
    run("ok", "bank", make.set_asset(token, is_paused=True))
    run("asset_paused", "alice", make.pay("bob", 1, token))
    run("ok", "alice", make.pay("issuer", 40, token))
    run("ok", "issuer", Burn(None, token, Amount(40)))


def _titles(script: _Tour) -> None:
    script.section = "4.5"
    run = script.run
    run("wrong_class", "issuer", make.title(register=MYR, alice=1))
    run("ok", "land", make.title(alice=1), make.title("H.S.(D) 4413", bob=2, carol=1))
    run("title_exists", "land", make.title(bob=1))
    run("owner_missing", "bob", make.charge("bank", "bob"))
    run("ok", "alice", make.charge("bank", "alice"))
    run("encumbrance_exists", "alice+bank", make.charge("bank", "alice"))
    run("consent_missing", "alice", make.pay("bob", 1, LOT))
    run("account_unknown", "land", make.caveat("carol", script.chain.until(), owner="mallory"))
    run("ok", "land", make.caveat("carol", script.chain.until()))
    run("ok", "carol", make.discharge(make.OTHER_DOCUMENT))
    run("encumbrance_unknown", "carol", make.discharge(make.OTHER_DOCUMENT))
    script.section = "6.4"
    # Each registration emits 17 events, so the 59th exceeds the limit of 1,000.
    owners = (Share(address("alice"), Amount(1)),) * 16
    registrations = [replace(make.title(str(number)), owners=owners) for number in range(59)]
    run("too_many_events", "land", *registrations)


def _settlements(script: _Tour) -> None:
    script.section = "4.6"
    run = script.run
    until_ms = script.chain.until()
    legs = make.leg("alice", "bob", LOT, 1), make.leg("bob", "alice", MYR, 300)
    proposal = make.propose_settlement(until_ms, *legs, witnesses=("bank",))
    run("until_out_of_range", "alice", make.propose_settlement(0, *legs))
    run("not_party", "carol", proposal)
    sale = script.propose("alice", proposal)
    run("settlement_exists", "alice", proposal)
    run("ok", "bob", make.affirm(sale))
    run("ok", "bank", make.affirm(sale))
    run("settlement_closed", "alice", make.cancel(sale))

    secret = b"s" * 32
    payment = make.leg("dave", "bob", THB, 5)
    run("not_party", "bob", make.propose_settlement(until_ms, payment, lock=sha256(secret)))
    swap = script.propose("dave", make.propose_settlement(until_ms, payment, lock=sha256(secret)))
    run("wrong_secret", "bob", make.affirm(swap, b"t" * 32))
    run("ok", "bob", make.affirm(swap, secret))
    offer = script.propose("dave", make.propose_settlement(until_ms, payment, witnesses=("bank",)))
    run("ok", "bob", make.cancel(offer))


def _orders(script: _Tour) -> None:
    script.section = "4.7"
    run = script.run
    until_ms = script.chain.until()
    hold = make.hold("carol", 100, until_ms)
    run("ok", "police", hold)
    run("second_agency_missing", "police", make.hold("carol", 200, until_ms))
    run("ok", "court", make.affirm(settlement_id(address("police"), hold)))
    joint_hold = make.hold("carol", 300, until_ms)
    joint_id = settlement_id(address("police"), joint_hold)
    run("ok", "police+court", joint_hold)
    run("second_agency_missing", "police", make.cancel(joint_id))
    run("ok", "police+court", make.cancel(joint_id, second="court"))
    run("ok", "police", make.freeze("carol", until_ms))
    run("account_frozen", "carol", make.pay("bob", 1))
    run("ok", "police+court", make.freeze("carol", 0, second="court"))
    run("ok", "police+court+bank", make.recover("carol", "heir"))


def _documents(script: _Tour) -> None:
    script.section = "4.8"
    run = script.run
    run("ok", "alice", AnchorRecord(None, "inv-1", DOCUMENT))
    run("anchor_exists", "alice", make.pay("bob", 1), AnchorRecord(None, "inv-1", DOCUMENT))
    script.section = "4.10"
    run("attestation_unknown", "bank", make.revoke("bank"))
    run("ok", "bank", make.attest("bank", script.chain.until()))
    run("attestation_exists", "bank", make.attest("bank"))
    run("ok", "bank", make.revoke("bank"))
    run("attestation_revoked", "bank", make.attest("bank"))


def _idempotency_keys(script: _Tour) -> None:
    script.section = "2.8"
    run = script.run
    run("ok", "alice", make.pay("bob", 1), idempotency_key="rent-1")
    run("idempotency_duplicate", "alice", make.pay("bob", 1), idempotency_key="rent-1")
    run("idempotency_conflict", "alice", make.pay("bob", 2), idempotency_key="rent-1")


def _network_changes(script: _Tour) -> None:
    script.section = "4.9"
    run = script.run
    sign = script.chain.sign_change
    first, second = script.chain.members.members
    change = SetOrganisation("bank", 7, (), address("bank"))
    run("not_alone", "alice", sign(change), make.pay("bob", 1))
    run("change_number", "alice", sign(change, number=2))
    signed = sign(change)
    run("quorum_missing", "alice", replace(signed, signatures=signed.signatures[:1]))
    run("ok", "alice", signed)
    run("set_too_small", "alice", sign(SetValidators((first,))))
    run("validator_exists", "alice", sign(SetValidators((first, replace(second, name=first.name)))))
    weak = replace(second, node_key=PublicKey(b"\x01" + bytes(31)))
    run("weak_public_key", "alice", sign(SetValidators((first, weak))))
    # No block may follow, because the next one would have to be a boundary block.
    parameters = replace(script.chain.state.parameters, block_transactions_max=100)
    run("ok", "alice", sign(SetParameters(parameters)))


def document() -> dict[str, Any]:
    """Return the content of ``execution.json``."""
    script = _Tour()
    _accounts(script)
    _organisations(script)
    _assets(script)
    _titles(script)
    _settlements(script)
    _orders(script)
    _documents(script)
    _idempotency_keys(script)
    _network_changes(script)
    return script.document()
