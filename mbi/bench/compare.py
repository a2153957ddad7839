"""Compares the results of two benchmark runs."""

from __future__ import annotations

from pathlib import Path
from statistics import fmean
from typing import Any, Final

import msgspec
from msgspec import Struct

from mbi.bench.result import RESULT_FILE, RESULT_FORMAT_VERSION
from mbi.errors import UsageError

COMPARED_MACHINE_FIELDS: Final = ("processor", "cores", "python")
"""A comparison warns if two runs differ in one of these properties of the machine."""


class _Version(Struct):
    version: int


class _Read(Struct):
    """The statistics of one kind of read request, such as reading an account."""

    throughput_per_s: float
    latency_ms: dict[str, float | None]


class _Node(Struct):
    cpu_us_per_transaction: float
    rss_bytes: int


class _Transactions(Struct):
    sent: int
    succeeded: int


class Result(Struct):
    """The fields of ``result.json`` that a comparison needs."""

    verdict: str
    throughput_per_s: float
    latency_ms: dict[str, float | None]
    transactions: _Transactions
    reads: dict[str, _Read]
    nodes: list[_Node]
    parameters: dict[str, Any]
    machine: dict[str, Any]


def load_result(path: Path) -> Result:
    """Read a result file, or the one in a report directory. Raise UsageError if it is invalid."""
    if path.is_dir():
        path /= RESULT_FILE
    content = path.read_bytes()
    try:
        # Decode the version alone first, because another version may have different fields.
        version = msgspec.json.decode(content, type=_Version).version
        if version != RESULT_FORMAT_VERSION:
            raise UsageError(
                f"{path} has format version {version}, but this program reads version "
                f"{RESULT_FORMAT_VERSION}; repeat that run with this program"
            )
        return msgspec.json.decode(content, type=Result)
    except (msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} is not a result of `mbi bench run`: {error}") from error


def compare_results(before: Result, after: Result) -> dict[str, Any]:
    """Return the ``metrics`` of both runs with their ratios, and ``warnings`` about differences."""
    old_metrics = _metrics(before)
    new_metrics = _metrics(after)
    metrics = []
    for name in old_metrics | new_metrics:
        old = old_metrics.get(name)
        new = new_metrics.get(name)
        ratio = round(new / old, 3) if old and new is not None else None
        metrics.append({"name": name, "before": old, "after": new, "ratio": ratio})
    return {"metrics": metrics, "warnings": _warnings(before, after)}


def _metrics(result: Result) -> dict[str, float | None]:
    counts = result.transactions
    error_rate = 1 - counts.succeeded / counts.sent if counts.sent else 0.0
    metrics = {
        "throughput (tx/s)": result.throughput_per_s,
        "median latency (ms)": result.latency_ms.get("p50"),
        "p99 latency (ms)": result.latency_ms.get("p99"),
        "error rate (%)": round(100 * error_rate, 2),
    }
    for kind, read in result.reads.items():
        metrics[f"{kind} reads (per s)"] = read.throughput_per_s
        metrics[f"{kind} read p99 latency (ms)"] = read.latency_ms.get("p99")
    if result.nodes:
        cpu_us = fmean(node.cpu_us_per_transaction for node in result.nodes)
        metrics["CPU time per tx and node (µs)"] = round(cpu_us, 1)
        rss_bytes = max(node.rss_bytes for node in result.nodes)
        metrics["memory of the largest node (MiB)"] = round(rss_bytes / 2**20, 1)
    return metrics


def _warnings(before: Result, after: Result) -> list[str]:
    warnings = [
        f"the verdict of the {position} run is {result.verdict}, so its figures are not reliable"
        for position, result in (("first", before), ("second", after))
        if result.verdict != "passed"
    ]
    new_conditions = _conditions(after)
    for name, old in _conditions(before).items():
        new = new_conditions.get(name, old)  # A condition that only one run has is not compared.
        if old != new:
            warnings.append(f"the runs differ in {name}: {old} and {new}")
    return warnings


def _conditions(result: Result) -> dict[str, Any]:
    """Return the parameters and the properties of the machine that affect the figures."""
    ignored = {"workload_description"}
    if result.parameters.get("mode") == "capacity_search":
        # The search chooses the number of transactions in flight, so that is an outcome of the run.
        ignored.add("concurrency")
    parameters = {name: value for name, value in result.parameters.items() if name not in ignored}
    return parameters | {name: result.machine.get(name) for name in COMPARED_MACHINE_FIELDS}
