"""Routes for assets and their holders. A title is an asset too, and its holders are its owners."""

from __future__ import annotations

from itertools import islice
from typing import Final

from msgspec.structs import asdict

from ledger.records import Asset
from ledger.values import Address, Amount
from node.http.problems import NotFound
from node.http.routing import Page, PageRequest, ResponseModel, get
from node.http.transaction_models import Party, describe_parties
from node.node import Node
from storage.relations import related_ids
from storage.schema import Topic

SCAN_HOLDINGS_MAX: Final = 1000
"""Maximum number of holdings read for one page. Many of them may be empty, and are skipped."""


class Holder(Party):
    """An account that holds an asset or owns shares of a title."""

    account: Address
    amount: Amount
    """The available amount in minor units, or the number of shares of a title."""
    is_authorised: bool
    """Whether the issuer currently authorises the account to hold the asset. This matters only if
    the asset's policy requires authorisation."""


class AssetDetail(ResponseModel):
    """An asset or a title, with display information about the accounts that it refers to."""

    asset: Asset
    parties: dict[str, Party]
    """Display information, keyed by address, for the issuer and each holder of a charge or caveat.
    A charge secures a debt, and a caveat records a dispute. Both block the transfer of a title."""


# An asset id contains slashes, so the route for a single asset would also match this path. The
# holders route must therefore be registered first.
@get("/v1/assets/{id:.+}/holders")
async def holders(node: Node, id: str, page: PageRequest) -> Page[Holder]:
    """List the accounts that hold an asset, ordered by the bytes of their addresses.

    Amounts that are locked in a settlement or under a court order are not included.

    Args:
        id: The id of an asset or title.
    """
    topic = Topic.object(f"asset:{id}")
    addresses = related_ids(node.home.store, topic, page.after, descending=page.descending)
    items = []
    for scanned, address in enumerate(map(Address, islice(addresses, SCAN_HOLDINGS_MAX)), start=1):
        holding = node.state.holding(address, id)
        if holding is not None and holding.amount > 0:
            (party,) = describe_parties(node, [address]).values()
            items.append(
                Holder(
                    **asdict(party),
                    account=address,
                    amount=holding.amount,
                    is_authorised=holding.is_authorised,
                )
            )
        if len(items) == page.limit or scanned == SCAN_HOLDINGS_MAX:
            return Page(items, last_position=address)
    return Page(items, last_position=None)


@get("/v1/assets/{id:.+}")
async def asset(node: Node, id: str) -> AssetDetail:
    """Get an asset or a title.

    Args:
        id: An asset id such as `bank/MYR`, or a title id such as `land/LOTS:GRN-48213`.
    """
    record = node.state.asset(id)
    if record is None:
        raise NotFound(f"there is no asset or title with the id {id}")
    addresses = [record.issuer, *(encumbrance.holder for encumbrance in record.encumbrances)]
    return AssetDetail(asset=record, parties=describe_parties(node, addresses))
