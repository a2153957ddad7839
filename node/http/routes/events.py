"""The event stream, which sends new blocks, transactions and events as Server-Sent Events.

Every item has a position (height, transaction index, event index) that is the same on every node.
Each stream reads from the stored chain and remembers only its position. Nothing is queued for a
client, so a slow client occupies little memory, and a client that reconnects to any node can
continue from its last position. Section 9.2 of the HTML standard defines Server-Sent Events (SSE).

Blocks are encoded in *slices*, which are the messages of a few consecutive transactions. No lock is
held between slices, and each slice is charged to the client's CPU budget. A stream that replays old
blocks therefore does not delay the streams that follow the latest block.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Iterator
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from aiohttp import web

from ledger.block import BLOCK_TRANSACTIONS_MAX
from ledger.registry import event_accounts, event_objects
from ledger.values import Height, format_address, name_of
from node.http.problems import COMMON_HEADERS, InvalidCursor
from node.http.routes.blocks import Block, describe_block
from node.http.routes.consensus import Consensus, consensus
from node.http.routing import Parser, get, serializer_for
from node.http.transaction_models import Transaction, final_transactions
from node.node import Node

LAG_BLOCKS_MAX: Final = 256
"""Maximum lag in blocks. A stream that reaches this lag sends a ``lagged`` message and ends. The
limit applies only after the stream has caught up with the latest block once."""
POLL_INTERVAL_S: Final = 1.0
"""Interval at which an idle stream checks whether the state of consensus has changed."""
HEARTBEAT_INTERVAL_S: Final = 3.0
"""An idle stream sends an ``alive`` message this often, because the explorer reports a lost
connection after 5 s of silence. An SSE comment would not work: browsers hide it from scripts."""
CACHE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Memory for the cache of encoded slices. It holds a full block, or minutes of a quiet chain."""
ITEM_OVERHEAD_BYTES: Final = 800
"""Estimated memory of a cached item in addition to its message: mostly its set of topics."""
SLICE_BYTES: Final = 48 * 1024
"""Target size of a slice's encoded messages: about thirty payments."""

TOPICS_MAX: Final = 16
"""Maximum number of topics per stream."""
TOPIC_PATTERNS: Final = (
    "blocks",
    "transactions",
    "events",
    "consensus",
    "transaction:ID",
    "account:ADDRESS",
    "asset:ID",
    "organisation:ID",
    "settlement:ID",
    "event:TYPE",
)

NO_INDEX: Final = -1
"""Placeholder for an absent transaction index or event index. It sorts before all real indices."""
POSITION_DIGITS_MAX: Final = 18
"""Maximum length of a number in a cursor, which keeps the number within 63 bits."""

FEED: Final = web.AppKey["Feed"]("feed")
"""The key under which the aiohttp application stores the feed that all streams share."""

_encode_json: Final = msgspec.json.Encoder().encode


class Position(NamedTuple):
    """The position of an item. Blocks precede their transactions, which precede their events."""

    height: int
    transaction: int = NO_INDEX
    event: int = NO_INDEX

    def __str__(self) -> str:
        """Format the position as a cursor, such as ``12``, ``12-3`` or ``12-3-0``."""
        return "-".join(str(part) for part in self if part != NO_INDEX)


class FeedItem(NamedTuple):
    """A block, a transaction or a ledger event, ready to be sent."""

    position: Position
    topics: frozenset[str]
    """A stream receives the item if it subscribes to any of these topics."""
    message: bytes
    """The encoded SSE message."""


class FeedSlice(NamedTuple):
    """The items of consecutive transactions of one block."""

    items: list[FeedItem]
    next_index: int
    """The index of the first transaction that is not in this slice."""

    def memory_bytes(self) -> int:
        """Estimate the memory that the slice occupies."""
        return sum(len(item.message) + ITEM_OVERHEAD_BYTES for item in self.items)


def _parse_position(text: str) -> Position:
    parts = text.split("-")
    are_numbers = all(part.isdecimal() and len(part) <= POSITION_DIGITS_MAX for part in parts)
    if len(parts) > len(Position._fields) or not are_numbers:
        raise ValueError("expected HEIGHT, HEIGHT-TRANSACTION or HEIGHT-TRANSACTION-EVENT")
    return Position(*(int(part) for part in parts))


