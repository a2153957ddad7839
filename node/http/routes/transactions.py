"""Routes that get a transaction by its id, or list final or pending transactions."""

import asyncio
from collections.abc import Sequence
from typing import Final, Literal

from msgspec import field
from msgspec.structs import asdict

from ledger.block import BLOCK_TRANSACTIONS_MAX
from ledger.errors import LedgerError
from ledger.values import Digest, Height, TimeMs
from node.core.mempool import Entry
from node.http.problems import InvalidCursor, InvalidParameter
from node.http.routing import (
    INVALID_CURSOR_DETAIL,
    PAGE_ITEMS,
    Page,
    PageRequest,
    ResponseModel,
    decode_position,
    encode_position,
    get,
)
from node.http.topics import ID_VALIDATORS
from node.http.transaction_models import (
    Transaction,
    content_fields,
    final_transaction,
    final_transactions,
    find_outcome,
    is_page_full,
)
from node.node import Node
from storage.schema import Location, Topic

SCAN_BLOCKS_MAX: Final = 256
"""Maximum number of blocks scanned for one page. A chain can have long runs of empty blocks."""


class TransactionTimes(ResponseModel):
    """The times at which a transaction reached each stage."""

    received_ms: TimeMs | None = None
    """The time at which this node added the transaction to its mempool."""
    proposed_ms: TimeMs | None = None
    """The time in the header of the transaction's block, which the proposer chose."""
    finalized_ms: TimeMs | None = None
    """The time at which this node learned that the block is final."""
    executed_ms: TimeMs | None = None
    """The time at which this node finished executing and storing the block."""


class TransactionDetail(Transaction):
    """A transaction with its contents, its effects, its timing and its signed bytes."""

    times: TransactionTimes = field(default_factory=TransactionTimes)
    """The time of each stage. A time is null if the stage has not been reached, or if this node
    does not remember it."""
    wire: bytes | None = None
    """The signed transaction in hex. It is null unless the transaction is pending or in a block."""


class PendingTransactions(ResponseModel):
    """The oldest transactions in this node's mempool."""

    items: list[TransactionDetail]
    """At most 20 transactions, and fewer if they are large."""
    total: int
    """The number of all pending transactions, including those that are not in `items`."""


@get("/v1/transactions")
async def transactions(node: Node, page: PageRequest) -> Page[Transaction]:
    """List the transactions in final blocks, including failed transactions."""
    head = node.progress.height
    step = -1 if page.newest_first else 1
    start_height = head if page.newest_first else node.chain.first_height
    # The cursor holds a block height and the number of transactions already listed from that block.
    height, listed = decode_position(page, count=2) or (start_height, 0)
    items: list[Transaction] = []
    for _ in range(SCAN_BLOCKS_MAX):
        if not page.newest_first:
            node.chain.require_retained(height)
        if is_page_full(items, page) or not node.chain.first_height <= height <= head:
            break
        count = node.chain.require_executed(height).header.transaction_count
        indices = range(count)[::step]
        for item in final_transactions(node, Height(height), indices[listed:]):
            items.append(item)
            listed += 1
            if is_page_full(items, page):
                break
        if listed >= count:
            height += step
            listed = 0
        await asyncio.sleep(0)  # Let other tasks run between blocks.
    has_more = height >= node.chain.first_height if page.newest_first else height <= head
    return Page(items, encode_position(height, listed) if has_more else None)


@get("/v1/transactions/{id}")
async def transaction(node: Node, id: Digest) -> TransactionDetail:
    """Get a transaction and its status.

    An unknown id is not an error: the response then has the status `unknown`. For an unknown,
    rejected or expired transaction, the fields that describe the contents are null. A node that
    prunes its history also reports `unknown` for a transaction from before its `first_height`.

    Args:
        id: The transaction id, as 64 hex digits.
    """
    location = node.chain.locate_transaction(id)
    if location is not None:
        return _final_detail(node, id, location)
    entry = node.mempool.get_by_id(id)
    if entry is not None:
        return _pending_detail(node, entry)
    return TransactionDetail(**asdict(find_outcome(node, id)))


