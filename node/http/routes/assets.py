"""Routes for assets and their holders.

A *title* represents a unique item, such as a plot of land, and is owned in shares. It is stored as
an asset, so these routes serve titles too. The holders of a title are its owners.
"""

import asyncio
from typing import Final

from msgspec.structs import asdict

from ledger.records import Asset
from ledger.values import Address, Amount, Height
from node.http.periods import AsOf, Moment, pin_block
from node.http.routes.accounts import read_balance, require_asset
from node.http.routing import Page, PageRequest, ResponseModel, encode_position, get
from node.http.transaction_models import Party, describe_parties
from node.node import Node
from storage.relations import related_ids
from storage.schema import Topic
from storage.totals import total_at

SCAN_HOLDINGS_MAX: Final = 1000
"""Maximum number of accounts examined for one page. The index of holders lists every account that
has ever held the asset, so many of them may hold nothing and be skipped."""


class Holder(Party):
    """An account that holds an asset or owns shares of a title."""

    account: Address
    amount: Amount
    """The account's whole holding in minor units, or its shares of a title. It is the sum of
    `available` and `locked`. The amounts on all pages add up to the `supply`."""
    available: Amount
    """The part that the account can transfer."""
    locked: Amount
    """The part that is locked in settlements or under court orders, and not yet delivered."""
    is_authorised: bool
    """Whether the issuer currently authorises the account to hold the asset. This matters only if
    the asset's policy requires authorisation."""


class HolderSummary(AsOf):
    """The block and the supply that all pages of a list of holders refer to."""

    supply: Amount
    """The asset's supply after that block, in minor units."""
    decimals: int
    """The number of decimal places of the asset."""


class AssetDetail(ResponseModel):
    """An asset or a title, with display information about the accounts that it refers to."""

    asset: Asset
    parties: dict[str, Party]
    """Display information, keyed by address, for the issuer and the accounts that a charge or
    caveat names. A charge secures a debt, and a caveat records a dispute. Both block a transfer."""


# An asset id contains slashes, so the route for a single asset would also match this path. The
# holders route must therefore be registered first.
@get("/v1/assets/{id:.+}/holders", summary_type=HolderSummary)
async def holders(
    node: Node, id: str, page: PageRequest, height: Height | None = None, at: Moment | None = None
) -> Page[Holder]:
    """List the holders of an asset as of one block, ordered by the bytes of their addresses.

    All pages refer to the same block, so their amounts add up to the supply even while trading goes
    on. An amount that is locked in a settlement counts for the paying account until it is
    delivered.

    The node examines a limited number of accounts per page, and skips those that hold nothing. A
    page can therefore be short or empty even though more pages follow.

    Args:
        id: The id of an asset or title.
        height: List the holders as they were after this block. The default is the latest block.
    """
    record = require_asset(node, id)
    as_of, last_address = pin_block(node, page, height, at)
    supply = Amount(total_at(node.home.store, Topic.supply(id), as_of.height))
    summary = HolderSummary(**asdict(as_of), supply=supply, decimals=record.decimals)
    topic = Topic.object(f"asset:{id}")  # The index lists the holders' addresses under this key.
    items: list[Holder] = []
    for _ in range(SCAN_HOLDINGS_MAX):
        address = next(
            related_ids(node.home.store, topic, last_address, descending=page.descending), None
        )
        if address is None:
            return Page(items, last_position=None, summary=summary)
        holder = _read_holder(node, Address(address), record, as_of.height)
        if holder is not None:
            if len(items) == page.limit:
                break
            items.append(holder)
        last_address = address
        await asyncio.sleep(0)  # Let other tasks run.
    # The page is full, or the scan has reached its limit. The next page continues from here.
    assert last_address is not None
    return Page(items, last_position=encode_position(as_of.height) + last_address, summary=summary)


def _read_holder(node: Node, address: Address, asset: Asset, height: Height) -> Holder | None:
    """Return an account's holding after a block, or None if it held nothing."""
    balance = read_balance(node, address, asset, height)
    amount = Amount(balance.amount + balance.locked)
    if amount == 0:
        return None
    (party,) = describe_parties(node, [address]).values()
    return Holder(
        **asdict(party),
        account=address,
        amount=amount,
        available=balance.amount,
        locked=balance.locked,
        is_authorised=balance.is_authorised,
    )


@get("/v1/assets/{id:.+}")
async def asset(node: Node, id: str) -> AssetDetail:
    """Get an asset or a title.

    Args:
        id: An asset id such as `bank/MYR`, or a title id such as `land/LOTS:GRN-48213`.
    """
    record = require_asset(node, id)
    addresses = [record.issuer, *(encumbrance.holder for encumbrance in record.encumbrances)]
    addresses += [encumbrance.owner for encumbrance in record.encumbrances if encumbrance.owner]
    return AssetDetail(asset=record, parties=describe_parties(node, addresses))
