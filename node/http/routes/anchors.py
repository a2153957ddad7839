"""The route that looks up an anchor and the transaction that recorded it.

An *anchor* is a hash that an account has recorded under a *reference*, which is a name that the
account chooses and can use only once.
"""

from bisect import bisect_left
from typing import Annotated

from ledger.instruments.anchors import Anchor, Anchored
from ledger.values import (
    Address,
    Digest,
    Height,
    TimeMs,
    format_address,
    validate_anchor_reference,
)
from node.http.problems import NotFound
from node.http.routing import Parser, ResponseModel, get, wait_for_height
from node.node import Node


class AnchorDetail(ResponseModel):
    """The hash of a document that an account recorded, with the transaction that recorded it."""

    account: Address
    reference: str
    document: Digest
    time_ms: TimeMs
    """The time of the block that recorded the anchor."""
    transaction: Digest | None
    """The id of the transaction. It is null if the anchor came with the genesis, or if this node
    has pruned the block."""
    height: Height | None
    """The height of the transaction's block. It is null if `transaction` is null."""


def _parse_reference(text: str) -> str:
    validate_anchor_reference(text)
    return text


Reference = Annotated[str, Parser(_parse_reference)]


@get("/v1/anchors/{address}")
async def find_anchor(node: Node, address: Address, reference: Reference) -> AnchorDetail:
    """Find the anchor that an account recorded under a reference.

    Args:
        address: The account that recorded the anchor.
        reference: The reference that the account chose, such as an invoice number.
    """
    record = node.state.record(Anchor.key(address, reference))
    if not isinstance(record, Anchor):
        raise NotFound(f"{format_address(address)} has no anchor with the reference {reference}")
    # The state includes blocks that are still being written to the database. The anchor's block may
    # be one of them, so wait until they are stored.
    await wait_for_height(node, node.state.height)
    # The record has the time of its block, but no height or transaction id. Find the block by its
    # time, and then the transaction that emitted the anchor's event.
    height = _height_at(node, record.time_ms)
    transaction = None
    if height is not None:
        event = Anchored(account=address, reference=reference, document=record.document)
        transaction = node.queries.transaction_with_event(height, event)
    return AnchorDetail(
        account=address,
        reference=reference,
        document=record.document,
        time_ms=record.time_ms,
        transaction=transaction,
        height=None if transaction is None else height,
    )


def _height_at(node: Node, time_ms: TimeMs) -> Height | None:
    """Return the height of the block with this time, if it is retained. Block times are unique."""

    def block_time_ms(height: int) -> TimeMs:
        return node.chain.require_executed(height).header.time_ms

    heights = range(node.chain.first_height, node.progress.height + 1)
    index = bisect_left(heights, time_ms, key=block_time_ms)
    if index == len(heights) or block_time_ms(heights[index]) != time_ms:
        return None
    return Height(heights[index])
