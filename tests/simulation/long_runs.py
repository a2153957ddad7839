"""The phase of a long run in which nodes fall further behind than the node's limits reach.

The network has healed, the limits are small (:mod:`tests.simulation.limits`), and traffic
goes on throughout. After each episode, every core node must follow the chain again (FOLLOW).
"""

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from consensus.rules import EXECUTION_LAG_MAX, time_gap_ms
from ledger.instruments.governance import SetParameters
from ledger.validators import VoteKind
from tests.simulation.byzantine import Abstainer
from tests.simulation.limits import CERTIFICATE_VIEWS, SEGMENT_BLOCKS
from tests.simulation.liveness import (
    LIVENESS_MS,
    STALL_MS,
    execution_lag,
    require_height,
    require_progress,
    time_gaps_ms,
)
from tests.simulation.workload import VALIDITY_MS, Traffic, Workload
from tests.simulation.world import World

ABSENCE_BLOCKS: Final = (SEGMENT_BLOCKS + CERTIFICATE_VIEWS, 2 * SEGMENT_BLOCKS)
"""Fewest and most blocks that an absent node misses."""

WITHHOLDING_MS_MAX: Final = 600_000
"""Longest time for which FINALIZE votes are withheld. Failed views make a run grow slowly."""

RETURNING_EXECUTION_MS: Final = (1, 20)
"""Least and most time in which a returning node executes a block. The chain moves on meanwhile."""

FOLLOW_BLOCKS: Final = 20
"""Number of new blocks after which the nodes that have caught up are checked again."""

FOLLOW_MS: Final = 8_000
"""Time in which such a node must execute a final block. It covers a fetch over each of five links
with the longest delay."""


