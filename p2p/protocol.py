"""The conversation on one connection, without a socket: bytes and times in, events out.

    first a Hello that fits ──► up ──► Goodbye, a fault, silence ──► over
          └──────────────── anything else, or the deadline ───────────▲

TLS has proven which key the other end holds before this begins; a hello must claim that same key. A
peer counts as up only when its hello has been accepted: in TLS 1.3 a dialler learns late that its
certificate was refused. Frames that cannot be delimited end the connection; a message that does not
decode is refused alone. The rate limit stops taking frames out of the buffer: whoever owns the
socket stops reading until :meth:`Traffic.pause_s` is over. Normative text: ``docs/protocol.md``,
Connections.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from consensus.ports import PeerId
from ledger.values import encode
from p2p.errors import ChannelError, MessageError, PeerLeft
from p2p.messages import (
    REQUEST_ID_MAX,
    Goodbye,
    Hello,
    Message,
    Ping,
    Pong,
    Priority,
    Request,
    decode_message,
    goodbye,
)

LENGTH_BYTES: Final = 4

HELLO_BYTES_MAX: Final = 2 * 1024
"""Until the peer is known it can make us hold no more than this."""

FRAME_BYTES_MAX: Final = 1024 * 1024 + 64 * 1024
"""The largest block with certificate and framing, see ``ledger.block.BLOCK_BYTES_MAX``."""


QUEUE_BOUNDS: Final = {
    # 20 messages per block and 20 blocks/s: ten seconds; 16 MiB hold as many of the largest
    # proposals.
    Priority.CONSENSUS: (4096, 16 * 1024 * 1024),
    # Eight of the largest answers, about what a 100 Mbit/s link carries in a request's time-out.
    Priority.FETCH: (256, 8 * 1024 * 1024),
    # 8 MiB are 50,000 transfers: more than a mempool holds.
    Priority.TRANSACTIONS: (1024, 8 * 1024 * 1024),
}
"""Frames and bytes that may wait for one peer. Worst case is the sum, 32 MiB; with 40 peers that
all stop reading, 1.3 GiB for the few seconds until they are found out."""


@dataclass(frozen=True, slots=True)
class Limits:
    """Deadlines and bounds of connections. Times in seconds. Tests pass their own."""

    dial_s: float = 3.0
    """TCP connection to one address; longer means the host is away, and back-off repeats."""
    tls_handshake_s: float = 5.0
    hello_s: float = 5.0
    """From the end of the TLS handshake to a complete hello."""
    tls_close_s: float = 1.0
    """How long a close waits for the peer's answer before the socket is dropped."""
    handshakes_max: int = 128
    """TLS handshakes in progress. One more ends the oldest: an honest one takes milliseconds, so
    under a flood it is the stalled ones that go."""
    heartbeat_s: float = 2.0
    silent_heartbeats: int = 4
    """Heartbeats without a byte received before the peer counts as gone. Counted in beats of our
    own clock, so that a node that was suspended does not blame its peers."""
    write_stall_s: float = 10.0
    """How long a peer may leave its socket unread."""
    messages_per_s: float = 1000.0
    """Ten times what 20 blocks/s of 20 messages and full gossip need. More is read later, not
    dropped."""
    messages_burst: float = 2000.0
    bytes_per_s: float = 16.0 * 1024 * 1024
    """Five times the gossip and proposals of 20,000 transactions/s."""
    bytes_burst: float = 32.0 * 1024 * 1024
    request_cost: float = 10.0
    """A request counts as this many messages: answering it costs up to one block."""
    connection_cost: float = 250.0
    """So is a new connection: the peer is told all that is pending here. Eight in a row are free,
    more than a restart takes; then four come through a second."""
    requests_max: int = 32
    """Own requests that may wait for one peer's answers."""
    backoff_first_s: float = 0.1
    backoff_max_s: float = 5.0
    """A restarted peer is found again within this time and a half."""
    backoff_refused_s: float = 30.0
    """After a refusal that repeating does not cure: other network, version or list."""
    queue_bounds: dict[Priority, tuple[int, int]] = field(default_factory=lambda: QUEUE_BOUNDS)


