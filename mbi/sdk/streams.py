"""Follows the event stream of the nodes, without losing or repeating an event.

The messages of a stream have ids that are the same on every node. The reader remembers the last id
as its *cursor*, and when a connection ends, it continues from there at any node.
"""

import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from typing import Final

import msgspec

from mbi.errors import ApiProblem, Unreachable, UsageError
from mbi.results import Deposit, Event
from mbi.sdk import queries
from mbi.sdk.requests import validate_address
from mbi.sdk.steps import EVENT_STREAM, RESPONSE_BYTES_MAX, Emit, Read, Sleep, Steps, Stream
from mbi.sdk.transport.http_requests import HttpRequest
from mbi.sdk.transport.pool import NodePool
from mbi.sdk.urls import plain_text

HEARTBEAT_INTERVAL_S: Final = 3.0
"""The interval at which a node sends a heartbeat, which is a message of the type ``alive``."""
STALL_S: Final = 10.0
"""The reader reconnects if its cursor has not moved for this long. A node that has lost its peers
gets no new blocks but keeps sending heartbeats, so its connection would never fail. When the reader
reconnects, the pool looks for a node that is ready.

A healthy but idle chain can also go without a block for longer than this: up to a day, depending on
the setting ``idle_beat_ms``. Waiting that long would delay the switch away from a faulty node, so
the reader reconnects on an idle chain too. That costs a few requests, and it neither loses nor
repeats a message that has an id."""
RECONNECT_PAUSE_S: Final = 0.1
"""Pause after a connection has ended, so that a failing node cannot cause a busy loop."""

CLIENT_CLOSED: Final = (
    "this stream has ended because its client was closed; to go on, start a new stream after the "
    "last cursor that you have processed"
)

GIVER_FIELDS: Final = {"transferred": "source", "delivered": "giver", "minted": None}
"""The types of event that credit the account in their field ``to``. Each maps to the field that
names the paying account, or to None if there is no such account."""


def events(pool: NodePool, topics: Sequence[str], after: str | None) -> Steps[None]:
    """Emit the events of the topics forever, from the cursor ``after`` or from the first block."""
    with closing(_Reader(pool, topics or ["events"], after)) as reader:
        while True:
            yield Emit((yield from reader.next_event()))


def deposits(pool: NodePool, address: str, after: str | None) -> Steps[None]:
    """Emit an account's deposits forever, from the cursor ``after`` or from the first block."""
    address = plain_text(address)
    validate_address(address)
    with closing(_Reader(pool, [f"account:{address}"], after)) as reader:
        while True:
            event = yield from reader.next_event()
            if event.type not in GIVER_FIELDS or event.data["to"] != address:
                continue
            giver_field = GIVER_FIELDS[event.type]
            giver = None if giver_field is None else event.data[giver_field]
            if giver == address:
                continue  # For example, a cancelled settlement has returned the account's funds.
            assert event.transaction_id is not None
            settlement_id = event.data.get("settlement")
            memo = None if settlement_id is not None else (event.data["memo"] or "")
            asset = event.data["asset"]
            deposit = Deposit(
                cursor=event.cursor,
                transaction_id=event.transaction_id,
                asset=asset,
                amount=(yield from queries.to_decimal(pool, event.data["amount"], asset)),
                sender=giver,
                settlement_id=settlement_id,
                memo=memo,
            )
            yield Emit(deposit)


def latest_cursor(pool: NodePool) -> Steps[str]:
    """Return the cursor at the end of the latest block."""
    with closing(_Reader(pool, ["blocks"], after=None, from_first_block=False)) as reader:
        # The first message of a stream is a heartbeat with the starting position.
        return (yield from reader.next_message())["id"]


class _Reader:
    """Reads server-sent events, and connects again whenever the connection ends."""

    def __init__(
        self,
        pool: NodePool,
        topics: Sequence[str],
        after: str | None,
        *,
        from_first_block: bool = True,
    ) -> None:
        if after == "":
            raise UsageError(
                "`after` is empty, like the cursor of an event from a receipt or about consensus, "
                "which has no position; pass the cursor of the last deposit or other event that "
                "you have processed from a stream"
            )
        self._pool = pool
        self._topics = ",".join(topics)
        self._cursor = after
        self._from_first_block = from_first_block
        """Where to start without a cursor: at the first block, or else after the latest block."""
        self._stream: Stream | None = None
        self._node = pool.nodes[0]
        """The node of the latest connection."""
        self._incomplete = b""
        """The start of a message whose end has not arrived yet."""
        self._messages: deque[bytes] = deque()
        """The complete messages that ``next_message`` has not returned yet."""
        self._last_progress = 0.0
        """The monotonic time at which the cursor last moved or the connection was opened."""

    def close(self) -> None:
        """Close the connection. The next read opens another."""
        if self._stream is not None:
            self._stream.close()
        self._stream = None
        self._incomplete = b""

    def next_event(self) -> Steps[Event]:
        """Return the next message that is meant for the application."""
        while True:
            message = yield from self.next_message()
            # A node sends `lagged` before it disconnects a slow reader, which then connects again.
            if message["event"] in ("alive", "lagged"):
                continue
            data = msgspec.json.decode(message["data"])
            if "id" in message:  # Only the messages about the state of consensus have no id.
                self._pool.observe_height(data["height"])
            id_field = "id" if message["event"] == "transaction" else "transaction"
            return Event(
                cursor=message.get("id", ""),
                type=message["event"],
                transaction_id=data.get(id_field),
                data=data,
            )

    def next_message(self) -> Steps[dict[str, str]]:
        """Return the fields of the next message, and move the cursor to it."""
        deadline = time.monotonic() + self._pool.timeout_s + HEARTBEAT_INTERVAL_S
        while not self._messages:
            if self._stream is None and time.monotonic() >= deadline:
                raise Unreachable(
                    f"the event stream of {self._node} delivers nothing; check that no "
                    "proxy buffers it"
                )
            yield from self._read()
        lines = self._messages.popleft().decode().split("\n")
        fields = (line.partition(": ") for line in lines)
        message = {name: value for name, _, value in fields}
        if "id" in message and message["id"] != self._cursor:
            self._cursor = message["id"]
            self._last_progress = time.monotonic()
        elif time.monotonic() - self._last_progress > STALL_S:
            self.close()
        return message

    def _read(self) -> Steps[None]:
        if self._stream is None:
            self._stream = yield from self._connect()
            self._last_progress = time.monotonic()
        data = yield Read(self._stream)
        if not data or len(self._incomplete) > RESPONSE_BYTES_MAX:
            self.close()
            self._pool.avoid(self._node)
            yield Sleep(RECONNECT_PAUSE_S)
            return
        # An empty line ends a message.
        *complete, self._incomplete = (self._incomplete + data).split(b"\n\n")
        self._messages.extend(message for message in complete if b"data: " in message)

    def _connect(self) -> Steps[Stream]:
        query: dict[str, str | int | None] = {"topics": self._topics, "cursor": self._cursor}
        if self._cursor is None and self._from_first_block:
            query["after_height"] = 0
        http_request = HttpRequest(
            path="/v1/events", query=query, accept=EVENT_STREAM, wait_s=HEARTBEAT_INTERVAL_S
        )
        try:
            stream: Stream = yield from self._pool.send(http_request)
        except ApiProblem as problem:
            if problem.problem_code in ("invalid_cursor", "cursor_ahead", "invalid_parameter"):
                raise UsageError(str(problem)) from problem
            raise
        assert http_request.node is not None
        self._node = http_request.node
        return stream
