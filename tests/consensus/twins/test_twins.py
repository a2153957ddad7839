"""A sample of Twins scenarios passes, broken engines fail, and the harness itself is correct."""

from unittest.mock import patch

import pytest

from consensus.guard import Guard
from ledger.validators import ValidatorSet, Value, VoteKind
from ledger.values import View
from tests.consensus.twins import campaign
from tests.consensus.twins.campaign import Branches, play
from tests.consensus.twins.scenarios import CONFIG_CYCLE, Enumeration, partitions
from tests.consensus.twins.world import Config, World
from tests.simulation.mutants import Replacement, is_two_thirds, permits_without_nullified

SAMPLE = range(2_000, 4_600)
"""Scenario numbers that include every configuration of four validators."""

BATCH_SIZE = 300
"""Number of scenarios that are run on a broken engine before checking for a violation."""


@pytest.mark.simulation
def test_no_scenario_breaks_an_invariant() -> None:
    """The invariants cover agreement, double signing, false evidence and liveness after healing."""
    summary = play(SAMPLE)
    assert summary.violations == []
    assert summary.scenarios == len(SAMPLE)
    assert summary.healed_rounds.total() > 4
    assert max(summary.heights) >= 3  # The scenarios are not trivial.


def permits_several_values(self: Guard, kind: VoteKind, view: View, value: Value) -> bool:
    made = {vote.kind for vote in self.votes(view)}
    other = VoteKind.FINALIZE if kind is VoteKind.NULLIFY else VoteKind.NULLIFY
    return self.may_vote(view) and other not in made


@pytest.mark.simulation
@pytest.mark.parametrize(
    ("replaced", "configs", "within", "reported"),
    [
        ((Guard, "permits", permits_without_nullified), CONFIG_CYCLE, 6_000, ("I3", "I9", "I1")),
        ((Guard, "permits", permits_several_values), CONFIG_CYCLE, 6_000, ("I3", "I9", "I1")),
        (
            (ValidatorSet, "has_quorum", is_two_thirds),
            (Config(2, 1, 1), Config(2, 1, 2)),
            1_000,
            ("I1",),
        ),
    ],
    ids=["without nullified", "several values", "two thirds"],
)
def test_a_broken_engine_is_detected(
    replaced: Replacement, configs: tuple[Config, ...], within: int, reported: tuple[str, ...]
) -> None:
    """One of the ``reported`` invariants must fail in the first ``within`` scenarios."""
    batches = (range(first, first + BATCH_SIZE) for first in range(0, within, BATCH_SIZE))
    with patch.object(*replaced):
        found = (play(batch, Enumeration(configs)).violations for batch in batches)
        first = next(violations[0] for violations in found if violations)
    assert first.split(": ")[1] in reported


@pytest.mark.parametrize("number", [0, 331, 2_717, 9_001])
def test_sharing_rounds_between_scenarios_does_not_change_the_result(number: int) -> None:
    """A scenario has the same result alone as after others that share its history or groups."""
    enumeration = Enumeration()
    chosen = enumeration.scenario(number)
    branches = Branches(chosen)
    for other in range(number, number + 40):
        if enumeration.scenario(other).history == chosen.history:
            branches.heights(enumeration.scenario(other))
    alone = World(chosen.config, chosen.leaders)
    for round_number, groups in enumerate(chosen.partitions, 1):
        alone.play_round(round_number, groups, timeout=chosen.timeouts[round_number - 1])
    assert branches.heights(chosen) == [len(alone.nodes[index].final) for index in alone.honest]


def test_one_cycle_contains_every_last_round_exactly_once() -> None:
    enumeration = Enumeration((Config(2, 2, 1),))
    first = [enumeration.scenario(number) for number in range(enumeration.cycle)]
    assert len({(s.partitions[-1], s.timeouts[-1], s.leaders[-1]) for s in first}) == len(first)
    assert len({(s.partitions[:-1], s.leaders[:-1]) for s in first}) == 1
    following = enumeration.scenario(enumeration.cycle)
    assert following.partitions[:-1] != first[0].partitions[:-1]


def test_all_partitions_into_at_most_three_groups_are_generated() -> None:
    """Stirling numbers of the second kind: S(5,1) + S(5,2) + S(5,3) = 1 + 15 + 25."""
    found = partitions(5)
    assert len(found) == len(set(found)) == 41
    assert all(sorted(sum(groups, ())) == [0, 1, 2, 3, 4] for groups in found)


def test_one_cycle_contains_every_configuration() -> None:
    enumeration = Enumeration()
    seen = {enumeration.scenario(number).config for number in range(0, enumeration.cycle, 300)}
    assert seen == set(CONFIG_CYCLE)


def test_a_healed_network_that_cannot_finalize_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With no rounds allowed for recovery, the liveness check must fail."""
    monkeypatch.setattr(campaign, "HEALED_ROUNDS_EXTRA", -10)
    assert "liveness" in play(range(1), heal_every=1).violations[0]
