"""What a node shows at ``/metrics``, as Prometheus text.

Two kinds: what is counted where it happens, and what the parts of a node know anyway, which is read
when somebody asks. Base units (seconds, bytes), prefix
``mbi_``, ``_total`` on counters. Every label has few values: validators and peers are bounded by
the network's membership, codes by the documented list. Nothing here is updated once per transaction
except :class:`BatchHistogram`, which is made for that.
"""

from __future__ import annotations

import shutil
from bisect import bisect_left
from collections import Counter as Counts
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Histogram,
    ProcessCollector,
    disable_created_metrics,
)
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
)
from prometheus_client.exposition import generate_latest
from prometheus_client.registry import Collector

from ledger.transaction import OK_CODE, Receipt
from ledger.validators import Chamber, ValidatorSet, chamber_quorum_size, mask_of, quorum_size
from node.clock import now_ms
from node.home import DATA

if TYPE_CHECKING:
    from node.node import Node

PREFIX: Final = "mbi"

LATENCY_SECONDS: Final = (
    0.005, 0.01, 0.02, 0.03, 0.05, 0.075, 0.1, 0.15, 0.2, 0.3, 0.5, 0.75, 1.0, 2.0, 5.0, 10.0, 30.0,
)  # fmt: skip
"""Buckets around the targets: 50 ms on an idle network, 250 ms at half load, seconds in a fault."""

SHORT_SECONDS: Final = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0)
"""Buckets for one local action: a disk write, one turn of the event loop, one HTTP request."""

TRANSACTION_COUNTS: Final = (0, 1, 10, 50, 100, 250, 500, 1000, 2000, 4096)
"""Buckets for the transactions of a block, up to the largest block."""


