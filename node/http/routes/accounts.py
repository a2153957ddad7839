"""Routes for accounts: their keys, their current and past balances, and their transactions.

A *holding* is the state record of one account's balance of one asset.

A *title* represents a unique item, such as a plot of land, and a *register* is a list of titles.
The ledger stores both as assets. A title's id is ``REGISTER:REFERENCE``.

A *settlement* is an atomic exchange, and each of its *legs* moves one amount from a giver to a
receiver. Once the giver has affirmed the settlement, the amount is locked until the settlement
ends. A court order that locks an amount is stored as a settlement too.

A page's cursor contains a *position*, after which the next page starts. A route returns it as
``Page.last_position``, and receives it in the next request as ``PageRequest.after``.

The loops call ``asyncio.sleep(0)`` to let other tasks run between reads of the database.
"""

import asyncio
import re
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final, Literal

from ledger.instruments.settlements import Settlement
from ledger.records import EMPTY_HOLDING, Account, Asset, Holding
from ledger.values import (
    DIGEST_BYTES,
    TITLE_SEPARATOR,
    Address,
    Amount,
    Digest,
    Height,
    TimeMs,
    format_address,
)
from node.core.clock import now_ms
from node.http.periods import (
    AsOf,
    EndTime,
    Moment,
    StartTime,
    history_in_period,
    period_heights,
    pin_block,
)
from node.http.problems import InvalidCursor, InvalidParameter, NotFound, UnknownPath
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
    describe_parties,
    final_transaction,
    is_page_full,
)
from node.node import Node
from storage.relations import related_ids
from storage.schema import Topic
from storage.totals import total_at

SCAN_HOLDINGS_MAX: Final = 200
"""Maximum number of holdings examined for one page of balances. A holding counts even if it is
left out because it has the wrong asset type."""

AssetType = Literal["fungible", "title"]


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
    locked: Amount
    """The total that the account has locked in settlements and under court orders."""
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
    """The display name that this node's operator has given the account (`http.names`). The default
    is the organisation's name for an admin account, and null for any other account."""
    organisation_name: str
    """The name of the organisation that sponsors the account."""
    height: Height
    """The block height at which this data was read."""
    account: Account
    is_frozen: bool
    """Whether an enforcement agency has frozen the account, which can then receive assets but
    cannot act. The freeze ends when this node's clock passes `account.frozen_until_ms`."""
    balances: tuple[Balance, ...]
    """Up to 100 balances, with the fungible assets before the titles."""
    has_more_balances: bool
    """Whether `balances` may be incomplete. `/v1/accounts/{address}/balances` lists all of them."""
    locked: tuple[LockedAmount, ...]
    """Up to 100 amounts that are locked in open settlements and orders. They are not available to
    the account, and will be either delivered or returned."""
    has_more_locked: bool
    """Whether `locked` is incomplete. `/v1/accounts/{address}/locked` lists all such amounts."""


def require_account(node: Node, address: Address) -> Account:
    """Return an account, or raise NotFound."""
    record = node.state.account(address)
    if record is None:
        raise NotFound(
            f"account {format_address(address)} is not registered; if its key was added to an "
            "existing account, use that account's address, and do not register this one, because "
            "a second account could make the same payments again; otherwise ask a member "
            "organisation to register it, or use the faucet on a development network"
        )
    return record


def require_asset(node: Node, asset_id: str) -> Asset:
    """Return an asset or a title, or raise NotFound."""
    record = node.state.asset(asset_id)
    if record is None:
        # An id may contain slashes, so this route also matches the paths that a client appends to
        # a wrong base URL such as http://node/v1/assets. No id has lower case after a slash.
        if re.search(r"(^|/)v1/[a-z]", asset_id):
            raise UnknownPath("the path has /v1 twice; check the node's base URL")
        raise NotFound(f"there is no asset or title with the id {asset_id}")
    return record


@get("/v1/accounts/{address}")
async def account(node: Node, address: Address) -> AccountDetail:
    """Get an account with its keys and up to 100 of its balances."""
    await _wait_durable(node)
    record = require_account(node, address)
    height = node.progress.height
    first_page = PageRequest(limit=PAGE_ITEMS_MAX)
    locked = _read_locked_amounts(node, address, first_page)
    asset_ids, last_position = await _find_held_assets(node, address, first_page, asset_type=None)
    has_more_balances = last_position is not None
    if has_more_balances:
        # Other accounts can send so many titles to this one that they fill the first page. Search
        # for the fungible assets separately, so that the account's money is still listed.
        fungible_ids, _ = await _find_held_assets(node, address, first_page, asset_type="fungible")
        asset_ids = list(dict.fromkeys(fungible_ids + asset_ids))  # This removes duplicates.
    asset_ids.sort(key=lambda asset_id: TITLE_SEPARATOR in asset_id)  # Titles go last.
    balances = await _read_balances(node, address, asset_ids[:PAGE_ITEMS_MAX], height)
    (party,) = describe_parties(node, [address]).values()
    return AccountDetail(
        address=address,
        name=party.name,
        organisation_name=party.organisation_name,
        height=height,
        account=record,
        is_frozen=record.is_frozen(now_ms()),
        balances=tuple(balances),
        has_more_balances=has_more_balances,
        locked=tuple(locked.items),
        has_more_locked=locked.last_position is not None,
    )


