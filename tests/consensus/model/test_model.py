"""Tests the model checker's traces and quorum rule. ``test_searches.py`` runs its fast subset."""

import pytest

from ledger.validators import Chamber, ValidatorSet
from tests.consensus.model.campaign import MUTANTS
from tests.consensus.model.properties import check
from tests.consensus.model.rules import RULES, Committee, Kind
from tests.support.engine import validators


def test_an_expected_counterexample_is_a_readable_trace() -> None:
    mutant = next(mutant for mutant in MUTANTS if mutant.name == "A3 left out")
    trace = check(mutant.rules, mutant.committees, 3, ("agreement",)).broken["agreement"]
    assert trace.startswith("epoch 0: (2,2) with 1+0 traitors, base genesis\n  view 1\n")
    assert "certificates: NOTARIZE b0.1a, FINALIZE b0.1a" in trace


def test_a_byzantine_chamber_can_fork_if_the_honest_chamber_has_an_even_size() -> None:
    """Each half of the honest chamber can form a quorum with the Byzantine chamber."""
    broken = check(RULES, (Committee(2, 2, 2, 0),), 1).broken
    assert "FINALIZE b0.1a, FINALIZE b0.1b" in broken["agreement"]


@pytest.mark.parametrize(("government", "commercial"), [(2, 2), (3, 1), (3, 2), (4, 3), (2, 1)])
def test_the_model_counts_quorums_as_the_node_does(government: int, commercial: int) -> None:
    members: ValidatorSet = validators(government, commercial)
    committee = Committee(government, commercial)
    for mask in range(1 << members.size):
        chosen = [members[i].chamber for i in range(members.size) if mask >> i & 1]
        government_voters = chosen.count(Chamber.GOVERNMENT)
        for kind in Kind:
            expected = committee.is_quorum(
                RULES, kind, government_voters, len(chosen) - government_voters
            )
            assert members.has_quorum(mask) == expected
