"""The protocol of a single connection, as a state machine without I/O (protocol section 9.2).

:class:`Connection` takes received bytes and the current time and returns events::

    waiting for Hello ──valid Hello──► established ──Goodbye, violation, silence──► closed
            └───────────────────── any other message, or timeout ─────────────────────▲

Each side starts by sending a Hello message. TLS has already authenticated the peer's key, and the
peer's Hello must state the same key. A peer counts as connected only after its Hello, because in
TLS 1.3 a client completes the handshake before it learns whether the server accepted its
certificate.

Each message is sent as a frame: a 4-byte big-endian length followed by the payload. An invalid
length closes the connection, because the start of the next frame is then unknown. Once the
connection is established, an invalid payload causes only that message to be rejected.

A peer that exceeds its rate limit or its CPU budget is slowed down and loses no messages. Its
frames stay in the buffer, and the owner of the socket stops reading for :meth:`Traffic.pause_s`
seconds.
"""

import math
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from consensus.ports import PeerId
from ledger.values import encode
from p2p.budget import BudgetGroup, CpuBudget, CpuShare, TokenBucket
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
    TimedPong,
    decode_message,
    make_goodbye,
)

LENGTH_BYTES: Final = 4
"""Size of a frame's length prefix."""

HELLO_BYTES_MAX: Final = 2 * 1024
"""Largest payload before the Hello is accepted. It limits the memory that a new connection uses."""

FRAME_BYTES_MAX: Final = 1024 * 1024 + 64 * 1024
"""Largest payload after the Hello. It fits a response with the largest block and a certificate."""


class QueueLimit(NamedTuple):
    """Capacity of one send queue."""

    frames_max: int
    bytes_max: int


QUEUE_LIMITS: Final = {
    # This holds ten seconds of traffic at 20 messages per block and 20 blocks per second.
    Priority.CONSENSUS: QueueLimit(frames_max=4096, bytes_max=16 * 1024 * 1024),
    # This holds about eight of the largest responses, which a 4 Mbit/s link can send before the
    # requests time out.
    Priority.FETCH: QueueLimit(frames_max=256, bytes_max=8 * 1024 * 1024),
    # This holds 50,000 transfers, which is more than the mempool holds.
    Priority.TRANSACTIONS: QueueLimit(frames_max=1024, bytes_max=8 * 1024 * 1024),
}
"""Largest capacity of a peer's send queues, 32 MiB in total."""

SEND_BYTES_MAX: Final = 256 * 1024 * 1024
"""Capacity of the send queues of all peers together. With more than eight listed peers, each gets
an equal part of it. A broadcast counts once per peer, although it is in memory only once."""

VALIDATOR_CPU: Final = CpuShare(each=0.2, together=0.6)
"""CPU budget of validators. It is several times the cost of their messages at full load."""

OBSERVER_CPU: Final = CpuShare(each=0.1, together=0.2)
"""CPU budget of observers. One observer's share is enough to send it blocks faster than it can
verify them."""


