"""Concurrent calls of the asyncio client share requests, and keep their own results."""

import asyncio
import contextvars
import json
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import msgpack
import pytest

import mbi
from ledger.transaction import DecodedTransaction
from ledger.weight import TRANSACTION_WEIGHT_MAX
from mbi.sdk import steps
from mbi.sdk.sending import batch, delivery, merging
from mbi.sdk.transport import pool, request_size, retries
from mbi.sdk.transport.async_connections import REQUESTS_MAX
from node.core.mempool import ADMISSION_LIMIT_MIN, SENDER_WEIGHT_MAX
from node.home.config import HttpConfig
from node.http.request_body import BODY_BYTES_MAX
from node.http.routes.submission import BATCH_TRANSACTIONS_MAX
from tests.unit.mbi.fake_node import (
    CHAIN_ID,
    ID,
    NO_RESPONSE,
    SUBMIT,
    FakeNode,
    http_response,
    serving,
)
from tests.unit.waiting import DEADLINE_S, until

ALICE, BOB = mbi.Key(b"a" * 32), mbi.Key(b"b" * 32)
MYR = "issuer/MYR"
PENDING = {"status": "pending"}
PAYMENT_WEIGHT = 160
"""A little more than that of the payments here."""


class BatchNode(FakeNode):
    """Records the requests, and lets a test choose the answer to each transaction by its memo."""

    def __init__(self) -> None:
        super().__init__()
        self.paths: list[str] = []
        self.batches: list[list[str]] = []
        """The memos in each batch."""
        self.answers: dict[str, dict[str, Any]] = {}
        self.intercept: Callable[[str], bytes | None] = lambda _: None
        """Gets each path, and can delay the response or replace it."""

    def respond(self, target: str, body: bytes) -> bytes:
        path = target.partition("?")[0]
        self.paths.append(path)
        sent = decode(body) if path == SUBMIT else []
        if sent:
            self.batches.append([item.transaction.memo for item in sent])
        if (replacement := self.intercept(path)) is not None:
            return replacement
        response = super().respond(target, body)
        if not sent:
            return response
        items = json.loads(response.partition(b"\r\n\r\n")[2])["items"]
        for item, decoded in zip(items, sent, strict=True):
            item |= self.answers.get(decoded.transaction.memo, {})
        return http_response(200, "application/json", json.dumps({"items": items}).encode())


def decode(body: bytes) -> list[DecodedTransaction]:
    return [mbi.Transaction(wire, chain_id=CHAIN_ID).decoded for wire in msgpack.unpackb(body)]


class WatchedSigner:
    """Calls a function before each signature."""

    def __init__(self, key: mbi.Key, before: Callable[[], object]) -> None:
        self.public_key = key.public_key
        self._key = key
        self._before = before

    def sign(self, message: bytes) -> bytes:
        self._before()
        return self._key.sign(message)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[BatchNode]:
    monkeypatch.setattr(delivery, "RESUBMIT_INTERVAL_S", 0.01)
    monkeypatch.setattr(batch, "SIGNING_S_MAX", DEADLINE_S)
    monkeypatch.setattr("mbi.sdk.transport.pool.CHECK_INTERVAL_S", DEADLINE_S)
    fake = BatchNode()
    with serving(fake):
        yield fake


@pytest.fixture
async def client(node: BatchNode) -> AsyncIterator[mbi.AsyncClient]:
    async with mbi.AsyncClient(node.url) as connected:
        yield connected


def pay(client: mbi.AsyncClient, memo: object, signer: mbi.Signer = ALICE) -> asyncio.Task[Any]:
    return asyncio.create_task(client.account(signer).pay(BOB.address, "1.00", MYR, memo=str(memo)))


async def results(*calls: asyncio.Task[Any]) -> list[type]:
    return [type(result) for result in await asyncio.gather(*calls, return_exceptions=True)]


def hold(node: BatchNode, held_path: str, response: bytes | None = None) -> threading.Event:
    """Delay the responses for a path until the returned event is set, and then replace them."""
    gate = threading.Event()

    def intercept(path: str) -> bytes | None:
        if path != held_path or gate.is_set():
            return None
        gate.wait(DEADLINE_S)
        return response

    node.intercept = intercept
    return gate


def test_limits_fit_those_of_a_node() -> None:
    assert batch.BATCH_TRANSACTIONS_MAX <= BATCH_TRANSACTIONS_MAX
    assert request_size.REQUEST_BYTES_MAX + 5 * (batch.BATCH_TRANSACTIONS_MAX + 1) < BODY_BYTES_MAX
    assert TRANSACTION_WEIGHT_MAX <= batch.ACCOUNT_WEIGHT_MAX <= SENDER_WEIGHT_MAX
    assert merging.PENDING_WEIGHT_MAX <= ADMISSION_LIMIT_MIN
    assert HttpConfig().client_connections_max > 2 * merging.BATCHES_MAX + REQUESTS_MAX


