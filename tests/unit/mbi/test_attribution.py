"""The commands name an actor, and call a record valid, only as far as the ledger proves it."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.genesis import genesis_json
from ledger.instruments.assets import Burn
from ledger.instruments.attestations import Attestation
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.organisations import Licence, RevokeLicence
from ledger.instruments.settlements import Delivered, Settlement, settlement_id
from ledger.json_codec import operation_to_json
from ledger.operation import Operation
from ledger.records import Asset, AssetClass
from ledger.values import Amount, Digest, Height, format_address
from mbi import check_proof
from mbi.cli.common.base import Session
from mbi.cli.common.summary import later_effects, summarize
from mbi.errors import OutcomeUnknown
from node.home.config import HttpConfig, NodeConfig
from node.http.server import serve
from storage.schema import SPAN_HEIGHTS
from tests.cluster.cluster import free_port
from tests.support.chain import Chain, write_batch
from tests.support.genesis import MYR, THB, address, make_economy, make_seed
from tests.support.node import in_a_thread, make_observer
from tests.support.operations import (
    DOCUMENT,
    LOT,
    affirm,
    attest,
    cancel,
    charge,
    grant,
    hold,
    leg,
    pay,
    propose_settlement,
    revoke,
    title,
)
from tests.unit.mbi.commands import mbi, mbi_json
from tests.unit.mbi.fake_node import FakeNode
from tests.unit.mbi.test_audit import CHECK, GENESIS, fetch_proof, follow_chain
from tests.unit.waiting import wait_until

ALICE, BOB, CAROL = (format_address(address(name)) for name in ("alice", "bob", "carol"))


@pytest.fixture
def chain(user: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Chain]:
    """A chain with agencies, served by the real HTTP API. The clock follows the blocks."""
    chain, port = Chain(make_economy(), lag=0), free_port(1)
    chain.block()
    GENESIS.write_bytes(genesis_json(chain.genesis))
    monkeypatch.setenv("MBI_NODE", f"http://127.0.0.1:{port}")
    monkeypatch.setattr(time, "time_ns", lambda: chain.next_time_ms * 1_000_000)
    node = make_observer(chain, NodeConfig(http=HttpConfig(port=port)), Path())
    follow_chain(node, chain, monkeypatch)
    with in_a_thread(serve(node)):
        wait_until(lambda: mbi("block show", None).code == 0)
        yield chain


def words(line: str, code: int = 0) -> str:
    """Return a command's output with single spaces between its words."""
    return " ".join(mbi(line, code).out.split())


def send(chain: Chain, sender: str, *operations: Operation, **options: Any) -> str:
    """Put a transaction into a block, download its proof, and return its id."""
    transaction_id = chain.send(sender, *operations, **options).transaction_id.hex()
    fetch_proof(transaction_id)
    return transaction_id


def prune(chain: Chain) -> None:
    """Make the node lack every block so far."""
    chain.blocks(SPAN_HEIGHTS)
    with write_batch(chain.store) as batch:
        chain.chain.set_first_height(batch, Height(SPAN_HEIGHTS))


def check_standalone(chain: Chain) -> None:
    check_proof.main("the.proof", str(GENESIS), chain.chain_id.hex())


@pytest.mark.parametrize(
    ("amount", "key", "code"),
    [
        (1, "", "insufficient_signatures"),
        (1, "invoice-1", "idempotency_duplicate"),
        (2, "invoice-1", "idempotency_conflict"),
    ],
)
def test_a_forged_transaction_is_only_in_the_name_of_its_sender(
    chain: Chain, amount: int, key: str, code: str
) -> None:
    genuine = send(chain, "alice", pay("bob", 1), idempotency_key="invoice-1")
    for shown in (words(f"tx status {genuine}"), words(CHECK)):
        assert f"sender {ALICE}" in shown
        assert "does not prove" not in shown

    forged = send(chain, "alice", pay("bob", amount), signers=["mallory"], idempotency_key=key)
    for shown in (words(f"tx status {forged}", 1), words(CHECK, 1)):
        assert code in shown
        assert f"in the name of {ALICE}" in shown
        assert "does not prove who sent" in shown
        assert f"sender {ALICE}" not in shown
    assert mbi_json(CHECK, 1)["proven_accounts"] == []
    assert "does not prove who sent" in mbi_json(f"tx status {forged}", 1)["detail"]
    with pytest.raises(SystemExit, match="does not prove who sent"):
        check_standalone(chain)
    _heading, newest, older, *_ = mbi(f"account history {ALICE}").out.splitlines()
    assert ("in the name of" in newest, "in the name of" in older) == (True, False)


