"""Queues the requests of peers, and serves them as far as each peer's CPU budget allows.

A request of a few bytes can ask for a megabyte of blocks. Each peer is therefore charged for the
time spent on responding to it (see :mod:`p2p.budget`), and the peers are served in turn.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from consensus.ports import PeerId
from node.core.clock import CpuTimers
from p2p.messages import Priority, Request, Response
from p2p.network import Network

QUEUED_REQUESTS_MAX: Final = 32
"""Limit on the queued requests of one peer, equal to the number that a peer may have outstanding.
Beyond it the oldest request is dropped, because the peer has already given up on it."""


class RequestQueue:
    """The requests that peers are waiting on."""

    def __init__(
        self, network: Network, respond: Callable[[Request], Response], cpu_timers: CpuTimers
    ) -> None:
        """Create an empty queue. Requests are served once :meth:`run` is started.

        Args:
            network: Sends the responses and keeps the peers' budgets.
            respond: Builds the response to a request.
            cpu_timers: Records the CPU time spent on responding.
        """
        self._network = network
        self._respond = respond
        self._cpu_timers = cpu_timers
        self._queues: dict[PeerId, deque[Request]] = {}
        """The requests of each peer that has any, oldest first."""
        self._request_queued = asyncio.Event()

    def on_request(self, peer: PeerId, request: Request) -> None:
        """Queue a peer's request."""
        self._queues.setdefault(peer, deque(maxlen=QUEUED_REQUESTS_MAX)).append(request)
        self._request_queued.set()

    def on_disconnected(self, peer: PeerId) -> None:
        """Drop a peer's requests."""
        self._queues.pop(peer, None)

    async def run(self) -> None:
        """Serve requests until cancelled, yielding to the event loop after each response."""
        while True:
            self._request_queued.clear()
            for peer in list(self._queues):
                # The peer may have disconnected while this loop was yielding.
                if peer in self._queues and self._network.budget_wait_s(peer) == 0:
                    self._serve_next(peer)
                    await asyncio.sleep(0)
            # Sleep until a new request arrives, or until a waiting peer has budget again.
            timeout_s = min(map(self._network.budget_wait_s, self._queues), default=None)
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._request_queued.wait()

    def _serve_next(self, peer: PeerId) -> None:
        queue = self._queues[peer]
        request = queue.popleft()
        if not queue:
            del self._queues[peer]
        # The peer is charged for elapsed time rather than CPU time, because a read from the disk
        # also blocks the event loop.
        started_s = time.monotonic()
        with self._cpu_timers.measure("gossip"):
            self._network.send(peer, self._respond(request), priority=Priority.FETCH)
        self._network.charge(peer, time.monotonic() - started_s)
