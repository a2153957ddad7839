"""The ids of the messages in the event stream, which clients pass back as cursors.

An id such as ``1a2b3c4d:12-3-0:9f8e7d6c`` has three parts:

1. The start of the chain id, which detects a cursor from another network.
2. The position of an *item*, which is a block, a transaction or an event. ``12`` is block 12,
   ``12-3`` is its transaction with index 3, and ``12-3-0`` is the first event of that transaction.
   ``12-3-end`` lies after that transaction's last event, and ``12-end`` after the whole block.
3. The start of the block's hash. A development network keeps its chain id when it is reset, so only
   this part detects a cursor from before the reset.

An item has the same id on every node. Parts 1 and 3 detect mistakes, but do not prevent forgery.
"""

import re
from typing import Final, NamedTuple

from ledger.values import Height
from node.http.problems import CursorAhead, HeightNotReached, InvalidCursor
from node.http.routing import wait_for_height
from node.node import Node

NO_INDEX: Final = -1
"""Placeholder for an absent transaction index or event index. It sorts before all real indices."""
END_INDEX: Final = 2**31
"""The index of the position after a whole block or transaction. It sorts after all real indices."""
HASH_PREFIX_BYTES: Final = 4
"""The number of bytes of the chain id, and of the block's hash, that an id contains."""

_EVENT_ID: Final = re.compile(
    r"(?P<chain>[0-9a-f]{8}):(?P<position>[0-9]{1,18}(-([0-9]{1,9}|end)){0,2}):[0-9a-f]{8}"
)


class Position(NamedTuple):
    """The position of an item. Blocks precede their transactions, which precede their events."""

    height: int
    transaction: int = NO_INDEX
    event: int = NO_INDEX

    @property
    def is_end_of_block(self) -> bool:
        """Whether the position lies after all items of its block."""
        return self.transaction == END_INDEX

    @property
    def completed_height(self) -> Height:
        """The height of the last block that lies entirely before this position."""
        return Height(self.height if self.is_end_of_block else self.height - 1)

    def __str__(self) -> str:
        indices = [index for index in (self.transaction, self.event) if index != NO_INDEX]
        names = ["end" if index == END_INDEX else str(index) for index in indices]
        return "-".join([str(self.height), *names])


def format_event_id(chain_id: bytes, block_hash: bytes, position: Position) -> str:
    """Return the id of a position.

    Args:
        chain_id: The network's chain id.
        block_hash: The hash of the block at the position's height.
        position: The position.

    Returns:
        The id, which consists of characters that need no encoding in a URL.
    """
    return f"{chain_id[:HASH_PREFIX_BYTES].hex()}:{position}:{block_hash[:HASH_PREFIX_BYTES].hex()}"


def event_id_at(node: Node, position: Position) -> str:
    """Return the id of a position in an executed block."""
    if position.is_end_of_block and position.height + 1 == node.chain.first_height:
        # The position is the end of the last pruned block. A stream can start there, because it
        # needs only later blocks. The id needs the pruned block's hash, which is still available
        # in the next block's header.
        block_hash = node.chain.require_executed(position.height + 1).header.parent_hash
    else:
        block_hash = node.chain.require_executed(position.height).block_hash
    return format_event_id(node.chain_id, block_hash, position)


async def resolve_cursor(node: Node, cursor: str) -> Position:
    """Return the position that a message id stands for. Wait briefly if its block is missing.

    Raises:
        InvalidCursor: The id is malformed, or does not belong to this chain.
        HeightNotReached: This node does not have the block, and may be behind the network.
        CursorAhead: As far as this node knows, the block does not exist.
        HistoryPruned: This node no longer has the block.
    """
    match = _EVENT_ID.fullmatch(cursor)
    if match is None:
        raise InvalidCursor(
            "expected the id of a message of this stream as the cursor; to start after a certain "
            "block, use the HTTP parameter after_height instead, such as after_height=0 for the "
            "whole chain (after=None in the Python SDK)"
        )
    if not node.chain_id.hex().startswith(match["chain"]):
        raise InvalidCursor(
            f"the cursor belongs to a chain whose id starts with {match['chain']}, but this node "
            f"follows the chain {node.chain_id.hex()}"
        )
    parts = match["position"].split("-")
    position = Position(*(END_INDEX if part == "end" else int(part) for part in parts))
    await require_start_block(node, Height(position.height))
    if event_id_at(node, position) != cursor:
        raise InvalidCursor(
            f"the cursor does not belong to block {position.height} of this chain; the network "
            "may have been reset since the cursor was stored"
        )
    if position.is_end_of_block:
        return position
    header = node.chain.require_executed(position.height).header
    if position.transaction >= header.transaction_count:
        raise InvalidCursor(f"block {position.height} has no transaction {position.transaction}")
    return position


async def require_start_block(node: Node, height: Height) -> None:
    """Wait briefly for the block at which a stream starts.

    The client may have learned of the block from another node that is slightly ahead of this one.

    Raises:
        HeightNotReached: This node does not have the block, and may be behind the network.
        CursorAhead: As far as this node knows, the block does not exist.
    """
    try:
        await wait_for_height(node, height)
    except HeightNotReached as error:
        health = node.readiness.assess()
        is_ready = health.reason is None
        may_be_behind = not is_ready or health.network_height > node.progress.height
        if may_be_behind:
            raise
        raise CursorAhead(
            f"the stream was to start at block {height}, but the latest block of the chain has "
            f"height {node.progress.height}"
        ) from error
