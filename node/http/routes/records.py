"""What the state holds: accounts with their statements, assets with their holders, and the rest.

A list of each kind of record follows from its class. What is of an earlier time is worked out from
the present state and the events since, so it is bounded by how much has happened. Last comes
the search for all of it.
"""

from __future__ import annotations

import asyncio
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, Final, Literal

from ledger.block import BLOCK_TRANSACTIONS_MAX
from ledger.errors import InvariantViolation
from ledger.instruments.anchors import Anchor
from ledger.instruments.orders import HoldOrdered
from ledger.instruments.organisations import Licence
from ledger.instruments.settlements import Settlement
from ledger.records import Account, Asset, AssetClass, Holding, Organisation, Record
from ledger.registry import COLLECTIONS
from ledger.values import (
    AMOUNT_MAX,
    BECH32,
    Address,
    Amount,
    Digest,
    Height,
    TimeMs,
    format_address,
)
from node.http.openapi import description_of
from node.http.problems import InvalidCursor, NotFound, TooLongAgo
from node.http.routes.transactions import (
    Party,
    Transaction,
    changes_of,
    decimals_of,
    final_transactions,
    is_full,
    name_of_organisation,
    parties_of,
)
from node.http.routing import (
    PAGE_ITEMS_MAX,
    Named,
    Page,
    PageRequest,
    ResponseModel,
    get,
    position,
    read_position,
)
from node.node import Node
from storage.relations import related_ids
from storage.schema import TRANSACTION_PREFIX, Location, Topic

LOOKED_AT_MAX: Final = 1000
"""Transactions or accounts that one request goes through: some 0.1 s, in slices."""
FOUND_MAX: Final = 8
"""Results of a search."""


# --- Accounts -------------------------------------------------------------------------------------


class Balance(ResponseModel):
    """What an account holds of one asset."""

    asset: str
    name: str
    decimals: int
    """Places after the point when amounts of the asset are shown."""
    amount: Amount
    """Available, in minor units."""
    is_authorised: bool
    """The issuer lets the account hold it now, where that is asked for."""


class Aside(ResponseModel):
    """Value of an account that waits in a settlement or court order."""

    settlement: Digest
    is_order: bool
    asset: str
    decimals: int
    amount: Amount
    until_ms: TimeMs


class AccountDetail(ResponseModel):
    """An account and what it holds."""

    address: Address
    name: str | None
    """What this node calls it."""
    organisation_name: str
    height: Height
    """Block after which this was so."""
    account: Account
    balances: tuple[Balance, ...]
    """The first hundred; all are at /v1/accounts/ADDRESS/balances."""
    locked: tuple[Aside, ...]
    """Not in the balances: it goes to somebody else, or comes back. The first hundred."""


def _balances(node: Node, address: Address, page: PageRequest, limit: int) -> list[Balance]:
    found = []
    prefix = Holding.prefix + address
    for key in islice(node.state.keys(prefix, page.after, descending=page.order == "desc"), limit):
        asset, holding = node.state.asset(key[len(prefix) :].decode()), node.state.record(key)
        if asset is None or not isinstance(holding, Holding):
            raise InvariantViolation("holding", f"{key.hex()} is no holding of an asset")
        found.append(Balance.of(holding, asset, asset=asset.id))
    return found


def _aside(node: Node, address: Address) -> list[Aside]:
    found = []
    for id in islice(related_ids(node.home.store, Topic.account(address)), PAGE_ITEMS_MAX):
        terms = node.state.record(Settlement.key(id))
        assert isinstance(terms, Settlement)
        legs = [leg for leg in terms.legs if leg.giver == address and address not in terms.waiting]
        for leg in legs:
            decimals = decimals_of(node, [leg.asset])[leg.asset]
            found.append(Aside.of(leg, terms, settlement=id, decimals=decimals))
    return found


async def _settled(node: Node) -> None:
    """Wait while the state is of a block that is on its way to the disk: no history has it yet."""
    while node.state.height > node.progress.height:
        await node.progress.wait_above(node.progress.height)


@get("/v1/accounts/{address}")
async def account(node: Node, address: Address) -> AccountDetail:
    """Return an account with its keys and balances."""
    await _settled(node)
    found, text = node.state.account(address), format_address(address)
    if found is None:
        raise NotFound(
            f"{text} is not registered: its organisation does that, or the faucet of a "
            "development network"
        )
    return AccountDetail(
        address=address,
        name=node.home.config.http.names.get(text),
        organisation_name=name_of_organisation(node, found.organisation),
        height=node.progress.height,
        account=found,
        balances=tuple(_balances(node, address, PageRequest(), PAGE_ITEMS_MAX)),
        locked=tuple(_aside(node, address)),
    )


