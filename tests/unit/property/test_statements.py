"""Statements, past balances and lists of holders must agree with the state at every height.

The histories are the random runs of ``test_instruments``, which include settlements, court orders,
titles, failures and transactions with several operations. The routes are called directly, and
blocks are added between the pages of every list.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from ledger.instruments.settlements import Settlement
from ledger.records import HOLDING_ASSET_OFFSET, Asset, Holding
from ledger.values import Address, Height
from node.http.routes.accounts import account_balances
from node.http.routes.assets import holders
from node.http.routes.statements import account_statement
from node.http.routing import Page, PageRequest
from tests.support.genesis import MYR, address
from tests.support.node import make_observer
from tests.support.operations import pay
from tests.unit.property.test_instruments import Player, check_export

BLOCKS: Final = 70
"""The blocks before the first list is read. They fill two spans, so part of the index is stored."""
PEOPLE: Final = ("alice", "bob", "carol", "dave")


class History:
    """A random chain, with a copy of the amounts in its state after every block."""

    def __init__(self, seed: int) -> None:
        self.player = Player(seed)
        self.random = self.player.random
        self.node = make_observer(self.player.chain)
        self.available: list[Counter[tuple[Address, str]]] = []
        self.locked: list[Counter[tuple[Address, str]]] = []
        self.supplies: list[Counter[str]] = []
        self._copy_state()

    def add_block(self) -> None:
        if self.random.random() < 0.25:
            self._add_payroll()
        else:
            self.player.play_block()
        self._copy_state()

    def _add_payroll(self) -> None:
        """Add a block of transactions that each pay several accounts."""
        player = self.player
        payer, *others = self.random.sample(PEOPLE, len(PEOPLE))
        wires = []
        for _ in range(2):
            payments = [pay(self.random.choice(others), self.random.randint(1, 9)) for _ in others]
            wires.append(player.chain.wire(payer, *payments))
        player.play_transactions(player.chain.decoded(wires))

    def _copy_state(self) -> None:
        state = self.player.chain.state
        self.node.progress.height = state.height
        self.available.append(Counter())
        self.locked.append(Counter())
        self.supplies.append(Counter())
        for key in state.keys(Holding.prefix):
            holding = (Address(key[1:HOLDING_ASSET_OFFSET]), key[HOLDING_ASSET_OFFSET:].decode())
            self.available[-1][holding] = state.record(key).amount
        for key in state.keys(Settlement.prefix):
            for leg in state.record(key).locked_legs():
                self.locked[-1][leg.giver, leg.asset] += leg.amount
        for key in state.keys(Asset.prefix):
            self.supplies[-1][state.record(key).id] = state.record(key).supply

    async def read(
        self,
        route: Callable[..., Awaitable[Page[Any]]],
        order: str = "asc",
        *,
        trades: bool = False,
    ) -> tuple[list[Any], Any]:
        """Return all items of a list and its summary. ``trades`` adds a block after each page."""
        items: list[Any] = []
        summaries = []
        after = None
        while True:
            limit = self.random.randint(1, 2 if trades else 12)
            page = await route(page=PageRequest(limit, after, order))
            assert len(page.items) <= limit
            items += page.items
            summaries.append(page.summary)
            after = page.last_position
            if after is None:
                assert summaries == [page.summary] * len(summaries)
                return items, page.summary
            if trades:
                self.add_block()


async def check_statement(history: History, account: Address) -> None:
    """The lines lead from the genesis through the balances of every height."""
    route = partial(account_statement, history.node, account)
    lines, summary = await history.read(route)
    assert (await history.read(route, "desc"))[0] == lines[::-1]
    balances = history.available[0].copy()
    for height in range(summary.to_height + 1):
        for line in lines:
            if line.height == height:
                balances[account, line.asset] += int(line.amount)
                assert line.balance == balances[account, line.asset]
        for (holder, asset), amount in history.available[height].items():
            assert holder != account or balances[holder, asset] == amount

    for asset in sorted({line.asset for line in lines}):
        first, last = sorted(history.random.choices(range(1, summary.to_height + 1), k=2))
        period = partial(route, asset=asset, from_height=first, to_height=last)
        part, totals = await history.read(period, history.random.choice(["asc", "desc"]))
        expected = [line for line in lines if line.asset == asset and first <= line.height <= last]
        assert part in (expected, expected[::-1])
        assert totals.opening_balance == history.available[first - 1][account, asset]
        assert totals.closing_balance == history.available[last][account, asset]


async def check_balances(history: History, account: Address, height: int) -> None:
    route = partial(account_balances, history.node, account, height=Height(height))
    balances, _ = await history.read(route)
    held = {asset for holder, asset in history.available[-1] if holder == account}
    assert [balance.asset for balance in balances] == sorted(held)
    for balance in balances:
        assert balance.amount == history.available[height][account, balance.asset]
        assert balance.locked == history.locked[height][account, balance.asset]


async def check_holders(history: History, asset: str, height: Height | None) -> None:
    route = partial(holders, history.node, asset, height=height)
    items, summary = await history.read(route, trades=height is None)
    assert sum(item.amount for item in items) == summary.supply
    assert summary.supply == history.supplies[summary.height][asset]
    for item in items:
        assert item.available == history.available[summary.height][item.account, asset]
        assert item.locked == history.locked[summary.height][item.account, asset]


async def check_history(history: History) -> None:
    for asset in list(history.supplies[-1]):
        await check_holders(history, asset, height=None)
        await check_holders(history, asset, Height(history.random.randrange(BLOCKS)))
    alice = address("alice")
    _, summary = await history.read(
        partial(account_statement, history.node, alice, asset=MYR), trades=True
    )
    assert summary.closing_balance == history.available[summary.to_height][alice, MYR]
    for account in sorted({holder for holder, _ in history.available[-1]}):
        await check_statement(history, account)
        for height in range(len(history.available)):
            await check_balances(history, account, height)


# Shrinking is disabled, because a smaller seed does not give a simpler run.
@settings(max_examples=max(settings().max_examples // 40, 2), phases=set(Phase) - {Phase.shrink})
@given(st.integers(0, 2**32))
def test_statements_balances_and_holders_agree_with_every_height(seed: int) -> None:
    history = History(seed)
    for _ in range(BLOCKS):
        history.add_block()
    asyncio.run(check_history(history))
    check_export(history.player.chain)
