"""Handing in transactions: what a body may be, and what is answered."""

from __future__ import annotations

import json
import threading
from functools import partial
from typing import Any
from unittest.mock import patch

import msgpack
import pytest

from ledger.crypto import SigningKey
from ledger.errors import WeakPublicKey
from ledger.json_codec import load_json
from ledger.values import Digest, Height
from node.core.mempool import Dropped
from node.http.routes import transactions
from node.http.routes.transactions import BATCH_TRANSACTIONS_MAX, BODY_BYTES_MAX
from tests.unit.node.http.conftest import JSON, Served
from tests.unit.waiting import DEADLINE_S, until, wait_until
from tests.world.operations import register

MSGPACK = {"Content_Type": "application/msgpack"}
HEAD = b"POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/msgpack\r\n"


def test_payment_is_final_and_known_by_its_id(served: Served) -> None:
    """Posting the same bytes again changes nothing and says the same."""
    signed = served.alice.transfer("issuer/MYR", served.bob, 500, "twice")
    first, again = served.submit(signed.wire), served.submit(signed.wire)
    assert (first["id"], first["status"]) == (signed.id, "finalized")
    assert again == first
    found = served.api.get(f"/v1/transactions/{signed.id}")
    assert found["memo"] == "twice"
    assert {change["amount"] for change in found["changes"]} == {"-500", "500"}
    times = [found["times"][f"{step}_ms"] for step in ("received", "finalized", "executed")]
    assert times == sorted(times)


def test_answer_does_not_wait_unasked(served: Served) -> None:
    signed = served.alice.transfer("issuer/MYR", served.bob, 1)
    answer = served.api.request("POST", "/v1/transactions", signed.wire, **MSGPACK)
    assert (answer.status, answer.document["status"]) == (202, "pending")
    assert served.submit(signed.wire)["status"] == "finalized"


def test_failure_is_final_and_named(served: Served) -> None:
    outcome = served.pay(10**15, "too much")
    assert (outcome["status"], outcome["code"]) == ("failed", "insufficient_balance")


@pytest.mark.parametrize("stage", ["expired", "rejected"])
def test_dropped_one_says_why(served: Served, monkeypatch: pytest.MonkeyPatch, stage: Any) -> None:
    """It was pending here, and no block can take it any more."""
    dropped = Dropped(stage, "a_code", "the same in words")
    monkeypatch.setattr(served.node.mempool, "drop_reason", lambda _id: dropped)
    found = served.api.get(f"/v1/transactions/{'ab' * 32}")
    assert (found["status"], found["code"], found["detail"]) == dropped
    assert (found["height"], found["index"]) == (None, None)


def test_simulation_changes_nothing(served: Served) -> None:
    signed = served.alice.transfer("issuer/MYR", served.bob, 10**15)
    answer = served.post("/v1/transactions/simulate", {"tx": signed.wire.hex()}).document
    assert (answer["would_succeed"], answer["code"]) == (False, "insufficient_balance")
    assert served.api.get(f"/v1/transactions/{signed.id}")["status"] == "unknown"


def test_keys_are_checked_for_who_signed_them_and_not_for_who_reads_them(served: Served) -> None:
    signed = served.alice.sign([register("dave")])
    served.submit(signed.wire)
    with patch(
        "ledger.instruments.accounts.validate_public_key", side_effect=WeakPublicKey("checked")
    ):
        assert served.api.get(f"/v1/transactions/{signed.id}")["operations"]
        forged = signed.wire[:-64] + bytes(64)
        for wire, code in ((forged, "invalid_signature"), (signed.wire, "weak_public_key")):
            answer = served.post("/v1/transactions/simulate", {"tx": wire.hex()})
            assert answer.document["code"] == code


@pytest.mark.parametrize(
    ("body", "headers", "code"),
    [
        (b"{", JSON, "invalid_body"),
        (b'{"tx": "00", "tx": "00"}', JSON, "invalid_body"),
        (b'{"tx": "00", "more": 1}', JSON, "invalid_body"),
        (b'{"tx": "AB"}', JSON, "invalid_body"),
        (b'{"tx": "a b"}', JSON, "invalid_body"),
        (b'{"tx": 1.5}', JSON, "invalid_body"),
        (b"[" * 100_000, JSON, "invalid_body"),
        (b"\xef\xbb\xbf{}", JSON, "invalid_body"),
        (b'{"tx": "00"}', JSON, "malformed_encoding"),
        (b"\x00", MSGPACK, "malformed_encoding"),
        (b"x", {"Content_Type": "text/plain"}, "unsupported_media_type"),
        (b"x", MSGPACK | {"Content_Encoding": "gzip"}, "unsupported_media_type"),
    ],
)
def test_refused_bodies(served: Served, body: bytes, headers: dict[str, str], code: str) -> None:
    answer = served.api.request("POST", "/v1/transactions", body, **headers)
    assert (answer.document["code"], answer.content_type) == (code, "application/problem+json")


