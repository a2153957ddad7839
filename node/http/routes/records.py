"""Routes that list the records of the state, and the route for a single organisation."""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from ledger.instruments.anchors import Anchor
from ledger.instruments.attestations import Attestation
from ledger.instruments.organisations import Licence
from ledger.records import Account, Asset, Organisation, Record
from ledger.values import Address
from node.http.problems import InvalidParameter, NotFound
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
    position = keys[-1].removeprefix(prefix) if has_more else None
    return Page(items, position, height=node.state.height)


@get("/v1/accounts")
async def accounts(node: Node, page: PageRequest) -> Page[Account]:
    """List all accounts."""
    return read_records(node, Account, page)


@get("/v1/organisations")
async def organisations(node: Node, page: PageRequest) -> Page[Organisation]:
    """List the member organisations."""
    return read_records(node, Organisation, page)


@get("/v1/licences")
async def licences(node: Node, page: PageRequest) -> Page[Licence]:
    """List all licences, including those that have expired or been revoked."""
    return read_records(node, Licence, page)


@get("/v1/anchors")
async def anchors(
    node: Node, page: PageRequest, account: Address | None = None, prefix: str = ""
) -> Page[KeyedRecord[Anchor]]:
    """List the anchors, which are the document hashes that accounts have recorded.

    Args:
        account: List only the anchors of this account.
        prefix: List only the references that start with this text. It requires `account`.
    """
    if prefix and account is None:
        raise InvalidParameter("prefix: this parameter requires account")
    start = Anchor.key(account or b"", prefix)
    keys = node.state.keys(start, page.after, descending=page.descending)
    return page_of_records(node, Anchor, keys, page.limit, start)


@get("/v1/attestations")
async def attestations(node: Node, page: PageRequest) -> Page[KeyedRecord[Attestation]]:
    """List the attestations of all documents."""
    return read_records(node, Attestation, page)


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