@dataclass(frozen=True, slots=True)
class Limits:
    """Timeouts, in seconds, and resource limits of connections. They are not configurable."""

    dial_s: float = 3.0
    """Timeout for a TCP connection to one address. A failed attempt is retried with backoff."""
    tls_handshake_s: float = 5.0
    """Timeout for the TLS handshake."""
    hello_s: float = 5.0
    """Timeout from the end of the TLS handshake until the peer's Hello has arrived in full."""
    tls_close_s: float = 1.0
    """Timeout for the peer to acknowledge a TLS shutdown. The socket is then closed regardless."""
    handshakes_max: int = 128
    """Maximum number of concurrent inbound TLS handshakes, together with the channels that wait for
    a Hello or are closing. At this limit, a new handshake ends a closing channel, or else the
    oldest handshake of the source (IP address or IPv6 /64) that has the most in progress. A node
    that may open few files lowers it."""
    source_handshakes_per_s: float = 10.0
    """Sustained rate of inbound TLS handshakes from one source. A peer that cannot connect dials
    about once in four seconds, so this is enough for 40 peers behind one address."""
    source_handshakes_burst: float = 128.0
    handshakes_per_s: float = 20.0
    """Sustained rate of inbound TLS handshakes in total. A new connection costs up to about 13 ms
    of CPU time, so this rate uses up to a quarter of the event loop's time."""
    handshakes_burst: float = 256.0
    peer_channels_max: int = 4
    """Maximum number of one peer's open connections, including those that have sent no Hello."""
    heartbeat_s: float = 2.0
    """Interval between Pings."""
    silent_heartbeats: int = 4
    """Number of heartbeat intervals without a received byte after which a peer is disconnected.
    Counting heartbeats instead of elapsed time keeps a node that was suspended from disconnecting
    all its peers when it resumes."""
    write_stall_s: float = 30.0
    """Time for which the write buffer may stay full before the peer is disconnected. The buffer
    takes whole frames, and the largest needs 14 s if three peers share a link of 2 Mbit/s."""
    messages_per_s: float = 1000.0
    """Sustained message rate allowed per peer. It is well above what consensus and gossip need at
    20 blocks per second. Excess messages are delayed, not dropped."""
    messages_burst: float = 2000.0
    bytes_per_s: float = 16.0 * 1024 * 1024
    """Sustained byte rate allowed per peer: five times what gossip and proposals need at 20,000
    transactions per second."""
    bytes_burst: float = 32.0 * 1024 * 1024
    request_cost: float = 10.0
    """Cost of a request under the message rate limit, where an ordinary message costs 1. It is
    higher because the response can be a whole block."""
    connection_cost: float = 250.0
    """Cost of a new connection under the message rate limit. It is high because this node sends its
    pending transactions to every newly connected peer. This cost allows a burst of eight
    connections and then four per second."""
    validator_cpu: CpuShare = VALIDATOR_CPU
    observer_cpu: CpuShare = OBSERVER_CPU
    requests_max: int = 32
    """Maximum number of requests to one peer for which this node still awaits a response."""
    backoff_first_s: float = 0.1
    """Initial delay before redialing. It doubles with each failed attempt."""
    backoff_max_s: float = 5.0
    """Upper limit of the doubling delay, which bounds the time to reconnect to a restarted peer."""
    backoff_rejected_s: float = 30.0
    """Delay before redialing after a configuration error, such as a peer on another network."""
    queue_limits: dict[Priority, QueueLimit] = field(default_factory=lambda: QUEUE_LIMITS)

    def queue_limits_among(self, peer_count: int) -> dict[Priority, QueueLimit]:
        """Return one peer's ``queue_limits``, reduced to its part of ``SEND_BYTES_MAX``."""
        total_bytes = peer_count * sum(limit.bytes_max for limit in self.queue_limits.values())
        fraction = min(1.0, SEND_BYTES_MAX / total_bytes)
        return {
            priority: QueueLimit(limit.frames_max, int(limit.bytes_max * fraction))
            for priority, limit in self.queue_limits.items()
        }


class FrameParser:
    """Splits a byte stream into frame payloads."""

    def __init__(self, payload_bytes_max: int) -> None:
        self.payload_bytes_max = payload_bytes_max
        """Largest accepted payload. The owner may change it between two payloads."""
        self._buffer = bytearray()
        self._offset = 0
        """Position of the next frame in the buffer."""

    def feed(self, data: bytes) -> None:
        """Append received bytes to the buffer."""
        # Consumed bytes are removed only here, so the buffer is moved once per read, not per frame.
        del self._buffer[: self._offset]
        self._offset = 0
        self._buffer += data

    @property
    def has_frame(self) -> bool:
        """Whether a complete frame is waiting in the buffer."""
        start = self._offset + LENGTH_BYTES
        length = int.from_bytes(self._buffer[self._offset : start], "big")
        return len(self._buffer) >= start + length

    def next_payload(self) -> bytes | None:
        """Return the next payload, or None if it has not arrived in full.

        Raises:
            ChannelError: The frame's length is invalid. The parser cannot continue after that.
        """
        start = self._offset + LENGTH_BYTES
        if len(self._buffer) >= start:
            length = int.from_bytes(self._buffer[self._offset : start], "big")
            _validate_length(length, self.payload_bytes_max)
            end = start + length
            if len(self._buffer) >= end:
                self._offset = end
                return bytes(memoryview(self._buffer)[start:end])
        return None


class Traffic:
    """Counters and rate limits of one peer.

    All of the peer's connections share this object, so reconnecting does not reset the limits.
    """

    def __init__(self, limits: Limits, group: BudgetGroup) -> None:
        self.bytes_in = 0
        self.bytes_out = 0
        self.dropped: Counter[str] = Counter()
        """Number of dropped outgoing frames and of the peer's violations, by reason."""
        self.message_bucket = TokenBucket(limits.messages_per_s, limits.messages_burst)
        self.byte_bucket = TokenBucket(limits.bytes_per_s, limits.bytes_burst)
        self.cpu_budget = CpuBudget(group)

    def pause_s(self, now_s: float) -> float:
        """Return the seconds to wait before reading more from the peer; 0 means no wait."""
        return max(
            self.message_bucket.wait_s(now_s),
            self.byte_bucket.wait_s(now_s),
            self.cpu_budget.wait_s(now_s),
        )