async def test_calls_of_all_accounts_share_one_batch_and_their_reads(
    node: BatchNode, client: mbi.AsyncClient
) -> None:
    request = mbi.Request(mbi.ops.Transfer(to=BOB.address, asset=MYR, amount="1.00"))
    many = asyncio.create_task(client.account(BOB).send_many([request] * 3))
    receipts = await asyncio.gather(*(pay(client, n, (ALICE, BOB)[n % 2]) for n in range(50)))
    results: list[Any] = [*receipts, *await many]
    assert len({receipt.id for receipt in results}) == 53
    assert node.paths == ["/v1/status", f"/v1/assets/{MYR}", "/v1/status", SUBMIT]
    sent = {
        item.transaction.memo: item.id.hex() for item in decode(msgpack.packb(node.posted[SUBMIT]))
    }
    assert [receipt.id for receipt in receipts] == [sent[str(n)] for n in range(50)]


def test_blocking_call_reads_only_the_status_before_it_submits(node: BatchNode) -> None:
    with mbi.Client(node.url) as client:
        for _ in range(2):
            node.paths.clear()
            client.account(ALICE).pay(BOB.address, "1.00", MYR)
    assert node.paths == ["/v1/status", SUBMIT]


async def test_call_does_not_use_a_status_that_was_requested_before_it(
    node: BatchNode, client: mbi.AsyncClient
) -> None:
    await pay(client, "warm-up")
    node.paths.clear()
    gate = hold(node, "/v1/status")
    first = pay(client, "first")
    await until(lambda: bool(node.paths))
    second = pay(client, "second")
    await asyncio.sleep(0)
    gate.set()
    await asyncio.gather(first, second)
    assert node.paths.count("/v1/status") == 2


@pytest.mark.parametrize(
    ("refusal", "error"),
    [(PermissionError, PermissionError), (asyncio.CancelledError, mbi.UsageError)],
)
async def test_each_call_keeps_its_own_result(
    node: BatchNode, client: mbi.AsyncClient, refusal: type[BaseException], error: type
) -> None:
    def refuse() -> None:
        raise refusal

    node.answers = {
        "fails": {"status": "failed", "code": "insufficient_balance", "operation_index": 0},
        "rejected": {"status": "rejected", "code": "account_frozen"},
        "stuck": PENDING,
        "foreign": {"id": ID},
    }
    stuck = [pay(client, "stuck"), pay(client, "foreign")]
    calls = [pay(client, "refused", WatchedSigner(ALICE, refuse))]
    calls += [pay(client, memo) for memo in ("fails", "rejected", "paid")]
    expected = [error, mbi.TransactionFailed, mbi.TransactionRejected, mbi.Receipt]
    assert await results(*calls) == expected
    node.answers = {}
    assert await results(*stuck) == [mbi.Receipt] * 2
    first, *retries = node.batches
    assert first == ["stuck", "foreign", "fails", "rejected", "paid"]
    assert {memo for retry in retries for memo in retry} == {"stuck", "foreign"}


async def test_stuck_batches_hold_up_no_other_call(
    node: BatchNode, client: mbi.AsyncClient
) -> None:
    stuck = []
    for number in range(merging.BATCHES_MAX + 1):
        node.answers[str(number)] = PENDING
        stuck.append(pay(client, number))
        await until(lambda: [str(len(stuck) - 1)] in node.batches)
    await pay(client, "paid")
    node.answers = {}
    await asyncio.gather(*stuck)


async def test_replays_that_read_their_originals_hold_up_no_other_call(
    node: BatchNode, client: mbi.AsyncClient
) -> None:
    originals = [f"{number:064}" for number in range(2 * REQUESTS_MAX)]
    gate = threading.Event()

    def delay_lookups(path: str) -> None:
        if path.removeprefix("/v1/transactions/") in originals:
            gate.wait(DEADLINE_S)

    for id_ in originals:
        node.answers[id_] = {"status": "duplicate", "original_id": id_}
        node.documents[f"/v1/transactions/{id_}"] = {"id": id_, "status": "unknown"}
    node.intercept = delay_lookups
    replays = asyncio.gather(*(pay(client, id_) for id_ in 2 * originals))
    await until(lambda: f"/v1/transactions/{originals[0]}" in node.paths)
    await pay(client, "paid")
    assert not replays.done()
    gate.set()
    assert [receipt.id for receipt in await replays] == 2 * originals


