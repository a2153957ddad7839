"""Routes for settlements and court orders. The ledger stores a court order as a settlement."""

from __future__ import annotations

from msgspec.structs import asdict

from ledger.instruments.orders import HoldOrdered
from ledger.instruments.settlements import Settlement
from ledger.values import Digest, name_of
from node.http.problems import NotFound
from node.http.routes.transactions import history
from node.http.routing import KeyedRecord, Page, PageRequest, ResponseModel, get
from node.http.transaction_models import Party, Transaction, asset_decimals, describe_parties
from node.node import Node


class SettlementDetail(ResponseModel):
    """A settlement or court order, with display information about its parties and assets."""

    settlement: KeyedRecord[Settlement]
    parties: dict[str, Party]
    """The accounts that take part, by address."""
    decimals: dict[str, int]
    """The number of decimal places of the assets in the legs, by asset id."""


class OrderTransaction(Transaction, kw_only=True):
    """A transaction in which an enforcement agency placed one or more court orders."""

    orders: dict[str, Settlement]
    """The current state of each order that the transaction placed, by order id."""


@get("/v1/settlements/{id}")
async def settlement(node: Node, id: Digest) -> SettlementDetail:
    """Get a settlement or a court order.

    After a settlement has been delivered or cancelled, its lists of legs and parties are empty.
    `/v1/history/settlement/{id}` then shows the transfers.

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
    """List the transactions that placed court orders, with the current state of each order."""
    transactions = await history(node, "event", name_of(HoldOrdered), page)
    items = []
    for transaction in transactions.items:
        placed = {
            event.settlement.hex(): _require_settlement(node, event.settlement)
            for event in transaction.events
            if isinstance(event, HoldOrdered)
        }
        items.append(OrderTransaction(**asdict(transaction), orders=placed))
    return Page(items, transactions.last_position)


def _require_settlement(node: Node, settlement_id: Digest) -> Settlement:
    record = node.state.record(Settlement.key(settlement_id))
    if not isinstance(record, Settlement):
        raise NotFound(f"there is no settlement or order with the id {settlement_id.hex()}")
    return record
