"""Routes for accounts: their keys, their balances and their statements.

The ledger stores only current balances. A past balance is computed by subtracting the later changes
from the current balance, so it is available only if the number of later transactions is small.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import Counter
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import asdict

from ledger.block import BLOCK_TRANSACTIONS_MAX
from ledger.errors import InvariantViolation
from ledger.instruments.settlements import Settlement
from ledger.movements import movements
from ledger.records import Account, Holding
from ledger.values import AMOUNT_MAX, Address, Amount, Digest, Height, TimeMs, format_address
from node.core.clock import now_ms
from node.http.problems import InvalidCursor, NotFound, TooLongAgo
from node.http.routes.transactions import cursor_location
from node.http.routing import (
    INVALID_CURSOR_DETAIL,
    PAGE_ITEMS_MAX,
    Page,
    PageRequest,
    ResponseModel,
    decode_position,
    encode_position,
    get,
)
from node.http.transaction_models import (
    Transaction,
    asset_decimals,
    final_transaction,
    is_page_full,
    organisation_name,
)
from node.node import Node
from storage.relations import related_ids
from storage.schema import Location, Topic

SCAN_TRANSACTIONS_MAX: Final = 1000
"""Maximum number of transactions in one scan of an account's history: about 0.1 s of CPU time."""


class Balance(ResponseModel):
    """An account's balance of one asset."""

    asset: str
    """The asset id."""
    name: str
    """The display name of the asset."""
    decimals: int
    """The number of decimal places of the asset. With 2, the amount 1250 means 12.50."""
    amount: Amount
    """The available amount in minor units. It does not include locked amounts."""
    is_authorised: bool
    """Whether the issuer currently authorises the account to hold the asset. This matters only if
    the asset's policy requires authorisation."""


class LockedAmount(ResponseModel):
    """An amount that is locked in an open settlement or under a court order."""

    settlement: Digest
    """The id of the settlement or order."""
    is_order: bool
    """True for a court order, and false for a settlement."""
    asset: str
    decimals: int
    """The number of decimal places of the asset."""
    amount: Amount
    """The locked amount in minor units."""
    until_ms: TimeMs
    """The time at which the settlement or order expires."""


class AccountDetail(ResponseModel):
    """An account with its balances."""

    address: Address
    name: str | None
    """The display name that this node's operator has given the account (`http.names`), or null."""
    organisation_name: str
    """The name of the organisation that sponsors the account."""
    height: Height
    """The block height at which this data was read."""
    account: Account
    is_frozen: bool
    """Whether an enforcement agency has frozen the account, which can then receive assets but
    cannot act. The freeze ends when this node's clock passes `account.frozen_until_ms`."""
    balances: tuple[Balance, ...]
    """The first 100 balances. `/v1/accounts/{address}/balances` lists all of them."""
    locked: tuple[LockedAmount, ...]
    """The amounts that are locked in the account's first 100 open settlements and orders. They are
    not part of `balances`, and will be either delivered or returned."""


@get("/v1/accounts/{address}")
async def account(node: Node, address: Address) -> AccountDetail:
    """Get an account with its keys and balances."""
    await _wait_durable(node)
    record = node.state.account(address)
    address_text = format_address(address)
    if record is None:
        raise NotFound(
            f"account {address_text} is not registered; ask a member organisation to register it, "
            "or use the faucet on a development network"
        )
    return AccountDetail(
        address=address,
        name=node.home.config.http.names.get(address_text),
        organisation_name=organisation_name(node, record.organisation),
        height=node.progress.height,
        account=record,
        is_frozen=record.is_frozen(now_ms()),
        balances=tuple(_read_balances(node, address, PageRequest(), PAGE_ITEMS_MAX)),
        locked=tuple(_read_locked_amounts(node, address)),
    )


