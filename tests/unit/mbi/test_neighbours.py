"""A call gets the same result beside other calls as alone, with any proxy or nodes."""

import asyncio
import gc
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import mbi
from mbi.errors import RefusedByProxy
from mbi.sdk.sending import batch, delivery
from mbi.sdk.sending.parcels import Parcel
from mbi.sdk.transport import request_size
from tests.unit.mbi.fake_node import CHAIN_ID, ID, LOOKUP, NO_RESPONSE, SUBMIT, problem, serving
from tests.unit.mbi.faulty_network import page
from tests.unit.mbi.test_merging import (
    ALICE,
    BOB,
    MYR,
    BatchNode,
    decode,
    pay,
    results,
)
from tests.unit.waiting import DEADLINE_S

CUT = 444
"""The status with which nginx is told to close a connection without a response."""
REJECTED = {"status": "rejected", "code": "account_unknown"}
REQUEST = mbi.Request(mbi.ops.Transfer(to=BOB.address, asset=MYR, amount=mbi.MinorUnits(1)))


class GuardedNode(BatchNode):
    """A node behind a proxy that refuses some bodies."""

    def __init__(self) -> None:
        super().__init__()
        self.refusal: Callable[[bytes], int | None] = lambda _: None
        self.refusals = 0

    def respond(self, target: str, body: bytes) -> bytes:
        if body and (status := self.refusal(body)):
            self.refusals += 1
            return NO_RESPONSE if status == CUT else page(status)
        if body and not decode(body):
            return problem(400, "invalid_body")
        return super().respond(target, body)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[GuardedNode]:
    monkeypatch.setattr(delivery, "RESUBMIT_INTERVAL_S", 0.01)
    monkeypatch.setattr(batch, "SIGNING_S_MAX", DEADLINE_S)
    fake = GuardedNode()
    with serving(fake):
        yield fake


@pytest.fixture
def second() -> Iterator[BatchNode]:
    fake = BatchNode()
    with serving(fake):
        yield fake


def pay_alone(client: mbi.Client) -> mbi.Receipt:
    return client.account(ALICE).send(*REQUEST.operations)


@pytest.mark.parametrize("retry", [True, False])
@pytest.mark.parametrize("status", [403, 413])
def test_refused_list_is_halved_and_the_size_is_kept_for_a_minute(
    node: GuardedNode, monkeypatch: pytest.MonkeyPatch, status: int, retry: bool
) -> None:
    node.refusal = lambda body: status if len(body) > 2000 else None
    with mbi.Client(node.url, retry=retry) as client:
        for has_refusals in (True, False):
            node.refusals = 0
            receipts = client.account(ALICE).send_many([REQUEST] * 50)
            assert [type(receipt) for receipt in receipts] == [mbi.Receipt] * 50
            assert bool(node.refusals) == has_refusals
        assert len(set(node.posted[SUBMIT])) == 100
        node.refusal = lambda _: None
        monotonic = time.monotonic
        monkeypatch.setattr(time, "monotonic", lambda: monotonic() + request_size.QUIET_S)
        client.account(ALICE).send_many([REQUEST] * 50)
    assert len(node.batches[-1]) == 50


@pytest.mark.parametrize("status", [403, 413])
def test_request_refused_alone_does_not_stop_its_list(node: GuardedNode, status: int) -> None:
    node.refusal = lambda body: status if b"DROP TABLE" in body else None
    requests = [REQUEST] * 20
    requests[2] = requests[11] = mbi.Request(*REQUEST.operations, memo="DROP TABLE")
    with mbi.Client(node.url) as client:
        try:
            found: Any = client.account(ALICE).send_many(requests)
        except mbi.OutcomeUnknown as unknown:
            found = list(unknown.results)
    refused = type(None) if status == 403 else mbi.TransactionRejected
    assert [type(found.pop(index)) for index in (11, 2)] == [refused] * 2
    assert [type(result) for result in found] == [mbi.Receipt] * 18
    assert len(set(node.posted[SUBMIT])) == 18


async def test_other_refusal_of_one_call_fails_no_neighbour(node: GuardedNode) -> None:
    node.refusal = lambda body: 406 if b"DROP TABLE" in body else None
    async with mbi.AsyncClient(node.url) as client:
        refused = pay(client, "DROP TABLE")
        await asyncio.gather(*(pay(client, number) for number in range(10)))
        node.refusal = lambda _: None
        await refused


