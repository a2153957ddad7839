"""The layer between a TCP connection and aiohttp, which adds limits that aiohttp lacks.

aiohttp accepts any number of connections, and waits forever for a client that does not read its
response. ``HttpConnection`` limits the number of connections, and closes idle and stalled ones.

It also has a fast path for "plain posts": requests to ``POST /v1/transactions`` with a msgpack
body, no query and only a few harmless headers. These bypass aiohttp, which would spend more CPU
time on the request than the node spends on its transaction (ADR 0022).
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Callable
from email.utils import formatdate
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import Final, cast

from aiohttp import web

from ledger.block import TRANSACTION_BYTES_MAX
from node.http.middleware import error_response, is_allowed_host
from node.http.problems import TooManyConnections
from node.http.routes.submission import submit_transaction
from node.http.routing import MSGPACK_TYPE, NODE

WRITE_STALL_S: Final = 30.0
"""A connection is closed if its send buffer stays full for this long."""
IDLE_TIMEOUT_S: Final = 15.0
"""Time that a client has to send the headers of a request, after connecting or after a response."""
CONNECTIONS_MAX: Final = 1000
"""Maximum number of connections. It leaves file descriptors for the database and the peers."""
CONNECTIONS_PER_ADDRESS_MAX: Final = 64
"""Maximum number of connections from one client address. An IPv6 /64 counts as one address."""
CONNECTIONS_LOOPBACK_MAX: Final = 512
"""The limit for the loopback address. It is higher because all local programs share it."""
HEADER_BYTES_MAX: Final = 8190
"""Maximum length of the request line and of each header."""

POSTS: Final = "/v1/transactions"
PLAIN_HEAD: Final = re.compile(
    rb"POST /v1/transactions HTTP/1\.1(\r\n(?i:connection: keep-alive|content-length: [0-9]{1,5}"
    rb"|(host|content-type|accept|accept-encoding|user-agent): [ -~]+))+"
)
"""Matches the head of a plain post. No allowed header can change the framing or the origin."""
PLAIN_HEAD_BYTES_MAX: Final = 1024
PLAIN_BODY_S: Final = 0.5
"""Time to wait for a body that is sent after its head. A slower request is passed to aiohttp."""

_SILENT_LOGGER: Final = logging.Logger("node.http.malformed", logging.CRITICAL)
"""A logger for aiohttp, which would otherwise log a traceback for every malformed request."""


class HttpConnection(asyncio.Protocol):
    """One client connection.

    At the first request that is not a plain post, the connection passes to aiohttp permanently.
    The two parsers can therefore never disagree about where a request begins.

    Args:
        app: The application, which provides the node.
        server: Creates the aiohttp handler to which the connection may pass.
        connections: All open connections, which are counted to enforce the connection limits.
    """

    def __init__(
        self, app: web.Application, server: web.Server, connections: set[HttpConnection]
    ) -> None:
        self._app = app
        self._server = server
        self._connections = connections
        self._node = app[NODE]
        self._loop = asyncio.get_running_loop()
        self._aiohttp: web.RequestHandler | None = None
        self._unread = b""
        self._answering: asyncio.Task[None] | None = None
        self._deadline = self._loop.call_later(IDLE_TIMEOUT_S, self.close)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the connection, or respond with 503 and close it if a limit is reached."""
        self._transport = cast("asyncio.Transport", transport)
        # The peer name is missing if the client has already disconnected.
        peer = transport.get_extra_info("peername") or ("::", 0)
        self._group, is_loopback = client_group(peer[0])
        others = [other._group for other in self._connections]
        limit = CONNECTIONS_LOOPBACK_MAX if is_loopback else CONNECTIONS_PER_ADDRESS_MAX
        if len(others) < CONNECTIONS_MAX and others.count(self._group) < limit:
            self._connections.add(self)
            return
        self._node.metrics.http_rejected.labels("connections").inc()
        rejection = TooManyConnections(
            "this node has reached its connection limit, in total or for your address; reuse or "
            "close your connections, or retry later",
            retry_after_s=5,
        )
        self._send(rejection.response(Connection="close"))
        transport.close()

    def data_received(self, data: bytes) -> None:
        """Handle a plain post once it is complete, and pass anything else to aiohttp."""
        if self._aiohttp is not None:
            self._aiohttp.data_received(data)
            return
        is_first = not self._unread
        self._unread += data
        if self._answering is not None:
            self._transport.pause_reading()
            return
        head, end, body = self._unread.partition(b"\r\n\r\n")
        is_short = end and len(head) <= PLAIN_HEAD_BYTES_MAX
        length = plain_length(head, self._node.home.config.http.allowed_hosts) if is_short else None
        if length is None or len(body) > length:
            self._hand_over()
        elif len(body) == length:
            self._deadline.cancel()
            self._unread = b""
            self._answering = self._loop.create_task(self._answer(body))
        elif is_first:
            self._set_deadline(PLAIN_BODY_S, self._hand_over)

    def connection_lost(self, exc: Exception | None) -> None:
        """Release the connection's slot and cancel its running request."""
        self._deadline.cancel()
        self._connections.discard(self)
        if self._answering is not None:
            self._answering.cancel()
        if self._aiohttp is not None:
            self._aiohttp.connection_lost(exc)

    def pause_writing(self) -> None:
        """Start the stall timeout, because the send buffer is full."""
        if (
            self._aiohttp is None
        ):  # The client has left hundreds of responses to plain posts unread.
            self._close_stalled()
        else:
            self._aiohttp.pause_writing()
            self._set_deadline(WRITE_STALL_S, self._close_stalled)

    def resume_writing(self) -> None:
        """Cancel the stall timeout."""
        if self._aiohttp is not None:
            self._deadline.cancel()
            self._aiohttp.resume_writing()

    def close(self) -> None:
        """Close the connection immediately, discarding any buffered output."""
        self._transport.abort()

    async def finish(self, timeout_s: float) -> None:
        """At shutdown, let a running plain post finish. aiohttp finishes its own connections."""
        if self._answering is not None:
            await asyncio.wait([self._answering], timeout=timeout_s)
        if self._aiohttp is None:
            self.close()

    async def _answer(self, wire: bytes) -> None:
        try:
            response: web.Response = await submit_transaction(self._node, wire)
        except Exception as error:
            response = error_response(self._app, error)
        self._node.metrics.http_requests[POSTS, str(response.status)] += 1
        self._answering = None
        if self._transport.is_closing():
            return
        self._send(response)
        self._set_deadline(IDLE_TIMEOUT_S, self.close)
        if self._unread and not self._transport.is_closing():
            self._transport.resume_reading()
            self._hand_over()

    def _hand_over(self) -> None:
        self._deadline.cancel()
        self._aiohttp = web.RequestHandler(
            self._server,
            loop=self._loop,
            access_log=None,  # type: ignore[arg-type]
            auto_decompress=False,
            keepalive_timeout=IDLE_TIMEOUT_S,
            logger=_SILENT_LOGGER,
            max_field_size=HEADER_BYTES_MAX,
            max_line_size=HEADER_BYTES_MAX,
        )
        self._aiohttp.connection_made(self._transport)
        self._aiohttp.data_received(self._unread)
        self._unread = b""

    def _send(self, response: web.Response) -> None:
        body = cast("bytes", response.body)
        headers = "\r\n".join(map(": ".join, response.headers.items()))
        head = (
            f"HTTP/1.1 {response.status} {response.reason}\r\n{headers}\r\n"
            f"Content-Length: {len(body)}\r\nDate: {_date(int(time.time()))}\r\n\r\n"
        )
        self._transport.write(head.encode() + body)

    def _set_deadline(self, seconds: float, then: Callable[[], None]) -> None:
        self._deadline.cancel()
        self._deadline = self._loop.call_later(seconds, then)

    def _close_stalled(self) -> None:
        self._node.metrics.http_rejected.labels("write_stall").inc()
        self.close()


@lru_cache(1024)
def plain_length(head: bytes, allowed_hosts: tuple[str, ...]) -> int | None:
    """Return the length of the body if this is the head of a plain post, otherwise None."""
    if not PLAIN_HEAD.fullmatch(head):
        return None
    lines = head.decode().lower().split("\r\n")[1:]
    headers = dict(line.split(": ", 1) for line in lines)
    length = int(headers.get("content-length", 0))
    is_plain = (
        len(headers) == len(lines)
        and headers.get("content-type") == MSGPACK_TYPE
        and is_allowed_host(headers.get("host", ""), allowed_hosts)
        and 0 < length <= TRANSACTION_BYTES_MAX
    )
    return length if is_plain else None


@lru_cache(1)
def _date(second: int) -> str:
    return formatdate(second, usegmt=True)


@lru_cache(1024)
def client_group(host: str) -> tuple[str, bool]:
    """Return the key by which an address's connections are counted, and whether it is local."""
    address = ip_address(host)
    if isinstance(address, IPv6Address):
        if address.ipv4_mapped is None:
            return (f"{int(address) >> 64:x}/64", address.is_loopback)
        address = address.ipv4_mapped
    return str(address), address.is_loopback
