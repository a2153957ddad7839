"""Builds the ``/metrics`` page in the Prometheus text format.

The page combines the counters and histograms of ``node.core.metrics``, the standard process
metrics, and values that are read from the node's components at the time of the scrape.
"""

import shutil
from collections import Counter
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, get_args

from prometheus_client import ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import generate_latest
from prometheus_client.registry import Collector

from ledger.crypto import IS_NATIVE
from ledger.validators import Chamber
from node.core.clock import now_ms
from node.core.metrics import PREFIX
from node.health.readiness import State
from node.health.voters import spare_validators
from node.home.directory import DATA
from node.http.limits.connection import ConnectionTable
from node.node import Node

_PROCESS_COLLECTOR = ProcessCollector(PREFIX, registry=None)


def render_metrics(node: Node, connections: ConnectionTable) -> bytes:
    """Return all metrics of a node in the Prometheus text format, version 0.0.4."""
    return generate_latest(NodeCollector(node, connections))


class NodeCollector(Collector):
    """Collects every metric of one node. An instance serves one scrape."""

    def __init__(self, node: Node, connections: ConnectionTable) -> None:
        self._node = node
        self._connections = connections
        self._health = node.readiness.assess()

    def collect(self) -> Iterable[Metric]:
        """Yield the current value of each metric family."""
        yield from self._node.metrics.registry.collect()
        yield from _PROCESS_COLLECTOR.collect()
        yield _gauge("process_native_verifier", "1 if the Rust extension is in use", IS_NATIVE)
        yield from self._chain_metrics()
        yield from self._consensus_metrics()
        yield from self._mempool_metrics()
        yield from self._p2p_metrics()
        yield from self._http_metrics()
        yield from self._node_metrics()

    def _chain_metrics(self) -> Iterable[Metric]:
        head = self._node.chain.head()
        age_s = (now_ms() - head.header.time_ms) / 1000
        yield _gauge("chain_height", "Height of the latest executed block", head.height)
        yield _gauge("chain_head_age_seconds", "Age of the latest block by the local clock", age_s)
        yield _counter("chain_blocks", "Blocks in the chain", head.height)
        yield _gauge("chain_state_records", "Records in the state", self._node.state.record_count)

    def _consensus_metrics(self) -> Iterable[Metric]:
        node = self._node
        voters = self._health.voters
        validators = node.validators
        is_voting = voters.own_index is not None and voters.is_voting(voters.own_index)
        yield _gauge("consensus_epoch", "Current epoch", node.replica.epoch)
        yield _gauge("consensus_voting", "1 if this node is a validator and can vote", is_voting)
        yield _gauge(
            "consensus_stalled",
            "1 if this node finds that the network cannot finalize blocks",
            self._health.is_network_stalled,
        )
        # A node that is halted, far behind or just starting knows nothing about the validators. It
        # exports no values instead of wrong ones.
        spare = {}
        voting = {}
        if self._health.can_assess_network:
            spare = {(): spare_validators(validators, voters.voting)}
            voting = {item.name: voters.is_voting(index) for index, item in enumerate(validators)}
        yield _gauge(
            "consensus_spare_validators",
            "Further voting validators that may fail without losing the quorum; negative if lost",
            spare,
        )
        yield _gauge(
            "consensus_validator_voting",
            "1 for each validator that is connected and votes",
            voting,
            "validator",
        )
        yield _gauge(
            "consensus_validators",
            "Members of the validator set, by connection state",
            {"connected": voters.connected.bit_count(), "missing": voters.missing.bit_count()},
            "state",
        )
        chamber_sizes = {
            chamber.name.lower(): validators.chamber_mask(chamber).bit_count()
            for chamber in Chamber
        }
        yield _gauge(
            "consensus_members",
            "Members of the validator set, by chamber",
            chamber_sizes,
            "chamber",
        )
        proposed = node.participation.proposed
        missed = node.participation.missed
        yield _counter(
            "consensus_views",
            "Views up to the latest final block, by how they ended",
            {"notarized": proposed.total(), "nullified": missed.total()},
            "reason",
        )
        yield _counter("consensus_missed", "Skipped views, by leader", missed, "validator")

    def _mempool_metrics(self) -> Iterable[Metric]:
        mempool = self._node.mempool
        oldest = mempool.oldest(count=1)
        age_ms = now_ms() - oldest[0].received_ms if oldest else 0
        yield _gauge("mempool_transactions", "Pending transactions", len(mempool))
        yield _gauge("mempool_weight", "Total weight of the pending transactions", mempool.weight)
        yield _gauge(
            "mempool_oldest_age_seconds",
            "Age of the oldest pending transaction; 0 if the mempool is empty",
            age_ms / 1000,
        )
        yield _counter(
            "mempool_rejected",
            "Transactions rejected or dropped during admission, by error code",
            self._node.admission.rejected,
            "code",
        )

    def _p2p_metrics(self) -> Iterable[Metric]:
        node = self._node
        peers = node.network.peers()
        behind = self._health.network_height - node.progress.height
        yield _gauge("p2p_peers", "Connected peers", sum(peer.is_connected for peer in peers))
        yield _gauge("p2p_blocks_behind", "Blocks by which this node trails the network", behind)
        round_trips_s = {
            peer.name: peer.round_trip_s for peer in peers if peer.round_trip_s is not None
        }
        yield _gauge("p2p_rtt_seconds", "Round-trip time to each peer", round_trips_s, "peer")
        offsets_s = {
            peer.name: peer.clock_offset.estimate_ms / 1000
            for peer in peers
            if peer.clock_offset is not None
        }
        yield _gauge(
            "p2p_clock_offset_seconds",
            "Time by which each peer's clock is ahead of the local clock",
            offsets_s,
            "peer",
        )
        cpu_s = {peer.name: peer.traffic.cpu_budget.used_s for peer in peers}
        yield _counter("p2p_cpu_seconds", "CPU time charged to each peer's budget", cpu_s, "peer")
        traffic = {("in", peer.name): peer.traffic.bytes_in for peer in peers}
        traffic |= {("out", peer.name): peer.traffic.bytes_out for peer in peers}
        yield _counter("p2p_bytes", "Bytes exchanged with each peer", traffic, "direction", "peer")
        dropped = Counter(inbox_full=node.driver.dropped_total)
        for peer in peers:
            dropped += peer.traffic.dropped
        yield _counter("p2p_dropped", "Dropped messages and peers, by reason", dropped, "reason")

    def _http_metrics(self) -> Iterable[Metric]:
        table = self._connections
        responses = self._node.metrics.http_requests
        yield _counter("http_requests", "Completed HTTP requests", responses, "route", "status")
        yield _counter(
            "http_charged_seconds",
            "Time charged to the CPU budget that untrusted clients share",
            table.scheduler.charged_s,
        )
        yield _counter(
            "http_delayed_turns",
            "Steps of requests that had to wait for CPU budget",
            table.scheduler.delayed_turns,
        )
        yield _gauge("http_connections", "Open HTTP connections", len(table))
        yield _gauge("http_clients", "Connected and recent HTTP clients", len(table.clients))
        yield _gauge(
            "http_buffer_bytes",
            "Estimated memory of the requests and responses of untrusted clients",
            table.memory_bytes,
        )

    def _node_metrics(self) -> Iterable[Metric]:
        node = self._node
        free_bytes = shutil.disk_usage(node.home.path / DATA).free
        states = {state: state == self._health.state for state in get_args(State)}
        yield _gauge("node_ready", "1 if /readyz returns 200", self._health.reason is None)
        yield _gauge("node_state", "1 for the state that /v1/status shows", states, "state")
        yield _counter(
            "node_stage_cpu_seconds", "CPU time, by stage", node.cpu_timers.seconds, "stage"
        )
        yield _gauge("node_clock_timestamp_seconds", "Local clock, in Unix time", now_ms() / 1000)
        yield _gauge(
            "node_clock_offset_seconds",
            "Time by which the local clock is ahead of the median of the validators' clocks",
            self._health.clock_offset_ms / 1000,
        )
        yield _gauge("node_disk_free_bytes", "Free space on the database's disk", free_bytes)


def _family(
    kind: type[GaugeMetricFamily | CounterMetricFamily],
    name: str,
    documentation: str,
    values: float | Mapping[Any, float],
    *labels: str,
) -> Metric:
    """Build a gauge or a counter.

    Args:
        kind: The class of the metric.
        name: The metric's name, without the common prefix.
        documentation: The help text.
        values: One number if there are no labels. Otherwise, numbers keyed by the label's value,
            or by a tuple of values if there are several labels.
        *labels: The names of the labels.
    """
    family = kind(f"{PREFIX}_{name}", documentation, labels=labels)
    samples = values if isinstance(values, Mapping) else {(): values}
    for key, value in samples.items():
        label_values = (key,) if isinstance(key, str) else key
        family.add_metric(label_values, value)
    return family


_gauge = partial(_family, GaugeMetricFamily)
_counter = partial(_family, CounterMetricFamily)
