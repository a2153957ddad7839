"""A node explains a failure in the same words everywhere, and logs what had no effect."""

import logging
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from hashlib import sha256
from typing import Any
from unittest.mock import Mock

import pytest

from ledger.values import Digest, format_address
from mbi.errors import TransactionFailed
from mbi.sdk.client import Client
from mbi.sdk.keys import Key
from node.core import failure_messages
from node.core.failure_messages import FailureMessages
from node.core.transaction_log import LINES_PER_WINDOW, TransactionLog
from node.http.problems import InternalError, Problem, Pruned, problem_kinds
from tests.support.wallet import operation
from tests.unit.node.http.conftest import Served, serving_node
from tests.unit.waiting import wait_until

TOO_MUCH = 500_000_000
OVERDRAFT = "the account needs 5,000,000.00 issuer/MYR, but holds 1,000,000.00 issuer/MYR"


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    with serving_node(tmp_path_factory.mktemp("explanations")) as running:
        yield running


@pytest.fixture
def log(served: Served, caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Capture what a node of a development network logs at the default level."""
    served.node.core.transaction_log = TransactionLog()
    served.node.core.transaction_log.is_development = True
    caplog.set_level(logging.INFO, "transactions")
    return caplog


def events(log: pytest.LogCaptureFixture, name: str) -> list[dict[str, Any]]:
    return [vars(record) for record in log.records if record.getMessage() == name]


def overdraft(served: Served) -> bytes:
    return served.wallet("carol").transfer("issuer/MYR", served.bob, TOO_MUCH).wire


def test_every_route_and_the_log_give_the_same_detail(
    served: Served, log: pytest.LogCaptureFixture
) -> None:
    wire = overdraft(served)
    outcome = served.submit(wire)
    detail = outcome["detail"]
    assert detail.startswith(f"{OVERDRAFT}; operation 1 of 1 (transfer) failed, with source mbi1")
    others = [
        served.post("/v1/transactions", {"tx": wire.hex()}).document,
        *served.post("/v1/transactions/batch", [wire.hex()]).document["items"],
        *served.post("/v1/transactions/batch?wait=finalized", [wire.hex()]).document["items"],
        served.api.get(f"/v1/transactions/{outcome['id']}"),
        *served.api.get(f"/v1/blocks/{outcome['height']}/transactions")["items"],
        *events(log, "transaction_failed"),
    ]
    assert [(other["id"], other["detail"]) for other in others] == 6 * [(outcome["id"], detail)]

    served.node.core.failure_messages = FailureMessages()  # As after a restart.
    assert served.submit(wire)["detail"] == detail.replace(OVERDRAFT, failure_messages.FORGOTTEN)


def test_the_sdk_gives_the_reason(served: Served) -> None:
    key = Key.load(served.network.accounts_directory / "carol.pem")
    with Client(served.network.nodes[0].http) as client:
        with pytest.raises(TransactionFailed, match=OVERDRAFT) as failure:
            client.account(key).pay(served.bob, "5000000.00", "issuer/MYR")
        detail = client.get(f"/v1/transactions/{failure.value.transaction_id}")["detail"]
    assert detail in str(failure.value)


def test_a_failed_claim_is_explained_without_its_secret(
    served: Served, log: pytest.LogCaptureFixture
) -> None:
    secret, wrong_secret = b"s" * 32, b"w" * 32
    leg = {"giver": format_address(served.alice.sender), "receiver": served.bob}
    terms = {
        "salt": 1,
        "witnesses": [],
        "legs": [leg | {"asset": "issuer/MYR", "amount": "1"}],
        "until_ms": served.node.core.now_ms() + 3_600_000,
        "lock": sha256(secret).hexdigest(),
    }
    proposed = served.submit(served.alice.sign([operation("propose_settlement", terms)]).wire)
    fields = {"settlement": proposed["events"][0]["settlement"], "secret": wrong_secret.hex()}
    claim = served.wallet("bob").sign([operation("affirm_settlement", fields)])
    detail = served.submit(claim.wire)["detail"]
    assert detail.startswith("the secret does not match")
    assert wrong_secret.hex() not in f"{detail} {events(log, 'transaction_failed')}"


def test_the_oldest_messages_are_forgotten_by_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failure_messages, "MEMORY_BYTES_MAX", 10_000)
    messages = FailureMessages()
    ids = [Digest(bytes([number]) * 32) for number in range(5)]
    for transaction_id in ids:
        messages.add(transaction_id, "x" * 4_000)
    expected = 3 * [failure_messages.FORGOTTEN] + 2 * ["x" * 4_000]
    assert [messages.get(id_) for id_ in ids] == expected


def test_rejections_and_duplicates_are_logged_with_their_request_ids(
    served: Served, log: pytest.LogCaptureFixture
) -> None:
    original, repeat = (
        served.alice.transfer("issuer/MYR", served.bob, 1, idempotency_key="once") for _ in "12"
    )
    served.submit(original.wire)
    payment = served.alice.transfer("issuer/MYR", served.bob, 1)
    forged = (payment.wire[:-64] + bytes(64)).hex()
    responses = [
        served.post("/v1/transactions", {"tx": forged}),
        served.post("/v1/transactions/batch", [forged]),
        served.api.request("POST", "/v1/transactions", b"{}", Content_Type="text/plain"),
        served.post("/v1/transactions", {"tx": repeat.wire.hex()}),
    ]
    served.api.request("GET", "/v1/transactions/not-an-id")
    logged = events(log, "transaction_rejected") + events(log, "transaction_duplicate")
    assert [(event["id"], event["code"]) for event in logged] == [
        (payment.id, "invalid_signature"),
        (payment.id, "invalid_signature"),
        (None, "unsupported_media_type"),
        (repeat.id, "idempotency_duplicate"),
    ]
    request_ids = [response.headers["X-Request-Id"] for response in responses]
    assert [event["request_id"] for event in logged] == request_ids
    assert logged[0]["detail"] == responses[0].document["detail"]


@pytest.mark.parametrize("error", [Pruned("too old"), InternalError("a bug")])
def test_an_error_that_may_follow_an_execution_is_no_rejection(
    served: Served, log: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, error: Problem
) -> None:
    monkeypatch.setattr(served.node.admission, "submit", Mock(side_effect=error))
    assert served.post("/v1/transactions", {"tx": "00"}).document["code"] == error.code
    assert not events(log, "transaction_rejected")


def test_other_networks_log_only_at_debug_and_without_the_detail(
    served: Served, log: pytest.LogCaptureFixture
) -> None:
    served.node.core.transaction_log.is_development = False
    for level, count in [(logging.INFO, 0), (logging.DEBUG, 1)]:
        log.set_level(level, "transactions")
        served.submit(overdraft(served))
        served.post("/v1/transactions", {"tx": "00"})
        logged = events(log, "transaction_failed") + events(log, "transaction_rejected")
        assert [{"detail", "sender"} & set(event) for event in logged] == 2 * count * [set()]


def test_a_flood_is_counted_and_hides_no_other_status(
    served: Served, log: pytest.LogCaptureFixture
) -> None:
    served.post("/v1/transactions/batch", 50 * ["00"])
    served.submit(overdraft(served))
    wait_until(lambda: bool(events(log, "transactions_omitted")))
    (omitted,) = events(log, "transactions_omitted")
    assert len(events(log, "transaction_rejected")) == LINES_PER_WINDOW
    assert (omitted["status"], omitted["count"]) == ("rejected", 50 - LINES_PER_WINDOW)
    assert len(events(log, "transaction_failed")) == 1


def test_both_routes_name_the_mistake_in_a_transactions_text(served: Served) -> None:
    wire = overdraft(served)
    mistakes = [
        (wire.hex().upper(), "capitals"),
        (f"0x{wire.hex()}", "0x"),
        (b64encode(wire).decode(), "Base64"),
        (f"{wire.hex()}\n", "white space"),
        (wire.hex()[:-1], "odd number"),
        ("", "empty"),
        (list(wire), "another value"),
    ]
    batch = [{"tx": text} for text, _ in mistakes]
    *items, valid = served.post("/v1/transactions/batch", [*batch, wire.hex()]).document["items"]
    assert valid["status"] == "pending"
    for body, item, (_, cause) in zip(batch, items, mistakes, strict=True):
        assert (item["status"], item["code"]) == ("rejected", "malformed_encoding")
        assert cause in item["detail"]
        assert served.post("/v1/transactions", body).document["detail"] == item["detail"]


@pytest.mark.slow
def test_errors_keep_their_titles_when_python_discards_docstrings() -> None:
    program = "import node.http.server, node.http.problems as p; print(p.problem_kinds())"
    printed = subprocess.check_output([sys.executable, "-OO", "-c", program], text=True)
    for code in ("insufficient_balance", "invalid_body", "anchor_exists"):
        assert repr(problem_kinds()[code]) in printed
