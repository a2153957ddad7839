"""Samples the CPU time and the memory that the nodes and the load generator use."""

import asyncio
import os
import re
import sys
import time
from collections.abc import Container
from contextlib import closing
from typing import Final, NamedTuple

import psutil

from ledger.crypto import IS_NATIVE
from mbi.bench.http import HttpConnection
from mbi.bench.target import Target
from mbi.errors import Unreachable
from mbi.localnet.network import NodeEntry
from mbi.localnet.processes import process_of
from mbi.sdk.urls import NodeUrl

METRICS_TIMEOUT_S: Final = 2.0

_PROCESS_METRIC: Final = re.compile(rb"^mbi_process_(\w+) (\S+)$", re.MULTILINE)


class NodeUsage(NamedTuple):
    """A sample of a node's resource usage."""

    process_start_s: float
    """The start time of the process. Only samples of the same process can be subtracted."""
    cpu_s: float
    """User and system CPU time since the process started."""
    rss_bytes: int
    has_native_verifier: bool
    """Whether the node verifies signatures with the Rust extension."""


class Usage(NamedTuple):
    """A sample of all counters."""

    generator_cpu_s: float
    machine_cpu_s: float
    """CPU time of all programs on the cores that this process may use."""
    nodes: dict[str, NodeUsage | None]
    """The sample of each node by name, or None if it is down or does not export its CPU time."""


def usable_cores() -> list[int]:
    """Return the numbers of the CPU cores that this process may run on."""
    if sys.platform == "linux":
        return sorted(os.sched_getaffinity(0))
    return list(range(os.cpu_count() or 1))


async def sample_usage(target: Target, silent_nodes: Container[NodeUrl]) -> Usage:
    """Read the counters of this machine and of all nodes, without asking the ``silent_nodes``."""

    async def read(url: NodeUrl) -> dict[bytes, bytes]:
        return {} if url in silent_nodes else await _read_metrics(url)

    metrics = await asyncio.gather(*map(read, target.urls))
    if target.nodes:  # Prefer the processes, because only Linux nodes export their CPU time.
        samples = list(map(_sample_process, target.nodes, metrics, strict=True))
    else:
        samples = list(map(_sample_metrics, metrics))
    names = map(target.node_name, target.urls)
    cores = usable_cores()
    all_core_times = psutil.cpu_times(percpu=True)
    core_times = [times for core, times in enumerate(all_core_times) if core in cores]
    return Usage(
        generator_cpu_s=time.process_time(),
        machine_cpu_s=sum(
            # Only Linux counts the time for network interrupts separately.
            times.user + times.nice + times.system + getattr(times, "softirq", 0.0)
            for times in core_times
        ),
        nodes=dict(zip(names, samples, strict=True)),
    )


def _sample_process(node: NodeEntry, metrics: dict[bytes, bytes]) -> NodeUsage | None:
    process = process_of(node)
    if process is None:
        return None
    try:
        cpu_times = process.cpu_times()
        return NodeUsage(
            process_start_s=process.create_time(),
            cpu_s=cpu_times.user + cpu_times.system,
            rss_bytes=process.memory_info().rss,
            # The node may have started before the extension was installed.
            has_native_verifier=float(metrics.get(b"native_verifier", IS_NATIVE)) == 1,
        )
    except psutil.NoSuchProcess:
        return None


async def _read_metrics(url: NodeUrl) -> dict[bytes, bytes]:
    """Return the Prometheus metrics of a node's process, or none if they are unavailable."""
    try:
        with closing(HttpConnection(url, METRICS_TIMEOUT_S)) as connection:
            response = await connection.request("/metrics", media_type="text/plain")
    except Unreachable:
        return {}
    return dict(_PROCESS_METRIC.findall(response.body))


def _sample_metrics(metrics: dict[bytes, bytes]) -> NodeUsage | None:
    try:
        return NodeUsage(
            process_start_s=float(metrics[b"start_time_seconds"]),
            cpu_s=float(metrics[b"cpu_seconds_total"]),
            rss_bytes=int(float(metrics[b"resident_memory_bytes"])),
            has_native_verifier=float(metrics[b"native_verifier"]) == 1,
        )
    except KeyError, ValueError:
        return None


def compare_nodes(before: Usage, after: Usage) -> dict[str, tuple[NodeUsage, NodeUsage]]:
    """Pair the two samples of each node, leaving out a node that was down or has restarted."""
    pairs = {}
    for name, first in before.nodes.items():
        last = after.nodes[name]
        if first and last and first.process_start_s == last.process_start_s:
            pairs[name] = (first, last)
    return pairs
