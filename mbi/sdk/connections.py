"""Blocking HTTP connections, which are kept open between requests."""

from __future__ import annotations

import os
import select
import ssl
import weakref
from collections import defaultdict
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection, IncompleteRead
from urllib.parse import SplitResult, urlsplit

from mbi.sdk.steps import EVENT_STREAM, RESPONSE_BYTES_MAX, Exchange, NoResponse, Response

_IdleConnections = defaultdict[tuple[int, str, str], list[HTTPConnection]]


class Connections:
    """Sends HTTP requests. Threads can share it, because each request takes its own connection."""

    def __init__(self, ssl_context: ssl.SSLContext | None) -> None:
        self._ssl_context = ssl_context
        self._idle: _IdleConnections = defaultdict(list)
        """The unused connections, by process id, scheme and host. The process id keeps a forked
        process from using the connections of its parent."""
        # In case `close` is never called, close the connections when this object is collected.
        weakref.finalize(self, _close_all, self._idle)

    def close(self) -> None:
        """Close the unused connections."""
        _close_all(self._idle)

    def exchange(self, request: Exchange) -> Response | NoResponse:
        """Send one request, and return its response or the reason why there is none."""
        url = urlsplit(request.url)
        idle = self._idle[os.getpid(), url.scheme, url.netloc]
        try:
            connection = _take_usable(idle) or self._connect(url, request.timeout_s)
        except OSError as error:
            return NoResponse(error=error, was_connected=False)
        target = f"{url.path}?{url.query}" if url.query else url.path
        try:
            connection.sock.settimeout(request.timeout_s)
            connection.request(request.method, target, request.body, request.headers)
            response = connection.getresponse()
            headers = {name.lower(): value for name, value in response.getheaders()}
            has_events = response.headers.get_content_type() == EVENT_STREAM
            if request.is_stream and has_events and response.status == HTTPStatus.OK:
                stream = _Stream(connection, response)
                return Response(status=response.status, headers=headers, stream=stream)
            body = _read_body(response)
        except (OSError, HTTPException) as error:
            connection.close()
            return NoResponse(error=error, was_connected=True)
        except BaseException:  # For example, the user has pressed Ctrl-C.
            connection.close()
            raise
        if not response.will_close:
            idle.append(connection)
        return Response(status=response.status, headers=headers, body=body)

    def _connect(self, url: SplitResult, timeout_s: float) -> HTTPConnection:
        if url.scheme == "https":
            connection: HTTPConnection = HTTPSConnection(
                url.netloc, timeout=timeout_s, context=self._ssl_context
            )
        else:
            connection = HTTPConnection(url.netloc, timeout=timeout_s)
        connection.connect()
        return connection


class _Stream:
    """An open event stream. It implements :class:`mbi.sdk.steps.Stream`."""

    def __init__(self, connection: HTTPConnection, response: HTTPResponse) -> None:
        self._connection = connection
        self._response = response

    def read(self) -> bytes:
        try:
            return self._response.read1()
        except (OSError, HTTPException):
            return b""

    def close(self) -> None:
        self._response.close()
        self._connection.close()


def _read_body(response: HTTPResponse) -> bytes:
    with response:
        body = response.read(RESPONSE_BYTES_MAX + 1)
        if len(body) > RESPONSE_BYTES_MAX:
            raise HTTPException(f"the response has more than {RESPONSE_BYTES_MAX} bytes")
        if response.length:  # The number of bytes that are missing from the Content-Length.
            raise IncompleteRead(body, response.length)
        return body


def _take_usable(idle: list[HTTPConnection]) -> HTTPConnection | None:
    """Remove and return a connection that the server has not closed, if there is one."""
    while True:
        try:
            # `if idle` would not be safe, because another thread could then take the last item.
            connection = idle.pop()
        except IndexError:
            return None
        # An unused connection becomes readable only when the server closes it.
        poller = select.poll()
        poller.register(connection.sock, select.POLLIN)
        is_closed_by_server = bool(poller.poll(0))  # With a timeout of 0, this does not wait.
        if not is_closed_by_server:
            return connection
        connection.close()


def _close_all(idle: _IdleConnections) -> None:
    for connections in list(idle.values()):
        # `_take_usable` itself closes the connections that it skips.
        while connection := _take_usable(connections):
            connection.close()