@get("/v1/accounts/{address}/balances")
async def account_balances(
    node: Node, address: Address, page: PageRequest, height: Height | None = None
) -> Page[Balance]:
    """List what an account holds, by asset; with `height` what it held after that block."""
    await _settled(node)
    if height is not None and height > node.progress.height:
        raise NotFound(f"the latest block has height {node.progress.height}")
    found = _balances(node, address, page, page.limit + 1)
    last = found[page.limit - 1].asset.encode() if len(found) > page.limit else None
    if height is not None:
        since = await _changes_since(node, address, Height(height + 1))
        if since is None:
            raise TooLongAgo(f"more than {LOOKED_AT_MAX} transactions have touched the account")
        for balance in found:
            balance.amount = Amount(balance.amount - since[balance.asset])
    return Page(found[: page.limit], last)


async def _changes_since(node: Node, address: Address, first: Height) -> Counter[str] | None:
    """Return by how much each balance has changed from a height on; None if that is too long ago.

    What has happened is read before the first await: it fits to balances read just before.
    """
    topic, since = Topic.account(address), Counter[str]()
    found = node.chain.history(topic, None, LOOKED_AT_MAX, newest_first=True)
    for at in found.locations:
        if at.height < first:
            return since
        since.update(_changes(node, address, at))
        await asyncio.sleep(0)
    return None if found.next_cursor else since


def _changes(node: Node, address: Address, at: Location) -> Counter[str]:
    """Return by how much a transaction changed each balance of an account."""
    receipt, changes = node.chain.receipt(at.height, at.index), Counter[str]()
    for change in changes_of(() if receipt is None else receipt.events):
        if change.account == address:
            changes[change.asset] += int(change.amount)
    return changes


class StatementEntry(Transaction):
    """A transaction that touched an account."""

    balance: Amount | None = None
    """What the account then had of the asset that was asked for, if that can be told."""


@get("/v1/accounts/{address}/transactions")
async def account_transactions(
    node: Node,
    address: Address,
    page: PageRequest,
    asset: str | None = None,
    from_: TimeMs | None = None,
    to: TimeMs | None = None,
) -> Page[StatementEntry]:
    """List what an account sent and what touched it: its statement.

    With `asset` only what changed that balance, with the balance after each unless the order is
    `asc`. `from` and `to` are block times in milliseconds; `to` itself is left out.
    """
    await _settled(node)
    head = node.progress.height
    low = Height(0 if from_ is None else _first_since(node, from_, head))
    high = Height(head + 1 if to is None else _first_since(node, to, head))
    seen, balance = read_position(page, 3), None
    if seen is not None:
        after: Location | None = _location(seen)
        balance = seen[2] - 1 if seen[2] else None
    elif page.newest_first:
        after = Location(high, 0)
        if asset is not None:
            present = node.state.balance(address, asset)
            since = await _changes_since(node, address, high)
            balance = None if since is None else present - since[asset]
    else:
        after = Location(Height(low - 1), BLOCK_TRANSACTIONS_MAX - 1) if low else None
    count = page.limit if asset is None else LOOKED_AT_MAX
    found = node.chain.history(Topic.account(address), after, count, newest_first=page.newest_first)
    items: list[StatementEntry] = []
    for at in found.locations:
        if not low <= at.height < high:
            return Page(items, None)
        change = 0 if asset is None else _changes(node, address, at)[asset]
        if change or asset is None:
            (item,) = final_transactions(node, at.height, [at.index])
            items.append(StatementEntry.of(item, balance=balance))
            balance = None if balance is None else balance - change
            if balance is not None and not 0 <= balance <= AMOUNT_MAX:
                raise InvalidCursor("expected next_cursor of this list")
        is_last = at == found.locations[-1] and found.next_cursor is None
        if not is_last and (is_full(items, page) or at == found.next_cursor):
            return Page(items, position(at.height, at.index, 0 if balance is None else balance + 1))
        await asyncio.sleep(0)  # each may be in a large block of its own
    return Page(items, None)


def _first_since(node: Node, time_ms: int, head: Height) -> int:
    """Return the first height whose block is not older than a time."""
    heights = range(head + 1)
    return bisect_left(
        heights, time_ms, key=lambda at: node.chain.require_executed(at).header.time_ms
    )


def _location(seen: tuple[int, ...]) -> Location:
    """Return the place of a cursor; raises Problem."""
    if seen[1] >= BLOCK_TRANSACTIONS_MAX:
        raise InvalidCursor("expected next_cursor of this list")
    return Location(Height(seen[0]), seen[1])


