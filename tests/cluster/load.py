"""Background load for tests, with a record of every transaction that was reported finalized."""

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
"""The default load in transactions per second."""
BATCH: Final = 50
RESPONSE_TIMEOUT_S: Final = 5.0
"""Time after which the load moves on from an unresponsive node, such as a paused one."""
FOLLOW_INTERVAL_S: Final = 0.05
SENDERS: Final = ("alice", "bob", "carol", "dave")


class Load:
    """Sends transfers at a fixed rate to the running nodes in turn.

    One thread signs and submits transfers. A second thread reads the transaction ids of each new
    block, also from the nodes in turn. A node has reported these as finalized, so they must never
    be lost.
    """

    def __init__(self, cluster: Cluster, rate: int = RATE) -> None:
        """Prepare a load of ``rate`` transactions per second."""
        self.finalized: dict[str, int] = {}
        """The height at which each transaction was reported finalized, by id."""
        self.paused: set[str] = set()
        """The names of the nodes that must not receive requests."""
        self.cluster = cluster
        self._rate = rate
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[Load]:
        """Send transfers during the ``with`` block, which starts once the first are finalized."""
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
        """Wait until the given number of additional transactions has been finalized."""
        goal = len(self.finalized) + transactions
        wait_until(
            f"{transactions} more transactions are finalized", lambda: len(self.finalized) >= goal
        )

    # ------------------------------------------------------------------ threads

    def _targets(self) -> Iterator[Api]:
        """Yield a connection to each available node in turn until the load is stopped."""
        apis = {node: Api(node.entry.http, RESPONSE_TIMEOUT_S) for node in self.cluster.nodes}
        turns = itertools.cycle(apis)
        while not self._stop.wait(0.001):
            node = next(turns)
            if node.is_running and node.name not in self.paused:
                yield apis[node]
        for api in apis.values():
            api.close()

    def _send(self) -> None:
        cluster = self.cluster
        due = time.monotonic()
        pairs = itertools.pairwise(itertools.cycle(SENDERS))
        for api, (sender, to) in zip(self._targets(), pairs, strict=False):
            self._stop.wait(max(0.0, due - time.monotonic()))
            # After a stall, make up for at most one second of lost time.
            due = max(due, time.monotonic() - 1.0) + BATCH / self._rate
            wallet = cluster.wallet(sender)
            operations = [cluster.payment(to=cluster.address(to))]
            with suppress(OSError):
                api.submit_batch([wallet.sign(operations).wire for _ in range(BATCH)])

    def _follow(self) -> None:
        seen = self.cluster.start_height
        for api in self._targets():
            with suppress(OSError):
                for height in range(seen + 1, api.height() + 1):
                    for identifier in api.block_ids(height):
                        self.finalized.setdefault(identifier, height)
                    seen = height
                self._stop.wait(FOLLOW_INTERVAL_S)
