"""The stream of what happens, in the order of the chain, read from the chain itself.

Every item has a position (height, transaction, event), the same on every node. A stream is a
position that moves forward: nothing is queued for a client, so a slow one costs no memory, and one
that comes back, to any node, continues where it was. Server-Sent Events (HTML standard, 9.2).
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
from node.http.problems import DATA_HEADERS, InvalidCursor, TooManyStreams
from node.http.routes.blocks import Block, block_of
from node.http.routes.status import Consensus, consensus
from node.http.routes.transactions import Transaction, final_transactions
from node.http.routing import Parser, get, writer_of
from node.node import Node

STREAMS_MAX: Final = 200
LAG_BLOCKS_MAX: Final = 256
"""A stream that had caught up and then falls so far behind is told where to resume, and ended."""
LOOK_S: Final = 1.0
"""Between two looks at the state of the network, which is sent when it has changed."""
SILENCE_S: Final = 3.0
"""Then an event says that the stream lives: pages, which never see comments, call older figures old
after 5 s."""
TOPICS_MAX: Final = 16
TOPICS: Final = (
    "blocks, transactions, events, consensus, transaction:ID, account:ADDRESS, asset:ID, "
    "organisation:ID, settlement:ID, event:TYPE"
)
BEFORE: Final = -1
"""Transaction or event of an item that is about neither: comes before the first."""

KEPT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Text of made items that all streams share: two full blocks or minutes of a quiet chain."""
SLICE_BYTES: Final = 96 * 1024
"""Text made before the event loop gets a turn: some sixty payments."""

encode: Final = msgspec.json.Encoder().encode
FEED: Final = web.AppKey["Feed"]("feed")


class Position(NamedTuple):
    """Place of an item."""

    height: int
    transaction: int = BEFORE
    event: int = BEFORE

    def __str__(self) -> str:
        """Return the cursor: 12, 12-3 or 12-3-0."""
        return "-".join(str(part) for part in self if part != BEFORE)


class FeedItem(NamedTuple):
    """One thing that happened."""

    position: Position
    topics: frozenset[str]
    text: bytes
    """The event as it is sent."""


def _position(text: str) -> Position:
    parts = text.split("-")
    if not (0 < len(parts) <= 3 and all(part.isdecimal() and len(part) < 19 for part in parts)):
        raise ValueError("expected HEIGHT, HEIGHT-TRANSACTION or HEIGHT-TRANSACTION-EVENT")
    return Position(*(int(part) for part in parts))


def _topics(text: str) -> frozenset[str]:
    topics = frozenset(text.split(","))
    known = {topic.partition(":")[0] for topic in TOPICS.split(", ")}
    if len(topics) > TOPICS_MAX or any(topic.partition(":")[0] not in known for topic in topics):
        raise ValueError(f"expected up to {TOPICS_MAX} of: {TOPICS}")
    return topics


Cursor = Annotated[Position, Parser(_position, "Resume after this place, on any node.")]
Topics = Annotated[frozenset[str], Parser(_topics, f"Separated by commas: {TOPICS}.")]


@get("/v1/events", media_type="text/event-stream")
async def events(
    node: Node,
    request: web.Request,
    topics: Topics = frozenset({"blocks"}),
    cursor: Cursor | None = None,
) -> web.StreamResponse:
    """Stream what becomes final, from a cursor on or from now; Last-Event-ID overrides it."""
    feed = request.app[FEED]
    if len(feed.streams) >= STREAMS_MAX:
        raise TooManyStreams(f"{STREAMS_MAX} are open", retry_after_s=5)
    if last := request.headers.get("Last-Event-ID"):
        try:
            cursor = _position(last)
        except ValueError as error:
            raise InvalidCursor(f"Last-Event-ID: {error}") from error
    # What is already there is not news: a stream without a cursor begins behind the last block.
    after = cursor or Position(node.progress.height, BLOCK_TRANSACTIONS_MAX)
    response = web.StreamResponse(headers=DATA_HEADERS | {"X-Accel-Buffering": "no"})
    response.content_type = "text/event-stream"
    await response.prepare(request)
    task = asyncio.current_task()
    assert task is not None
    feed.streams.add(task)
    try:
        async for text in _follow(node, feed, after, topics):
            await response.write(text)
    finally:
        feed.streams.discard(task)
    return response