async def _wait_durable(node: Node) -> None:
    """Wait until the latest executed block is stored.

    Until then, the state in memory is ahead of the indexes in the database.
    """
    # `state.height` is the latest executed block, and `progress.height` is the latest stored one.
    while node.state.height > node.progress.height:
        await node.progress.wait_above(node.progress.height)


# --- Balances -------------------------------------------------------------------------------------


@get("/v1/accounts/{address}/balances", summary_type=AsOf)
async def account_balances(
    node: Node,
    address: Address,
    page: PageRequest,
    height: Height | None = None,
    at: Moment | None = None,
    asset: str | None = None,
    type: AssetType | None = None,
) -> Page[Balance]:
    """List the current or past balances of an account, ordered by asset id.

    All pages refer to the same block. The list has every asset that the account has ever held, so
    an amount can be zero.

    Args:
        height: Return the amounts as they were after this block. The default is the latest block.
        asset: Return only the balance of this asset or title.
        type: Return only the balances of fungible assets, such as money, or only those of titles.
    """
    require_account(node, address)
    # The position is the block's height followed by an asset id. `pin_block` splits the two.
    as_of, after_id = pin_block(node, page, height, at)
    if asset is None:
        asset_page = page._replace(after=after_id)
        asset_ids, last_id = await _find_held_assets(node, address, asset_page, asset_type=type)
    elif type is None:
        asset_ids = [require_asset(node, asset).id]
        last_id = None
    else:
        raise InvalidParameter("give either asset or type, but not both")
    balances = await _read_balances(node, address, asset_ids, as_of.height)
    position = None if last_id is None else encode_position(as_of.height) + last_id
    return Page(balances, last_position=position, summary=as_of)


async def _find_held_assets(
    node: Node, address: Address, page: PageRequest, *, asset_type: AssetType | None
) -> tuple[list[str], bytes | None]:
    """Return a page of the ids of the assets that an account holds or has held.

    An ``asset_type`` of None selects both types. The second result is the position for the next
    page, or None if the list has ended.
    """
    prefix = Holding.prefix + address
    asset_ids: list[str] = []
    after = page.after
    for _ in range(SCAN_HOLDINGS_MAX):
        key = next(node.state.keys(prefix, after, descending=page.descending), None)
        if key is None:
            return asset_ids, None
        asset_id = key.removeprefix(prefix).decode()
        register, separator, _reference = asset_id.partition(TITLE_SEPARATOR)
        is_title = bool(separator)
        is_wanted = asset_type in (None, "title" if is_title else "fungible")
        if is_wanted and len(asset_ids) == page.limit:
            break  # This asset belongs on the next page.
        after = asset_id.encode()
        if is_wanted:
            asset_ids.append(asset_id)
        elif is_title:
            # Skip all titles of this register at once. Their ids share the prefix "REGISTER:". A
            # descending scan continues below that prefix, and an ascending scan continues above
            # the prefix followed by 0xff, which is greater than all of these ids.
            title_prefix = (register + separator).encode()
            after = title_prefix if page.descending else title_prefix + b"\xff"
        await asyncio.sleep(0)
    return asset_ids, after


async def _read_balances(
    node: Node, address: Address, asset_ids: list[str], height: Height
) -> list[Balance]:
    balances = []
    for asset_id in asset_ids:
        balances.append(read_balance(node, address, require_asset(node, asset_id), height))
        await asyncio.sleep(0)
    return balances


def read_balance(node: Node, address: Address, asset: Asset, height: Height) -> Balance:
    """Return an account's balance of an asset after a block.

    Args:
        node: The running node.
        address: The account.
        asset: The asset or title.
        height: The height of a stored block.

    Raises:
        HistoryPruned: The block is no longer retained.
    """
    node.chain.require_retained(height)
    holding = node.state.holding(address, asset.id) or EMPTY_HOLDING
    if height == node.state.height:
        amount = holding.amount
    else:
        amount = Amount(node.queries.balance_at(node.state, address, asset.id, height))
    return Balance(
        asset=asset.id,
        name=asset.name,
        decimals=asset.decimals,
        amount=amount,
        locked=Amount(total_at(node.home.store, Topic.locked(address, asset.id), height)),
        is_authorised=holding.is_authorised,
    )


