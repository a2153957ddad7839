"""The checks that a healed network makes progress, and their deadlines."""

from collections.abc import Iterator, Sequence
from typing import Final

from consensus.rules import time_gap_ms
from tests.simulation.checker import Violation
from tests.simulation.workload import Workload
from tests.simulation.world import World

LIVENESS_MS: Final = 60_000
"""Time allowed for finality after healing. It covers catching up and two consecutive failed leaders
at the longest view duration of 16 s. Half of the runs need less than 2 s."""

STALL_MS: Final = 5_000
"""Further time allowed for each staller. It is not derived from the fetch's own limits, so that a
fetch that waits longer for a peer is detected."""


def execution_lag(world: World) -> int:
    """Return how far the running nodes' highest certified blocks are ahead of execution."""
    tips = [world.checker.headers[node.replica.tip] for node in world.running().values()]
    return max((tip.height - tip.executed_height for tip in tips), default=0)


def time_gaps_ms(world: World) -> int:
    """Return the further time that rule V2 can cost: a gap, and one for each faulty leader."""
    faulty_count = len(world.validator_indexes()) // 3
    next_lag = execution_lag(world) + 1
    # The view that is under way may fail too.
    return sum(time_gap_ms(next_lag + turn) for turn in range(faulty_count + 2))


def require_progress(world: World, workload: Workload, core: tuple[int, ...]) -> None:
    """LIVE: a new transaction becomes final on all core nodes."""
    world.wait(world.random.randint(0, 1_000))
    # Behind a gateway, the last observer has the longest way to the leaders.
    entry = core[-1] if world.options.gateway else world.random.choice(core)
    transaction_id = workload.submit(entry)

    def lagging_nodes() -> Iterator[int]:
        return (index for index in core if not world.honest[index].has_executed(transaction_id))

    def is_final_everywhere() -> bool:
        return transaction_id in world.checker.acknowledged and next(lagging_nodes(), None) is None

    if not world.wait(LIVENESS_MS + time_gaps_ms(world), is_final_everywhere):
        states = "; ".join(describe_node(world, index) for index in core)
        raise Violation(
            "LIVE", f"core nodes {list(lagging_nodes())} lack the new transaction: {states}"
        )


def require_height(
    world: World, nodes: Sequence[int], invariant: str, height: int, limit_ms: int
) -> None:
    """Require that some nodes execute a height in time, or else report this invariant."""

    def lagging_nodes() -> list[int]:
        return [index for index in nodes if world.honest[index].durable_height < height]

    if not world.wait(limit_ms, lambda: not lagging_nodes()):
        states = "; ".join(describe_node(world, index) for index in lagging_nodes())
        raise Violation(invariant, f"height {height} not reached in {limit_ms} ms: {states}")


def require_newcomer_catches_up(world: World, peer: int) -> None:
    """JOIN: a new node gets all the blocks that its only peer has."""
    height = world.honest[peer].durable_height
    require_height(world, [world.add_observer(peer)], "JOIN", height, LIVENESS_MS)
    world.coverage["newcomer caught up"] += 1


def describe_node(world: World, index: int) -> str:
    """Describe a node's consensus state, for the message of a violation."""
    machine = world.honest[index]
    if not machine.is_up:
        return f"{index} is down"
    status = machine.node.replica.status()
    return (
        f"{index} in view {status.view}, final {status.finalized_height} of view"
        f" {status.final_block_view}, certified {status.decided_view}, executed"
        f" {status.executed_height} (active: {status.active}, quarantined: {status.quarantined})"
    )
