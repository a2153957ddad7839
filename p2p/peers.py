"""The state that a node keeps for each peer on its list, across connections.

A :class:`Peer` holds the current connection, the pending requests, the reason for the last
connection failure, and the peer's penalty points (ADR 0039). Protocol violations add
points, and points decay over time. A peer that reaches :data:`BAN_POINTS` is banned for
:data:`BAN_S` seconds. Bans are always temporary, because only the consortium decides on membership.
The safety of consensus does not depend on them.

A banned observer is disconnected. A banned validator stays connected and only its gossip is
ignored, because a quorum may need its votes and blocks. The limit on the CPU time that it may use
still applies (see :mod:`p2p.budget`).
"""

import asyncio
import logging
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import msgspec

from p2p.addresses import join_host_port
from p2p.budget import BudgetGroup, TokenBucket
from p2p.errors import ChannelError, MessageError, PeerLeft, RequestError
from p2p.messages import REQUEST_ID_MAX, RESPONSE_TYPES, Priority, Request, Response
from p2p.protocol import ClockOffset, Connection, Limits, Traffic, frame_message

if TYPE_CHECKING:
    from consensus.ports import PeerId

BAN_POINTS: Final = 100
"""Number of penalty points at which a peer is banned."""

DECAY_POINTS_PER_S: Final = 1
"""Rate at which penalty points expire."""

BAN_S: Final = 60.0
"""Duration of a ban. It is long enough to limit the cost of a flood, and short enough that a
repaired validator reconnects without an operator's help."""

CONFIGURATION_ERRORS: Final = frozenset(
    {"unknown_peer", "identity_mismatch", "wrong_genesis", "version_unsupported"}
)
"""Error codes, from either side, that will recur until an operator changes the configuration."""

UNREACHABLE_WARNING_DELAY_S: Final = 3.0
"""Time for which a peer must be unreachable before a warning is logged. The delay avoids warnings
when several nodes start at the same time."""

LOGGED_REASONS_MAX: Final = 8
"""Maximum number of warnings per peer and outage. A reason can quote the peer's Goodbye, so without
this limit a peer could fill the log."""

DUPLICATE_WARNING_COUNT: Final = 3
"""Number of consecutive connections that a peer must close as duplicates before a warning is
logged. A single duplicate is normal when two nodes dial each other at the same time."""

log = logging.getLogger("p2p")


@dataclass(frozen=True, slots=True)
class PeerConfig:
    """An entry in the peer list. A node connects only to listed peers."""

    name: str
    """Label for logs and metrics."""
    node_id: PeerId
    """The Ed25519 public key in the peer's certificate."""
    host: str
    port: int | None
    """The peer's listening port, or None if this node must wait for the peer to connect."""
    is_validator: bool = False
    """Whether the peer is in the current or a scheduled validator set."""


class PeerChannel(Protocol):
    """The part of :class:`p2p.channel.Channel` that is used through :attr:`Peer.channel`."""

    address: str
    is_inbound: bool
    connection: Connection

    @property
    def is_congested(self) -> bool:
        """Whether written data is waiting for the socket to accept it."""

    def send(self, frame: bytes, priority: Priority) -> bool:
        """Queue a frame and return whether it was accepted."""

    def heartbeat(self, height: int) -> None:
        """Send a Ping, or close the channel if the peer is unresponsive."""

    def close(self, error: ChannelError) -> None:
        """Send a Goodbye that reports ``error``, and close the channel."""


class _PendingRequest(NamedTuple):
    response_type: type[Response]
    future: asyncio.Future[Response | None]
    """Future that receives the response, or None if the connection closes first."""


