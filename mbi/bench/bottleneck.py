"""Decides what limited the throughput of a stage, mainly from the CPU time of each program.

A *stage* is a period of uninterrupted load. In an *open loop*, the load generator sends at a fixed
rate, the *offered load*. In a *closed loop*, it keeps a fixed number of transactions in flight.

Low CPU use proves nothing. A program that waits for a disk, for a link or for its share of a CPU
quota looks idle, whether it is a node or the load generator.
"""

from typing import Final, NamedTuple

from mbi.bench.load import CONNECTIONS_PER_NODE
from mbi.bench.recording import OVERLOAD_CODES, RATE_LIMIT_CODES, REJECTED_SHARE_MAX, Recording
from mbi.bench.usage import compare_nodes, usable_cores

SATURATED: Final = 0.85
"""A core, or the whole machine, counts as saturated at this utilization. The load generator and a
node each have one event loop, so a single saturated core can limit them."""
ERROR_SHARE_MAX: Final = 0.05
"""If a larger share of the transactions ends in an error, no bottleneck can be named. If a larger
share of a stage is rejected with an error and without an overload, the run cannot pass."""
OTHER_PROGRAMS_MAX: Final = 0.1
"""The share of a saturated machine that other programs can use without spoiling the result."""

_TRUST_ADVICE: Final = (
    "Check that this machine is in http.trusted_clients on the nodes, which otherwise delay its "
    "requests."
)


class CpuUse(NamedTuple):
    """Average CPU use during a stage, in cores."""

    generator: float
    nodes: dict[str, float]
    """The use of each node that could be measured, by node name."""
    machine: float
    """All programs on the load generator's machine."""
    available: int
    """The number of cores of that machine."""
    unmeasured_nodes: int = 0
    """The number of nodes that were down, have restarted, or do not export their CPU time."""

    @property
    def is_saturated(self) -> bool:
        """Whether the machine had hardly any idle time, and the nodes' part of that is known."""
        are_all_measured = bool(self.nodes) and not self.unmeasured_nodes
        # Nodes that used clearly more CPU time than this machine has spent must run elsewhere.
        can_be_local = self.other_share >= -OTHER_PROGRAMS_MAX
        return are_all_measured and can_be_local and self.machine >= SATURATED * self.available

    @property
    def other_share(self) -> float:
        """The share of the machine that neither the load generator nor a measured node used.

        Nodes in containers cannot be told from nodes on other machines, so all are subtracted.
        """
        return (self.machine - self.generator - sum(self.nodes.values())) / self.available

    @property
    def is_disturbed(self) -> bool:
        """Whether other programs took CPU time that the benchmark could have used."""
        return self.is_saturated and self.other_share > OTHER_PROGRAMS_MAX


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
    measured = compare_nodes(before, after)
    return CpuUse(
        generator=round((after.generator_cpu_s - before.generator_cpu_s) / busy_s, 2),
        nodes={
            name: round((last.cpu_s - first.cpu_s) / busy_s, 2)
            for name, (first, last) in measured.items()
        },
        machine=round(min(cores, (after.machine_cpu_s - before.machine_cpu_s) / busy_s), 2),
        available=cores,
        unmeasured_nodes=len(before.nodes) - len(measured),
    )