@get("/v1/accounts/{address}/balances")
async def account_balances(
    node: Node, address: Address, page: PageRequest, height: Height | None = None
) -> Page[Balance]:
    """List the balances of an account, ordered by asset id.

    Args:
        height: Return the amounts as they were after this block. The request fails with
            `too_long_ago` if the account has had about 1,000 or more transactions since then.
    """
    await _wait_durable(node)
    latest = node.progress.height
    if height is not None and height > latest:
        raise NotFound(f"block {height} does not exist yet; the latest block has height {latest}")
    # Reading one extra balance shows whether another page follows.
    balances = _read_balances(node, address, page, page.limit + 1)
    has_more = len(balances) > page.limit
    del balances[page.limit :]
    if height is not None:
        later_changes = await _changes_since(node, address, Height(height + 1))
        if later_changes is None:
            raise TooLongAgo(
                f"the account has at least {SCAN_TRANSACTIONS_MAX} transactions after block "
                f"{height}; request a later height"
            )
        for balance in balances:
            balance.amount = Amount(balance.amount - later_changes[balance.asset])
    return Page(balances, balances[-1].asset.encode() if has_more else None)


async def _wait_durable(node: Node) -> None:
    """Wait until the block that produced the current state is stored.

    Until then, the balances include transactions that the stored history does not list yet, so past
    balances would be computed wrongly.
    """
    # `state.height` is the latest executed block, and `progress.height` is the latest stored one.
    while node.state.height > node.progress.height:
        await node.progress.wait_above(node.progress.height)


def _read_balances(node: Node, address: Address, page: PageRequest, limit: int) -> list[Balance]:
    prefix = Holding.prefix + address
    balances = []
    for key in islice(node.state.keys(prefix, page.after, descending=page.descending), limit):
        asset = node.state.asset(key.removeprefix(prefix).decode())
        holding = node.state.record(key)
        if asset is None or not isinstance(holding, Holding):
            raise InvariantViolation("holding", f"{key.hex()} is not a holding of a known asset")
        balances.append(
            Balance(
                asset=asset.id,
                name=asset.name,
                decimals=asset.decimals,
                amount=holding.amount,
                is_authorised=holding.is_authorised,
            )
        )
    return balances


def _read_locked_amounts(node: Node, address: Address) -> list[LockedAmount]:
    settlement_ids = related_ids(node.home.store, Topic.account(address))
    locked = []
    for settlement_id in islice(settlement_ids, PAGE_ITEMS_MAX):
        settlement = node.state.record(Settlement.key(settlement_id))
        assert isinstance(settlement, Settlement)
        if address in settlement.waiting:
            continue  # The account has not agreed yet, so none of its assets are locked.
        locked += [
            LockedAmount(
                settlement=Digest(settlement_id),
                is_order=settlement.is_order,
                asset=leg.asset,
                decimals=asset_decimals(node, [leg.asset])[leg.asset],
                amount=leg.amount,
                until_ms=settlement.until_ms,
            )
            for leg in settlement.legs
            if leg.giver == address
        ]
    return locked


async def _changes_since(node: Node, address: Address, first: Height) -> Counter[str] | None:
    """Return the net change per asset in block ``first`` and all later blocks.

    The account's history is scanned backward, until a block before ``first`` or the start of the
    history. If the scan reaches neither within ``SCAN_TRANSACTIONS_MAX`` transactions, return None.

    The history is read before the first ``await``, so the result is consistent with any balances
    that the caller read immediately before the call.
    """
    topic = Topic.account(address)
    history = node.chain.history(topic, after=None, limit=SCAN_TRANSACTIONS_MAX, newest_first=True)
    total: Counter[str] = Counter()
    for location in history.locations:
        if location.height < first:
            return total
        total.update(_changes_at(node, address, location))
        await asyncio.sleep(0)
    is_complete = history.next_cursor is None
    return total if is_complete else None


def _changes_at(node: Node, address: Address, location: Location) -> Counter[str]:
    """Return the net change per asset that one transaction made to an account's balances."""
    receipt = node.chain.receipt(location.height, location.index)
    total: Counter[str] = Counter()
    for change in movements(() if receipt is None else receipt.events):
        if change.account == address:
            total[change.asset] += change.amount
    return total


# --- Statements -----------------------------------------------------------------------------------


class StatementEntry(Transaction):
    """A transaction in an account's statement."""

    balance: Amount | None = None
    """The account's balance of the requested asset after this transaction. It is null if the
    request has no `asset` parameter or uses `order=asc`, or if the account has had about 1,000 or
    more transactions since the end of the requested period."""


class _StatementPosition(NamedTuple):
    """The point at which a page of a statement starts."""

    after: Location | None
    """The page starts after this location. If None, it starts at the oldest transaction."""
    balance: int | None
    """The balance to show on the first entry, or None if balances are not shown."""