class ClockOffset(NamedTuple):
    """The difference between a peer's wall clock and this node's (ADR 0046)."""

    estimate_ms: int
    """The time by which the peer's clock is ahead. It is negative if that clock is behind."""
    error_ms: int
    """The largest possible error of the estimate, which is half of the round-trip time."""

    @property
    def certain_ms(self) -> int:
        """The offset that network delays cannot explain.

        This is the estimate moved towards zero by ``error_ms``, or 0 if the error is larger.
        """
        if self.estimate_ms > 0:
            return max(0, self.estimate_ms - self.error_ms)
        return min(0, self.estimate_ms + self.error_ms)


def _wall_clock_ms() -> int:
    return time.time_ns() // 1_000_000


ChannelEvent = bytes | Message | ChannelError
"""An output of :class:`Connection` (a *channel* is a connection). The socket's owner acts on it:

* ``bytes`` are a frame to send.
* A ``Message`` was received from the peer. The first message is always its Hello.
* A ``MessageError`` reports one rejected message.
* Any other ``ChannelError`` is the last event: the owner must close the connection.
"""


class Connection:
    """Protocol state of this node's side of one connection. It cannot be reused after closing.

    Args:
        own_hello: The Hello that this node sends. The peer's Hello must be compatible with it.
        peer_id: The node id in the peer's TLS certificate.
        limits: Heartbeat settings and message costs.
        traffic: The peer's rate limits.
        wall_clock_ms: Returns the time in milliseconds since the Unix epoch.
    """

    def __init__(
        self,
        own_hello: Hello,
        peer_id: PeerId,
        limits: Limits,
        traffic: Traffic,
        wall_clock_ms: Callable[[], int] = _wall_clock_ms,
    ) -> None:
        self.is_established = False
        """Whether the peer's Hello has been accepted."""
        self.round_trip_s: float | None = None
        """Round-trip time of the last Ping that the peer replied to."""
        self.clock_offset: ClockOffset | None = None
        """The offset of the peer's clock at its last TimedPong."""
        self.peer_height = 0
        """The height that the peer last reported. It is unverified."""
        self._own_hello = own_hello
        self._peer_id = peer_id
        self._limits = limits
        self._traffic = traffic
        self._wall_clock_ms = wall_clock_ms
        self._parser = FrameParser(HELLO_BYTES_MAX)
        self._silent_heartbeats = 0
        self._ping_number = 0
        self._ping_sent_s: float | None = None

    @property
    def has_frame(self) -> bool:
        """Whether a received frame is still waiting to be processed."""
        return self._parser.has_frame

    def receive(
        self, data: bytes, now_s: float, frames_max: int = sys.maxsize
    ) -> list[ChannelEvent]:
        """Process received bytes, as far as the peer's rate limit allows.

        Args:
            data: Bytes from the socket. After a rate-limit pause, pass ``b""`` to process the
                frames that remained in the buffer.
            now_s: The current monotonic time.
            frames_max: Maximum number of frames to process. The others stay in the buffer.

        Returns:
            The resulting events, in order. Errors are returned as events and are never raised.
        """
        events: list[ChannelEvent] = []
        if data:
            self._silent_heartbeats = 0
            self._parser.feed(data)
        try:
            for _ in range(frames_max):
                if self._traffic.pause_s(now_s) > 0:
                    break
                payload = self._parser.next_payload()
                if payload is None:
                    break
                event = self._on_payload(payload, now_s)
                if event is not None:
                    events.append(event)
        except ChannelError as error:
            events += closing_events(_without_tracebacks(error))
        return events

    def heartbeat(self, now_s: float, height: int) -> list[ChannelEvent]:
        """Check that the peer is alive. Call this every ``heartbeat_s`` once established.

        Args:
            now_s: The current monotonic time.
            height: Height of this node's last executed block, which the Ping reports.

        Returns:
            A Ping to send, or the closing events if the peer has been silent for too long.
        """
        if self._traffic.pause_s(now_s) > 0 or self.has_frame:
            # This node has stopped reading, so the silence is not the peer's fault.
            self._silent_heartbeats = 0
        if self._silent_heartbeats >= self._limits.silent_heartbeats:
            detail = f"no data received for {self._silent_heartbeats} heartbeats"
            return closing_events(ChannelError("peer_silent", detail))
        self._silent_heartbeats += 1
        self._ping_number = (self._ping_number + 1) % REQUEST_ID_MAX
        self._ping_sent_s = now_s
        return [frame_message(Ping(number=self._ping_number, height=height))]

    def _on_payload(self, payload: bytes, now_s: float) -> ChannelEvent | None:
        """Process one payload, and return the resulting event, if any.

        Raises:
            ChannelError: The connection must close.
        """
        traffic = self._traffic
        traffic.byte_bucket.take(len(payload), now_s)
        try:
            message = decode_message(payload)
        except MessageError as error:
            traffic.message_bucket.take(1, now_s)
            if self.is_established:
                return _without_tracebacks(error)
            raise ChannelError("hello_expected", f"expected a Hello: {error}") from error
        traffic.message_bucket.take(self._cost_of(message), now_s)
        match message:
            case Goodbye(reason=reason, detail=detail):
                raise PeerLeft(reason, detail)
            case Hello() if self.is_established:
                raise ChannelError("hello_repeated", "expected only one Hello per connection")
            case Hello(height=height):
                self._validate_hello(message)
                self.is_established = True
                self.peer_height = height
                self._parser.payload_bytes_max = FRAME_BYTES_MAX
            case _ if not self.is_established:
                received = type(message).__name__
                raise ChannelError("hello_expected", f"expected a Hello, received {received}")
            case Ping(number=number, height=height):
                self.peer_height = height
                return frame_message(TimedPong(number, self._wall_clock_ms()))
            case Pong() | TimedPong():
                self._on_pong(message, now_s)
                return None
        return message

    def _on_pong(self, pong: Pong | TimedPong, now_s: float) -> None:
        """Measure the round-trip time and the clock offset, if this replies to the last Ping."""
        if pong.number != self._ping_number or self._ping_sent_s is None:
            return
        self.round_trip_s = now_s - self._ping_sent_s
        self._ping_sent_s = None
        if isinstance(pong, TimedPong):
            # The peer read its clock at some moment of the round trip. Assume the middle.
            half_trip_ms = math.ceil(self.round_trip_s * 1000 / 2)
            estimate_ms = pong.time_ms + half_trip_ms - self._wall_clock_ms()
            self.clock_offset = ClockOffset(estimate_ms=estimate_ms, error_ms=half_trip_ms)

    def _cost_of(self, message: Message) -> float:
        """Return the number of tokens that a message takes from the peer's message rate limit."""
        if isinstance(message, Hello):
            return self._limits.connection_cost
        if isinstance(message, Request):
            return self._limits.request_cost
        return 1.0

    def _validate_hello(self, hello: Hello) -> None:
        """Raise ChannelError unless the Hello has the right chain id, node id and versions."""
        own = self._own_hello
        if hello.chain_id != own.chain_id:
            raise ChannelError(
                "wrong_genesis",
                f"the nodes have different genesis files: expected chain id"
                f" {own.chain_id.hex()[:16]}, received {hello.chain_id.hex()[:16]}",
            )
        if PeerId(hello.node_id) != self._peer_id:
            raise ChannelError(
                "identity_mismatch",
                f"expected the certificate's node id {self._peer_id.hex()},"
                f" received {hello.node_id.hex()}",
            )
        common_min = max(own.version_min, hello.version_min)
        common_max = min(own.version_max, hello.version_max)
        if common_min > common_max:
            raise ChannelError(
                "version_unsupported",
                f"expected a protocol version from {own.version_min} to {own.version_max},"
                f" received {hello.version_min} to {hello.version_max}",
            )


