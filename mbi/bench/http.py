"""A minimal HTTP/1.1 client for the load generator.

A general-purpose client library uses more CPU time per request than the node under test, and the
load generator usually shares a machine with the nodes. This client sends one request at a time and
supports only responses with a ``Content-Length``.
"""

from __future__ import annotations

import asyncio
import re
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from mbi.errors import Unreachable
from mbi.sdk.steps import MSGPACK
from mbi.sdk.urls import NodeUrl

RESPONSE_TIMEOUT_S: Final = 30.0
"""Time after which a node that has not responded is treated as unreachable."""

_RELEVANT_HEADER: Final = re.compile(rb"\r\n(content-length|retry-after|connection): *(\w+)")
_STATUS_CODE: Final = slice(9, 12)
"""Position of the status code in a response such as ``HTTP/1.1 200 OK``."""


class HttpResponse(NamedTuple):
    """The parts of a response that the benchmark needs."""

    status: int
    body: bytes
    retry_after_s: int
    """Value of the ``Retry-After`` header, or 0 if it is absent."""


class _ResponseReader(asyncio.Protocol):
    """Assembles responses from the bytes that arrive on one socket."""

    def __init__(self) -> None:
        self.response: asyncio.Future[HttpResponse] | None = None
        """Future for the response to the current request."""
        self.is_closing = False
        """Whether the last response had the header ``Connection: close``."""
        self._buffer = b""

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, separator, body = self._buffer.partition(b"\r\n\r\n")
        headers = dict(_RELEVANT_HEADER.findall(head.lower()))
        is_complete = separator and len(body) >= int(headers.get(b"content-length", 0))
        if is_complete and self.response is not None and not self.response.done():
            self._buffer = b""
            self.is_closing = headers.get(b"connection") == b"close"
            retry_after_s = int(headers.get(b"retry-after", 0))
            self.response.set_result(HttpResponse(int(head[_STATUS_CODE]), body, retry_after_s))

    def connection_lost(self, exc: Exception | None) -> None:
        if self.response is not None and not self.response.done():
            self.response.set_exception(ConnectionError(exc or "connection closed or timed out"))


class HttpConnection:
    """A keep-alive connection to one node, which is opened and reopened on demand."""

    def __init__(self, url: NodeUrl) -> None:
        self._url = urlsplit(url.base)
        self._headers = "".join(f"{name}: {value}\r\n" for name, value in url.headers.items())
        self._transport: asyncio.Transport | None = None

    async def request(self, path: str, body: bytes = b"") -> HttpResponse:
        """Send a POST request with a msgpack body, or a GET request if the body is empty.

        Raises:
            Unreachable: The connection failed, or no response arrived in time.
        """
        loop = asyncio.get_running_loop()
        head = (
            f"{'POST' if body else 'GET'} {self._url.path}{path} HTTP/1.1\r\n"
            f"Host: {self._url.netloc}\r\n{self._headers}"
            f"Accept: {MSGPACK}\r\nContent-Type: {MSGPACK}\r\n"
            f"Content-Length: {len(body)}\r\n\r\n"
        )
        try:
            if self._transport is None or self._transport.is_closing():
                is_tls = self._url.scheme == "https"
                port = self._url.port or (443 if is_tls else 80)
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    self._transport, self._reader = await loop.create_connection(
                        _ResponseReader, str(self._url.hostname), port, ssl=is_tls or None
                    )
            self._reader.response = loop.create_future()
            self._transport.write(head.encode() + body)
            timer = loop.call_later(RESPONSE_TIMEOUT_S, self._transport.abort)
            try:
                return await self._reader.response
            finally:
                timer.cancel()
                if self._reader.is_closing:
                    self.close()
        except OSError as error:
            raise Unreachable(f"{self._url.netloc} did not respond to {path}: {error!r}") from error

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        if self._transport is not None:
            self._transport.close()
