"""Reads each new block's transaction ids, from which the load generator learns the outcomes.

Requests for the next several blocks are always open, so a block costs no round trip of its own.
Each *lane* is one such request: it reads every ``LANES``-th height.

The blocks come from one node, the *watched* node. If it has delivered nothing for half a second
although the next block exists, or is that far behind another node, all nodes are asked. The first
to deliver the block is then watched.
"""

import asyncio
import time
from collections.abc import Callable, Container, Sequence
from contextlib import closing
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from mbi.bench.http import RETRY_DELAY_S, HttpConnection
from mbi.errors import Unreachable
from mbi.sdk.steps import MSGPACK
from mbi.sdk.urls import NodeUrl

LANES: Final = 12
"""Number of blocks that are requested at once. With the default minimum block interval, a chain
grows by at most six blocks during a round trip of 300 ms."""
TAKEOVER_S: Final = 0.5
CHECK_INTERVAL_S: Final = 0.05


class BlockIds(Struct, array_like=True):
    """A response of ``/v1/blocks/HEIGHT/ids``."""

    height: int
    time_ms: int
    ids: list[bytes]
    failures: list[tuple[int, str]]
    """The index and the error code of each transaction that failed."""


decode_block_ids: Final = msgspec.msgpack.Decoder(BlockIds).decode


class _Report(NamedTuple):
    """The height in a node's status, and this machine's monotonic time when it arrived."""

    height: int
    time_s: float
    url: NodeUrl


class BlockReader:
    """Follows the chain during one stage.

    Args:
        urls: The nodes. The first one is watched at the start.
        first_height: The first block to read.
        on_block: Called once for each block as soon as it arrives, which may be out of order.
    """

    def __init__(
        self, urls: Sequence[NodeUrl], first_height: int, on_block: Callable[[BlockIds], None]
    ) -> None:
        self.lags_s: list[float] = []
        """Regular samples of how long ago the watched node reported a block that is unread."""
        self._on_block = on_block
        self._next_heights = [first_height + lane for lane in range(LANES)]
        self.known_height = first_height - 1
        """The greatest height that any node is known to have."""
        self._advanced_s = time.monotonic()
        """The time at which the lowest unread block last changed."""
        self._is_asked = {url: asyncio.Event() for url in urls}
        self._watched = urls[0]
        self._is_asked[self._watched].set()
        self._reports: list[_Report] = []
        """The reports whose blocks have not all been read, oldest first."""

    @property
    def has_unread_blocks(self) -> bool:
        """Whether a block is known to be final, but has not arrived."""
        return not self.has_read(self.known_height)

    def has_read(self, height: int) -> bool:
        """Return whether all blocks up to this height have arrived."""
        return height < min(self._next_heights)

    def on_status(self, url: NodeUrl, height: int) -> None:
        """Record the height that a node has just reported."""
        self.known_height = max(self.known_height, height)
        if height >= min(self._next_heights):
            self._reports.append(_Report(height, time.monotonic(), url))

    async def run(self) -> None:
        """Read blocks until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for url in self._is_asked:
                for lane in range(LANES):
                    tasks.create_task(self._read_lane(url, lane))
            while True:
                await asyncio.sleep(CHECK_INTERVAL_S)
                self.lags_s.append(self._lag_s([self._watched]))
                if self._is_overdue():
                    for is_asked in self._is_asked.values():
                        is_asked.set()

    def _is_overdue(self) -> bool:
        is_stalled = self.has_unread_blocks and time.monotonic() - self._advanced_s > TAKEOVER_S
        return is_stalled or self._lag_s(self._is_asked) > TAKEOVER_S

    def _lag_s(self, urls: Container[NodeUrl]) -> float:
        """Return how long ago one of these nodes first reported a block that is still unread."""
        now_s = time.monotonic()
        return max((now_s - each.time_s for each in self._reports if each.url in urls), default=0.0)

    async def _read_lane(self, url: NodeUrl, lane: int) -> None:
        with closing(HttpConnection(url)) as connection:
            while await self._is_asked[url].wait():
                # Counting from the request lets a long poll that timed out be repeated at once.
                retry_s = time.monotonic() + RETRY_DELAY_S
                path = f"/v1/blocks/{self._next_heights[lane]}/ids?timeout=10"
                try:
                    response = await connection.request(path, media_type=MSGPACK)
                    block = decode_block_ids(response.body)
                except Unreachable, msgspec.DecodeError:
                    await asyncio.sleep(retry_s - time.monotonic())
                    continue
                if block.height == self._next_heights[lane]:
                    self._accept(url, lane, block)

    def _accept(self, url: NodeUrl, lane: int, block: BlockIds) -> None:
        if block.height == min(self._next_heights):
            if self._is_overdue():
                self._watch(url)
            self._advanced_s = time.monotonic()
        self._next_heights[lane] += LANES
        self.known_height = max(self.known_height, block.height)
        self._reports = [each for each in self._reports if each.height >= min(self._next_heights)]
        self._on_block(block)

    def _watch(self, url: NodeUrl) -> None:
        for is_asked in self._is_asked.values():
            is_asked.clear()
        self._is_asked[url].set()
        self._watched = url