class FrameParser:
    """Cuts a byte stream into payloads; after an error it has no next one."""

    def __init__(self, payload_bytes_max: int) -> None:
        self.payload_bytes_max = payload_bytes_max
        """May be changed between two payloads."""
        self._buffer = bytearray()
        self._start = 0

    def feed(self, data: bytes) -> None:
        """Add received bytes."""
        self._buffer += data

    def next_payload(self) -> bytes | None:
        """Return the next payload, None if more bytes are needed; raises ChannelError."""
        body = self._start + LENGTH_BYTES
        if len(self._buffer) >= body:
            length = int.from_bytes(self._buffer[self._start : body], "big")
            check_length(length, self.payload_bytes_max)
            if len(self._buffer) >= body + length:
                self._start = body + length
                return bytes(memoryview(self._buffer)[body : self._start])
        # Once per exhausted chunk, not once per frame.
        del self._buffer[: self._start]
        self._start = 0
        return None


class TokenBucket:
    """Holds up to ``burst`` tokens and gains ``rate`` per second.

    Payment comes after delivery: one message may overdraw the bucket, then nothing more is taken
    until the debt is paid by time. So a message larger than the burst still passes, and the
    long-run rate holds.
    """

    def __init__(self, rate: float, burst: float) -> None:
        self.tokens = burst
        """As of the last :meth:`take`; negative if overdrawn."""
        self._rate = rate
        self._burst = burst
        self._updated_s = 0.0

    def take(self, tokens: float, now_s: float) -> None:
        """Pay; the balance may become negative."""
        gained = max(0.0, now_s - self._updated_s) * self._rate
        self.tokens = min(self._burst, self.tokens + gained) - tokens
        self._updated_s = now_s

    def wait_s(self, now_s: float) -> float:
        """Return the seconds until the balance is no longer negative; 0 if it is not."""
        self.take(0, now_s)
        return max(0.0, -self.tokens / self._rate)


class Traffic:
    """What one peer sends and is sent, over all its connections: to come again pays no debt."""

    def __init__(self, limits: Limits) -> None:
        self.bytes_in = self.bytes_out = 0
        self.dropped: Counter[str] = Counter()
        """Frames that were not sent or not taken, and other faults, by reason."""
        self.messages = TokenBucket(limits.messages_per_s, limits.messages_burst)
        self.bytes = TokenBucket(limits.bytes_per_s, limits.bytes_burst)

    def pause_s(self, now_s: float) -> float:
        """Return for how many seconds nothing is to be read from the peer."""
        return max(self.messages.wait_s(now_s), self.bytes.wait_s(now_s))


ChannelEvent = bytes | Message | ChannelError
"""Bytes to send; a message, of which the peer's hello is the first; a MessageError that refuses one
message; or any other error, the last event: the connection is over."""