def test_the_source_of_a_failed_operation_is_only_named(chain: Chain) -> None:
    operations = (pay("dave", 1, source="bob"), pay("dave", 1, source="carol"))
    failed = send(chain, "alice+bob", *operations)
    for shown in (words(f"tx status {failed}", 1), words(CHECK, 1)):
        assert f"proves only that {ALICE} and {BOB} signed" in shown
    detail = mbi_json(f"tx status {failed}", 1)["detail"]
    assert detail.endswith("does not prove that the source signed")

    own_failure = send(chain, "alice", pay("bob", 10**15))
    assert "does not prove" not in mbi_json(f"tx status {own_failure}", 1)["detail"]


def test_a_key_that_was_given_up_is_not_shown_as_a_payment(
    chain: Chain, capsys: pytest.CaptureFixture[str]
) -> None:
    given_up = send(chain, "alice", idempotency_key="invoice-1")
    for command in (f"tx status {given_up}", CHECK):
        assert mbi_json(command)["is_given_up"]
        assert "finalized" not in words(command)
    for command in (f"tx status {given_up}", f"tx wait {given_up}", f"account history {ALICE}"):
        assert "given up" in words(command)
    assert words(CHECK).startswith("PROVEN: the idempotency key was given up")
    check_standalone(chain)
    assert "given up" in capsys.readouterr().err

    repeat = send(chain, "alice", idempotency_key="invoice-1")
    assert "was given up earlier" in words(f"tx status {repeat} ", 1)
    assert "was given up earlier" in words(CHECK, 1)


def test_a_repeated_payment_is_not_called_given_up_after_pruning(chain: Chain) -> None:
    payment = pay("bob", 900)
    original = send(chain, "alice", payment, idempotency_key="invoice-1")
    Path("alice.hex").write_text(make_seed("alice").hex())
    Path("alice.hex").chmod(0o600)
    mbi("keys import alice --file alice.hex --unencrypted")
    draft = {"operations": [operation_to_json(payment)], "idempotency_key": "invoice-1"}
    Path("draft.json").write_text(json.dumps(draft))
    repeat = "tx submit draft.json --from alice"
    prune(chain)
    assert "it carried out this request earlier" in words(repeat)
    replay = mbi_json(repeat)
    assert (replay["operations"], replay["is_given_up"]) == (None, False)
    assert mbi_json(f"tx status {original}", 4)["is_given_up"] is None


def test_an_order_shows_what_each_agency_did(chain: Chain) -> None:
    def place(signers: str, owner: str, asset: str) -> Digest:
        order = hold(owner, 10, chain.until(), asset)
        send(chain, signers, order)
        return settlement_id(address("police"), order)

    seized = place("police", "alice", MYR)
    assert "agencies[1] police" in words(CHECK)
    assert "agencies[2]" not in words(CHECK)
    assert "ordered by police named to confirm court" in words(f"order show {seized.hex()}")
    fetch_proof(f"--key {Settlement.key(seized).hex()}")
    assert "court is only named" in words(CHECK)
    lifted = place("police+court", "bob", MYR)
    assert "agencies[1] police events[1].agencies[2] court" in words(CHECK)
    ended = place("police", "bob", THB)

    chain.expect_ok("court", affirm(seized))
    chain.expect_ok("police+court", cancel(lifted, "court"))
    chain.expect_ok(
        "police", replace(cancel(ended), second=address("court")), time_ms=chain.until(2)
    )
    for order_id, expected in (
        (seized, "ordered by police confirmed by court"),
        (lifted, "ordered by police and court lifted by police and court"),
        (ended, "ordered by police ended after its expiry"),
    ):
        assert words(f"order show {order_id.hex()}").endswith(expected)
    listed = words("order list")
    assert all(label in listed for label in ("ordered by", "confirmed by", "lifted by", "ended"))
    assert "then seized; ordered by police; confirmed by court" in words(
        f"account statement {ALICE}"
    )


def test_a_licence_shows_the_regulator_that_granted_it(chain: Chain) -> None:
    granted = send(chain, "regulator", grant("bank", AssetClass.SECURITY, chain.until()))
    for organisation, admin in (("regulator", "alice"), ("court", "regulator")):
        change = SetOrganisation(organisation, 1, (), address(admin))
        chain.expect_ok("bob", chain.sign_change(change))
    for command in (f"tx status {granted}", CHECK):
        assert "regulator organisation regulator" in words(command).replace("_", " ")


