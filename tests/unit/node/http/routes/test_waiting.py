"""Submissions that wait for their outcomes, and the bounds on their responses."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import msgpack
import pytest

from ledger.values import Digest
from node.http.limits.budget import Scheduler
from node.http.routes import submission
from tests.support.wallet import SignedTransaction, operation
from tests.unit.node.http.conftest import Served, serving_node
from tests.unit.node.http.limits.limited import (
    ATTACKER,
    limited_server,
    read_response,
    request_bytes,
)
from tests.unit.waiting import wait_until

BATCH = "/v1/transactions/batch"
WAIT = "?wait=finalized&timeout=30"


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    with serving_node(tmp_path_factory.mktemp("waiting")) as running:
        yield running


def post_batch(served: Served, wires: list[bytes], query: str = WAIT) -> Any:
    body = msgpack.packb(wires)
    response = served.api.request("POST", BATCH + query, body, Content_Type="application/msgpack")
    return response.document


def payment(served: Served, amount: int = 1, key: str = "") -> SignedTransaction:
    return served.alice.transfer("issuer/MYR", served.bob, amount, idempotency_key=key)


def hundred_payments(served: Served) -> SignedTransaction:
    fields = {"asset": "issuer/MYR", "to": served.bob, "amount": "1"}
    return served.alice.sign([operation("transfer", fields)] * 100)


@contextmanager
def no_proposals(served: Served) -> Iterator[None]:
    """Keep transactions pending, by hiding them from the leader."""
    with (
        patch.object(served.node.mempool, "has_pending_outside", return_value=False),
        patch.object(served.node.mempool, "select", return_value=[]),
    ):
        yield
    served.pay(1)


def test_batch_waits_for_every_outcome_and_has_the_events_of_successes(served: Served) -> None:
    original = payment(served, 5, "waiting-1")
    served.submit(original.wire)
    sent = [payment(served, 7), payment(served, 10**15), payment(served, 5, "waiting-1"), original]
    items = post_batch(served, [*(item.wire for item in sent), b"\0"])["items"]
    statuses = ["finalized", "failed", "duplicate", "finalized", "rejected"]
    assert [item["status"] for item in items] == statuses
    assert [item["id"] for item in items] == [*(item.id for item in sent), None]
    for item in items:
        stored = served.api.transaction(item["id"]) if item["status"] == "finalized" else {}
        assert item["events"] == stored.get("events")
    assert items[:4] == [served.submit(item.wire) for item in sent]


def test_only_a_submission_that_waits_gets_events(served: Served) -> None:
    wire = payment(served, 3).wire
    assert served.submit(wire)["events"][0]["amount"] == "3"
    for outcome in (served.api.submit(wire).document, *served.api.submit_batch([wire])):
        assert (outcome["status"], outcome["events"]) == ("finalized", None)


def test_timeout_applies_to_the_whole_batch(served: Served) -> None:
    wires = [payment(served).wire for _ in range(3)]
    progress = served.node.progress
    with (
        no_proposals(served),
        patch.object(progress, "wait_transaction", wraps=progress.wait_transaction) as wait,
    ):
        items = post_batch(served, wires, "?wait=finalized&timeout=0")["items"]
    assert [item["status"] for item in items] == ["pending"] * 3
    assert wait.call_count == 1


@pytest.mark.parametrize(("path", "http_status"), [("/v1/transactions", 202), (BATCH, 200)])
def test_a_transaction_that_is_removed_during_the_wait_is_unknown(
    served: Served, path: str, http_status: int
) -> None:
    signed = payment(served)
    node = served.node
    wait_transaction = node.progress.wait_transaction

    def remove(transaction_id: Digest) -> None:
        node.mempool.forget(transaction_id)
        node.progress.wake_waiters([transaction_id])

    async def wait_and_remove(transaction_id: Digest, timeout_s: float) -> None:
        served.loop.call_soon(remove, transaction_id)
        await wait_transaction(transaction_id, timeout_s)

    body = {"tx": signed.wire.hex()}
    with no_proposals(served), patch.object(node.progress, "wait_transaction", wait_and_remove):
        response = served.post(path + WAIT, [body] if path == BATCH else body)
    (outcome,) = response.document.get("items", [response.document])
    assert response.status == http_status
    assert (outcome["id"], outcome["status"], outcome["code"]) == (signed.id, "unknown", None)
    assert served.submit(signed.wire)["status"] == "finalized"


@pytest.mark.parametrize("query", ["?timeout=1", "?wait=finalized&timeout=31", "?wait=yes"])
def test_batch_with_an_invalid_wait_is_not_submitted(served: Served, query: str) -> None:
    signed = payment(served)
    assert post_batch(served, [signed.wire], query)["code"] == "invalid_parameter"
    assert served.api.transaction(signed.id)["status"] == "unknown"


def test_events_of_a_thousand_payments_fit_but_not_those_of_large_receipts(served: Served) -> None:
    items = post_batch(served, [payment(served, 2).wire] * 1000)["items"]
    assert all(item["events"] for item in items)

    items = post_batch(served, [hundred_payments(served).wire] * 100)["items"]
    assert {item["status"] for item in items} == {"finalized"}
    count = sum(item["events"] is not None for item in items)
    assert 30 < count < 60
    assert [len(item["events"]) for item in items[:count]] == [100] * count


@pytest.mark.parametrize("query", ["", WAIT])
def test_each_old_receipt_can_end_a_turn(served: Served, query: str) -> None:
    wires = [payment(served).wire for _ in range(50)]
    post_batch(served, wires)
    with (
        limited_server(served) as limited,
        patch("node.http.limits.budget.SLICE_S", 1e-9),
        patch("node.http.limits.budget.Job.charge_later"),
        patch.object(Scheduler, "charge", autospec=True) as charge,
    ):
        assert limited.request(ATTACKER, BATCH + query, msgpack.packb(wires)).status == 200
    assert charge.call_count >= len(wires)


def test_waiting_batch_counts_against_the_memory_of_its_client(served: Served) -> None:
    body = msgpack.packb([payment(served).wire] * 500)
    with limited_server(served) as limited:
        with no_proposals(served):
            connection = limited.connect(ATTACKER, request_bytes(BATCH + WAIT, body))
            outcomes_bytes = 500 * submission.OUTCOME_MEMORY_BYTES
            wait_until(lambda: limited.table.memory_bytes > len(body) + outcomes_bytes)
        assert read_response(connection).status == 200


def test_status_has_the_validity_window(served: Served) -> None:
    window_ms = served.api.get("/v1/parameters")["validity_window_ms"]
    assert served.api.get("/v1/status")["validity_window_ms"] == window_ms
