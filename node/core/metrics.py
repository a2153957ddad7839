"""The Prometheus counters and histograms that components update as events happen.

Values that can be read from the node at any time, such as the chain height, are gathered on each
scrape by ``node.http.collector`` instead.

Metrics use base units (seconds and bytes) and the prefix ``mbi_``. Every label has few values:
validators and peers are limited by the network's membership, and error codes by the documented
list. To save CPU time, transaction metrics are updated per block, not per transaction:
:class:`BatchHistogram` takes the values of a whole block in one call.
"""

import collections
from bisect import bisect_left
from collections.abc import Sequence
from functools import partial
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics

from ledger.transaction import OK_CODE, Receipt

PREFIX: Final = "mbi"

LATENCY_SECONDS: Final = (
    0.005, 0.01, 0.02, 0.03, 0.05, 0.075, 0.1, 0.15, 0.2, 0.3, 0.5, 0.75, 1.0, 2.0, 5.0, 10.0, 30.0,
)  # fmt: skip
"""Buckets for finality latency. Most are below 1 s, and the rest show delays during faults."""

SHORT_SECONDS: Final = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0)
"""Buckets for one local action, such as a disk write or one iteration of the event loop."""

TRANSACTION_COUNTS: Final = (0, 1, 10, 50, 100, 250, 500, 1000, 2000, 4096)
"""Buckets for the number of transactions in a block, up to the largest block."""


class Metrics:
    """The counters and histograms of one node, in a registry of their own."""

    def __init__(self) -> None:
        # The `_created` series would double the size of /metrics and add no information.
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = CollectorRegistry()
        counter = partial(Counter, namespace=PREFIX, registry=self.registry)
        histogram = partial(BatchHistogram, namespace=PREFIX, registry=self.registry)
        self.transactions = counter(
            "chain_transactions",
            "Executed transactions, by receipt status (ok or failed)",
            ["status"],
        )
        self.weight = counter("chain_weight", "Total weight of the executed transactions")
        self.block_transactions = histogram(
            "chain_block_transactions", "Transactions per block", buckets=TRANSACTION_COUNTS
        )
        self.finality_latency_seconds = histogram(
            "chain_finality_latency_seconds",
            "Time from the admission of a transaction on this node to the execution of its block",
            buckets=LATENCY_SECONDS,
        )
        self.stage_seconds = histogram(
            "consensus_stage_seconds",
            "Time from the proposal of a block to its notarization or finalization",
            ["stage"],
            buckets=LATENCY_SECONDS,
        )
        self.votes = counter("consensus_votes", "Votes received, by kind", ["kind"])
        self.evidence = counter(
            "consensus_evidence", "Proven equivocations, by kind of the second vote", ["kind"]
        )
        self.storage_write_seconds = histogram(
            "node_storage_write_seconds", "Duration of one database write", buckets=SHORT_SECONDS
        )
        self.loop_lag_seconds = histogram(
            "node_loop_lag_seconds", "Delay of a timer on the event loop", buckets=SHORT_SECONDS
        )
        self.garbage_collection_seconds = histogram(
            "node_garbage_collection_seconds",
            "Duration of a garbage collection that the growth of the node's memory caused",
            buckets=SHORT_SECONDS,
        )
        self.http_requests: collections.Counter[tuple[str, str]] = collections.Counter()
        """Number of HTTP responses by route pattern and status code. The pattern is ``none`` if no
        route matched, or if the response was decided before routing. A plain dictionary is cheaper
        per request than a Prometheus counter."""
        self.http_rejected = counter(
            "http_rejected",
            "HTTP requests rejected and connections closed because of a limit, by reason",
            ["reason"],
        )

    def on_executed(self, receipts: Sequence[Receipt], latencies_s: Sequence[float]) -> None:
        """Record an executed block, and the latency of each transaction that this node admitted."""
        succeeded = [receipt.code for receipt in receipts].count(OK_CODE)
        self.transactions.labels("ok").inc(succeeded)
        self.transactions.labels("failed").inc(len(receipts) - succeeded)
        self.block_transactions.observe(len(receipts))
        self.finality_latency_seconds.observe_all(latencies_s)


class BatchHistogram(Histogram):
    """A histogram that records many values in one call, at 0.2 us per value instead of 2 us."""

    def observe_all(self, values: Sequence[float]) -> None:
        """Record every value, with the same result as calling ``observe`` for each."""
        # Transactions that were admitted together have the same latency, so few values differ.
        for value, count in collections.Counter(values).items():
            self._buckets[bisect_left(self._upper_bounds, value)].inc(count)
        self._sum.inc(sum(values))