@get("/v1/mempool/transactions")
async def pending_transactions(node: Node) -> PendingTransactions:
    """List the oldest pending transactions on this node, and count all of them."""
    items = []
    for entry in node.mempool.oldest(PAGE_ITEMS):
        items.append(_pending_detail(node, entry))
        if is_page_full(items, PageRequest()):
            break
    return PendingTransactions(items=items, total=len(node.mempool))


def _final_detail(node: Node, transaction_id: Digest, location: Location) -> TransactionDetail:
    item = final_transaction(node, location)
    times = TransactionTimes(
        received_ms=node.mempool.received_ms(transaction_id), proposed_ms=item.time_ms
    )
    block_times = node.progress.times_of(location.height)
    if block_times is not None:
        times.finalized_ms = block_times.finalized_ms
        times.executed_ms = block_times.executed_ms
    block = node.chain.require_executed(location.height)
    wire = node.queries.transaction(block, location.index).wire
    return TransactionDetail(**asdict(item), times=times, wire=wire)


def _pending_detail(node: Node, entry: Entry) -> TransactionDetail:
    decoded = entry.transaction
    return TransactionDetail(
        id=decoded.id,
        status="pending",
        detail=node.readiness.reason,  # If the node is not ready, this explains the delay.
        times=TransactionTimes(received_ms=entry.received_ms),
        wire=decoded.wire,
        proven_accounts=(),
        **content_fields(node, decoded, events=()),
    )


@get("/v1/history/{kind}/{id:.+}")
async def history(
    node: Node,
    kind: Literal["asset", "organisation", "settlement", "event"],
    id: str,
    page: PageRequest,
) -> Page[Transaction]:
    """List the transactions that affected an object, or that produced a type of event.

    Args:
        kind: The kind of object. Use `asset` for a title, and `settlement` for a court order.
        id: The id of the object, percent-encoded. For the kind `event`, the event
            type, such as `transferred`.
    """
    try:
        ID_VALIDATORS[kind](id)
    except (LedgerError, ValueError) as error:
        raise InvalidParameter(f"id: {error}") from error
    topic = Topic.type(id) if kind == "event" else Topic.object(f"{kind}:{id}")
    return await read_history(node, [topic], page)


async def read_history(node: Node, topics: Sequence[Topic], page: PageRequest) -> Page[Transaction]:
    """Read one page of the transactions that involve any of several topics.

    Args:
        node: The running node.
        topics: The keys to look up in the history index, such as an asset or an event type. A
            transaction that involves more than one topic is listed once.
        page: The requested page.

    Returns:
        The transactions in chain order, or in reverse if the page asks for the newest first.
    """
    # The cursor holds the block height and the index of the last transaction already listed.
    position = decode_position(page, count=2)
    after = None if position is None else cursor_location(*position)
    found: set[Location] = set()
    for topic in topics:
        # Reading one extra location shows whether another page follows.
        matches = node.queries.history(topic, after, page.limit + 1, newest_first=page.newest_first)
        found.update(matches.locations)
    locations = sorted(found, reverse=page.newest_first)
    items: list[Transaction] = []
    for location in locations:
        items.append(final_transaction(node, location))
        if location != locations[-1] and is_page_full(items, page):
            return Page(items, encode_position(location.height, location.index))
        await asyncio.sleep(0)  # Let other tasks run, because a transaction can be large.
    return Page(items, None)


def cursor_location(height: int, index: int) -> Location:
    """Convert a cursor's numbers to a location. Raise InvalidCursor if the index is too large."""
    if index >= BLOCK_TRANSACTIONS_MAX:
        raise InvalidCursor(INVALID_CURSOR_DETAIL)
    return Location(Height(height), index)
