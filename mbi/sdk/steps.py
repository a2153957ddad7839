"""The steps that the SDK's generators yield, and that a client carries out.

The SDK's logic does no I/O itself. It yields a *step*, such as "send this HTTP request", and the
client performs it. The blocking client and the asyncio client can therefore share that logic.

A function that returns ``Steps[T]`` reads like a coroutine with ``yield from`` in place of
``await``. It yields one step at a time, receives that step's result, and finally returns a ``T``.
"""

import time
from collections.abc import Generator, Hashable, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final, Protocol

from msgspec import Struct

JSON: Final = "application/json"
MSGPACK: Final = "application/msgpack"
EVENT_STREAM: Final = "text/event-stream"
SNAPSHOT: Final = "application/octet-stream"
STREAMED_TYPES: Final = (EVENT_STREAM, SNAPSHOT)
"""The media types whose bodies have no size limit, and are therefore read piece by piece."""

RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on the size of a response. A node's largest responses are blocks and the genesis."""


class Deadline:
    """The time at which one call gives up. A queue extends it while other calls make progress."""

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.end_s = time.monotonic() + timeout_s
        """The deadline on the clock of ``time.monotonic``."""

    @property
    def left_s(self) -> float:
        """The time that is left. It is negative once the deadline has passed."""
        return self.end_s - time.monotonic()

    @property
    def has_passed(self) -> bool:
        """Whether no time is left."""
        return self.left_s <= 0

    def restart(self, less_s: float = 0.0) -> None:
        """Leave at least the whole timeout from now on, less some time that is already used."""
        self.end_s = max(self.end_s, time.monotonic() + self.timeout_s - less_s)


class ResponseTooLarge(Exception):
    """The reason for a ``NoResponse`` if the body exceeds ``RESPONSE_BYTES_MAX``."""


class Stream(Protocol):
    """The body of a response that is read piece by piece."""

    def read(self) -> Any:
        """Return the next bytes, empty bytes at the end, or None if the connection has failed.

        In the asyncio client, this method is a coroutine.
        """

    def close(self) -> None:
        """Close the connection."""


class Exchange(Struct, frozen=True, kw_only=True):
    """The step that sends one HTTP request. Its result is a Response or a NoResponse."""

    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | None
    timeout_s: float
    """The longest wait for the connection, and then for each piece of the response."""
    deadline: Deadline | None = None
    """The end of the wait for a free connection. A batch has none, and is never queued."""

    def __repr__(self) -> str:
        return f"Exchange({self.method} {self.url})"  # The headers may contain credentials.

    def is_streamed(self, status: int, content_type: str) -> bool:
        """Return whether a response is the stream that this request asks for, if it does."""
        accept = self.headers["Accept"]
        is_as_requested = status == HTTPStatus.OK and content_type.startswith(accept)
        return is_as_requested and accept in STREAMED_TYPES


class Response(Struct, frozen=True, kw_only=True):
    """An HTTP response, which may come from a node or from a proxy."""

    status: int
    headers: Mapping[str, str]
    """The headers, by lower-case name."""
    body: bytes = b""
    stream: Stream | None = None
    """The unread body, if the response is the requested stream. ``body`` is then empty."""


class NoResponse(Struct, frozen=True, kw_only=True):
    """The result of an exchange that failed."""

    error: Exception
    was_connected: bool
    """Whether the connection was established. If it was, the request may have arrived."""


class Read(Struct, frozen=True):
    """The step that reads from an open stream. Its result is that of ``Stream.read``."""

    stream: Stream


class Sleep(Struct, frozen=True):
    """The step that waits."""

    seconds: float


class Emit(Struct, frozen=True):
    """The step that passes one item to the application's ``for`` loop."""

    item: Any


class Gather(Struct, frozen=True):
    """The step that runs independent generators. The asyncio client runs several at a time."""

    generators: Sequence[Steps[None]]


class Share(Struct, frozen=True):
    """The step that runs a generator which only reads, and whose value is the step's result.

    The asyncio client runs one generator for all calls that begin to read the same subject in one
    round of the event loop. They would have had the same deadline in any case.
    """

    subject: Hashable
    steps: Steps[Any]


class Attempt(Struct, frozen=True):
    """The step that signs and posts a ``parcels.Parcel`` once. Its result is the node."""

    parcel: Any


Step = Exchange | Read | Sleep | Emit | Gather | Share | Attempt
type Steps[T] = Generator[Step, Any, T]
