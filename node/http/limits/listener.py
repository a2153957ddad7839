"""Accepts TCP connections, and starts them in an order that is fair between clients (ADR 0038).

The kernel hands over new connections in order of arrival, so a health probe would wait behind a
whole flood of them. Accepting a connection is much cheaper than *starting* it, which means creating
its protocol objects and parsing its first request. The listener therefore keeps the kernel's queue
short, and holds the accepted sockets in a queue of its own, in which clients take turns.
Connections from the trusted clients in the node's configuration skip that queue.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final

from node.core.metrics import Metrics
from node.http.limits.budget import FairQueue
from node.http.limits.clients import Client, parse_ip_address
from node.http.limits.connection import CONNECTION_COST_S, ConnectionTable
from node.http.limits.send_queue import limit_unsent

LISTEN_BACKLOG: Final = 4096
"""Number of connections that the kernel holds until the node accepts them."""
ACCEPTS_MAX: Final = 32
"""Most connections that are accepted in one iteration of the event loop."""
STARTS_MAX: Final = 4
"""Most untrusted connections that are started in one iteration of the event loop. Together
with their first requests, they take about two milliseconds."""
WAITING_MAX: Final = 1024
"""Limit on the accepted connections that have not been started. Each needs a file descriptor."""
ACCEPT_RETRY_DELAY_S: Final = 0.1
"""Delay before accepting again after an error, such as a lack of file descriptors."""


class Listener:
    """Listens on the HTTP port until it is closed."""

    def __init__(
        self,
        table: ConnectionTable,
        new_protocol: Callable[[socket.socket], asyncio.Protocol],
        metrics: Metrics,
        waiting_max: int,
    ) -> None:
        """Create a listener. It accepts no connection until :meth:`listen` is called.

        Args:
            table: Has the started connections, and finds the client of an address.
            new_protocol: Creates the protocol object of a connection.
            metrics: Counts the connections that are closed because too many are waiting.
            waiting_max: The number of sockets that may be open beyond ``http.connections_max``.
        """
        self._table = table
        self._sockets_max = table.config.connections_max + waiting_max
        self._new_protocol = new_protocol
        self._metrics = metrics
        self._loop = asyncio.get_running_loop()
        self._listening_sockets = ExitStack()
        self._turns: FairQueue[Client] = FairQueue()
        """The clients with waiting connections. The client with the lowest ``used_s`` has the next
        turn. ``used_s`` is the event loop time that has been charged to a client."""
        self._waiting: dict[Client, deque[socket.socket]] = {}
        """The waiting connections of each client in ``_turns``, oldest first."""
        self._waiting_count = 0
        self._next_start: asyncio.Handle | None = None
        """The scheduled call of ``_start_waiting``, if there is one."""
        self._starting: set[asyncio.Task[None]] = set()
        """The tasks that start connections, kept here so that they are not garbage collected."""

    def listen(self, host: str, port: int) -> None:
        """Accept connections on every address of a host. Raises OSError if one cannot be bound."""
        found = socket.getaddrinfo(
            host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        for family, _, _, _, address in dict.fromkeys(found):  # This removes duplicates.
            listening = socket.create_server(address, family=family, backlog=LISTEN_BACKLOG)
            self._listening_sockets.enter_context(listening)
            self._listening_sockets.callback(self._loop.remove_reader, listening)
            listening.setblocking(False)
            limit_unsent(listening)
            self._resume_accepting(listening)

    def close(self) -> None:
        """Stop listening, and close the connections that are still waiting."""
        self._listening_sockets.close()
        while self._waiting:
            self._take_oldest(next(iter(self._waiting))).close()

    def _resume_accepting(self, listening: socket.socket) -> None:
        is_closed = listening.fileno() < 0
        if not is_closed:
            self._loop.add_reader(listening, self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTS_MAX):
            if not self._waiting and self._count_sockets() >= self._sockets_max:
                break  # The connections that are starting make room within a few iterations.
            try:
                connection, (host, *_) = listening.accept()
            except BlockingIOError, ConnectionAbortedError:
                break
            except OSError:
                # The socket stays readable, so retrying without a pause would be a busy loop.
                self._loop.remove_reader(listening)
                self._loop.call_later(ACCEPT_RETRY_DELAY_S, self._resume_accepting, listening)
                break
            client = self._table.clients.client_at(parse_ip_address(host))
            if client.is_trusted:
                self._start(connection)
            else:
                self._enqueue(client, connection)
            if self._waiting_count > WAITING_MAX or self._count_sockets() > self._sockets_max:
                self._reject_one(newest=client)
        if self._next_start is None:
            self._start_waiting()

    def _count_sockets(self) -> int:
        """Count the open sockets. One that has almost finished starting counts twice."""
        return self._waiting_count + len(self._starting) + len(self._table.with_open_socket)

    def _enqueue(self, client: Client, connection: socket.socket) -> None:
        self._waiting.setdefault(client, deque()).append(connection)
        self._waiting_count += 1
        self._turns.add(client)

    def _reject_one(self, newest: Client) -> None:
        """Close a waiting connection, because the one of ``newest`` has exceeded a limit."""
        # The client with the most waiting connections should lose one, but the search for that
        # client is slow. As a shortcut, `newest` loses one if it has several waiting.
        has_several = len(self._waiting.get(newest, ())) > 1
        rejected = newest if has_several else self._client_with_most_waiting()
        rejected.used_s += CONNECTION_COST_S
        self._take_oldest(rejected).close()
        self._metrics.http_rejected.labels("connections").inc()

    def _client_with_most_waiting(self) -> Client:
        return max(self._waiting, key=lambda client: len(self._waiting[client]))

    def _start_waiting(self) -> None:
        """Start the next few connections, and continue in the event loop's next iteration."""
        for _ in range(min(STARTS_MAX, self._waiting_count)):
            client = self._turns.pop()
            self._turns.on_served(client)
            client.used_s += CONNECTION_COST_S
            # Queue the client for its next turn. `_take_oldest` undoes this if the client has no
            # other waiting connection.
            self._turns.add(client)
            self._start(self._take_oldest(client))
        self._next_start = self._loop.call_soon(self._start_waiting) if self._waiting else None

    def _take_oldest(self, client: Client) -> socket.socket:
        """Remove and return a client's oldest waiting connection.

        If that was the client's last waiting connection, the client leaves the queue.
        """
        connection = self._waiting[client].popleft()
        self._waiting_count -= 1
        if not self._waiting[client]:
            del self._waiting[client]
            del self._turns.waiting[client]
        return connection

    def _start(self, connection: socket.socket) -> None:
        task = self._loop.create_task(self._attach_protocol(connection))
        self._starting.add(task)
        task.add_done_callback(self._starting.discard)

    async def _attach_protocol(self, connection: socket.socket) -> None:
        with suppress(OSError):  # The client may already have reset the connection.
            new_protocol = partial(self._new_protocol, connection)
            await self._loop.connect_accepted_socket(new_protocol, connection)