async def end_streams(app: web.Application) -> None:
    """Cancel every open stream, because the node stops."""
    for task in app[FEED].streams:
        task.cancel()


async def _follow(
    node: Node, feed: Feed, after: Position, topics: frozenset[str]
) -> AsyncIterator[bytes]:
    """Yield what happens after a position, for ever, or until the client is too far behind."""
    height, is_live, network, silent_s = after.height, False, b"", 0.0
    if after.transaction >= BLOCK_TRANSACTIONS_MAX:
        height += 1
    while True:
        seen = encode(writer_of(Consensus)(await consensus(node))) if "consensus" in topics else b""
        if seen != network:
            network, silent_s = seen, 0.0
            yield b"event: consensus\ndata: %s\n\n" % seen
        if height > node.progress.height:
            is_live = True
            try:
                async with asyncio.timeout(LOOK_S):
                    await node.progress.wait_above(Height(height - 1))
            except TimeoutError:
                silent_s += LOOK_S
                if silent_s >= SILENCE_S:
                    silent_s = 0.0
                    yield b"event: alive\ndata: {}\n\n"
                continue
        if is_live and node.progress.height - height >= LAG_BLOCKS_MAX:
            yield b'event: lagged\ndata: {"resume_from":"%s"}\n\n' % str(after).encode()
            return
        is_light = topics <= {"blocks", "consensus"}
        items = [block_item(node, Height(height))] if is_light else await feed.items(height)
        for item in items:
            if item.position > after and not topics.isdisjoint(item.topics):
                after, silent_s = item.position, 0.0
                yield item.text
        height += 1
        await asyncio.sleep(0)  # a long chain may have nothing for this client


class Feed:
    """Blocks as items, made once for all streams."""

    def __init__(self, node: Node) -> None:
        self.streams: set[asyncio.Task[Any]] = set()
        self._node = node
        self._made: OrderedDict[int, list[FeedItem]] = OrderedDict()
        self._bytes = 0
        self._making = asyncio.Lock()

    async def items(self, height: int) -> list[FeedItem]:
        """Return what happened in a block: the block, then each transaction and its events."""
        async with self._making:
            found = self._made.get(height)
            if found is None:
                found = self._made[height] = await self._make(Height(height))
                self._bytes += _size(found)
                while self._bytes > KEPT_BYTES_MAX and len(self._made) > 1:
                    self._bytes -= _size(self._made.popitem(last=False)[1])
        return found

    async def _make(self, height: Height) -> list[FeedItem]:
        node = self._node
        made, size = [block_item(node, height)], 0
        count = node.chain.require_executed(height).header.transaction_count
        for index, found in enumerate(final_transactions(node, height, range(count))):
            items = list(_transaction_items(Position(height, index), found))
            made += items
            size += _size(items)
            if size >= SLICE_BYTES:
                size = 0
                await asyncio.sleep(0)
        return made


def _size(items: list[FeedItem]) -> int:
    return sum(len(item.text) for item in items)


def block_item(node: Node, height: Height) -> FeedItem:
    """Return a block as an item."""
    shown = writer_of(Block)(block_of(node, node.chain.require_executed(height)))
    return _item(Position(height), "block", {"blocks"}, shown)


def _transaction_items(place: Position, found: Transaction) -> Iterator[FeedItem]:
    """Yield a transaction, then its events."""
    shown = writer_of(Transaction)(found)
    id = shown["id"]
    yield _item(place, "transaction", {"transactions", f"transaction:{id}"}, shown)
    for number, (event, fields) in enumerate(zip(found.events, shown["events"], strict=True)):
        name = name_of(type(event))
        accounts = {f"account:{format_address(one)}" for one in event_accounts(event)}
        topics = {"events", f"event:{name}", *event_objects(event), *accounts}
        yield _item(place._replace(event=number), name, topics, {"transaction": id, **fields})


def _item(position: Position, kind: str, topics: set[str], value: dict[str, Any]) -> FeedItem:
    data = encode(value)
    text = b"id: %s\nevent: %s\ndata: %s\n\n" % (str(position).encode(), kind.encode(), data)
    return FeedItem(position, frozenset(topics), text)