def find_bottleneck(
    recording: Recording, cpu: CpuUse, *, is_capacity: bool, has_urls: bool = False
) -> Bottleneck:
    """Name the limit on the throughput of a stage.

    Args:
        recording: The measurements of the stage.
        cpu: The CPU use during the stage.
        is_capacity: Whether a search has shown that more load does not raise the throughput.
        has_urls: Whether the user named the nodes, which then may not trust this machine.

    Returns:
        The bottleneck, with a sentence for the user.
    """
    sent = len(recording.due_s)
    if recording.count_rejections(RATE_LIMIT_CODES) > REJECTED_SHARE_MAX * sent:
        return Bottleneck(
            "rate_limit",
            "A rate limit rejected requests. Add this machine to http.trusted_clients on the "
            "nodes, and check the limits of any proxy.",
        )
    if recording.is_interrupted:
        return Bottleneck("unknown", "Not known, because the run was interrupted.")
    errors = sent - len(recording.succeeded_s) - recording.count_rejections(OVERLOAD_CODES)
    has_many_errors = errors > ERROR_SHARE_MAX * sent
    # The benchmark's payments are all valid, so even one that failed in a block spoils the result.
    if recording.failed or has_many_errors or not recording.succeeded_s:
        return Bottleneck("errors", "Not known, because too many transactions did not succeed.")
    if recording.describe_generator_limit():
        return _explain_generator_limit(recording, has_urls=has_urls)
    is_overloaded = recording.describe_overload() is not None
    if recording.stage.rate is not None and not is_overloaded:
        return Bottleneck(
            "offered_load",
            "The offered load. The network kept up with it, so this is not its capacity.",
        )
    if saturated := _find_saturated_cpu(cpu):
        return saturated
    if recording.count_rejections(OVERLOAD_CODES) > REJECTED_SHARE_MAX * sent:
        return Bottleneck(
            "nodes",
            "The nodes or the network between them. The nodes rejected transactions because too "
            "many were pending. Check the disks, the links and the nodes' CPU limits.",
        )
    return _explain_unknown(
        cpu, may_need_more_load=not (is_overloaded or is_capacity), has_urls=has_urls
    )


def _explain_generator_limit(recording: Recording, *, has_urls: bool) -> Bottleneck:
    """Say why the load generator did not keep up, and what the user can do."""
    sentences = ["The load generator, so the nodes may be faster."]
    if recording.has_run_out:
        sentences.append("It had too few signed transactions. A shorter --duration needs fewer.")
    if recording.lacks_connections:
        sentences.append(
            f"Its {CONNECTIONS_PER_NODE} connections to each node mostly waited for the round "
            "trip. Name more nodes with --url, or run it closer to them."
        )
        if not recording.read_latencies_ms:
            sentences.append("A larger --batch needs fewer requests.")
    if recording.is_reader_behind:
        sentences.append(
            "It read the blocks late, which counts as latency. Run it on an idle machine with a "
            "fast link, within a round trip of 300 ms of the nodes."
        )
        if has_urls:
            sentences.append(_TRUST_ADVICE)
    return Bottleneck("load_generator", " ".join(sentences))


def _explain_unknown(cpu: CpuUse, *, may_need_more_load: bool, has_urls: bool) -> Bottleneck:
    """Say what was measured, and what the user can check."""
    sentences = [f"Not known. The load generator used {cpu.generator:.0%} of a core."]
    if cpu.nodes:
        sentences.append(f"The busiest measured node used {max(cpu.nodes.values()):.0%}.")
    if cpu.unmeasured_nodes:
        total = len(cpu.nodes) + cpu.unmeasured_nodes
        sentences.append(f"The CPU time of {cpu.unmeasured_nodes} of {total} nodes is not known.")
    if may_need_more_load:
        sentences.append("More transactions in flight may raise the throughput.")
    if has_urls:
        sentences.append(_TRUST_ADVICE)
    sentences.append(
        "Check the CPU limits of the load generator and of the nodes, the disks and the links."
    )
    return Bottleneck("unknown", " ".join(sentences))


def _find_saturated_cpu(cpu: CpuUse) -> Bottleneck | None:
    """Check the load generator, the whole machine and the busiest node for a saturated CPU."""
    generator_text = f"load generator used {cpu.generator:.0%} of a core"
    if cpu.generator >= SATURATED:
        return Bottleneck(
            "load_generator",
            f"The load generator. The {generator_text} and cannot use a second one, so the nodes "
            "may be faster. Use larger batches, or several load generators.",
        )
    if cpu.is_disturbed:
        return Bottleneck(
            "other_programs",
            f"This machine's CPU, of which other programs used {cpu.other_share:.0%}. Stop them, "
            "or name them with --url if they are nodes of this network.",
        )
    if cpu.is_saturated and sum(cpu.nodes.values()) > cpu.generator:
        return Bottleneck(
            "nodes",
            f"The nodes' CPU time. They used {sum(cpu.nodes.values()):.1f} cores, this machine "
            f"has {cpu.available}, and the {generator_text}.",
        )
    busiest = max(cpu.nodes.values(), default=0.0)
    if busiest >= SATURATED:
        return Bottleneck(
            "nodes",
            f"The nodes' CPU time. The busiest node used {busiest:.0%} of a core, "
            f"and the {generator_text}.",
        )
    return None