class Connection:
    """One side of one connection; not to be used any further once it is over."""

    def __init__(self, own: Hello, peer_id: PeerId, limits: Limits, traffic: Traffic) -> None:
        self.is_up = False
        """Whether the peer's hello was accepted."""
        self.round_trip_s: float | None = None
        """Of the last answered heartbeat."""
        self.peer_height = 0
        """Last height the peer claimed; nothing depends on it."""
        self._own = own
        self._peer_id = peer_id
        self._limits = limits
        self._traffic = traffic
        self._parser = FrameParser(HELLO_BYTES_MAX)
        self._quiet_heartbeats = 0
        self._ping_number = 0
        self._ping_sent_s: float | None = None

    def receive(self, data: bytes, now_s: float) -> list[ChannelEvent]:
        """Take bytes from the peer, or none to go on after a pause."""
        events: list[ChannelEvent] = []
        if data:
            self._quiet_heartbeats = 0
            self._parser.feed(data)
        try:
            while self._traffic.pause_s(now_s) == 0:
                payload = self._parser.next_payload()
                if payload is None:
                    break
                event = self._take(payload, now_s)
                if event is not None:
                    events.append(event)
        except ChannelError as error:
            events += farewell(error)
        return events

    def heartbeat(self, now_s: float, height: int) -> list[ChannelEvent]:
        """Notice silence and send a Ping; to be called every ``heartbeat_s`` while it is up."""
        if self._traffic.pause_s(now_s) > 0:
            self._quiet_heartbeats = 0  # the silence is our own doing
        if self._quiet_heartbeats >= self._limits.silent_heartbeats:
            silence = f"nothing received for {self._quiet_heartbeats} heartbeats"
            return farewell(ChannelError("peer_silent", silence))
        self._quiet_heartbeats += 1
        self._ping_number = (self._ping_number + 1) % REQUEST_ID_MAX
        self._ping_sent_s = now_s
        return [frame_of(Ping(self._ping_number, height))]

    def _take(self, payload: bytes, now_s: float) -> ChannelEvent | None:
        """Take one payload; an error that is raised ends the connection."""
        traffic = self._traffic
        traffic.bytes.take(len(payload), now_s)
        try:
            message = decode_message(payload)
        except MessageError as error:
            traffic.messages.take(1, now_s)
            if self.is_up:
                return error
            raise ChannelError("hello_expected", f"expected a hello: {error}") from error
        traffic.messages.take(self._cost_of(message), now_s)
        match message:
            case Goodbye(reason=reason, detail=detail):
                raise PeerLeft(reason, detail)
            case Hello() if self.is_up:
                raise ChannelError("hello_repeated", "expected one hello per connection")
            case Hello(height=height):
                self._check(message)
                self.is_up = True
                self.peer_height = height
                self._parser.payload_bytes_max = FRAME_BYTES_MAX
            case _ if not self.is_up:
                received = type(message).__name__
                raise ChannelError("hello_expected", f"expected a hello, received {received}")
            case Ping(number=number, height=height):
                self.peer_height = height
                return frame_of(Pong(number))
            case Pong(number=number):
                if number == self._ping_number and self._ping_sent_s is not None:
                    self.round_trip_s = now_s - self._ping_sent_s
                    self._ping_sent_s = None
                return None
        return message

    def _cost_of(self, message: Message) -> float:
        if isinstance(message, Hello):
            return self._limits.connection_cost
        return self._limits.request_cost if isinstance(message, Request) else 1.0

    def _check(self, hello: Hello) -> None:
        """Raise ChannelError unless this is a hello of the certified peer on our network."""
        own = self._own
        if hello.chain_id != own.chain_id:
            raise ChannelError(
                "wrong_genesis",
                f"another network: genesis {own.chain_id.hex()[:16]} here, "
                f"{hello.chain_id.hex()[:16]} there",
            )
        if PeerId(hello.node_id) != self._peer_id:
            raise ChannelError(
                "identity_mismatch",
                f"expected node id {self._peer_id.hex()} as certified,"
                f" received {hello.node_id.hex()}",
            )
        low, high = max(own.version_min, hello.version_min), min(own.version_max, hello.version_max)
        if low > high:
            raise ChannelError(
                "version_unsupported",
                f"expected a version from {own.version_min} to {own.version_max},"
                f" received {hello.version_min} to {hello.version_max}",
            )


def farewell(error: ChannelError) -> list[ChannelEvent]:
    """End a conversation, telling the peer why unless it is the one who left."""
    if isinstance(error, PeerLeft):
        return [error]
    return [frame_of(goodbye(error.code, str(error))), error]


def frame_of(message: Message) -> bytes:
    """Return a message as it is sent."""
    return encode_frame(encode(message))


def encode_frame(payload: bytes) -> bytes:
    """Return the frame of one payload; raises ChannelError if no receiver would take it."""
    check_length(len(payload), FRAME_BYTES_MAX)
    return len(payload).to_bytes(LENGTH_BYTES, "big") + payload


def check_length(length: int, limit: int) -> None:
    """Raise ChannelError unless a payload may be this long."""
    if not 0 < length <= limit:
        code = "frame_too_large" if length else "frame_empty"
        raise ChannelError(code, f"expected a frame of 1 to {limit} bytes, received {length}")
