"""Finds the runs in a folder, and reads their settings and figures from each ``result.json``."""

from pathlib import Path
from statistics import mean
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from ledger.errors import TooLarge
from mbi.bench.latency_target import TOO_FEW, TRANSACTIONS_MIN, TargetOutcome
from mbi.bench.result import RESULT_FILE, RESULT_FORMAT_VERSION
from mbi.bench.verdict import PARTIAL_VERDICTS, TARGET_VERDICTS
from mbi.errors import UsageError
from mbi.plurals import counted
from storage.files import is_directory, list_directory, path_exists, read_file

RESULT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limit on ``result.json``. The longest run writes about a megabyte."""

_Figures = dict[str, Annotated[float, msgspec.Meta(ge=0, le=1e12)] | None]


class SavedTarget(msgspec.Struct):
    """A run's latency target, and whether the run met it."""

    p99_s: Annotated[float, msgspec.Meta(gt=0, le=1e9)]
    outcome: TargetOutcome
    reason: str
    transactions: int
    """How many transactions counted."""


class Outcome(msgspec.Struct):
    """When and how a run ended. ``docs/benchmark-reference.md`` explains the verdicts."""

    finished: str
    """The time in ISO 8601, in UTC."""
    verdict: str
    reason: str | None
    integrity: str
    """The verdict of the integrity checks."""
    latency_target: SavedTarget | None


class SavedRun(NamedTuple):
    """One complete run."""

    outcome: Outcome
    warnings: list[str]
    settings: dict[str, str | None]
    """A phrase such as "4 validators" for each option and each part of the environment, by name.
    It is None for an option that the user left out, and whose default depends on the others."""
    libraries: dict[str, str]
    """A phrase such as "uvloop 0.23.0" for each library of the load generator, by name."""
    request_size: int | None
    """The transactions in each request, unless a capacity search chose them."""
    is_one_machine: bool
    """Whether the validators are known to have shared the load generator's machine."""
    figures: dict[str, float | None]
    """The measurements by name. It is empty if the run's integrity checks failed."""
    withheld: list[str]
    """The names of the measurements that are missing because they would mislead."""

    @property
    def conditions(self) -> dict[str, str | None]:
        """The settings and the libraries together."""
        return {**self.settings, **self.libraries}


def load_runs(directory: Path) -> tuple[dict[Path, SavedRun], dict[str, str]]:
    """Read the result in a directory, and those in the folders directly inside it.

    Returns:
        The complete runs by their folders, and why each other result was left out, by its path.

    Raises:
        OSError: The directory cannot be listed.
    """
    candidates = [directory, *list_directory(directory, "*")]
    runs: dict[Path, SavedRun] = {}
    left_out = {}
    for folder in list(filter(_may_have_result, candidates)) or [directory]:
        path = folder / RESULT_FILE
        try:
            run = load_run(path)
        except UsageError as error:
            left_out[str(path)] = str(error)
            continue
        if run in runs.values():  # Counted twice, it would pass for two runs that agree.
            left_out[str(path)] = "it is a copy of another result"
        else:
            runs[folder] = run
    return runs, left_out


def _may_have_result(path: Path) -> bool:
    try:
        return is_directory(path) and path_exists(path / RESULT_FILE)
    except OSError:
        return True  # Reading it fails too, and the user is told why it was left out.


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
    withheld = ["latency_p50_ms", "latency_p99_ms"] if result["transactions"]["unsent"] else []
    parameters = result["parameters"]
    is_search = parameters["mode"] == "capacity_search"
    versions = msgspec.convert(result["machine"]["versions"], dict[str, str])
    # The nodes of a local network have names. All others are known only by their URLs.
    names = [str(node["name"]) for node in result["nodes"]]
    is_one_machine = bool(names) and not any("://" in name for name in names)
    outcome = _read_outcome(result, is_violated=is_violated)
    target = outcome.latency_target
    return SavedRun(
        outcome=outcome,
        warnings=msgspec.convert(result["warnings"], list[str]),
        settings={
            **_describe_options(parameters),
            "--p99": f"target of p99 within {target.p99_s:g} s" if target else None,
            "local network": "local network" if is_one_machine else None,
            **_describe_environment(result),
        },
        libraries={name: f"{name} {versions[name]}" for name in versions if name != "mbi-node"},
        request_size=None if is_search else int(parameters["batch_size"]),
        is_one_machine=is_one_machine,
        figures={} if is_violated else msgspec.convert(figures, _Figures),
        withheld=list(figures) if is_violated else withheld,
    )


def _read_outcome(result: dict[str, Any], *, is_violated: bool) -> Outcome:
    verdict = "violated" if is_violated else str(result["verdict"])
    reason = msgspec.convert(result["reason"], str | None)
    # The results of 0.5.0 and earlier lack this field.
    target = msgspec.convert(result.get("latency_target"), SavedTarget | None)
    # Release 0.6.0 called a target met with any number of transactions.
    if target and target.outcome == "met" and target.transactions < TRANSACTIONS_MIN:
        target.outcome = "unknown"
        target.reason += f", but {TOO_FEW}"
        if verdict == "passed":
            verdict, reason = TARGET_VERDICTS["unknown"]
    return Outcome(
        finished=str(result["finished"]),
        verdict=verdict,
        reason=reason,
        integrity=str(result["integrity"]["verdict"]),
        latency_target=target,
    )


def _describe_options(parameters: dict[str, Any]) -> dict[str, str | None]:
    """Describe what the user chose. The load and batch size that a search chose are results."""
    if parameters["mode"] == "capacity_search":
        load = "capacity search"
    elif parameters["mode"] == "open_loop":
        load = f"{parameters['rates_per_s'][0]:,.10g} sent a second"
    else:
        load = f"{parameters['concurrency']:,} in flight"
    batch: str | None = "--batch not recorded"  # Releases before 0.5.0 did not record it.
    if "batch" in parameters:
        batch = f"up to {parameters['batch']:,} per request" if parameters["batch"] else None
    validators, nodes = parameters["validators"], parameters["nodes"]
    return {
        "validators": counted(validators, "validator"),
        # Rows with different validators need no second phrase for the number of nodes.
        "nodes": "one node per validator" if nodes == validators else counted(nodes, "node"),
        "workload": f"{parameters['workload']} workload",
        "load": load,
        "--batch": batch,
        "duration": f"{parameters['duration_s']:,} s",
        "accounts": f"{parameters['accounts']:,} accounts",
        "asset": str(parameters["asset"]),
    }


def _describe_environment(result: dict[str, Any]) -> dict[str, str]:
    """Describe the nodes' software, and the machine and the software of the load generator."""
    uses = {node["native_verifier"] for node in result["nodes"]}
    extension = "in use" if True in uses else "not in use"
    if len(uses) != 1:
        extension = "on some nodes" if uses else "unknown"
    releases = result["parameters"].get("node_releases", ["not recorded"])  # As before 0.5.0.
    machine = result["machine"]
    return {
        "extension": f"Rust extension {extension}",
        "node release": f"node release {' and '.join(releases)}",
        "benchmark release": f"benchmark release {machine['versions']['mbi-node']}",
        "commit": f"commit {machine['commit'] or 'unknown'}",
        "python": f"Python {machine['python']}",
        "processor": str(machine["processor"]),
        "cores": counted(machine["cores"], "core"),
        "memory": f"{machine['memory_bytes'] / 2**30:,.0f} GiB of memory",
        "system": str(machine["system"]),
    }
