"""Reads the parameters and figures of a run from its saved ``result.json``."""

import re
from pathlib import Path
from statistics import mean
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from ledger.errors import TooLarge
from mbi.bench.load import SEARCH_BATCH
from mbi.bench.result import PARTIAL_VERDICTS, RESULT_FORMAT_VERSION
from mbi.errors import UsageError
from storage.files import read_file

RESULT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limit on ``result.json``. The longest run writes about a megabyte."""

_Figures = dict[str, Annotated[float, msgspec.Meta(ge=0, le=1e12)] | None]


class SavedRun(NamedTuple):
    """One complete run."""

    finished: str
    verdict: str
    warnings: list[str]
    parameters: dict[str, str]
    """A phrase for each parameter, such as "4 validators", by the parameter's name."""
    environment: dict[str, str]
    """The processor, the number of cores and the release of the load generator."""
    figures: dict[str, float | None]
    """The measurements by name. It is empty if the run's integrity checks failed."""


def load_run(path: Path) -> SavedRun:
    """Read a complete result, or raise :class:`UsageError` with a reason that omits the path."""
    try:
        return _parse_run(msgspec.json.decode(read_file(path, RESULT_BYTES_MAX)))
    except OSError as error:
        raise UsageError(f"it cannot be read ({error.strerror})") from error
    except KeyError as error:
        raise UsageError(f"it is damaged (the field {error} is missing)") from error
    except (ValueError, TypeError, IndexError, OverflowError, RecursionError, TooLarge) as error:
        raise UsageError(f"it is damaged ({error})") from error


def _parse_run(result: dict[str, Any]) -> SavedRun:
    if result["version"] != RESULT_FORMAT_VERSION:
        raise UsageError("its format is unsupported; compare it with the release that wrote it")
    if result["verdict"] in PARTIAL_VERDICTS:
        raise UsageError(f"it is partial, because the run was {result['verdict']}")
    cpu_times_us = [node["cpu_us_per_transaction"] for node in result["nodes"]]
    figures = {
        "throughput_per_s": result["throughput_per_s"],
        "latency_p50_ms": result["latency_ms"]["p50"],
        "latency_p99_ms": result["latency_ms"]["p99"],
        "cpu_us_per_transaction": mean(cpu_times_us) if cpu_times_us else None,
    }
    is_violated = "violated" in (result["verdict"], result["integrity"]["verdict"])
    return SavedRun(
        finished=str(result["finished"]),
        verdict="violated" if is_violated else str(result["verdict"]),
        warnings=msgspec.convert(result["warnings"], list[str]),
        parameters=_describe_parameters(result),
        environment={
            "processor": str(result["machine"]["processor"]),
            "number of cores": str(result["machine"]["cores"]),
            "release": str(result["machine"]["versions"]["mbi-node"]),
        },
        figures={} if is_violated else msgspec.convert(figures, _Figures),
    )


def _describe_parameters(result: dict[str, Any]) -> dict[str, str]:
    """Describe what the user chose. The load and batch size that a search chose are results."""
    parameters = result["parameters"]
    batch_size = parameters["batch_size"]
    if parameters["mode"] == "capacity_search":
        load = "capacity search"
        option = re.search(r" --batch[ =](\d+)", result["command"])
        batch_size = int(option[1]) if option else SEARCH_BATCH
    elif parameters["mode"] == "open_loop":
        load = f"{parameters['rates_per_s'][0]:,.10g} sent a second"
    else:
        load = f"{parameters['concurrency']:,} in flight"
    validators, nodes = parameters["validators"], parameters["nodes"]
    uses = {node["native_verifier"] for node in result["nodes"]}
    extension = "in use" if True in uses else "not in use"
    if len(uses) != 1:
        extension = "on some nodes" if uses else "unknown"
    return {
        "validators": _count(validators, "validator"),
        # Rows with different validators need no second label for the number of nodes.
        "nodes": "one node per validator" if nodes == validators else _count(nodes, "node"),
        "workload": f"{parameters['workload']} workload",
        "load": load,
        "batch": f"up to {batch_size:,} per request",
        "duration": f"{parameters['duration_s']:,} s",
        "accounts": f"{parameters['accounts']:,} accounts",
        "asset": str(parameters["asset"]),
        "extension": f"Rust extension {extension}",
    }


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"