async def test_lost_response_leaves_every_call_of_the_batch_unknown(node: BatchNode) -> None:
    node.intercept = lambda path: NO_RESPONSE if path == SUBMIT else None
    async with mbi.AsyncClient(node.url, retry=False) as client:
        errors: Any = await asyncio.gather(pay(client, 1), pay(client, 2), return_exceptions=True)
    assert [len(error.transaction_ids) for error in errors] == [1, 1]
    assert errors[0].transaction_ids != errors[1].transaction_ids


async def test_call_that_is_cancelled_before_its_batch_leaves_is_not_sent(
    node: BatchNode, client: mbi.AsyncClient
) -> None:
    cancelled = pay(client, "cancelled")
    await pay(client, "paid", WatchedSigner(ALICE, cancelled.cancel))  # The first is signed by now.
    assert cancelled.cancelled()
    assert node.batches == [["paid"]]


@pytest.mark.parametrize("first_response", [NO_RESPONSE, None], ids=["lost", "pending"])
async def test_cancelled_call_leaves_every_retry(
    node: BatchNode, client: mbi.AsyncClient, first_response: bytes | None
) -> None:
    node.answers = {"cancelled": PENDING, "paid": PENDING}
    gate = hold(node, SUBMIT, first_response)
    cancelled, paid = pay(client, "cancelled"), pay(client, "paid")
    await until(lambda: bool(node.batches))
    cancelled.cancel()
    gate.set()
    await until(lambda: len(node.batches) > 1)
    node.answers = {}
    await paid
    assert {tuple(retry) for retry in node.batches[1:]} == {("paid",)}


async def test_call_is_signed_only_when_its_account_has_room(
    node: BatchNode, client: mbi.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch, "ACCOUNT_WEIGHT_MAX", 3 * PAYMENT_WEIGHT)
    signatures: list[None] = []
    alice = WatchedSigner(ALICE, lambda: signatures.append(None))
    node.answers["alice"] = PENDING
    calls = [pay(client, "alice", alice) for _ in range(10)]
    await until(lambda: bool(node.batches))
    await pay(client, "bob", BOB)
    assert len(signatures) == 3
    node.answers = {}
    assert await results(*calls) == [mbi.Receipt] * 10
    assert len(signatures) == 10


async def test_merged_bodies_keep_the_limit_on_size(
    node: BatchNode, client: mbi.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_size, "REQUEST_BYTES_MAX", 1000)
    await asyncio.gather(*(pay(client, "x" * 250) for _ in range(6)))
    assert [len(memos) for memos in node.batches] == [2, 2, 2]


async def test_slow_signer_closes_its_batch_and_lets_no_timeout_run(
    node: BatchNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each signature takes longer than the timeout."""
    monotonic = time.monotonic
    pauses_s: list[float] = []
    clock = type("Clock", (), {"monotonic": staticmethod(lambda: monotonic() + sum(pauses_s))})
    for module in (batch, delivery, merging, pool, retries, steps):
        monkeypatch.setattr(module, "time", clock)
    slow = WatchedSigner(ALICE, lambda: pauses_s.append(2 * DEADLINE_S))
    async with mbi.AsyncClient(node.url, timeout=DEADLINE_S) as client:
        await asyncio.gather(
            *(pay(client, number, slow) for number in range(3)), pay(client, "bob", BOB)
        )
    assert node.batches == [["0"], ["bob", "1"], ["2"]]


@pytest.mark.parametrize("lost_path", ["/v1/status", SUBMIT])
async def test_outage_costs_the_queued_calls_one_timeout(
    node: BatchNode, monkeypatch: pytest.MonkeyPatch, lost_path: str
) -> None:
    monkeypatch.setattr(batch, "ACCOUNT_WEIGHT_MAX", 2 * PAYMENT_WEIGHT)
    async with mbi.AsyncClient(node.url) as client:
        await pay(client, "warm-up")
        monkeypatch.setattr(client._pool, "timeout_s", 0.3)  # noqa: SLF001 - only for the outage
        node.intercept = lambda path: NO_RESPONSE if path == lost_path else None
        kinds = await results(*(pay(client, number) for number in range(20)))
    unknown = kinds.count(mbi.OutcomeUnknown)
    assert unknown <= (2 if lost_path == SUBMIT else 0)
    assert kinds[unknown:] == [mbi.Unreachable] * (20 - unknown)
    assert {memo for memos in node.batches[1:] for memo in memos} <= {"0", "1"}


async def test_signer_sees_the_context_of_its_own_call(client: mbi.AsyncClient) -> None:
    approver: contextvars.ContextVar[int] = contextvars.ContextVar("approver")
    seen = []
    signer = WatchedSigner(ALICE, lambda: seen.append(approver.get()))
    calls = []
    for number in range(3):
        approver.set(number)
        calls.append(pay(client, number, signer))
    await asyncio.gather(*calls)
    assert seen == [0, 1, 2]