class Peer:
    """A node on the peer list, whether or not it is connected."""

    def __init__(self, config: PeerConfig, limits: Limits, group: BudgetGroup) -> None:
        """Create the state of a disconnected peer.

        Args:
            config: The peer's entry in the peer list.
            limits: The peer's rate limits.
            group: The CPU budget that this peer shares with other peers.
        """
        self.config = config
        self.peer_id = config.node_id
        self.channel: PeerChannel | None = None
        """The established connection, or None while the peer is disconnected."""
        self.disconnected = asyncio.Event()
        """Event that is set while the peer is disconnected."""
        self.disconnected.set()
        self.traffic = Traffic(limits, group)
        self.dial_task: asyncio.Task[None] | None = None
        """The task that dials this peer whenever it is disconnected."""
        self.last_error = ""
        """Error code of the last connection that failed or closed."""
        self.reason = "not connected yet"
        """Explanation for operators of why the peer is disconnected; empty while connected."""
        if config.port is None:
            self.reason = "no address is configured; waiting for the peer to connect"

        self._points_until_ban = TokenBucket(rate=DECAY_POINTS_PER_S, burst=BAN_POINTS)
        """Holds ``BAN_POINTS`` minus the peer's points. A penalty takes tokens, the refill is the
        decay of the points, and an empty bucket means a ban."""
        self._banned_until_s = 0.0
        self._requests_max = limits.requests_max
        self._last_request_id = 0
        self._pending_requests: dict[int, _PendingRequest] = {}
        self._duplicate_count = 0
        """Number of consecutive connections that the peer has closed as duplicates."""
        self._failing_since_s: float | None = None
        """Time of the first failure in the current outage."""
        self._logged_reasons: set[str] = set()
        """Failure reasons that were logged in the current outage."""

    @property
    def name(self) -> str:
        """The peer's name in the peer list."""
        return self.config.name

    @property
    def is_connected(self) -> bool:
        """Whether a connection to the peer is established."""
        return self.channel is not None

    @property
    def address(self) -> str:
        """The peer's ``host:port``. While disconnected, it is the configured address or empty."""
        if self.channel is not None:
            return self.channel.address
        return join_host_port(self.config.host, self.config.port) if self.config.port else ""

    @property
    def height(self) -> int | None:
        """The unverified height that the peer last reported, or None while it is disconnected."""
        return None if self.channel is None else self.channel.connection.peer_height

    @property
    def round_trip_s(self) -> float | None:
        """The latest round-trip time of a Ping on the current connection, if there is one."""
        return None if self.channel is None else self.channel.connection.round_trip_s

    @property
    def clock_offset(self) -> ClockOffset | None:
        """The latest offset of the peer's clock on the current connection, if there is one."""
        return None if self.channel is None else self.channel.connection.clock_offset

    @property
    def points(self) -> int:
        """The peer's current penalty points."""
        self._points_until_ban.take(0, time.monotonic())  # Taking nothing only applies the decay.
        return int(BAN_POINTS - self._points_until_ban.tokens)

    @property
    def banned_for_s(self) -> float:
        """Seconds until the peer's ban ends, or 0 if it is not banned."""
        return max(0.0, self._banned_until_s - time.monotonic())

    @property
    def excluded_for_s(self) -> float:
        """Seconds until the peer may connect again. A validator may connect even while banned."""
        return 0.0 if self.config.is_validator else self.banned_for_s

    def on_connected(self, channel: PeerChannel) -> None:
        """Make ``channel`` the peer's established connection."""
        self.channel = channel
        self.reason = ""
        self.disconnected.clear()
        self._failing_since_s = None
        self._logged_reasons.clear()

    def on_disconnected(self, error: ChannelError) -> None:
        """Record that the established connection has closed, and fail all pending requests."""
        self.channel = None
        self.disconnected.set()
        self.record_failure(error)
        is_duplicate = isinstance(error, PeerLeft) and error.code == "duplicate_connection"
        self._duplicate_count = self._duplicate_count + 1 if is_duplicate else 0
        if self._duplicate_count == DUPLICATE_WARNING_COUNT:
            advice = "another process is probably using this node's key; find it and stop it"
            fields = {"peer": self.name, "reason": advice, "detail": str(error)}
            log.warning("duplicate_node_key", extra=fields)
        for request in self._pending_requests.values():
            if not request.future.done():
                request.future.set_result(None)

    def record_failure(self, error: ChannelError) -> None:
        """Record why the peer is disconnected. If the problem persists, log each reason once."""
        now_s = time.monotonic()
        self.last_error = error.code
        self.reason = str(error)
        if self._failing_since_s is None:
            self._failing_since_s = now_s
        outage_s = now_s - self._failing_since_s
        persists = error.code in CONFIGURATION_ERRORS or outage_s >= UNREACHABLE_WARNING_DELAY_S
        is_new = self.reason not in self._logged_reasons
        if persists and is_new and len(self._logged_reasons) < LOGGED_REASONS_MAX:
            self._logged_reasons.add(self.reason)
            log.warning("peer_unreachable", extra={"peer": self.name, "reason": self.reason})

    def add_penalty(self, reason: str, points: int) -> bool:
        """Add penalty points for a violation, and return whether they cause a ban."""
        now_s = time.monotonic()
        self.traffic.dropped[reason] += 1
        self._points_until_ban.take(points, now_s)
        if self._points_until_ban.tokens > 0:
            return False
        # A ban resets the peer's points to zero.
        self._points_until_ban = TokenBucket(rate=DECAY_POINTS_PER_S, burst=BAN_POINTS)
        self._banned_until_s = now_s + BAN_S
        return True

    async def request(self, message: Request, timeout_s: float) -> Response:
        """Send a request with a new request id, and wait for the response.

        Raises:
            RequestError: Too many requests are pending, the connection closed, or no response
                arrived within ``timeout_s`` seconds.
        """
        if len(self._pending_requests) >= self._requests_max:
            raise RequestError(f"{self._requests_max} requests to this peer are already pending")
        request_id = self._last_request_id % REQUEST_ID_MAX + 1  # Wraps around to 1.
        self._last_request_id = request_id
        future: asyncio.Future[Response | None] = asyncio.get_running_loop().create_future()
        self._pending_requests[request_id] = _PendingRequest(RESPONSE_TYPES[type(message)], future)
        numbered = msgspec.structs.replace(message, request_id=request_id)
        try:
            # Requests are small and urgent, so they must not queue behind large responses.
            if self.channel is not None:
                self.channel.send(frame_message(numbered), Priority.CONSENSUS)
            async with asyncio.timeout(timeout_s):
                response = await future
        except TimeoutError as error:
            reason = f"no response to {type(message).__name__} within {timeout_s:g} s"
            log.warning("request_timed_out", extra={"peer": self.name, "reason": reason})
            raise RequestError(reason) from error
        finally:
            self._pending_requests.pop(request_id, None)
        if response is None:
            raise RequestError(f"the connection closed: {self.last_error}")
        return response

    def on_response(self, response: Response) -> None:
        """Complete the request that a response belongs to. A late response is ignored.

        Raises:
            MessageError: No request with this id was ever sent, or the pending request expects
                another type of response.
        """
        request = self._pending_requests.get(response.request_id)
        was_never_requested = response.request_id > self._last_request_id
        has_wrong_type = request is not None and type(response) is not request.response_type
        if was_never_requested or has_wrong_type:
            detail = f"{type(response).__name__} with id {response.request_id} matches no request"
            raise MessageError("unsolicited_response", detail)
        if request is not None and not request.future.done():
            request.future.set_result(response)
