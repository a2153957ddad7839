"""Continuous load from outside, and a record of every transaction that a node called final."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final

from tests.cluster.api import Api
from tests.cluster.cluster import Cluster
from tests.cluster.waiting import wait_until

RATE: Final = 500
"""Transactions per second of every test that runs under load."""
BATCH: Final = 50
ANSWER_TIMEOUT_S: Final = 5.0
"""A paused node answers nobody; the next one is asked then."""
FOLLOW_INTERVAL_S: Final = 0.05
SENDERS: Final = ("alice", "bob", "carol", "dave")


class Load:
    """Sends transfers at a stated rate to all reachable nodes in turn, from two threads.

    One thread signs and submits, the other reads the ids of every new block, from one node after
    the other: what stands there was answered as final and must never be lost.
    """

    def __init__(self, cluster: Cluster, rate: int = RATE) -> None:
        """``rate``: transactions per second."""
        self.finalized: dict[str, int] = {}
        """Height at which a node called each transaction final."""
        self.paused: set[str] = set()
        """Names of nodes to leave alone."""
        self.cluster = cluster
        self._rate = rate
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[Load]:
        """Send for as long as the block runs; it begins when the first transactions are final."""
        with ThreadPoolExecutor() as pool:
            threads = [pool.submit(self._send), pool.submit(self._follow)]
            try:
                self.wait_more(BATCH)
                yield self
            finally:
                self._stop.set()
        for thread in threads:
            thread.result()

    def wait_more(self, transactions: int) -> None:
        """Wait until so many more are final than now."""
        goal = len(self.finalized) + transactions
        wait_until(f"{transactions} more final", lambda: len(self.finalized) >= goal)

    # ------------------------------------------------------------------ threads

    def _targets(self) -> Iterator[Api]:
        """Yield connections to the nodes that can answer, in turn, until the end."""
        apis = {node: Api(node.entry.http, ANSWER_TIMEOUT_S) for node in self.cluster.nodes}
        turns = itertools.cycle(apis)
        while not self._stop.wait(0.001):
            if (node := next(turns)).is_running and node.name not in self.paused:
                yield apis[node]
        for api in apis.values():
            api.close()

    def _send(self) -> None:
        cluster, due = self.cluster, time.monotonic()
        pairs = itertools.pairwise(itertools.cycle(SENDERS))
        for api, (sender, to) in zip(self._targets(), pairs, strict=False):
            self._stop.wait(max(0.0, due - time.monotonic()))
            # After a stall the rate is kept from now on: no burst makes up for lost time.
            due = max(due, time.monotonic() - 1.0) + BATCH / self._rate
            wallet, pay = cluster.wallet(sender), [cluster.payment(to=cluster.address(to))]
            with suppress(OSError):
                api.submit_batch([wallet.sign(pay).wire for _ in range(BATCH)])

    def _follow(self) -> None:
        seen = self.cluster.began
        for api in self._targets():
            with suppress(OSError):
                for height in range(seen + 1, api.height() + 1):
                    for identifier in api.block_ids(height):
                        self.finalized.setdefault(identifier, height)
                    seen = height
                self._stop.wait(FOLLOW_INTERVAL_S)
