"""Decides what limited the throughput of a stage, mainly from the CPU time of each program.

A *stage* is a period of uninterrupted load. In an *open loop*, the load generator sends at a fixed
rate, the *offered load*. In a *closed loop*, it keeps a fixed number of transactions in flight.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from mbi.bench.recording import Recording
from mbi.bench.usage import compare_nodes, usable_cores

SATURATED: Final = 0.85
"""A core, or the whole machine, counts as saturated at this utilization. The load generator and a
node each have one event loop, so a single saturated core can limit them."""
KEEPS_UP: Final = 0.95
"""A network keeps up with the load if its throughput is at least this share of it. The rest,
``1 - KEEPS_UP``, is the tolerated share of errors and of rejections."""
INTERRUPTED_LOAD_S_MIN: Final = 2.0
"""A stage that is interrupted sooner than this has too few measurements to name a bottleneck."""
OTHER_PROGRAMS_MAX: Final = 0.25
"""The share of a saturated machine that other programs can use without spoiling the result."""
RATE_LIMITED_MAX: Final = 0.01
"""A rate limit is the bottleneck if it rejects more than this share of the transactions."""
RATE_LIMIT_CODES: Final = frozenset(
    {"rate_limited", "too_many_connections", "too_many_rejections", "http_429"}
)

OVERLOAD_CODES: Final = RATE_LIMIT_CODES | {"mempool_full", "sender_quota"}
"""Rejections that are the correct response to more load than a node can take."""


class CpuUse(NamedTuple):
    """Average CPU use during a stage, in cores."""

    generator: float
    nodes: dict[str, float]
    """The use of each node that could be measured, by node name."""
    machine: float
    """All programs on the load generator's machine."""
    available: int
    """The number of cores of that machine."""


class Bottleneck(NamedTuple):
    """The limit on the throughput."""

    kind: str
    """``nodes``, ``load_generator``, ``other_programs``, ``rate_limit``, ``offered_load``,
    ``errors`` or ``unknown``."""
    explanation: str


def cpu_use(recording: Recording) -> CpuUse:
    """Return the CPU use during a stage."""
    cores = len(usable_cores())
    if recording.usage is None or not recording.busy_s:
        return CpuUse(generator=0.0, nodes={}, machine=0.0, available=cores)
    before, after = recording.usage
    busy_s = recording.busy_s
    return CpuUse(
        generator=round((after.generator_cpu_s - before.generator_cpu_s) / busy_s, 2),
        nodes={
            name: round((last.cpu_s - first.cpu_s) / busy_s, 2)
            for name, (first, last) in compare_nodes(before, after).items()
        },
        machine=round(min(cores, (after.machine_cpu_s - before.machine_cpu_s) / busy_s), 2),
        available=cores,
    )


def find_bottleneck(
    recording: Recording, cpu: CpuUse, *, is_capacity: bool, shares_machine: bool
) -> Bottleneck:
    """Name the limit on the throughput of a stage.

    Args:
        recording: The measurements of the stage.
        cpu: The CPU use during the stage.
        is_capacity: Whether a search has shown that more load does not raise the throughput.
        shares_machine: Whether the nodes run on the load generator's machine.

    Returns:
        The bottleneck, with a sentence for the user.
    """
    sent = len(recording.due_s)
    rate_limited = sum(code in RATE_LIMIT_CODES for code in recording.rejected.values())
    if rate_limited > RATE_LIMITED_MAX * sent:
        return Bottleneck(
            "rate_limit",
            "A rate limit rejected requests. Add this machine to http.trusted_clients on the "
            "nodes, and check the limits of any proxy.",
        )
    if recording.is_interrupted and recording.load_s < INTERRUPTED_LOAD_S_MIN:
        return Bottleneck("unknown", "Not known, because the load had only just started.")
    overloaded = sum(code in OVERLOAD_CODES for code in recording.rejected.values())
    errors = sent - len(recording.succeeded_s) - overloaded
    if recording.is_interrupted:
        errors -= recording.unknown  # These transactions were still in flight.
    has_many_errors = errors > (1 - KEEPS_UP) * sent
    # The benchmark's payments are all valid, so even one that failed in a block spoils the result.
    if recording.failed or has_many_errors or not recording.succeeded_s:
        return Bottleneck("errors", "Not known, because too many transactions did not succeed.")
    is_open_loop = recording.stage.concurrency is None
    if is_open_loop and _has_kept_up(recording):
        return Bottleneck(
            "offered_load",
            "The offered load. The network kept up with it, so this is not its capacity.",
        )
    if saturated := _find_saturated_cpu(cpu, shares_machine=shares_machine):
        return saturated
    generator_text = f"The load generator used only {cpu.generator:.0%} of a core"
    # Here an open loop has not kept up, and a search has already tried more load. Any other closed
    # loop may just have had too few transactions in flight.
    if is_open_loop or is_capacity:
        return Bottleneck(
            "nodes",
            f"The nodes or the network between them. {generator_text}, and no saturated CPU was "
            "seen. Check the disks, the links and the nodes' CPU limits.",
        )
    return Bottleneck(
        "unknown",
        f"Not known. {generator_text}, and no saturated CPU was seen. "
        "More transactions in flight may raise the throughput.",
    )


def _has_kept_up(recording: Recording) -> bool:
    """Return whether the reported throughput is close to the offered load, with few rejections."""
    start_s, end_s = recording.window_s
    scheduled = sum(start_s <= due_s < end_s for due_s in recording.stage.schedule_s())
    has_few_rejections = len(recording.rejected) <= (1 - KEEPS_UP) * len(recording.due_s)
    return has_few_rejections and recording.count_succeeded(start_s, end_s) >= KEEPS_UP * scheduled


def _find_saturated_cpu(cpu: CpuUse, *, shares_machine: bool) -> Bottleneck | None:
    """Check the load generator, the whole machine and the busiest node for a saturated CPU."""
    generator_text = f"load generator used {cpu.generator:.0%} of a core"
    if cpu.generator >= SATURATED:
        return Bottleneck(
            "load_generator",
            f"The load generator. The {generator_text} and cannot use a second one, so the nodes "
            "may be faster. Use larger batches, or several load generators.",
        )
    if cpu.machine >= SATURATED * cpu.available:
        node_cores = sum(cpu.nodes.values()) if shares_machine else 0.0
        other_share = (cpu.machine - cpu.generator - node_cores) / cpu.available
        # Nodes that run on this machine but were not measured would be mistaken for other programs.
        is_other_share_known = bool(cpu.nodes) or not shares_machine
        if shares_machine and cpu.nodes and other_share <= OTHER_PROGRAMS_MAX:
            return Bottleneck(
                "nodes",
                f"The nodes' CPU time. They used {node_cores:.1f} of this machine's "
                f"{cpu.available} cores, and the {generator_text}.",
            )
        if is_other_share_known and other_share > OTHER_PROGRAMS_MAX:
            return Bottleneck(
                "other_programs",
                f"This machine's CPU. Programs other than the load generator and the measured "
                f"nodes used {other_share:.0%} of it. Stop them, unless they are part of the "
                "network.",
            )
    busiest = max(cpu.nodes.values(), default=0.0)
    if busiest >= SATURATED:
        return Bottleneck(
            "nodes",
            f"The nodes' CPU time. The busiest node used {busiest:.0%} of a core, "
            f"and the {generator_text}.",
        )
    return None