def test_a_pruned_settlement_is_not_called_absent_or_cancelled_by_an_agency(chain: Chain) -> None:
    legs = (leg("alice", "dave", MYR, 10), leg("dave", "alice", THB, 70))
    cancelled = chain.propose("alice", propose_settlement(chain.until(1), *legs))
    chain.expect_ok("alice", cancel(cancelled))
    prune(chain)
    assert "agency" not in words(f"settlement show {cancelled.hex()}")
    with Session().client() as client, pytest.raises(OutcomeUnknown, match="was cancelled"):
        client.settlement(cancelled.hex())


def test_a_memo_cannot_pass_for_the_words_of_the_command(chain: Chain) -> None:
    payment = send(chain, "alice", pay("bob", 1), memo='x"  Held under a court order, then seized')
    for command in (f"account statement {BOB}", f"account history {BOB}", f"tx status {payment}"):
        assert r'"x\" \u0020Held under a court order, then seized"' in mbi(command).out


def expect_status(chain: Chain, kind: str, status: str) -> None:
    """Assert that both checkers give the downloaded proof this status, as of its own block."""
    code = 0 if status == "valid" else 1
    facts = mbi_json(CHECK, code)
    assert facts["status"] == status
    block_time = datetime.fromtimestamp(facts["time_ms"] // 1000, UTC)
    as_of = f"as of block {facts['height']} ({block_time:%Y-%m-%d %H:%M:%S} UTC)"
    verdict = f"PROVEN: {as_of}, the {kind} was {status.upper()}"
    if status == "outdated":
        verdict = f"OUTDATED: {as_of}, the {kind} was valid, but"
    assert words(CHECK, code).startswith(verdict)
    with pytest.raises(SystemExit, match=re.escape(verdict)) if code else nullcontext():
        check_standalone(chain)


def start_record(chain: Chain, kind: str) -> tuple[bytes, dict[str, tuple[str, Operation]]]:
    """Create a record that ends in a day. Return its key, and the ways in which it can change."""
    until_ms, later_ms = chain.until(), chain.until(9)
    if kind == "attestation":
        chain.expect_ok("bank", attest("bank", until_ms))
        return Attestation.key(DOCUMENT, "bank"), {"end": ("bank", revoke("bank"))}
    if kind == "licence":
        chain.expect_ok("regulator", grant("bank", AssetClass.SECURITY, until_ms))
        return Licence.key("bank", AssetClass.SECURITY), {
            "renew": ("regulator", grant("bank", AssetClass.SECURITY, later_ms)),
            "end": ("regulator", RevokeLicence(None, "bank", AssetClass.SECURITY)),
        }
    if kind == "settlement":
        deal = chain.propose("bob", propose_settlement(until_ms, leg("alice", "bob", MYR, 9)))
        return Settlement.key(deal), {
            "deliver": ("alice", affirm(deal)),
            "end": ("bob", cancel(deal)),
        }
    order = hold("alice", 10, until_ms)
    chain.expect_ok("police", order)
    order_id = settlement_id(address("police"), order)
    return Settlement.key(order_id), {
        "deliver": ("court", affirm(order_id)),
        "end": ("police", cancel(order_id)),
    }


@pytest.mark.parametrize(
    ("kind", "change", "new_status"),
    [
        ("attestation", "end", "revoked"),
        ("attestation", None, "expired"),
        ("licence", "renew", "valid"),
        ("licence", "end", "ended"),
        ("licence", None, "ended"),
        ("settlement", "deliver", None),
        ("settlement", "end", "cancelled"),
        ("settlement", None, "expired"),
        ("court order", "deliver", None),
        ("court order", "end", "cancelled"),
        ("court order", None, "expired"),
    ],
)
def test_only_a_new_proof_shows_the_status_after_a_deadline(
    chain: Chain,
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    change: str | None,
    new_status: str | None,
) -> None:
    key, changes = start_record(chain, kind)
    fetch_proof(f"--key {key.hex()}")
    expect_status(chain, kind, "valid")

    if change:
        sender, operation = changes[change]
        chain.expect_ok(sender, operation)
    # This moves the clock and all further blocks two days ahead.
    monkeypatch.setattr("tests.support.chain.GENESIS_TIME_MS", chain.until(2))
    expect_status(chain, kind, "outdated")

    chain.blocks(2)  # The second block certifies the state after the first.
    fetch_proof(f"--key {key.hex()}")
    if new_status is None:
        assert mbi_json(CHECK)["record"]["outcome"] == "delivered"
        check_standalone(chain)
    else:
        expect_status(chain, kind, new_status)


def test_a_title_has_no_deadline_so_its_old_proof_keeps_its_verdict(chain: Chain) -> None:
    chain.expect_ok("land", title(land=1))
    fetch_proof(f"--key {Asset.key(LOT).hex()}")
    chain.expect_ok("land", Burn(None, LOT, Amount(1)))
    expect_status(chain, "title", "valid")
    fetch_proof(f"--key {Asset.key(LOT).hex()}")
    expect_status(chain, "title", "removed")


def test_licence_show_fails_unless_a_licence_is_valid(node: FakeNode) -> None:
    node.status |= {"now_ms": 1000, "time_ms": 2000}
    licence = {"holder": "bank", "regulator": "gov-1", "scope": "", "sandbox": None}
    node.documents["/v1/licences"] = [
        licence | {"licence_class": "membership", "until_ms": 2000},
        licence | {"licence_class": "e_money", "until_ms": 1999},
    ]
    assert [item["status"] for item in mbi_json("licence show bank")["items"]] == ["valid", "ended"]
    assert "status ended" in words("licence show bank --licence-class e_money", 1)


def test_a_proven_memo_cannot_pass_for_the_words_of_the_command(chain: Chain) -> None:
    send(chain, "alice", pay("bob", 1), memo="Held under a court order")
    assert 'memo "Held under a court order"' in words(CHECK)
    send(chain, "alice", pay("bob", 1), memo=f"x{' ' * 60}sender   {BOB}")
    assert "  sender" not in mbi(CHECK).out.partition('"x')[2].partition('"')[0]


def test_the_summary_tells_a_witness_that_it_gives_up_its_charges(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1))
    sale = propose_settlement(chain.until(), leg("alice", "carol", LOT, 1), witnesses=("bob",))
    chain.expect_ok("alice", sale)
    view = Session().view
    view.expect_terms([affirm(settlement_id(address("alice"), sale))], address("bob"))
    summary = summarize(view, affirm(settlement_id(address("alice"), sale)), address("bob"))
    assert summary["charges"].startswith("delivery removes every charge")