@pytest.mark.parametrize(("status", "error"), [(403, mbi.OutcomeUnknown), (413, RefusedByProxy)])
async def test_only_the_call_that_is_refused_alone_fails(
    node: GuardedNode, status: int, error: type
) -> None:
    node.refusal = lambda body: status if b"DROP TABLE" in body else None
    async with mbi.AsyncClient(node.url) as client:
        kinds = await results(*(pay(client, memo) for memo in ["DROP TABLE", *range(3)]))
        assert kinds == [error] + [mbi.Receipt] * 3
        node.batches.clear()
        await asyncio.gather(*(pay(client, number) for number in range(64)))
    assert len(node.batches) == 1


@pytest.mark.parametrize("status", [200, 500, CUT])
async def test_call_whose_request_always_fails_takes_no_neighbour_with_it(
    node: GuardedNode, status: int
) -> None:
    node.refusal = lambda body: status if b"DROP TABLE" in body else None
    async with mbi.AsyncClient(node.url) as client:
        lost = pay(client, "DROP TABLE")
        await asyncio.gather(*(pay(client, number) for number in range(30)))
        node.batches.clear()
        await asyncio.gather(*(pay(client, number) for number in range(64)))
        assert len(node.batches) == 1
        node.refusal = lambda _: None
        await lost


@pytest.mark.parametrize("status", [502, CUT])
async def test_outage_costs_no_request_for_each_call(node: GuardedNode, status: int) -> None:
    node.refusal = lambda _: status
    for _ in range(5):  # On a loaded machine, the timeout can pass before the first post.
        async with mbi.AsyncClient(node.url, timeout=1) as client:
            kinds = await results(*(pay(client, number) for number in range(100)))
        assert set(kinds) <= {mbi.OutcomeUnknown, mbi.Unreachable}
        if node.refusals:
            break
    assert 0 < node.refusals < 100


async def test_wrong_credentials_cost_no_request_for_each_call(node: GuardedNode) -> None:
    node.refusal = lambda _: 403
    async with mbi.AsyncClient(node.url) as client:
        kinds = await results(*(pay(client, number) for number in range(100)))
    assert kinds == [mbi.OutcomeUnknown] * 100
    assert node.refusals == 2


async def test_finished_calls_need_no_garbage_collection(node: GuardedNode) -> None:
    gc.collect()
    gc.disable()
    try:
        async with mbi.AsyncClient(node.url) as client:
            await asyncio.gather(*(pay(client, number) for number in range(100)))
        assert sum(type(item) is Parcel for item in gc.get_objects()) < 100
    finally:
        gc.enable()


def test_rate_limit_pauses_the_other_calls(
    node: GuardedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses_s: list[float] = []
    monotonic = time.monotonic
    monkeypatch.setattr(time, "sleep", pauses_s.append)
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + sum(pauses_s))
    node.documents[LOOKUP] = page(429, 600)
    with mbi.Client(node.url, timeout=100) as client:
        with pytest.raises(mbi.Unreachable, match="429"):
            client.get(LOOKUP)
        assert not pauses_s
        pay_alone(client)
    assert 50 < sum(pauses_s) <= 100


def test_known_duplicate_stays_known_if_its_original_cannot_be_read(node: GuardedNode) -> None:
    node.answers[""] = {"status": "duplicate", "original_id": ID}
    node.documents[LOOKUP] = NO_RESPONSE
    with mbi.Client(node.url, retry=False) as client:
        assert pay_alone(client) == mbi.Receipt(id=ID, height=None, replayed=True)


def signed(client: mbi.Client) -> mbi.Transaction:
    return mbi.Transaction.build(
        REQUEST,
        chain_id=CHAIN_ID,
        sender=ALICE.address,
        signers=[ALICE.public_key],
        until=client.now(),
    ).sign(ALICE)


def test_submission_goes_on_to_the_archive(node: GuardedNode, second: BatchNode) -> None:
    node.answers[""] = {"status": "unknown", "code": "pruned"}
    with mbi.Client(node.url, second.url) as client:
        assert client.submit(signed(client)).height == 4


async def test_concurrent_reads_all_reach_the_archive(node: GuardedNode, second: BatchNode) -> None:
    node.documents[LOOKUP] = {"id": ID, "status": "unknown", "first_height": 9}
    second.documents[LOOKUP] = {"id": ID, "status": "finalized", "height": 4, "events": []}
    async with mbi.AsyncClient(node.url, second.url) as client:
        receipts = await asyncio.gather(*(client.receipt(ID) for _ in range(8)))
        assert receipts == [mbi.Receipt(id=ID, height=4)] * 8
        assert client.url == second.url