def test_length_is_judged_before_the_body(served: Served) -> None:
    """The refusal comes although not a byte of the body was sent."""
    for line, code in (
        (b"Content-Length: %d" % (BODY_BYTES_MAX + 1), b"body_too_large"),
        (b"Transfer-Encoding: chunked", b"length_required"),
    ):
        with served.connect(HEAD + line + b"\r\n\r\n") as connection:
            assert code in connection.recv(65536)


def test_slow_body_is_given_up(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "BODY_S", 0.05)
    with served.connect(HEAD + b"Content-Length: 10\r\n\r\nhalf") as connection:
        assert b"body_timeout" in connection.recv(65536)


def test_batch_answers_each_item_in_order(served: Served) -> None:
    good = served.alice.transfer("issuer/MYR", served.bob, 2)
    answer = served.post("/v1/transactions/batch", [good.wire.hex(), "zz", "00"]).document["items"]
    assert [item["status"] for item in answer] == ["pending", "rejected", "rejected"]
    assert answer[0]["id"] == good.id
    packed = msgpack.packb([good.wire])
    answer = served.api.request("POST", "/v1/transactions/batch", packed, **MSGPACK).document
    assert [item["id"] for item in answer["items"]] == [good.id]


@pytest.mark.parametrize(
    "body",
    [b"[]", b"{}", b'["00"' + b',"00"' * BATCH_TRANSACTIONS_MAX + b"]", b"[" + b"0," * 500_000],
    ids=["empty", "no list", "one too many", "half a million"],
)
def test_batch_is_counted_before_it_is_read(served: Served, body: bytes) -> None:
    with patch.object(transactions, "load_json", wraps=load_json) as parse:
        answer = served.api.request("POST", "/v1/transactions/batch", body, **JSON)
    assert answer.document["code"] == "invalid_body"
    has_too_many_items = body.count(b",") >= BATCH_TRANSACTIONS_MAX
    assert parse.called is not has_too_many_items


def test_faucet_makes_the_account_of_a_new_key(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One request and a program has money to try things out with; the next one only pays."""
    monkeypatch.setattr(transactions, "GIVEN_S", DEADLINE_S)
    key = SigningKey(b"a newcomer".ljust(32)).public_key.hex()
    gifts = [served.post("/dev/faucet", {"public_key": key, "amount": "700"}) for _ in range(2)]
    assert [gift.document["outcome"]["status"] for gift in gifts] == ["finalized"] * 2
    account = served.api.get(f"/v1/accounts/{gifts[0].document['address']}")
    assert [balance["amount"] for balance in account["balances"]] == ["1400"]


@pytest.mark.parametrize("body", [{}, {"amount": "1"}, {"amount": 1, "address": "x"}, [], "x"])
def test_faucet_refuses_what_it_does_not_understand(served: Served, body: Any) -> None:
    answer = served.api.request("POST", "/dev/faucet", json.dumps(body).encode(), **JSON)
    assert answer.document["code"] == "invalid_body"


def test_who_follows_the_chain_waits_for_the_next_block(served: Served) -> None:
    height = served.node.progress.height + 1
    assert served.api.request("GET", f"/v1/blocks/{height + 9}/ids?timeout=0.01").status == 404
    question = b"GET /v1/blocks/%d/ids?timeout=30 HTTP/1.1\r\nHost: localhost\r\n\r\n" % height
    with served.connect(question) as connection:
        served.pay(1)
        assert connection.recv(65536).startswith(b"HTTP/1.1 200 ")


def test_no_answer_is_behind_an_earlier_one(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A block can be read from the disk before the loop has heard that it is written."""
    node, signed = served.node, served.alice.transfer("issuer/MYR", served.bob, 3)
    write, wait_above, is_awaited = node.writer.write, node.progress.wait_above, threading.Event()
    location = partial(node.chain.locate_transaction, Digest(bytes.fromhex(signed.id)))

    async def write_and_tell_late(batch: Any, **named: Any) -> None:
        await write(batch, **named)
        if location():
            await until(is_awaited.is_set)

    async def wait_and_say_so(height: Height) -> Height:
        if location():
            is_awaited.set()
        return await wait_above(height)

    monkeypatch.setattr(node.writer, "write", write_and_tell_late)
    monkeypatch.setattr(node.progress, "wait_above", wait_and_say_so)
    served.api.submit(signed.wire)
    wait_until(lambda: location() is not None)
    height, listed = served.api.height(), served.api.get("/v1/blocks")["items"]
    is_awaited.set()
    assert listed[0]["height"] >= height