@get("/v1/history/{kind}/{id}")
async def history(
    node: Node,
    kind: Literal["asset", "organisation", "settlement", "event"],
    id: str,
    page: PageRequest,
) -> Page[Transaction]:
    """List the transactions that touched an object, or that have an event of a type.

    Titles are assets, and court orders settlements.
    """
    topic = Topic.type(id) if kind == "event" else Topic.object(f"{kind}:{id}")
    seen = read_position(page, 2)
    after = None if seen is None else _location(seen)
    found = node.chain.history(topic, after, page.limit, newest_first=page.newest_first)
    items: list[Transaction] = []
    for at in found.locations:
        items += final_transactions(node, at.height, [at.index])
        if at != found.locations[-1] and is_full(items, page):
            return Page(items, position(at.height, at.index))
        await asyncio.sleep(0)  # each may be in a large block of its own
    last = found.next_cursor
    return Page(items, None if last is None else position(last.height, last.index))


# --- Assets ---------------------------------------------------------------------------------------


class Holder(Party):
    """An account that has some of an asset: of a title, an owner."""

    account: Address
    amount: Amount
    """Available, in minor units; of a title, its shares."""
    is_authorised: bool


@get("/v1/assets/{id:.+}/holders")
async def holders(node: Node, id: str, page: PageRequest) -> Page[Holder]:
    """List who has how much of an asset, in the order of addresses."""
    topic, items = Topic.object(f"asset:{id}"), []
    found = related_ids(node.home.store, topic, page.after, descending=page.order == "desc")
    for number, address in enumerate(map(Address, islice(found, LOOKED_AT_MAX)), 1):
        holding = node.state.holding(address, id)
        if holding is not None and holding.amount:
            (party,) = parties_of(node, [address]).values()
            items.append(Holder.of(holding, party, account=address))
        if len(items) == page.limit or number == LOOKED_AT_MAX:
            return Page(items, address)
    return Page(items, None)


class AssetDetail(ResponseModel):
    """An asset or a title, with who is named in it."""

    asset: Asset
    parties: dict[str, Party]


@get("/v1/assets/{id:.+}")
async def asset(node: Node, id: str) -> AssetDetail:
    """Return an asset such as `bank/MYR`, or a title such as `land/LOTS:GRN-48213`."""
    found = node.state.asset(id)
    if found is None:
        raise NotFound(f"no asset {id}")
    named = [found.issuer, *(entry.holder for entry in found.encumbrances)]
    return AssetDetail(asset=found, parties=parties_of(node, named))


# --- Other records --------------------------------------------------------------------------------


def records_of(node: Node, kind: type[Record], page: PageRequest) -> Page[Any]:
    """Return a page of all records of a kind, in the order of their keys."""
    found = node.state.keys(kind.prefix, page.after, descending=page.order == "desc")
    keys = list(islice(found, page.limit + 1))
    items: list[Any] = [node.state.record(key) for key in keys[: page.limit]]
    if kind.key_only_fields:
        items = list(map(Named, keys, items))
    return Page(items, keys[page.limit - 1][1:] if len(keys) > page.limit else None)


def _serve_list(name: str, kind: type[Record]) -> None:
    async def records(node: Node, page: PageRequest) -> Any:
        return records_of(node, kind, page)

    records.__name__ = name
    records.__doc__ = f"List all {name.replace('_', ' ')}. {description_of(kind)}"
    records.__annotations__["return"] = Page[Named[kind] if kind.key_only_fields else kind]  # type: ignore[misc, valid-type]
    get(f"/v1/{name}")(records)


for _name, _kind in COLLECTIONS.items():
    if _name != "epochs":  # they say more with their blocks
        _serve_list(_name, _kind)


@get("/v1/organisations/{id}")
async def organisation(node: Node, id: str) -> Organisation:
    """Return a member of the network."""
    found = node.state.organisation(id)
    if found is None:
        raise NotFound(f"no organisation {id}")
    return found


@get("/v1/organisations/{id}/accounts")
async def organisation_accounts(node: Node, id: str, page: PageRequest) -> Page[Account]:
    """List the accounts that a member sponsors; a page may be short, or empty, before the last."""
    found = records_of(node, Account, page)
    return Page([one for one in found.items if one.organisation == id], found.last)


@get("/v1/licences/{holder}/{licence_class}")
async def licence(node: Node, holder: str, licence_class: AssetClass) -> Licence:
    """Return an organisation's licence of one class, also if it has ended."""
    found = node.state.record(Licence.key(holder, licence_class))
    if not isinstance(found, Licence):
        raise NotFound(f"{holder} has no licence of class {licence_class.name.lower()}")
    return found