def _without_tracebacks(error: ChannelError) -> ChannelError:
    """Prepare a caught error to be returned as an event.

    A traceback refers to the list of events. That reference cycle would keep the payload in memory.
    """
    error.__cause__ = None
    error.__context__ = None
    return error.with_traceback(None)


def closing_events(error: ChannelError) -> list[ChannelEvent]:
    """Return the events that close a connection: a Goodbye frame, followed by the error.

    The Goodbye is omitted if the peer has already sent one.
    """
    if isinstance(error, PeerLeft):
        return [error]
    return [goodbye_frame(error), error]


def goodbye_frame(error: ChannelError) -> bytes:
    """Return the frame of the Goodbye that reports an error to the peer."""
    return frame_message(make_goodbye(error.code, str(error)))


def frame_message(message: Message) -> bytes:
    """Encode a message as a frame. Raises ChannelError if the message is too large."""
    return encode_frame(encode(message))


def encode_frame(payload: bytes) -> bytes:
    """Prefix a payload with its length. Raises ChannelError if it is empty or too large."""
    _validate_length(len(payload), FRAME_BYTES_MAX)
    return len(payload).to_bytes(LENGTH_BYTES, "big") + payload


def _validate_length(length: int, limit: int) -> None:
    if not 0 < length <= limit:
        code = "frame_empty" if length == 0 else "frame_too_large"
        raise ChannelError(code, f"expected a frame of 1 to {limit} bytes, received {length}")
