"""The HTTP requests of the asyncio client, which are sent with aiohttp."""

import asyncio
import os
import ssl
import time
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import aiohttp

from mbi.errors import UsageError
from mbi.sdk.steps import (
    RESPONSE_BYTES_MAX,
    Deadline,
    Exchange,
    NoResponse,
    Response,
    ResponseTooLarge,
)

REQUESTS_MAX: Final = 32
"""Limit on concurrent requests. By default, a node allows each client 64. That leaves 32 for open
streams and for batches, which have limits of their own so that reads cannot hold them up."""
KEEP_ALIVE_S: Final = 10.0
"""Time for which an unused connection is kept. It is below the node's idle timeout of 15 s."""


class AsyncConnections:
    """The counterpart of :class:`mbi.sdk.transport.connections.Connections`, built on aiohttp."""

    def __init__(self, ssl_context: ssl.SSLContext | None) -> None:
        self._ssl_context = ssl_context
        self._session: aiohttp.ClientSession | None = None
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop to which the session and the semaphore are bound."""
        self._served_s = 0.0
        """The monotonic time at which a request that had to take a turn was last served."""
        self._process_id: int | None = None
        """The process that has opened the session."""

    async def close(self) -> None:
        """Close all connections. The next request opens another."""
        # A forked process shares the sockets and the event loop's selector with its parent.
        if self._session is not None and self._process_id == os.getpid():
            session = self._session
            self._session = None  # A stream that resumes during the wait needs a new session.
            await session.close()

    def bind_to_running_loop(self) -> None:
        """Raise :class:`UsageError` if there are connections in another event loop."""
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            if self._session is not None:
                raise UsageError(
                    "this AsyncClient has connections in another event loop; use `async with "
                    "client` in each `asyncio.run`, or create a client for each event loop"
                )
            self._loop = loop
            self._slots = asyncio.Semaphore(REQUESTS_MAX)

    async def exchange(self, request: Exchange) -> Response | NoResponse:
        """Send one request. A network error is returned instead of raised."""
        self.bind_to_running_loop()
        if request.deadline is None:
            return await self._try_exchange(request)
        slots = self._slots
        if not await self._take_turn(request.deadline):
            error = OSError("earlier requests to it have had no response")
            return NoResponse(error=error, was_connected=False)
        try:
            result = await self._try_exchange(request)
        finally:
            slots.release()
        if isinstance(result, Response) and result.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            self._served_s = time.monotonic()
        return result

    async def _take_turn(self, deadline: Deadline) -> bool:
        """Acquire a slot, unless the deadline passes. It moves while other requests are served."""
        has_slot = False
        while True:
            queued_s = time.monotonic()
            with suppress(TimeoutError):
                async with asyncio.timeout(deadline.left_s if self._slots.locked() else None):
                    has_slot = await self._slots.acquire()
            deadline.end_s += max(0.0, self._served_s - queued_s)
            if has_slot or deadline.has_passed:
                return has_slot

    async def _try_exchange(self, request: Exchange) -> Response | NoResponse:
        task = asyncio.current_task()
        assert task is not None
        if cancellations := task.cancelling():
            # A task that was cancelled while it ran, as by Ctrl-C, learns that only when it waits.
            await asyncio.sleep(0)
        try:
            return await self._exchange(request)
        except asyncio.CancelledError:
            if task.cancelling() > cancellations:
                raise
            # Closing a session cancels its name lookups, but nobody has cancelled this call.
            return NoResponse(error=OSError("the client was closed"), was_connected=True)
        except aiohttp.ClientConnectorCertificateError as error:
            return NoResponse(error=error.certificate_error, was_connected=False)
        except aiohttp.ClientConnectorError as error:
            return NoResponse(error=error.os_error, was_connected=False)
        except aiohttp.ConnectionTimeoutError:
            return NoResponse(error=TimeoutError("timed out"), was_connected=False)
        except (aiohttp.ClientError, OSError, ResponseTooLarge) as error:
            return NoResponse(error=error, was_connected=True)

    async def _exchange(self, request: Exchange) -> Response:
        if self._session is None:  # A session can be created only in a running event loop.
            # `limit=0` turns off aiohttp's limit on connections. `ssl=True` selects aiohttp's
            # default verification of certificates.
            connector = aiohttp.TCPConnector(
                limit=0, keepalive_timeout=KEEP_ALIVE_S, ssl=self._ssl_context or True
            )
            self._session = aiohttp.ClientSession(connector=connector)
            self._process_id = os.getpid()
        timeout_s = request.timeout_s
        # aiohttp's timeouts cover connecting and reading, but not sending to a node that does not
        # read the request. This timeout covers that case. It is doubled, because connecting and
        # reading may each take `timeout_s`.
        async with asyncio.timeout(2 * timeout_s):
            response = await self._session.request(
                request.method,
                request.url,
                data=request.body,
                headers=request.headers,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(connect=timeout_s, sock_read=timeout_s),
            )
        headers = {name.lower(): value for name, value in response.headers.items()}
        if request.is_streamed(response.status, response.content_type):
            return Response(status=response.status, headers=headers, stream=_Stream(response))
        body = bytearray()
        async with response:
            async for piece in response.content.iter_any():
                body += piece
                if len(body) > RESPONSE_BYTES_MAX:
                    raise ResponseTooLarge
        return Response(status=response.status, headers=headers, body=bytes(body))


class _Stream:
    """The open body of a response. It implements :class:`mbi.sdk.steps.Stream`."""

    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response

    async def read(self) -> bytes | None:
        try:
            return await self._response.content.readany()
        except aiohttp.ClientError, OSError:
            return None

    def close(self) -> None:
        self._response.close()