def _parse_topics(text: str) -> frozenset[str]:
    topics = frozenset(text.split(","))
    known_kinds = {pattern.partition(":")[0] for pattern in TOPIC_PATTERNS}
    requested_kinds = {topic.partition(":")[0] for topic in topics}
    if len(topics) > TOPICS_MAX or not requested_kinds <= known_kinds:
        raise ValueError(f"expected up to {TOPICS_MAX} of: {', '.join(TOPIC_PATTERNS)}")
    return topics


Cursor = Annotated[Position, Parser(_parse_position)]
Topics = Annotated[
    frozenset[str],
    Parser(
        _parse_topics,
        f"Up to {TOPICS_MAX} topics, separated by commas: {', '.join(TOPIC_PATTERNS)}. "
        "The default is blocks.",
    ),
]


@get("/v1/events", media_type="text/event-stream")
async def events(
    node: Node,
    request: web.Request,
    topics: Topics = frozenset({"blocks"}),
    cursor: Cursor | None = None,
) -> web.StreamResponse:
    """Stream final blocks, transactions and ledger events as Server-Sent Events.

    The type of a message is `block`, `transaction`, `consensus`, or the type of a ledger event. An
    idle stream sends an `alive` message every 3 seconds. A client that falls too far behind
    receives a `lagged` message with a `resume_from` cursor, and the stream ends.

    Args:
        cursor: Resume after the message with this `id`. Message ids are the same on every node. A
            `Last-Event-ID` header takes precedence. The default is to start at the next block.
    """
    feed = request.app[FEED]
    last_event_id = request.headers.get("Last-Event-ID")
    if last_event_id:
        try:
            cursor = _parse_position(last_event_id)
        except ValueError as error:
            raise InvalidCursor(f"Last-Event-ID: {error}") from error
    if cursor is None:
        # This position lies after every possible transaction of the latest block.
        cursor = Position(node.progress.height, BLOCK_TRANSACTIONS_MAX)

    # X-Accel-Buffering tells a reverse proxy such as nginx to forward each message immediately.
    response = web.StreamResponse(headers=COMMON_HEADERS | {"X-Accel-Buffering": "no"})
    response.content_type = "text/event-stream"
    await response.prepare(request)
    task = asyncio.current_task()
    assert task is not None
    feed.streams.add(task)
    try:
        async for message in _stream_messages(node, feed, cursor, topics):
            await response.write(message)
            # HttpConnection measures buffered output only when the buffer first fills. Wait until
            # the buffer is empty, because further writes would use memory that is not counted.
            await request.writer.drain()
    finally:
        feed.streams.discard(task)
    return response


async def cancel_streams(app: web.Application) -> None:
    """Cancel all open streams. The server calls this at shutdown."""
    for task in app[FEED].streams:
        task.cancel()


async def _stream_messages(
    node: Node, feed: Feed, after: Position, topics: frozenset[str]
) -> AsyncIterator[bytes]:
    """Yield the messages after a position. The stream ends only if the client lags too far."""
    # A transaction index beyond any real one means that the whole block is to be skipped.
    is_block_complete = after.transaction >= BLOCK_TRANSACTIONS_MAX
    height = Height(after.height + 1 if is_block_complete else after.height)
    has_caught_up = False
    last_consensus = b""
    idle_s = 0.0
    while True:
        # Without this, a long run of blocks with no matching item would block the event loop.
        await asyncio.sleep(0)
        if "consensus" in topics:
            current_consensus = _encode_json(serializer_for(Consensus)(await consensus(node)))
            if current_consensus != last_consensus:
                last_consensus = current_consensus
                idle_s = 0.0
                yield b"event: consensus\ndata: %s\n\n" % current_consensus

        if height > node.progress.height:
            has_caught_up = True
            if not await _wait_for_block(node, height):
                idle_s += POLL_INTERVAL_S
                if idle_s >= HEARTBEAT_INTERVAL_S:
                    idle_s = 0.0
                    yield b"event: alive\ndata: {}\n\n"
                continue

        if has_caught_up and node.progress.height - height >= LAG_BLOCKS_MAX:
            yield b'event: lagged\ndata: {"resume_from":"%s"}\n\n' % str(after).encode()
            return

        async for messages, last_position in _block_messages(node, feed, height, after, topics):
            after = last_position
            idle_s = 0.0
            yield messages
        height = Height(height + 1)


