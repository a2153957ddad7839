"""The HTTP requests of the blocking client, which are sent with urllib3.

urllib3 keeps the connections open between requests. Its retries and redirects are turned off,
because only the client's ``NodePool`` knows which request may be repeated, and at which node. Like
the asyncio client, this one ignores the variables ``HTTP_PROXY``, ``HTTPS_PROXY`` and ``NO_PROXY``.
"""

import os
import queue
import ssl
from contextlib import closing, suppress
from typing import Any, Final

from urllib3 import BaseHTTPResponse, HTTPConnectionPool, HTTPSConnectionPool, PoolManager
from urllib3.connection import HTTPSConnection
from urllib3.exceptions import (
    ConnectTimeoutError,
    HTTPError,
    NewConnectionError,
    ReadTimeoutError,
    SSLError,
)

from mbi.sdk.steps import RESPONSE_BYTES_MAX, Exchange, NoResponse, Response, ResponseTooLarge

IDLE_CONNECTIONS_MAX: Final = 64
"""Limit on the unused connections that are kept for one node. By default, a node allows each client
this many requests at a time."""
PIECE_BYTES: Final = 64 * 1024
"""The most that one read takes from a response."""


class Connections:
    """Sends HTTP requests. Threads can share it, and it can still be used after ``fork``."""

    def __init__(self, ssl_context: ssl.SSLContext | None) -> None:
        self._ssl_context = ssl_context
        self._managers: dict[int, PoolManager] = {}
        """The connections by process id, so that a forked process never uses its parent's."""

    def close(self) -> None:
        """Close the unused connections."""
        self._manager().clear()

    def exchange(self, request: Exchange) -> Response | NoResponse:
        """Send one request, and return its response or the reason why there is none."""
        try:
            return self._exchange(request)
        except (NewConnectionError, ConnectTimeoutError) as error:
            cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
            return NoResponse(error=cause, was_connected=False)
        except ReadTimeoutError:
            return NoResponse(error=TimeoutError("timed out"), was_connected=True)
        except SSLError as error:
            # With TLS 1.3, a server refuses a client only after the client's handshake has ended.
            wrapped = error.args[0] if isinstance(error.args[0], OSError) else error
            return NoResponse(error=wrapped, was_connected=True)
        except (HTTPError, ResponseTooLarge) as error:
            return NoResponse(error=error, was_connected=True)

    def _exchange(self, request: Exchange) -> Response:
        response = self._manager().urlopen(
            request.method,
            request.url,
            body=request.body,
            headers=request.headers,
            timeout=request.timeout_s,
            retries=False,
            redirect=False,
            preload_content=False,
            decode_content=False,
        )
        headers = {name.lower(): value for name, value in response.headers.items()}
        if request.is_streamed(response.status, headers.get("content-type", "")):
            return Response(
                status=response.status, headers=headers, stream=BlockingStream(response)
            )
        body = bytearray()
        # A response that was read to its end has already returned its connection for reuse.
        with closing(response):
            while piece := response.read1(PIECE_BYTES):
                body += piece
                if len(body) > RESPONSE_BYTES_MAX:
                    raise ResponseTooLarge
        return Response(status=response.status, headers=headers, body=bytes(body))

    def _manager(self) -> PoolManager:
        process_id = os.getpid()
        if process_id not in self._managers:
            manager = PoolManager(maxsize=IDLE_CONNECTIONS_MAX, ssl_context=self._ssl_context)
            manager.pool_classes_by_scheme = {"http": _Pool, "https": _TlsPool}
            self._managers[process_id] = manager
        return self._managers[process_id]


class _TlsConnection(HTTPSConnection):
    """A connection that reports a failed TLS handshake as a failure to connect.

    urllib3 would raise the same errors as for a lost response, although no request was sent.
    """

    def connect(self) -> None:
        try:
            super().connect()
        except OSError as error:
            raise NewConnectionError(self, str(error)) from error


class _IdleConnections(queue.LifoQueue[Any]):
    """A queue that takes no lock. urllib3 never waits on it, and a list's methods are atomic.

    A ``KeyboardInterrupt`` can leave the standard queue locked. urllib3's own cleanup would then
    block for ever, and the program could not stop.
    """

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        # Raising queue.Full would make urllib3 log a warning about a surplus that is expected.
        if len(self.queue) < self.maxsize:
            self.queue.append(item)
        elif item is not None:  # None stands for a connection that is not open.
            item.close()

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        try:
            return self.queue.pop()
        except IndexError:
            raise queue.Empty from None


class _Pool(HTTPConnectionPool):
    QueueCls = _IdleConnections


class _TlsPool(HTTPSConnectionPool):
    QueueCls = _IdleConnections
    ConnectionCls = _TlsConnection


class BlockingStream:
    """The open body of a response. It implements :class:`mbi.sdk.steps.Stream`."""

    def __init__(self, response: BaseHTTPResponse) -> None:
        self._response = response
        self._process_id = os.getpid()

    def read(self) -> bytes | None:
        """Return the next bytes, empty bytes at the end, or None if the connection has failed."""
        try:
            return self._response.read1(PIECE_BYTES)
        except HTTPError:
            return None

    def interrupt(self) -> None:
        """End a read in another thread. ``close`` would wait for that read instead."""
        if os.getpid() != self._process_id:
            return  # A forked process shares the socket with its parent.
        with suppress(OSError, RuntimeError, ValueError):  # The response may have just ended.
            self._response.shutdown()

    def close(self) -> None:
        """Close the connection."""
        self._response.close()
