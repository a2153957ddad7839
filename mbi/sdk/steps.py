"""The steps that the SDK's generators yield, and that a client carries out.

The SDK's logic does no I/O itself. It yields a *step*, such as "send this HTTP request", and the
client performs it. The blocking client and the asyncio client can therefore share that logic.

A function that returns ``Steps[T]`` reads like a coroutine with ``yield from`` in place of
``await``. It yields one step at a time, receives that step's result, and finally returns a ``T``.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final, Protocol, TypeVar

from msgspec import Struct

T = TypeVar("T")

JSON: Final = "application/json"
MSGPACK: Final = "application/msgpack"
EVENT_STREAM: Final = "text/event-stream"
SNAPSHOT: Final = "application/octet-stream"
STREAMED_TYPES: Final = (EVENT_STREAM, SNAPSHOT)
"""The media types whose bodies have no size limit, and are therefore read piece by piece."""

RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on the size of a response. A node's largest responses are blocks and the genesis."""

Body = bytes | Callable[[], bytes] | None
"""The body of a request, or a function that returns it at the moment when the request leaves."""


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
    body: Body
    timeout_s: float
    """The longest wait for the connection, and then for each piece of the response."""

    def __repr__(self) -> str:
        return f"Exchange({self.method} {self.url})"  # The headers may contain credentials.

    def content(self) -> bytes | None:
        """Return the bytes of the body. Call this once, just before sending."""
        return self.body() if callable(self.body) else self.body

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

    The asyncio client runs one generator for all calls that read the same subject at the same time,
    and only a few generators of one kind at once.
    """

    kind: str
    subject: Hashable
    steps: Steps[Any]


class Deliver(Struct, frozen=True):
    """The step that puts a ``submissions.Parcel`` into a batch, and waits until it has left it."""

    parcel: Any


Step = Exchange | Read | Sleep | Emit | Gather | Share | Deliver
Steps = Generator[Step, Any, T]
