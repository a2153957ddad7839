"""Routes for settlements and court orders. The ledger stores a court order as a settlement."""

from __future__ import annotations

from typing import Final

from msgspec.structs import asdict

from ledger.instruments.freezes import AccountRecovered, FreezeOrdered
from ledger.instruments.orders import HoldOrdered
from ledger.instruments.settlements import Settlement
from ledger.values import Address, Digest, TimeMs, format_address, name_of
from node.http.problems import NotFound
from node.http.routes.transactions import read_history
from node.http.routing import KeyedRecord, Page, PageRequest, ResponseModel, get
from node.http.transaction_models import Party, Transaction, asset_decimals, describe_parties
from node.node import Node
from storage.schema import Topic

ORDER_TOPICS: Final = [
    Topic.type(name_of(event_type)) for event_type in (HoldOrdered, FreezeOrdered, AccountRecovered)
]
"""The topics of the events that make up the public log of orders."""


class SettlementDetail(ResponseModel):
    """A settlement or court order, with display information about its parties and assets."""

    settlement: KeyedRecord[Settlement]
    parties: dict[str, Party]
    """The accounts that take part, by address."""
    decimals: dict[str, int]
    """The number of decimal places of the assets in the legs, by asset id."""


class OrderTransaction(Transaction, kw_only=True):
    """A transaction in which an enforcement agency ordered holds, freezes or key recoveries."""

    orders: dict[str, KeyedRecord[Settlement]]
    """The current state of each hold that the transaction placed, by order id."""
    frozen_until_ms: dict[str, TimeMs]
    """Maps the address of each account that the transaction froze or unfroze to the end time of
    that account's latest freeze. This differs from the time in the event if the freeze has since
    been lifted or replaced."""


@get("/v1/settlements/{id}")
async def settlement(node: Node, id: Digest) -> SettlementDetail:
    """Get a settlement or a court order.

    After a settlement has been delivered or cancelled, its lists of legs and parties are empty.
    `/v1/history/settlement/{id}` then shows the transfers.

    An affirmation signs only the id. Before affirming, check that the terms hash to the id
    (protocol section 4.6), as the `mbi` command and the Python SDK's `Client.settlement` do.

    Args:
        id: The id of the settlement or order, which is the hash of its terms.
    """
    record = _require_settlement(node, id)
    addresses = [address for leg in record.legs for address in (leg.giver, leg.receiver)]
    return SettlementDetail(
        settlement=KeyedRecord(Settlement.key(id), record),
        parties=describe_parties(node, [*addresses, *record.witnesses, *record.waiting]),
        decimals=asset_decimals(node, [leg.asset for leg in record.legs]),
    )


@get("/v1/orders")
async def orders(node: Node, page: PageRequest) -> Page[OrderTransaction]:
    """List the public log of orders: all holds, freezes, lifted freezes and account recoveries.

    A hold locks an amount, a freeze stops an account from acting, and a recovery replaces an
    account's keys. Each item is a transaction with `hold_ordered`, `freeze_ordered` or
    `account_recovered` events. Its operations state the legal basis.
    """
    transactions = await read_history(node, ORDER_TOPICS, page)
    items = []
    for transaction in transactions.items:
        holds = {
            event.settlement.hex(): KeyedRecord(
                Settlement.key(event.settlement), _require_settlement(node, event.settlement)
            )
            for event in transaction.events
            if isinstance(event, HoldOrdered)
        }
        freezes = {
            format_address(event.account): _frozen_until_ms(node, event.account)
            for event in transaction.events
            if isinstance(event, FreezeOrdered)
        }
        items.append(OrderTransaction(**asdict(transaction), orders=holds, frozen_until_ms=freezes))
    return Page(items, last_position=transactions.last_position)


def _frozen_until_ms(node: Node, address: Address) -> TimeMs:
    account = node.state.account(address)
    assert account is not None, "accounts are never removed"
    return account.frozen_until_ms


def _require_settlement(node: Node, settlement_id: Digest) -> Settlement:
    record = node.state.record(Settlement.key(settlement_id))
    if not isinstance(record, Settlement):
        raise NotFound(f"there is no settlement or order with the id {settlement_id.hex()}")
    return record