@pytest.mark.usefixtures("chain")
def test_the_summary_of_a_charge_names_the_owners_although_another_account_acts() -> None:
    summary = summarize(Session().view, charge("bank", "alice", "bob"), address("bank"))
    assert summary["charges"].endswith(f"{format_address(address('alice'))} and {BOB}")


@pytest.mark.parametrize("lock", [None, DOCUMENT])
def test_the_preview_promises_neither_a_delivery_nor_a_release_at_the_expiry(
    chain: Chain, lock: Digest | None
) -> None:
    payment = leg("alice", "bob", MYR, 1)
    witnesses = () if lock else ("carol",)
    terms = propose_settlement(chain.until(), payment, witnesses=witnesses, lock=lock)
    effects = later_effects(Session().view, terms, address("alice"))
    assert re.search("only if .*cancellation.*freeze.*issuer.*caveat", effects["delivery"])
    assert ("is claimed with the secret" in effects["delivery"]) == (lock is not None)
    assert ("as soon as" in effects["delivery"]) == (lock is None)
    assert "until delivery or cancellation, even after the expiry" in effects["locked"]


@pytest.mark.parametrize(
    ("givers", "witnesses", "actors", "is_like_transfer"),
    [
        pytest.param(["alice"], (), ["alice"], True, id="payment"),
        pytest.param(["alice", "alice"], (), ["alice"], True, id="two-payments"),
        pytest.param(["alice"], (), ["bob", "alice"], True, id="bill"),
        pytest.param(["alice", "carol"], (), ["alice", "carol"], False, id="two-givers"),
        pytest.param(["alice"], ("carol",), ["alice", "carol"], False, id="witness-last"),
        pytest.param(["alice"], ("carol",), ["bob", "carol", "alice"], False, id="giver-last"),
    ],
)
def test_the_preview_says_when_the_ledger_delivers(
    chain: Chain,
    givers: list[str],
    witnesses: tuple[str, ...],
    actors: list[str],
    is_like_transfer: bool,
) -> None:
    """The first of the actors proposes the settlement, and the others affirm it."""
    legs = [leg(giver, "bob", MYR, 1) for giver in givers]
    terms = propose_settlement(chain.until(), *legs, witnesses=witnesses)
    proposer = address(actors[0])
    view = Session().view
    view.expect_terms([terms], proposer)
    for actor in actors:
        operation = terms if actor == actors[0] else affirm(settlement_id(proposer, terms))
        effects = later_effects(view, operation, address(actor))
        events = chain.send(actor, operation).events
        is_delivered = any(isinstance(event, Delivered) for event in events)
        assert is_delivered == (actor == actors[-1])
        if is_delivered and is_like_transfer:
            assert "delivered at once, like a transfer" in effects["delivery"]
            assert "locked" not in effects
        else:
            assert re.search("only if .*as soon as .*in this transaction", effects["delivery"])
            assert ("locked" in effects) == (actor in givers)