def _encode_statement_position(after: Location, balance: int | None) -> bytes:
    # The running balance is stored as balance + 1, so that 0 can mean None.
    return encode_position(after.height, after.index, 0 if balance is None else balance + 1)


def _decode_statement_position(page: PageRequest) -> _StatementPosition | None:
    numbers = decode_position(page, count=3)
    if numbers is None:
        return None
    height, index, balance_plus_one = numbers
    balance = balance_plus_one - 1 if balance_plus_one else None
    return _StatementPosition(after=cursor_location(height, index), balance=balance)


@get("/v1/accounts/{address}/transactions")
async def account_transactions(
    node: Node,
    address: Address,
    page: PageRequest,
    asset: str | None = None,
    from_: TimeMs | None = None,
    to: TimeMs | None = None,
) -> Page[StatementEntry]:
    """Get the statement of an account: the transactions that it sent or that affected it.

    Args:
        asset: List only the transactions that changed the balance of this asset. Unless the order
            is `asc`, each entry then includes the resulting `balance`.
        from_: The earliest block time to include, in milliseconds since the Unix epoch.
        to: The end of the period, in milliseconds since the Unix epoch. This time is excluded.
    """
    await _wait_durable(node)
    heights = _heights_in_period(node, from_, to)
    start = _decode_statement_position(page)
    if start is None:
        start = await _first_statement_position(node, address, asset, heights, page)

    # The asset filter skips transactions, so it may have to scan more than one page of them.
    scan_limit = page.limit if asset is None else SCAN_TRANSACTIONS_MAX
    topic = Topic.account(address)
    history = node.chain.history(topic, start.after, scan_limit, newest_first=page.newest_first)
    balance = start.balance
    entries: list[StatementEntry] = []
    for location in history.locations:
        if not heights.start <= location.height < heights.stop:
            break
        change = 0 if asset is None else _changes_at(node, address, location)[asset]
        if asset is None or change != 0:
            item = final_transaction(node, location)
            entries.append(
                StatementEntry(**asdict(item), balance=None if balance is None else Amount(balance))
            )
            if balance is not None:
                # Balances are shown only newest first, so undo the change for the next entry.
                balance -= change
                if not 0 <= balance <= AMOUNT_MAX:  # Only a forged cursor can cause this.
                    raise InvalidCursor(INVALID_CURSOR_DETAIL)
        is_end_of_history = location == history.locations[-1] and history.next_cursor is None
        # If the history continues beyond `scan_limit`, `next_cursor` is the last location read.
        is_end_of_scan = location == history.next_cursor
        if not is_end_of_history and (is_end_of_scan or is_page_full(entries, page)):
            return Page(entries, _encode_statement_position(location, balance))
        await asyncio.sleep(0)  # Each transaction may require reading a different large block.
    return Page(entries, None)


async def _first_statement_position(
    node: Node, address: Address, asset: str | None, heights: range, page: PageRequest
) -> _StatementPosition:
    """Return the starting position for the first page of a statement.

    A newest-first list starts just after the end of the period and moves backward. An ascending
    list starts just before the period.
    """
    if not page.newest_first:
        after = None
        if heights.start > 0:
            # The last possible location in the block before the period.
            after = Location(Height(heights.start - 1), BLOCK_TRANSACTIONS_MAX - 1)
        return _StatementPosition(after=after, balance=None)

    end = Height(heights.stop)
    closing_balance = None
    if asset is not None:
        current_balance = node.state.balance(address, asset)
        later_changes = await _changes_since(node, address, end)
        if later_changes is not None:
            closing_balance = current_balance - later_changes[asset]
    return _StatementPosition(after=Location(end, index=0), balance=closing_balance)


def _heights_in_period(node: Node, from_ms: int | None, to_ms: int | None) -> range:
    """Return the heights of the blocks with ``from_ms <= time < to_ms``. None means no bound."""
    heights = range(node.progress.height + 1)

    def block_time_ms(height: int) -> int:
        return node.chain.require_executed(height).header.time_ms

    start = 0 if from_ms is None else bisect_left(heights, from_ms, key=block_time_ms)
    stop = len(heights) if to_ms is None else bisect_left(heights, to_ms, key=block_time_ms)
    return range(start, stop)
