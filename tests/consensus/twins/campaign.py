"""Runs ranges of scenarios. Consecutive scenarios share their history, which is run only once."""

import gc
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from ledger.errors import InvariantViolation
from ledger.values import Digest
from tests.consensus.twins.scenarios import ROUNDS, Enumeration, Scenario
from tests.consensus.twins.world import (
    Group,
    Snapshot,
    Violation,
    World,
    check_agreement,
    play_group,
)

HEAL_EVERY: Final = 307
"""Every n-th scenario is healed and checked for liveness. The number is prime, so that all variants
of the last round are eventually checked."""

HEALED_ROUNDS_EXTRA: Final = 3
"""A healed network must finalize a block within one round per validator plus this many rounds."""

GC_THRESHOLD: Final = 50_000
"""The garbage collector's threshold. The campaign creates and discards thousands of engines, and is
a third slower with the default of 700."""

WORK_UNITS_PER_CYCLE: Final = 8
"""Number of work units for the worker processes in each cycle of the enumeration."""


@dataclass
class Summary:
    """The results of a range of scenarios."""

    scenarios: int = 0
    healed_rounds: Counter[int] = field(default_factory=Counter)
    """Histogram of the rounds that a healed network needed until every honest validator had
    finalized a new block."""
    heights: Counter[int] = field(default_factory=Counter)
    """Histogram of the highest height that an honest validator finalized during the partitions."""
    violations: list[str] = field(default_factory=list)

    def add(self, other: Summary) -> None:
        """Add the results of another range."""
        self.scenarios += other.scenarios
        self.healed_rounds += other.healed_rounds
        self.heights += other.heights
        self.violations += other.violations


class Branches:
    """A snapshot of a network before its last round, from which every last round can be run."""

    def __init__(self, scenario: Scenario) -> None:
        """Run all rounds of a scenario except the last.

        Raises:
            Violation: An invariant is violated in those rounds.
        """
        self.world = World(scenario.config, scenario.leaders)
        for round_number in range(1, ROUNDS):
            groups = scenario.partitions[round_number - 1]
            timeout = scenario.timeouts[round_number - 1]
            self.world.play_round(round_number, groups, timeout=timeout)
        self._nodes = [Snapshot(node) for node in self.world.nodes]
        self._group_results: dict[tuple[int, Group, bool], list[list[Digest]]] = {}

    def heights(self, scenario: Scenario) -> list[int]:
        """Run the last round, and return the finalized height of each honest validator.

        A group's result does not depend on the other groups, so it is computed once and cached.
        """
        chains: dict[int, list[Digest]] = {}
        for group in scenario.partitions[-1]:
            key = (scenario.leaders[-1], group, scenario.timeouts[-1])
            if key not in self._group_results:
                self.world.schedule[ROUNDS + 1] = scenario.leaders[-1]
                nodes = [self._nodes[index].restore() for index in group]
                play_group(nodes, ROUNDS, timeout=scenario.timeouts[-1])
                self._group_results[key] = [node.final for node in nodes]
            chains |= zip(group, self._group_results[key], strict=True)
        honest = [chains[index] for index in self.world.honest]
        check_agreement(honest)
        return list(map(len, honest))

    def heal(self, scenario: Scenario) -> int:
        """Heal the partitions, and count the rounds until every honest validator finalizes a block.

        Raises:
            Violation: The network does not finalize a block in time.
        """
        world = self.world
        honest = world.honest
        world.schedule[ROUNDS + 1] = scenario.leaders[-1]
        world.nodes = [snapshot.restore() for snapshot in self._nodes]
        world.play_round(ROUNDS, scenario.partitions[-1], timeout=scenario.timeouts[-1])
        goal = 1 + max(len(world.nodes[index].final) for index in honest)
        single_group: Sequence[Group] = [tuple(range(len(world.nodes)))]
        for extra in range(1, world.n + HEALED_ROUNDS_EXTRA + 1):
            view = ROUNDS + extra
            world.schedule[view + 1] = (world.schedule[view] + 1) % world.n
            world.play_round(view, single_group)
            if all(len(world.nodes[index].final) >= goal for index in honest):
                return extra
        raise Violation("liveness: no new block was finalized after the partitions healed")


def play(
    numbers: range, enumeration: Enumeration | None = None, heal_every: int = HEAL_EVERY
) -> Summary:
    """Run the scenarios with these numbers. The default enumeration covers all configurations."""
    gc.set_threshold(GC_THRESHOLD)
    enumeration = enumeration or Enumeration()
    summary = Summary()
    history: object = None
    branches: Branches | None = None
    for number in numbers:
        chosen = enumeration.scenario(number)
        summary.scenarios += 1
        try:
            if chosen.history != history:
                history = chosen.history
                branches = None  # It stays None if the history violates an invariant.
                branches = Branches(chosen)
            if branches is None:
                continue  # The violation in the shared history has already been reported.
            summary.heights[max(branches.heights(chosen))] += 1
            if number % heal_every == 0 and branches.world.can_recover:
                summary.healed_rounds[branches.heal(chosen)] += 1
        except (Violation, InvariantViolation) as violation:
            summary.violations.append(f"scenario {number}: {violation}\n  {chosen}")
    return summary


def split_range(numbers: range) -> Iterator[range]:
    """Split a range into work units that are large enough to share few histories."""
    size = Enumeration().cycle // WORK_UNITS_PER_CYCLE
    for first in range(numbers.start, numbers.stop, size):
        yield range(first, min(first + size, numbers.stop))
