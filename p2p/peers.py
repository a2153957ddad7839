"""What this node knows about one listed peer, whatever connections it makes.

A peer that misbehaves loses points, which come back with time; without any left it is refused for
:data:`BAN_S`. A ban is always temporary: the list of peers is the consortium's decision. Nothing in
consensus depends on it.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING, Final

import msgspec

from p2p.errors import ChannelError, MessageError, RequestError
from p2p.messages import REQUEST_ID_MAX, RESPONSE_TYPES, Priority, Request, Response
from p2p.protocol import Limits, TokenBucket, Traffic, frame_of

if TYPE_CHECKING:
    from consensus.ports import PeerId
    from p2p.transport import Channel

BAN_POINTS: Final = 100
FADE_POINTS_PER_S: Final = 1
BAN_S: Final = 60.0
"""Long enough to make a flood cheap to us, short enough that a validator that was repaired comes
back without an operator."""
REFUSED_FOR_GOOD: Final = frozenset(
    {"unknown_peer", "identity_mismatch", "wrong_genesis", "version_unsupported"}
)
"""Codes after which dialling again soon is useless, whichever side gave them."""

LASTING_S: Final = 3.0
"""A peer that cannot be reached for so long deserves a line in the log: one that starts at the same
moment as this node does not."""
REASONS_MAX: Final = 8
"""Lines about one peer while it is away: some words in them are its own."""

log = logging.getLogger("p2p")


@dataclass(frozen=True, slots=True)
class PeerConfig:
    """One node this node talks to. Nobody else is admitted, and no address is ever learned."""

    name: str
    node_id: PeerId
    """Ed25519 public key of its certificate."""
    host: str
    port: int | None
    """None if it cannot be dialled from here: it dials us."""


class Peer:
    """One listed node."""

    def __init__(self, config: PeerConfig, limits: Limits) -> None:
        self.config = config
        self.peer_id = config.node_id
        self.channel: Channel | None = None
        """The connection that counts; None while the peer is down."""
        self.down = asyncio.Event()
        """Set while there is none."""
        self.down.set()
        self.traffic = Traffic(limits)
        self._requests_max = limits.requests_max
        self._patience = TokenBucket(FADE_POINTS_PER_S, BAN_POINTS)
        """Points that are left before it is banned."""
        self._banned_until_s = 0.0
        self._request_id = 0
        """Of the last request."""
        self._waiting: dict[int, tuple[type[Response], asyncio.Future[Response | None]]] = {}
        """Requests without an answer."""
        self.dialling: asyncio.Task[None] | None = None
        self.last_error = ""
        """Code of what ended or refused the last connection."""
        is_dialled = config.port is not None
        self.reason = (
            "not reached yet" if is_dialled else "no address is known here: it has to connect"
        )
        """Why there is no connection, and what to do; empty while there is one."""
        self._failing_since_s: float | None = None
        """First failed attempt since the peer was up for the last time."""
        self._logged: set[str] = set()
        """Reasons that the log has had since then."""

    @property
    def name(self) -> str:
        """As listed."""
        return self.config.name

    @property
    def is_connected(self) -> bool:
        """Whether there is a connection that counts."""
        return self.channel is not None

    @property
    def address(self) -> str:
        """Of the connection, or the configured one."""
        if self.channel is not None:
            return self.channel.address
        return f"{self.config.host}:{self.config.port}" if self.config.port else ""

    @property
    def height(self) -> int | None:
        """Last claimed, while it is up; nothing depends on it."""
        return None if self.channel is None else self.channel.connection.peer_height

    @property
    def round_trip_s(self) -> float | None:
        """Of the last answered heartbeat, while it is up."""
        return None if self.channel is None else self.channel.connection.round_trip_s

    @property
    def points(self) -> int:
        """For faults that have not faded yet."""
        self._patience.take(0, monotonic())
        return int(BAN_POINTS - self._patience.tokens)

    @property
    def banned_for_s(self) -> float:
        """Seconds left of the present ban; 0 if there is none."""
        return max(0.0, self._banned_until_s - monotonic())

    def fail(self, error: ChannelError) -> None:
        """Remember why there is no connection; say it once in the log, if it lasts."""
        now_s = monotonic()
        self.last_error, self.reason = error.code, str(error)
        self._failing_since_s = self._failing_since_s or now_s
        lasts = error.code in REFUSED_FOR_GOOD or now_s - self._failing_since_s >= LASTING_S
        if lasts and self.reason not in self._logged and len(self._logged) < REASONS_MAX:
            self._logged.add(self.reason)
            log.warning("peer unreachable", extra={"peer": self.config.name, "reason": self.reason})

    def meet(self, channel: Channel) -> None:
        """Take note that the peer is up."""
        self.channel, self.reason = channel, ""
        self.down.clear()
        self._failing_since_s = None
        self._logged.clear()

    def part(self, error: ChannelError) -> None:
        """Take note that the peer is down: no answers will come."""
        self.channel = None
        self.down.set()
        self.fail(error)
        for _, future in self._waiting.values():
            if not future.done():
                future.set_result(None)

    def charge(self, reason: str, points: int) -> bool:
        """Count a fault; return whether this is what bans the peer now."""
        now_s = monotonic()
        self.traffic.dropped[reason] += 1
        self._patience.take(points, now_s)
        if self._patience.tokens > 0:
            return False
        self._patience = TokenBucket(FADE_POINTS_PER_S, BAN_POINTS)
        self._banned_until_s = now_s + BAN_S
        return True

    async def ask(self, message: Request, timeout_s: float) -> Response:
        """Send a request under a fresh id and return its answer; raises RequestError."""
        if len(self._waiting) >= self._requests_max:
            raise RequestError(f"{len(self._waiting)} requests wait for this peer already")
        self._request_id = request_id = self._request_id % REQUEST_ID_MAX + 1
        future: asyncio.Future[Response | None] = asyncio.get_running_loop().create_future()
        self._waiting[request_id] = RESPONSE_TYPES[type(message)], future
        numbered = msgspec.structs.replace(message, request_id=request_id)
        try:
            # Requests are small and somebody waits, so they do not queue behind answers.
            if self.channel is not None:
                self.channel.send(frame_of(numbered), Priority.CONSENSUS)
            async with asyncio.timeout(timeout_s):
                answer = await future
        except TimeoutError as error:
            raise RequestError(f"no answer in {timeout_s:g} s") from error
        finally:
            self._waiting.pop(request_id, None)
        if answer is None:
            raise RequestError(f"the connection ended: {self.last_error}")
        return answer

    def take_answer(self, answer: Response) -> None:
        """Hand an answer to whoever waits for it; one that is late is no fault.

        Raises:
            MessageError: nobody ever asked for it, or for something of another type.
        """
        expected, future = self._waiting.get(answer.request_id, (type(answer), None))
        if answer.request_id > self._request_id or type(answer) is not expected:
            kind = type(answer).__name__
            detail = f"nobody asked for this {kind}, number {answer.request_id}"
            raise MessageError("unsolicited_response", detail)
        if future is not None and not future.done():
            future.set_result(answer)