class Metrics(Collector):
    """The page of one node."""

    def __init__(self, node: Node) -> None:
        """Begin at zero; the node need not be complete yet."""
        # When each series was created doubles the page and tells nothing about a node.
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self._node = node
        registry = self.registry = CollectorRegistry()
        counter = partial(Counter, namespace=PREFIX, registry=registry)
        histogram = partial(BatchHistogram, namespace=PREFIX, registry=registry)
        self.transactions = counter(
            "chain_transactions", "Executed, by receipt status: ok or failed", ["status"]
        )
        self.block_transactions = histogram(
            "chain_block_transactions", "Transactions per block", buckets=TRANSACTION_COUNTS
        )
        self.finality_latency_seconds = histogram(
            "chain_finality_latency_seconds",
            "From admission on this node to execution of the block",
            buckets=LATENCY_SECONDS,
        )
        self.stage_seconds = histogram(
            "consensus_stage_seconds",
            "From the proposal of a block to its notarization or finalization",
            ["stage"],
            buckets=LATENCY_SECONDS,
        )
        self.votes = counter("consensus_votes", "Votes received, by kind", ["kind"])
        self.evidence = counter(
            "consensus_evidence", "Proven equivocations, by kind of the second vote", ["kind"]
        )
        self.storage_write_seconds = histogram(
            "node_storage_write_seconds", "Time of one batch write", buckets=SHORT_SECONDS
        )
        self.loop_lag_seconds = histogram(
            "node_loop_lag_seconds", "Delay of a timer on the event loop", buckets=SHORT_SECONDS
        )
        self.http_requests: Counts[tuple[str, str]] = Counts()
        """By pattern of the route (``none`` if there is no such route) and status code."""
        self.http_refused = counter(
            "http_refused", "Connections refused or cut, by reason", ["reason"]
        )
        ProcessCollector(PREFIX, registry=registry)
        registry.register(self)

    def executed(self, receipts: Sequence[Receipt], waits_s: Sequence[float]) -> None:
        """Count a final block; ``waits_s`` of its transactions that were pending here."""
        ok = [receipt.code for receipt in receipts].count(OK_CODE)
        self.transactions.labels("ok").inc(ok)
        self.transactions.labels("failed").inc(len(receipts) - ok)
        self.block_transactions.observe(len(receipts))
        self.finality_latency_seconds.observe_all(waits_s)

    def exposition(self) -> bytes:
        """Return the Prometheus text format, version 0.0.4."""
        return generate_latest(self.registry)

    def collect(self) -> Iterable[Metric]:
        """Yield what the parts of the node know, one family after the other."""
        node, time_ms = self._node, now_ms()
        head = node.chain.head()
        yield _gauge("chain_height", "Executed height", head.height)
        age_ms = time_ms - head.header.time_ms
        yield _gauge("chain_head_age_seconds", "Clock minus time of the head", age_ms / 1000)
        yield _counter("chain_blocks", "Blocks in the chain", head.height)
        yield from self._consensus()
        pool = node.mempool
        oldest = pool.oldest(1)
        age_ms = time_ms - oldest[0].received_ms if oldest else 0
        yield _gauge("mempool_transactions", "Pending transactions", len(pool))
        yield _gauge("mempool_oldest_age_seconds", "Age of the oldest; 0 if empty", age_ms / 1000)
        refused = node.intake.refused
        yield _counter("mempool_rejected", "Refused or dropped, by error code", refused, "code")
        yield from self._p2p()
        yield _counter("http_requests", "Requests answered", self.http_requests, "route", "status")
        stages = node.costs.seconds
        yield _counter("node_stage_cpu_seconds", "Processor time of each stage", stages, "stage")
        yield _gauge("node_clock_timestamp_seconds", "This machine's clock, Unix", time_ms / 1000)
        free = shutil.disk_usage(node.home.path / DATA).free
        yield _gauge("node_disk_free_bytes", "Free space where the database lies", free)

    def _consensus(self) -> Iterable[Metric]:
        node = self._node
        status, validators, seen = node.engine.status(), node.validators, node.participation
        is_silent = status.me is None or status.quarantined or status.halted is not None
        is_halted = any(not (check.ok or check.is_local) for check in node.readiness.checks())
        yield _gauge("consensus_epoch", "Present epoch", status.epoch)
        yield _gauge("consensus_voting", "1 if this node is a member and may vote", not is_silent)
        yield _gauge("consensus_halted", "1 if nothing becomes final; /readyz says why", is_halted)
        yield _gauge(
            "consensus_spare_validators",
            "Validators that may still go missing before there is no quorum; negative without one",
            spare_validators(validators, status.connected),
        )
        states = {"connected": len(status.connected), "missing": len(status.missing)}
        yield _gauge("consensus_validators", "Members of the validator set", states, "state")
        sizes = {
            chamber.name.lower(): validators.chamber_mask(chamber).bit_count()
            for chamber in Chamber
        }
        yield _gauge("consensus_members", "Members of the validator set", sizes, "chamber")
        views = {"notarized": seen.proposed.total(), "nullified": seen.missed.total()}
        yield _counter("consensus_views", "Views up to the final block, by end", views, "reason")
        documentation = "Views skipped, by the validator to lead"
        yield _counter("consensus_missed", documentation, seen.missed, "validator")

    def _p2p(self) -> Iterable[Metric]:
        node = self._node
        peers = node.network.peers()
        behind = node.readiness.network_height() - node.progress.height
        yield _gauge("p2p_peers", "Connected peers", sum(peer.is_connected for peer in peers))
        yield _gauge("p2p_blocks_behind", "Highest peer's height minus own", behind)
        yield _gauge(
            "p2p_certificate_expiry_timestamp_seconds",
            "When the own channel certificate expires, Unix time",
            node.network.identity.expires_at.timestamp(),
        )
        trips = {peer.name: peer.round_trip_s for peer in peers if peer.round_trip_s is not None}
        yield _gauge("p2p_rtt_seconds", "Round-trip time", trips, "peer")
        sizes = {("in", peer.name): peer.traffic.bytes_in for peer in peers}
        sizes |= {("out", peer.name): peer.traffic.bytes_out for peer in peers}
        yield _counter("p2p_bytes", "Bytes", sizes, "direction", "peer")
        dropped = Counts(inbox_full=node.driver.dropped_total)
        for peer in peers:
            dropped += peer.traffic.dropped
        yield _counter("p2p_dropped", "Messages and peers dropped", dropped, "reason")


class BatchHistogram(Histogram):
    """Takes one observation per transaction: 0.2 us each instead of 2 us."""

    def observe_all(self, seconds: Sequence[float]) -> None:
        """Count every value of a batch."""
        for value, count in Counts(seconds).items():  # those of one group have waited alike
            self._buckets[bisect_left(self._upper_bounds, value)].inc(count)
        self._sum.inc(sum(seconds))


def _family(
    kind: type[GaugeMetricFamily | CounterMetricFamily],
    name: str,
    documentation: str,
    values: float | Mapping[Any, float],
    *labels: str,
) -> Metric:
    """Return a metric with one value, or with one for each label or tuple of labels."""
    family = kind(f"{PREFIX}_{name}", documentation, labels=labels)
    for key, value in (values if isinstance(values, Mapping) else {(): values}).items():
        family.add_metric((key,) if isinstance(key, str) else key, value)
    return family


_gauge = partial(_family, GaugeMetricFamily)
_counter = partial(_family, CounterMetricFamily)


def spare_validators(validators: ValidatorSet, connected: Iterable[int]) -> int:
    """Return how many of the ``connected`` members, whichever they are, a quorum can do without.

    Zero means that the chain stands when one more goes; below zero it stands already.
    """
    present = mask_of(connected)
    seats = [mask for chamber in Chamber if (mask := validators.chamber_mask(chamber))]
    return min(
        present.bit_count() - quorum_size(validators.size),
        *((present & mask).bit_count() - chamber_quorum_size(mask.bit_count()) for mask in seats),
    )
