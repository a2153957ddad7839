"""A node cannot inflate an amount by claiming more decimals than an asset has."""

import re
from typing import Any

import pytest

from mbi import AsyncClient, Client, Key, MinorUnits, Transaction, UsageError, ops
from tests.unit.mbi.commands import mbi_error, mbi_json
from tests.unit.mbi.fake_node import CHAIN_ID, SUBMIT, FakeNode

KEY = Key(bytes(32))
MYR = "issuer/MYR"
BUILD = f"tx build transfer --to {KEY.address} --asset {MYR} --amount 12.50"


def claim(node: FakeNode, decimals: int) -> None:
    node.documents[f"/v1/assets/{MYR}"]["asset"]["decimals"] = decimals


def signed_amounts(node: FakeNode) -> list[int]:
    transactions = (Transaction(wire, chain_id=CHAIN_ID) for wire in node.posted[SUBMIT])
    operations: list[Any] = [each.decoded.transaction.operations[-1] for each in transactions]
    return [operation.amount for operation in operations]


def test_sdk_reads_with_a_large_claim_but_does_not_sign_with_it(node: FakeNode) -> None:
    claim(node, 3)
    node.documents[f"/v1/accounts/{KEY.address}/balances"] = {"items": [{"amount": "1"}]}
    with Client(node.url) as client:
        assert str(client.balance(KEY.address, MYR)) == "0.001"
        with pytest.raises(UsageError, match=r"node claims .* asset's issuer"):
            client.account(KEY).pay(KEY.address, "12.50", MYR)
        client.account(KEY).pay(KEY.address, MinorUnits(7), MYR)
    assert signed_amounts(node) == [7]


@pytest.mark.parametrize("claimed", [0, 2, 6])
async def test_sdk_refuses_a_node_that_contradicts_it(node: FakeNode, claimed: int) -> None:
    claim(node, claimed)
    async with AsyncClient(node.url, decimals={MYR: 3}) as client:
        for _ in range(2):
            with pytest.raises(UsageError, match="says 3"):
                await client.account(KEY).pay(KEY.address, "12.50", MYR)
    assert not node.posted[SUBMIT]


def test_sdk_uses_decimals_that_are_stated_or_that_the_request_creates(node: FakeNode) -> None:
    claim(node, 3)
    create = ops.CreateAsset(
        asset="bank/G", name="G", asset_class="commodity", decimals=4, issuer=KEY.address
    )
    with Client(node.url, decimals={MYR: 3, "bank/LATER": 5}) as client:
        account = client.account(KEY)
        account.pay(KEY.address, "1.0", MYR)
        account.send(create, ops.Mint(asset="bank/G", to=KEY.address, amount="1.0"))
        account.pay(KEY.address, "1.0", "bank/LATER")
    assert signed_amounts(node) == [1_000, 10_000, 100_000]


@pytest.mark.parametrize("decimals", [3, {MYR: "3"}, {MYR: 19}, {MYR: True}, {"MYR": 3}])
def test_malformed_decimals_are_refused(decimals: Any) -> None:
    with pytest.raises(UsageError):
        Client("http://127.0.0.1:1", decimals=decimals)


def test_command_needs_more_than_two_decimals_stated(node: FakeNode) -> None:
    claim(node, 6)
    for error in (mbi_error(BUILD), mbi_error(f"{BUILD} --asset-decimals {MYR}=2")):
        assert re.search("node claims .* asset's issuer", error)
        assert "=6" not in error
    assert mbi_json(f"{BUILD} --asset-decimals {MYR}=6")["operations"][0]["amount"] == "12500000"
    assert mbi_json(BUILD.replace("12.50", "7minor"))["operations"][0]["amount"] == "7"