class LongRun:
    """The episodes of one long run."""

    def __init__(self, world: World, workload: Workload, core: tuple[int, ...]) -> None:
        self._world = world
        self._random = world.random
        self._workload = workload
        self._core = core
        self._gateway = world.names.get(world.options.gateway)
        # An observer with pending transactions would ask for the certificates that it lacks.
        entries = [index for index in core if index < len(world.names) and index != self._gateway]
        self._traffic = Traffic(world, self._random.choice(entries))

    def run(self) -> None:
        """Run the episodes that the options ask for. Raises Violation if a node stays behind."""
        world = self._world
        self._require_following()
        if world.options.gateway and world.options.observers > 1:
            world.coverage[f"observers in a {world.options.observer_layout}"] += 1
        abstainers = [actor for actor in world.actors.values() if isinstance(actor, Abstainer)]
        if abstainers:
            self._withhold_votes(abstainers)
        for _ in range(world.options.absences):
            self._keep_a_node_away()
        self._traffic.is_stopped = True
        require_progress(world, self._workload, self._core)

    def _require_following(self) -> None:
        """FOLLOW: all core nodes catch up with the growing chain, and then stay close to it."""
        world = self._world
        chain = world.checker.chain
        require_height(world, self._core, "FOLLOW", len(chain), LIVENESS_MS + time_gaps_ms(world))
        self._grow_chain(FOLLOW_BLOCKS)
        limit_ms = FOLLOW_MS + STALL_MS * len(world.actors)
        require_height(world, self._core, "FOLLOW", len(chain) - 1, limit_ms)

    def _withhold_votes(self, abstainers: list[Abstainer]) -> None:
        """Stop validators until the quorum needs the abstainers, which withhold a kind of vote."""
        world = self._world
        present = {*self._core, *world.actors}
        stopped = []
        for index in self._shuffled_candidates():
            if index in world.validator_indexes() and self._has_quorum(present - {index}):
                present.remove(index)
                stopped.append(world.honest[index])
                world.honest[index].kill("while votes are withheld")
        kind = self._random.choice((VoteKind.FINALIZE, VoteKind.FINALIZE, *VoteKind))
        if not self._has_quorum(present - set(world.actors)):
            world.coverage["needed votes withheld"] += 1

        def withhold(withheld: VoteKind | None) -> None:
            for abstainer in abstainers:
                abstainer.withheld = withheld

        withhold(kind)
        if kind is VoteKind.FINALIZE:
            self._grow_unfinalized_run()
        else:
            world.wait(self._random.randint(2_000, 20_000))
        if execution_lag(world) > 2 * EXECUTION_LAG_MAX:
            world.coverage["long run of unfinalized blocks"] += 1
        if self._random.random() < 0.5:
            # The run becomes final, so the returning validators must fetch it as one segment.
            withhold(None)
            self._grow_chain(1)
            withhold(kind)
        for machine in stopped:
            machine.boot()
        self._require_following()
        withhold(None)

    def _grow_unfinalized_run(self) -> None:
        """Wait until the time gap is long, or until more blocks than a segment holds are made."""
        world = self._world
        gap_ms = self._random.choice((1_000, 4_000, 16_000))
        last_height = len(world.checker.chain) + SEGMENT_BLOCKS + EXECUTION_LAG_MAX
        replica = world.running()[self._traffic.index].replica

        def is_long_enough() -> bool:
            tip = world.checker.headers[replica.tip]
            return (
                tip.height > last_height or time_gap_ms(tip.height - tip.executed_height) > gap_ms
            )

        world.wait(WITHHOLDING_MS_MAX, is_long_enough)

    def _keep_a_node_away(self) -> None:
        """Stop or disconnect a node while the chain grows, and then let it catch up."""
        world = self._world
        present = {*self._core, *world.actors}
        spare = [i for i in self._shuffled_candidates() if self._has_quorum(present - {i})]
        if not spare:
            return
        is_gateway_away = self._gateway in spare and self._random.random() < 0.5
        machine = world.honest[world.names[world.options.gateway] if is_gateway_away else spare[0]]
        cut_before = {pair for pair, route in world.edge.routes.items() if route.is_cut}
        if self._random.random() < 0.5:
            machine.kill("for a long absence")
        else:
            world.edge.isolate(machine.index)
            for peer in world.peers_of[machine.index]:
                world.set_connected(machine.index, peer, connected=False)
        for _ in range(self._random.choice((0, 0, 1, 2))):
            world.after(self._random.randint(0, 8_000), self._end_epoch)
        if self._grow_chain(self._random.randint(*ABSENCE_BLOCKS)):
            world.coverage["absence beyond the limits"] += 1
        machine.execution_ms = self._random.randint(*RETURNING_EXECUTION_MS)
        world.edge.cut(cut_before)
        world.bed.mend()
        machine.boot()
        for _ in range(self._random.choice((0, 0, 1, 5))):
            height = machine.durable_height + self._random.randint(1, 20)
            require_height(
                world, [machine.index], "FOLLOW", height, LIVENESS_MS + time_gaps_ms(world)
            )
            machine.kill("while catching up")
            machine.boot()
        self._require_following()

    def _end_epoch(self) -> None:
        """Submit a change of the parameters, which starts an epoch with the same validators."""
        world = self._world
        state = world.running()[self._traffic.index].state
        size_bytes = state.parameters.transaction_bytes_max + 1
        change = SetParameters(replace(state.parameters, transaction_bytes_max=size_bytes))
        names = [member.name for member in state.validators.members]
        number = state.validators.changes + 1
        wire = world.universe.change(
            self._random, number, world.wall_ms() + VALIDITY_MS, change, names
        )
        self._workload.submit_wire(self._traffic.index, wire)

    def _grow_chain(self, block_count: int) -> bool:
        """Wait for more final blocks. Return False if faulty validators keep them from coming."""
        world = self._world
        length = len(world.checker.chain) + block_count
        return world.wait(2 * LIVENESS_MS, lambda: len(world.checker.chain) >= length)

    def _shuffled_candidates(self) -> list[int]:
        """Return the core nodes that the traffic does not need, in random order."""
        candidates = [index for index in self._core if index != self._traffic.index]
        return self._random.sample(candidates, len(candidates))

    def _has_quorum(self, nodes: Collection[int]) -> bool:
        checker = self._world.checker
        validators = self._world.validator_indexes()
        mask = sum(1 << member for member, index in enumerate(validators) if index in nodes)
        return checker.is_quorum(max(checker.sets), mask)