# --- Locked amounts -------------------------------------------------------------------------------


@get("/v1/accounts/{address}/locked")
async def account_locked(node: Node, address: Address, page: PageRequest) -> Page[LockedAmount]:
    """List the amounts that an account has locked now, ordered by settlement id.

    For the totals per asset as of one block, use `/v1/accounts/{address}/balances`.
    """
    await _wait_durable(node)
    require_account(node, address)
    return _read_locked_amounts(node, address, page)


def _read_locked_amounts(node: Node, address: Address, page: PageRequest) -> Page[LockedAmount]:
    # Reading one extra amount shows whether another page follows.
    found = list(islice(_locked_amounts(node, address, page), page.limit + 1))
    items = [locked for _, locked in found[: page.limit]]
    if len(found) <= page.limit:
        return Page(items, last_position=None, height=node.state.height)
    last_position, _ = found[page.limit - 1]
    return Page(items, last_position, height=node.state.height)


def _locked_amounts(
    node: Node, address: Address, page: PageRequest
) -> Iterator[tuple[bytes, LockedAmount]]:
    """Yield the amounts that an account has locked, starting after the page's cursor.

    Each amount comes with its position: the settlement id, followed by one byte with the leg's
    index among the account's locked legs in that settlement.
    """
    after = page.after
    if after is not None and len(after) != DIGEST_BYTES + 1:
        raise InvalidCursor(INVALID_CURSOR_DETAIL)
    last_id = None if after is None else after[:DIGEST_BYTES]
    topic = Topic.account(address)
    later_ids = related_ids(node.home.store, topic, last_id, descending=page.descending)
    # The previous page may have listed only some legs of its last settlement, so read that
    # settlement again.
    settlement_ids = later_ids if last_id is None else chain([last_id], later_ids)
    for settlement_id in settlement_ids:
        settlement = node.state.record(Settlement.key(settlement_id))
        if not isinstance(settlement, Settlement):
            raise InvalidCursor(INVALID_CURSOR_DETAIL)
        legs = [leg for leg in settlement.locked_legs() if leg.giver == address]
        for number, leg in sorted(enumerate(legs), reverse=page.descending):
            position = settlement_id + bytes([number])
            if after is not None:
                was_listed = position >= after if page.descending else position <= after
                if was_listed:
                    continue
            locked = LockedAmount(
                settlement=Digest(settlement_id),
                is_order=settlement.is_order,
                asset=leg.asset,
                decimals=require_asset(node, leg.asset).decimals,
                amount=leg.amount,
                until_ms=settlement.until_ms,
            )
            yield position, locked


# --- Transactions ---------------------------------------------------------------------------------


@get("/v1/accounts/{address}/transactions")
async def account_transactions(
    node: Node,
    address: Address,
    page: PageRequest,
    asset: str | None = None,
    from_: StartTime | None = None,
    to: EndTime | None = None,
) -> Page[Transaction]:
    """List the transactions that are in an account's name or that affected it.

    The list includes failed transactions and duplicates. A dishonest validator can create those in
    any account's name and with any memo, so check `proven_accounts` before you attribute one.

    For debits and credits with running balances, use `/v1/accounts/{address}/statement`.

    Args:
        asset: List only the transactions that changed the balance of this asset.
    """
    topic = history_topic(node, address, asset)
    heights = period_heights(node, from_ms=from_, to_ms=to, from_height=None, to_height=None)
    position = decode_position(page, count=2)  # The last listed transaction's height and index.
    after = None if position is None else cursor_location(*position)
    history = history_in_period(node, topic, heights, after, page)
    items: list[Transaction] = []
    for location in history.locations:
        items.append(final_transaction(node, location))
        has_more = location != history.locations[-1] or history.next_cursor is not None
        if has_more and is_page_full(items, page):
            return Page(items, encode_position(location.height, location.index))
        await asyncio.sleep(0)
    return Page(items, last_position=None)


def history_topic(node: Node, address: Address, asset_id: str | None) -> Topic:
    """Return the topic (the key in the history index) that lists an account's transactions.

    Args:
        node: The running node.
        address: The account.
        asset_id: If given, the topic covers only the changes to the balance of this asset.

    Raises:
        NotFound: The account or the asset does not exist.
    """
    require_account(node, address)
    if asset_id is None:
        return Topic.account(address)
    return Topic.holding(address, require_asset(node, asset_id).id)
