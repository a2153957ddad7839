"""The API names only those who acted, and the same organisations whatever changes later."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.instruments.accounts import AdoptAccount, SetKeys, SetStatus
from ledger.instruments.freezes import LIFT_FREEZE
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.organisations import RegisterOrganisation, RevokeLicence
from ledger.instruments.settlements import settlement_id
from ledger.operation import Operation
from ledger.records import AccountStatus, AssetClass
from ledger.validators import Chamber
from ledger.values import Digest, format_address
from tests.support import operations as make
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, key_weight, make_economy
from tests.unit.node.http.routes.test_statements import Ledger, serving

POLICE = ["police"]
COURT = ["court"]
BOTH = ["police", "court"]


@pytest.fixture
def ledger() -> Iterator[Ledger]:
    with serving(Chain(make_economy())) as served:
        yield served


def change_the_agencies(chain: Chain) -> None:
    """Give the court new keys and no powers, and move the police's admin account to the bank."""
    chain.expect_ok("court", SetKeys(None, (key_weight("new court"),), 1, 1))
    chain.expect_ok("bank", make.register("successor"))
    for change in (
        SetOrganisation("court", 1, (), address("court")),
        SetOrganisation("police", 1, (AssetClass.ENFORCEMENT,), address("successor")),
    ):
        chain.expect_ok("bob", chain.sign_change(change))
    chain.expect_ok("bank+police", AdoptAccount(None, "bank", address("police")))


def test_every_act_of_enforcement_keeps_its_agencies(ledger: Ledger) -> None:
    chain = ledger.chain
    acts: dict[str, list[str]] = {}
    orders: dict[str, tuple[list[str], list[str]]] = {}

    def act(
        agencies: list[str], signers: str, operation: Operation, time_ms: int | None = None
    ) -> None:
        transaction = chain.transaction(signers, operation)
        assert chain.execute(transaction, time_ms=time_ms).receipts[0].code == "ok"
        acts[transaction.id.hex()] = agencies

    def hold(agencies: list[str], owner: str, ended_by: list[str], second: str = "court") -> Digest:
        order = replace(make.hold(owner, 1 + len(orders), chain.until()), second=address(second))
        act(agencies, "+".join(agencies), order)
        order_id = settlement_id(address("police"), order)
        orders[order_id.hex()] = (agencies, ended_by)
        return order_id

    act(COURT, "court", make.affirm(hold(POLICE, "alice", ended_by=COURT)))
    act(BOTH, "police+court", make.cancel(hold(BOTH, "alice", ended_by=BOTH), "court"))
    # The bank is only named, and lifting this hold does not need the court that signs it too.
    lone = hold(POLICE, "bob", ended_by=POLICE, second="bank")
    act(POLICE, "police+court", make.cancel(lone, "court"))
    expired = hold(BOTH, "bob", ended_by=[])
    hold(BOTH, "bob", ended_by=[])

    proposal = make.propose_settlement(
        chain.until(), make.leg("alice", "bob", MYR, 5), witnesses=("dave",)
    )
    chain.expect_ok("alice", proposal)
    act(BOTH, "police+court", make.freeze("alice", chain.until(), "court"))
    act(COURT, "court", make.cancel(settlement_id(address("alice"), proposal)))
    act(BOTH[::-1], "court+police", make.freeze("alice", LIFT_FREEZE, "police"))
    act(POLICE, "police", make.freeze("dave", chain.until()))
    act(BOTH, "police+court+bank", make.recover("carol", "heir"))
    chain.expect_ok("land", make.title(alice=1))
    for agencies, signers, second in ((BOTH, "police+court", "court"), ([], "bob", None)):
        chain.expect_ok("alice", make.charge("bob", "alice"))
        act(agencies, signers, make.discharge(second=second))
    act([], "police+court", make.cancel(expired, "court"), time_ms=chain.until(days=2))

    def assert_same_agencies() -> None:
        for transaction_id, agencies in acts.items():
            shown = ledger.get(f"transactions/{transaction_id}")
            (event,) = (event for event in shown["events"] if "agencies" in event)
            assert event["agencies"] == agencies, event
            assert event.get("sponsor_organisation", "bank") == "bank"
            assert shown["organisations"].keys() >= set(agencies)
            for order_id, ended in shown["ended_orders"].items():
                assert ended["agencies"] == orders[order_id][0]
        for order_id, expected in orders.items():
            order = ledger.get(f"settlements/{order_id}")["settlement"]
            assert (order["ordered_by"], order["ended_by"]) == expected

    assert_same_agencies()
    change_the_agencies(chain)
    assert_same_agencies()


def test_licences_admissions_and_suspensions_keep_their_organisation(ledger: Ledger) -> None:
    chain = ledger.chain
    powers = (AssetClass.SECURITY, AssetClass.MEMBERSHIP, AssetClass.ENFORCEMENT)
    chain.expect_ok("regulator", make.grant("bank", AssetClass.SECURITY, chain.until()))
    for change in (
        SetOrganisation("regulator", 1, (), address("regulator")),
        SetOrganisation("police", 1, tuple(sorted(powers)), address("police")),
    ):
        chain.expect_ok("bob", chain.sign_change(change))
    keys = (key_weight("newbank"),)
    transaction = chain.transaction(
        "police",
        RevokeLicence(None, "bank", AssetClass.SECURITY),  # Another regulator granted it.
        RegisterOrganisation(None, "newbank", "New Bank", Chamber.COMMERCIAL, keys, 1, 1),
        make.grant("police", AssetClass.MEMBERSHIP, chain.until()),
        make.register("officer", "police"),
        SetStatus(None, address("officer"), AccountStatus.SUSPENDED),
    )
    assert chain.execute(transaction).receipts[0].code == "ok"
    change_the_agencies(chain)

    shown = ledger.get(f"transactions/{transaction.id.hex()}")
    assert shown["parties"][shown["sender"]]["organisation"] == "bank"
    revocation, admission, grant, _, suspension = shown["events"]
    for event in (revocation, admission, grant):
        assert event["regulator_organisation"] == "police", event
    assert suspension["organisation"] == "police"


def test_only_accounts_whose_signatures_were_accepted_are_proven(ledger: Ledger) -> None:
    def proven(*operations: Operation, **options: Any) -> tuple[str | None, list[str]]:
        transaction = ledger.chain.transaction("alice", *operations, **options)
        ledger.chain.execute(transaction)
        shown = ledger.get(f"transactions/{transaction.id.hex()}")
        return shown["code"], shown["proven_accounts"]

    alice, bob = (format_address(address(name)) for name in ("alice", "bob"))
    own, bobs = make.pay("dave", 1), make.pay("dave", 1, source="bob")
    both = ["alice", "bob"]
    assert proven(own, bobs, signers=both) == (None, [alice, bob])
    assert proven(own, signers=["stranger"]) == ("insufficient_signatures", [])
    assert proven(own, idempotency_key="k") == (None, [alice])
    assert proven(own, idempotency_key="k", signers=["stranger"]) == ("idempotency_duplicate", [])
    # This operation fails before the signatures of its source are checked.
    early = replace(make.title(register="none/LOTS", alice=1), source=address("bank"))
    assert proven(bobs, early, signers=both) == ("asset_unknown", [alice, bob])
    assert proven(early, bobs, signers=both) == ("asset_unknown", [alice])
