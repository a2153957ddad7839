"""Serves peers' requests for the transactions of a proposal, single blocks and chain segments.

Every response fits into one frame. If this node lacks the data, it sends an empty response so that
the requester can try the next peer at once. Each peer's requests are served one at a time, and may
use at most a tenth of this node's time.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from consensus.ports import PeerId
from ledger.block import BLOCK_BYTES_MAX, Block
from ledger.values import Digest, Height, encode
from node.blocks.pool import BlockPool
from node.core.shared import Core
from p2p import messages
from p2p.messages import BLOCK_WIRE_BYTES_MAX, Request, Response

RESPONSE_BYTES_MAX: Final = BLOCK_WIRE_BYTES_MAX
"""Limit on the blocks in one response. A chain response always includes its first block."""
QUEUED_REQUESTS_MAX: Final = 32
"""Limit on the queued requests of one peer, equal to the number that a peer may have outstanding.
Beyond it the oldest request is dropped, because the peer has already given up on it."""
COOLDOWN_FACTOR: Final = 9
"""After each response, the peer waits this many times as long as the response took to produce. This
does not slow down a syncing peer, which needs longer than that to verify a page."""


@dataclass(slots=True)
class _Requester:
    """The queued requests and the cooldown of one peer."""

    requests: deque[Request] = field(default_factory=lambda: deque(maxlen=QUEUED_REQUESTS_MAX))
    cooldown_until_s: float = 0.0
    """Monotonic time before which the peer gets no further response."""


class SyncServer:
    """Queues the requests of peers and responds to them at a limited rate."""

    def __init__(
        self, core: Core, pool: BlockPool, send: Callable[[PeerId, Response], object]
    ) -> None:
        """Create a server. Queued requests are served once :meth:`run` is started.

        Args:
            core: The shared state, for the executed blocks.
            pool: The blocks that are not executed yet.
            send: Sends a response to a peer.
        """
        self._core = core
        self._pool = pool
        self._send = send
        self._requesters: defaultdict[PeerId, _Requester] = defaultdict(_Requester)
        self._request_queued = asyncio.Event()

    def on_request(self, peer: PeerId, request: Request) -> None:
        """Queue a peer's request."""
        self._requesters[peer].requests.append(request)
        self._request_queued.set()

    def on_disconnected(self, peer: PeerId) -> None:
        """Drop a peer's requests. Its cooldown stays, so that reconnecting cannot reset it."""
        self._requesters[peer].requests.clear()

    async def run(self) -> None:
        """Serve requests until cancelled, yielding to the event loop after each response."""
        while True:
            self._request_queued.clear()
            waiting = {peer: item for peer, item in self._requesters.items() if item.requests}
            for peer, requester in waiting.items():
                if requester.requests and requester.cooldown_until_s <= time.monotonic():
                    self._serve_next(peer, requester)
                    await asyncio.sleep(0)
            cooldowns_s = [item.cooldown_until_s for item in waiting.values() if item.requests]
            timeout_s = min(cooldowns_s) - time.monotonic() if cooldowns_s else None
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._request_queued.wait()

    def _serve_next(self, peer: PeerId, requester: _Requester) -> None:
        started_s = time.monotonic()
        with self._core.cpu_timers.measure("gossip"):
            self._send(peer, self.respond(requester.requests.popleft()))
        ended_s = time.monotonic()
        requester.cooldown_until_s = ended_s + (ended_s - started_s) * COOLDOWN_FACTOR

    def respond(self, request: Request) -> Response:
        """Return the response to one request, without rate limiting."""
        if isinstance(request, messages.GetTransactions):
            return self._transactions_response(request)
        if isinstance(request, messages.GetBlock):
            return self._block_response(request)
        return self._chain_response(request)

    def _find_block(self, block_hash: Digest) -> Block | None:
        pooled = self._pool.get(block_hash)
        if pooled is not None:
            return pooled.wire_block
        return self._core.chain.block(block_hash)

    def _block_response(self, request: messages.GetBlock) -> messages.BlockResponse:
        block = self._find_block(Digest(request.block_hash))
        data = None if block is None else encode(block)
        if data is not None and len(data) > RESPONSE_BYTES_MAX:
            data = None
        return messages.BlockResponse(request.request_id, data)

    def _transactions_response(self, request: messages.GetTransactions) -> messages.Transactions:
        empty = messages.Transactions(request.request_id, ())
        indexes = request.indexes
        # Indexes must ascend, so that a small request cannot repeat one large transaction.
        if any(earlier >= later for earlier, later in pairwise(indexes)):
            return empty
        block = self._find_block(Digest(request.block_hash))
        if block is None or indexes[-1] >= len(block.transactions):
            return empty
        wires = tuple(block.transactions[index] for index in indexes)
        if sum(map(len, wires)) > BLOCK_BYTES_MAX:
            return empty
        return messages.Transactions(request.request_id, wires)

    def _chain_response(self, request: messages.GetChain) -> messages.ChainResponse:
        """Return blocks of one epoch, cut after the last one that has its own certificate."""
        chain = self._core.chain
        head_height = chain.head().height
        last_height = min(request.first + request.count - 1, head_height)
        blocks: list[bytes] = []
        total_bytes = 0
        last_certificate = None
        certified_count = 0
        for height in range(request.first, last_height + 1):
            block = chain.block(Height(height))
            if block is None:
                break
            data = encode(block)
            if blocks and total_bytes + len(data) > RESPONSE_BYTES_MAX:
                break
            blocks.append(data)
            total_bytes += len(data)
            certificate = chain.certificate(height)
            if certificate is not None:
                last_certificate = certificate
                certified_count = len(blocks)
            if block.next_validators:
                break  # The following blocks are certified by another validator set.
        if last_certificate is not None:
            blocks = blocks[:certified_count]
        return messages.ChainResponse(
            request.request_id, tuple(blocks), last_certificate, head_height
        )
