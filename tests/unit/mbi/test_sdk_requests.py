"""Tests the requests that the SDK sends, against a fake node."""

import asyncio
import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import mbi
from mbi import ops
from mbi.results import Json
from tests.unit.mbi.fake_node import CHAIN_ID, SIMULATE, FakeNode

KEY = mbi.Key(bytes(32))
BURN = ops.Burn(asset="issuer/MYR", amount=mbi.MinorUnits(1))


def build(operation: ops.Operation, chain_id: str = CHAIN_ID) -> mbi.Transaction:
    return mbi.Transaction.build(
        mbi.Request(operation),
        chain_id=chain_id,
        sender=KEY.address,
        signers=[KEY.public_key],
        until=datetime.now(UTC) + timedelta(minutes=5),
    )


def test_operations_and_changes_do_not_follow_the_callers_objects() -> None:
    record = {"public_key": KEY.public_key.hex(), "weight": 1}
    keys: list[Any] = [record]
    powers: list[ops.AssetClass] = ["land"]
    operation = ops.SetKeys(keys=keys, transfer_threshold=1, admin_threshold=1)
    change = ops.SetOrganisation(organisation="gov-1", admin=KEY.address, powers=powers, weight=1)
    before = build(operation).operations
    record["weight"] = 2
    keys.clear()
    powers.clear()
    assert build(operation).operations == before
    assert change.powers == ("land",)


def test_transaction_does_not_follow_the_callers_buffer() -> None:
    wire = build(BURN).wire
    buffer: Any = bytearray(wire)
    transaction = mbi.Transaction(buffer, chain_id=CHAIN_ID)
    buffer[:] = bytes(len(wire))
    assert transaction.wire == wire


async def test_send_many_takes_all_requests_before_it_waits(node: FakeNode) -> None:
    requests = 3 * [mbi.Request(BURN, idempotency_key="same")]
    async with mbi.AsyncClient(node.url) as client:
        asyncio.get_running_loop().call_soon(requests.pop)  # This runs when the call first waits.
        with pytest.raises(mbi.UsageError, match="3 requests have the key"):
            await client.account(KEY).send_many(requests)


def test_simulation_sends_no_signature(node: FakeNode) -> None:
    unsigned = build(BURN)

    async def simulate_asynchronously() -> Json:
        async with mbi.AsyncClient(node.url) as client:
            return await client.simulate(unsigned.sign(KEY))

    assert mbi.Client(node.url).simulate(unsigned.sign(KEY))["would_succeed"]
    assert asyncio.run(simulate_asynchronously())["would_succeed"]
    assert list(node.posted) == [SIMULATE]
    assert [json.loads(body)["tx"] for body in node.posted[SIMULATE]] == 2 * [unsigned.wire.hex()]


def test_async_client_must_be_closed_before_another_event_loop_uses_it(node: FakeNode) -> None:
    client = mbi.AsyncClient(node.url)
    with asyncio.Runner() as first_loop:
        first_loop.run(client.get("/v1/status"))
        with pytest.raises(mbi.UsageError, match="another event loop"):
            asyncio.run(client.get("/v1/status"))
        first_loop.run(client.close())


def test_closed_async_client_works_in_a_second_event_loop(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "mbi.sdk.transport.async_connections.REQUESTS_MAX", 1
    )  # One request has to wait.
    client = mbi.AsyncClient(node.url)

    async def get_twice() -> list[Json]:
        async with client:
            return list(await asyncio.gather(client.get("/v1/status"), client.get("/v1/status")))

    assert asyncio.run(get_twice()) == asyncio.run(get_twice()) == [node.status, node.status]


def test_wrong_chain_or_invalid_signature_is_not_simulated(node: FakeNode) -> None:
    other_chain = build(BURN, chain_id="22" * 32).sign(KEY)
    cases = {
        "is for the chain": other_chain,
        "is not valid": mbi.Transaction(other_chain.wire, chain_id=CHAIN_ID),
    }
    for message, transaction in cases.items():
        with pytest.raises(mbi.UsageError, match=message):
            mbi.Client(node.url).simulate(transaction)
    assert not node.posted


def test_balance_is_found_although_the_account_does_not_list_it(node: FakeNode) -> None:
    path = f"/v1/accounts/{KEY.address}"
    node.documents[path] = {"balances": [], "has_more_balances": True}
    node.documents[f"{path}/balances"] = {"items": [{"asset": "issuer/MYR", "amount": "700"}]}
    assert mbi.Client(node.url).balance(KEY.address, "issuer/MYR") == 7


@pytest.mark.parametrize(
    ("field", "memo", "signers", "year"),
    [
        ("memo", "x" * 300, [KEY.public_key], 2030),
        ("memo", "é" * 200, [KEY.public_key], 2030),
        ("memo", "two\nlines", [KEY.public_key], 2030),
        ("signers", "", [], 2030),
        ("signers", "", [b"short"], 2030),
        ("until", "", [KEY.public_key], 1960),
    ],
)
def test_invalid_value_is_named_by_its_field(
    field: str, memo: str, signers: list[bytes], year: int
) -> None:
    with pytest.raises(mbi.UsageError, match=field):
        mbi.Transaction.build(
            mbi.Request(BURN, memo=memo),
            chain_id=CHAIN_ID,
            sender=KEY.address,
            signers=signers,
            until=datetime(year, 1, 1, tzinfo=UTC),
        )