@get("/v1/anchors/{address}/{reference:.+}")
async def anchor(node: Node, address: Address, reference: str) -> Named[Anchor]:
    """Return what an account recorded under a reference."""
    key = Anchor.key(address, reference)
    found = node.state.record(key)
    if not isinstance(found, Anchor):
        raise NotFound(f"{format_address(address)} has recorded nothing under {reference}")
    return Named(key, found)


class SettlementDetail(ResponseModel):
    """A settlement, with who takes part."""

    settlement: Named[Settlement]
    parties: dict[str, Party]
    decimals: dict[str, int]
    """Of the assets that it moves."""


@get("/v1/settlements/{id}")
async def settlement(node: Node, id: Digest) -> SettlementDetail:
    """Return a settlement or a court order by the hash of its terms."""
    key = Settlement.key(id)
    found = node.state.record(key)
    if not isinstance(found, Settlement):
        raise NotFound(f"no settlement {id.hex()}")
    named = [party for leg in found.legs for party in (leg.giver, leg.receiver)]
    return SettlementDetail(
        settlement=Named(key, found),
        parties=parties_of(node, [*named, *found.witnesses, *found.waiting]),
        decimals=decimals_of(node, [leg.asset for leg in found.legs]),
    )


class Ordering(Transaction, kw_only=True):
    """A transaction in which agencies ordered holds."""

    orders: dict[str, Settlement]
    """Each of them as it stands now, by its id."""


@get("/v1/orders")
async def orders(node: Node, page: PageRequest) -> Page[Ordering]:
    """Return the public log of court orders."""
    found, items = await history(node, "event", "hold_ordered", page), []
    for item in found.items:
        ids = [event.settlement for event in item.events if isinstance(event, HoldOrdered)]
        now = {id.hex(): node.state.record(Settlement.key(id)) for id in ids}
        items.append(Ordering.of(item, orders=now))
    return Page(items, found.last)


# --- Search ---------------------------------------------------------------------------------------


class Found(ResponseModel):
    """Something whose name, id or number begins with what was searched for."""

    kind: str
    name: str
    page: str
    """Where the explorer of this node shows it."""


@get("/v1/search")
async def search(node: Node, q: str) -> dict[str, list[Found]]:
    """Find blocks, transactions, accounts, organisations, assets and titles by beginnings."""
    found = islice(dict.fromkeys(_matches(node, q.strip())), FOUND_MAX)
    return {"items": [Found(kind=kind, name=name, page=page) for kind, name, page in found]}


def _matches(node: Node, text: str) -> Iterator[tuple[str, str, str]]:
    """Yield kind, name and page; only what is few is looked through by names."""
    digits = text.replace(",", "")
    height = int(digits) if re.fullmatch("[0-9]{1,15}", digits) else None
    if re.fullmatch("[0-9a-f]{64}", text):
        digest = Digest(bytes.fromhex(text))
        height = node.chain.height_of(digest)
        if node.mempool.get_by_id(digest):
            yield "Transaction", text, f"/tx/{text}"
    if height is not None and height <= node.progress.height:
        yield "Block", f"Block {height:,}", f"/block/{height}"
    for key in node.state.keys(Organisation.prefix):
        one = node.state.record(key)
        if isinstance(one, Organisation) and _fits(text, f"{one.id} {one.name}"):
            yield "Organisation", one.name, f"/organisations#{one.id}"
    for address, name in node.home.config.http.names.items():
        if _fits(text, name):
            yield "Account", name, f"/account/{address}"
    first = islice(node.state.keys(Asset.prefix), LOOKED_AT_MAX)
    exact = [Asset.key(text)] if node.state.asset(text) else []
    for key in chain(exact, islice(node.state.keys(Asset.key(text)), FOUND_MAX), first):
        if _fits(text, asset := key[1:].decode()):
            yield "Title" if ":" in asset else "Asset", asset, f"/asset/{asset}"
    if re.fullmatch(f"mbi1[{BECH32}]{{4,38}}", text):
        lowest = sum(BECH32.index(letter) << 155 - 5 * at for at, letter in enumerate(text[4:36]))
        for key in islice(node.state.keys(Account.prefix, lowest.to_bytes(20)[:-1]), FOUND_MAX):
            if (address := format_address(Address(key[1:]))).startswith(text):
                yield "Account", address, f"/account/{address}"
    if re.fullmatch("[0-9a-f]{6,64}", text):
        low, high = (TRANSACTION_PREFIX + bytes.fromhex(text.ljust(64, digit)) for digit in "0f")
        for key, _ in node.home.store.iterate(low, high + b"\0", limit=FOUND_MAX):
            yield "Transaction", key[1:].hex(), f"/tx/{key[1:].hex()}"


def _fits(wanted: str, name: str) -> bool:
    return re.search(rf"\b{re.escape(wanted)}", name, re.IGNORECASE) is not None
