"""Hundreds of tasks pay through one client while responses are lost and the node restarts."""

import asyncio
import itertools

import pytest

import mbi
from mbi.localnet.processes import start_node, stop_nodes
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, register
from tests.cluster.sdk.proxy import BATCH, Incoming, Reply, proxy_for
from tests.cluster.waiting import DEADLINE_S

TASKS = 600
UNAFFORDABLE = 10**12


def test_each_call_pays_exactly_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mbi.sdk.sending.batch.BATCH_TRANSACTIONS_MAX", 50)
    posts = itertools.count(1)
    amounts = [UNAFFORDABLE if number % 50 == 7 else number for number in range(1, TASKS + 1)]

    def disturb(request: Incoming) -> Reply | None:
        number = next(posts)
        if number == 5:  # The node accepts this batch, and stops before it answers.
            Incoming(request.node_url, BATCH, request.headers, request.body).forward()
            stop_nodes(net.network.nodes)
            start_node(net.network.nodes[0])
            return None
        reply = request.forward()
        return None if number % 3 == 0 else reply

    async def pay_all(url: str) -> list[mbi.Receipt | BaseException]:
        async with mbi.AsyncClient(url, timeout=DEADLINE_S) as client:
            payers = [client.account(net.key(name)) for name in ("alice", "bob", "carol")]
            calls = (
                payers[number % 3].pay(
                    payee,
                    mbi.MinorUnits(amount),
                    MYR,
                    idempotency_key=f"call-{number}" if number % 2 else None,
                )
                for number, amount in enumerate(amounts)
            )
            return await asyncio.gather(*calls, return_exceptions=True)

    with Devnet() as net, proxy_for(net.urls[0]) as proxy:
        payee = register(net, mbi.Key.generate())
        proxy.always(BATCH, disturb)
        results = asyncio.run(pay_all(proxy.url))
        received = net.client.balance(payee, MYR)

    for amount, result in zip(amounts, results, strict=True):
        if amount == UNAFFORDABLE:
            assert isinstance(result, mbi.TransactionFailed)
        else:
            assert isinstance(result, mbi.Receipt)
            assert [event.data["amount"] for event in result.events] == [str(amount)]
    assert 100 * received == sum(amount for amount in amounts if amount != UNAFFORDABLE)
