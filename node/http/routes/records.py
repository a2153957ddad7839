"""Routes that return the records of the state.

Every record type in ``ledger.registry.COLLECTIONS`` gets a list route automatically, such as
``/v1/licences``. This module also has the routes for single organisations and licences.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any

from ledger.instruments.organisations import Licence
from ledger.records import Account, Asset, AssetClass, EpochRecord, Organisation, Record
from ledger.registry import COLLECTIONS
from node.http.docstrings import class_description
from node.http.problems import NotFound
from node.http.routing import KeyedRecord, Page, PageRequest, get
from node.node import Node


def read_records(node: Node, record_type: type[Record], page: PageRequest) -> Page[Any]:
    """Read one page of the records of a type, in key order.

    Args:
        node: The running node.
        record_type: The type of record to list.
        page: The requested page. ``page.after`` is a state key without the type's prefix.

    Returns:
        The records. If some fields of the type are stored only in the state key, each record is
        wrapped in a ``KeyedRecord``.
    """
    keys = node.state.keys(record_type.prefix, page.after, descending=page.descending)
    return page_of_records(node, record_type, keys, page.limit, record_type.prefix)


def page_of_records(
    node: Node, record_type: type[Record], all_keys: Iterator[bytes], limit: int, prefix: bytes
) -> Page[Any]:
    """Read the records of the first keys of an iterator.

    Args:
        node: The running node.
        record_type: The type of the records.
        all_keys: The state keys from the start of the page to the end of the list.
        limit: The largest number of records on the page.
        prefix: The start that all keys share. It is left out of the page's position.

    Returns:
        The records, as ``read_records`` describes them.
    """
    keys = list(islice(all_keys, limit))
    has_more = next(all_keys, None) is not None
    items: list[Any] = [node.state.record(key) for key in keys]
    if record_type is Asset:
        # A title, such as a plot of land, is also an Asset. Its stored record may have an outdated
        # issuer and policy, so read it through state.asset, which fills in the current ones.
        items = [node.state.asset(asset.id) for asset in items]
    if record_type.key_only_fields:
        items = [KeyedRecord(key, record) for key, record in zip(keys, items, strict=True)]
    return Page(items, keys[-1].removeprefix(prefix) if has_more else None)


def _register_list_route(name: str, record_type: type[Record]) -> None:
    """Register ``GET /v1/NAME``, with the name, docstring and return type that OpenAPI needs."""

    async def list_records(node: Node, page: PageRequest) -> Any:
        return read_records(node, record_type, page)

    item_type: Any = record_type
    if record_type.key_only_fields:
        item_type = KeyedRecord[item_type]
    list_records.__name__ = name
    list_records.__doc__ = (
        f"List all `{record_type.__name__}` records.\n\n{class_description(record_type)}"
    )
    list_records.__annotations__["return"] = Page[item_type]
    get(f"/v1/{name}")(list_records)


for _name, _record_type in COLLECTIONS.items():
    # Epochs have their own route in blocks.py, which adds the block that opened each epoch.
    # Assets have theirs in asset_list.py.
    if _record_type not in (EpochRecord, Asset):
        _register_list_route(_name, _record_type)


@get("/v1/organisations/{id}")
async def organisation(node: Node, id: str) -> Organisation:
    """Get a member organisation.

    Args:
        id: The organisation id.
    """
    record = node.state.organisation(id)
    if record is None:
        raise NotFound(f"there is no organisation with the id {id}")
    return record


@get("/v1/organisations/{id}/accounts")
async def organisation_accounts(node: Node, id: str, page: PageRequest) -> Page[Account]:
    """List the accounts that an organisation sponsors.

    The route filters the list of all accounts, so a page can be short or empty even though more
    pages follow. Continue until `next_cursor` is null.

    Args:
        id: The organisation id.
    """
    await organisation(node, id)  # Raises NotFound, so that a misspelled id is not an empty list.
    accounts = read_records(node, Account, page)
    sponsored = [account for account in accounts.items if account.organisation == id]
    return Page(sponsored, accounts.last_position)


@get("/v1/licences/{holder}/{licence_class}")
async def licence(node: Node, holder: str, licence_class: AssetClass) -> Licence:
    """Get an organisation's licence of one class, even if it has expired or been revoked.

    Args:
        holder: The id of the organisation that holds the licence.
        licence_class: The class of the licence.
    """
    record = node.state.record(Licence.key(holder, licence_class))
    if not isinstance(record, Licence):
        raise NotFound(f"{holder} has no licence of class {licence_class.name.lower()}")
    return record