async def _block_messages(
    node: Node, feed: Feed, height: Height, after: Position, topics: frozenset[str]
) -> AsyncIterator[tuple[bytes, Position]]:
    """For each slice of a block, yield the matching messages and the last message's position."""
    if "blocks" in topics and Position(height) > after:
        yield block_item(node, height).message, Position(height)
    if topics <= {"blocks", "consensus"}:
        return
    count = node.chain.require_executed(height).header.transaction_count
    # Start at the cursor's own transaction, because some of its events may not have been sent yet.
    index = max(after.transaction, 0) if after.height == height else 0
    while index < count:
        messages, last_position, index = feed.read(Position(height, index), after, topics)
        if messages:
            yield messages, last_position
        await asyncio.sleep(0)


async def _wait_for_block(node: Node, height: Height) -> bool:
    """Wait up to ``POLL_INTERVAL_S`` for a block, and return whether it was executed in time."""
    try:
        async with asyncio.timeout(POLL_INTERVAL_S):
            await node.progress.wait_above(Height(height - 1))
    except TimeoutError:
        return False
    return True


class Feed:
    """Encodes slices of blocks, and caches the recent slices so that all streams can share them."""

    def __init__(self, node: Node) -> None:
        self.streams: set[asyncio.Task[Any]] = set()
        """The tasks that serve the open streams."""
        self.cached_bytes = 0
        """The estimated memory of the cached slices."""
        self._node = node
        self._cache: OrderedDict[Position, FeedSlice] = OrderedDict()

    def read(
        self, start: Position, after: Position, topics: frozenset[str]
    ) -> tuple[bytes, Position, int]:
        """Select messages from one slice.

        Only the messages are returned, so a stream that waits for a slow client does not keep the
        whole slice in memory.

        Args:
            start: The position of the slice's first transaction, which must exist.
            after: Items up to and including this position are left out.
            topics: Items that have none of these topics are left out.

        Returns:
            The selected messages, the position of the last of them (or ``after`` if there are
            none), and the index of the transaction at which the next slice starts.
        """
        feed_slice = self._cache.get(start)
        if feed_slice is None:
            feed_slice = self._encode_slice(start)
            self._add_to_cache(start, feed_slice)
        selected = [
            item
            for item in feed_slice.items
            if item.position > after and not topics.isdisjoint(item.topics)
        ]
        messages = b"".join(item.message for item in selected)
        last_position = selected[-1].position if selected else after
        return messages, last_position, feed_slice.next_index

    def _encode_slice(self, start: Position) -> FeedSlice:
        height = Height(start.height)
        count = self._node.chain.require_executed(height).header.transaction_count
        items: list[FeedItem] = []
        size_bytes = 0
        index = start.transaction
        for transaction in final_transactions(self._node, height, range(index, count)):
            for item in _transaction_items(Position(height, index), transaction):
                items.append(item)
                size_bytes += len(item.message)
            index += 1
            if size_bytes >= SLICE_BYTES:
                break
        return FeedSlice(items=items, next_index=index)

    def _add_to_cache(self, start: Position, feed_slice: FeedSlice) -> None:
        self._cache[start] = feed_slice
        self.cached_bytes += feed_slice.memory_bytes()
        while self.cached_bytes > CACHE_BYTES_MAX:
            _, evicted = self._cache.popitem(last=False)
            self.cached_bytes -= evicted.memory_bytes()


def block_item(node: Node, height: Height) -> FeedItem:
    """Return the item that announces a block."""
    block = describe_block(node, node.chain.require_executed(height))
    return _encode_item(Position(height), "block", {"blocks"}, serializer_for(Block)(block))


def _transaction_items(position: Position, transaction: Transaction) -> Iterator[FeedItem]:
    """Yield the item for a transaction, followed by one item for each of its events."""
    data = serializer_for(Transaction)(transaction)
    transaction_id = data["id"]
    topics = {"transactions", f"transaction:{transaction_id}"}
    yield _encode_item(position, "transaction", topics, data)
    for index, event in enumerate(transaction.events):
        event_type = name_of(type(event))
        account_topics = {f"account:{format_address(address)}" for address in event_accounts(event)}
        topics = {"events", f"event:{event_type}", *event_objects(event), *account_topics}
        event_data = {"transaction": transaction_id, **data["events"][index]}
        yield _encode_item(position._replace(event=index), event_type, topics, event_data)


def _encode_item(
    position: Position, message_type: str, topics: set[str], data: dict[str, Any]
) -> FeedItem:
    fields = f"id: {position}\nevent: {message_type}\n".encode()
    message = fields + b"data: " + _encode_json(data) + b"\n\n"
    return FeedItem(position=position, topics=frozenset(topics), message=message)
