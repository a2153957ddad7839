"""The list of explorations, and the result that is expected of each."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.consensus.model.interleavings import explore_views, explore_votes
from tests.consensus.model.liveness import check_liveness
from tests.consensus.model.properties import check, count_forks, culprits
from tests.consensus.model.rules import RULES, Committee, Kind, Rules

VIEWS = 3
"""The number of views that are explored in each epoch."""

ONE_TRAITOR = (
    Committee(2, 2, 1, 0),
    Committee(2, 2, 0, 1),
    Committee(3, 1, 1, 0),
    Committee(3, 1, 0, 1),
    Committee(3, 2, 1, 0),
    Committee(3, 2, 0, 1),
)
"""Small committees with one traitor, in either chamber."""

WHOLE_CHAMBER = (
    Committee(3, 1, 3, 0),
    Committee(1, 3, 0, 3),
    Committee(3, 3, 3, 0),
    Committee(4, 3, 4, 0),
)
"""Committees in which one whole chamber is Byzantine and the other is honest and of odd size."""

TOO_MANY_TRAITORS = (
    Committee(2, 2, 2, 0),
    Committee(2, 2, 1, 1),
    Committee(3, 1, 1, 1),
    Committee(3, 2, 2, 1),
    Committee(3, 2, 3, 0),
    Committee(3, 3, 3, 1),
)
"""Committees with more traitors than the protocol tolerates. Either a whole chamber is Byzantine
and the honest chamber has an even size, or two quorums can overlap in traitors alone."""

CHANGES = tuple((old, new) for old in ONE_TRAITOR for new in ONE_TRAITOR if old[:2] != new[:2])
"""Pairs of committees for one validator set change, with one traitor in each."""


@dataclass(frozen=True)
class Mutant:
    """The protocol with one rule removed. The model must find the resulting violation."""

    name: str
    rules: Rules
    breaks: str = "agreement"
    """The property that must be violated: a name in ``properties.SAFETY``, or "liveness"."""
    committees: tuple[Committee, ...] = ONE_TRAITOR[:1]


MUTANTS = (
    Mutant(
        "chamber rule for FINALIZE only",
        Rules(chambers_bind=frozenset({Kind.FINALIZE})),
        committees=WHOLE_CHAMBER[:1],
    ),
    Mutant(
        "chamber rule for NOTARIZE and FINALIZE only",
        Rules(chambers_bind=frozenset({Kind.NOTARIZE, Kind.FINALIZE})),
        committees=WHOLE_CHAMBER[:1],
    ),
    Mutant("no chambers", Rules(chambers_bind=frozenset()), committees=WHOLE_CHAMBER[:1]),
    Mutant(
        "exactly two thirds are a quorum",
        Rules(is_strictly_above_two_thirds=False),
        committees=(Committee(2, 1, 0, 1),),
    ),
    Mutant("FINALIZE after NULLIFY", Rules(nullified_bars_finalize=False)),
    Mutant("NULLIFY after FINALIZE", Rules(finalized_bars_nullify=False)),
    Mutant(
        "several NOTARIZE in a view",
        Rules(one_notarize_per_view=False, notarize_and_finalize_agree=False),
        breaks="L1",
    ),
    Mutant(
        "FINALIZE of another value than NOTARIZE",
        Rules(notarize_and_finalize_agree=False),
        breaks="I3",
    ),
    Mutant(
        "FINALIZE without a notarization",
        Rules(finalize_needs_notarization=False),
        breaks="I5",
    ),
    Mutant("no NULLIFY after NOTARIZE", Rules(notarize_permits_nullify=False), breaks="liveness"),
    Mutant("A2 left out", Rules(a2_parent_is_certified=False)),
    Mutant("A3 left out", Rules(a3_every_view_between_is_nullified=False)),
    Mutant(
        "a boundary block is extended, not proposed again",
        Rules(boundary_is_proposed_again=False),
        committees=(ONE_TRAITOR[0], Committee(3, 2, 0, 1)),
    ),
    Mutant(
        "an epoch opens at the notarization of its boundary block",
        Rules(epoch_opens_at_finalize=False),
        committees=(ONE_TRAITOR[0], Committee(3, 2, 0, 1)),
    ),
)


class Finding(NamedTuple):
    """The result of one exploration."""

    name: str
    states: int
    problem: str | None
    """A description of the unexpected result, or None if the result is as expected."""
    trace: str = ""
    """The counterexample, if one was found."""


def run_safety_check(committees: tuple[Committee, ...], views: int) -> Finding:
    """Check that all safety properties hold and that every kind of certificate is reachable."""
    name = "safe: " + " then ".join(map(str, committees)) + f", {views} views"
    result = check(RULES, committees, views)
    if result.broken:
        broken, trace = next(iter(result.broken.items()))
        return Finding(name, result.states, f"{broken} is broken", trace)
    expected = [
        f"epoch {epoch} view {view}: {label}"
        for epoch in range(len(committees))
        for view in range(1, views + 1)
        for label in ("NOTARIZE", "NULLIFY", "FINALIZE", "boundary final")
    ]
    missing = [label for label in expected if not result.reached[label]]
    return Finding(name, result.states, f"never reached: {missing}" if missing else None)


def run_liveness_check(committee: Committee, views: int) -> Finding:
    """Check that the protocol is live exactly if the honest validators form a quorum."""
    result = check_liveness(RULES, committee, views)
    is_expected = committee.is_quorum(RULES, Kind.NULLIFY, *committee.honest)
    problem = None
    if is_expected != (result.deadlock is None):
        problem = (
            result.deadlock
            or "the protocol is live although the honest validators are not a quorum"
        )
    word = "live" if is_expected else "halts without the traitor"
    return Finding(f"{word}: {committee}, {views} views", result.states, problem)


def run_accountability_check(committee: Committee, views: int) -> Finding:
    """Check that forks occur, and that each exposes enough traitors and no honest validator."""
    name = f"accountable: {committee}, {views} views"
    found = culprits(RULES, committee)
    conflicts, missing = count_forks(RULES, (committee,), views)
    problem = None
    if found is None or not conflicts:
        problem = "expected forks, but found none"
    elif missing:
        problem = f"{missing} of {conflicts} forks have no contradictory certificates of one view"
    elif found.fewest < committee.least_overlap or found.honest:
        problem = f"{found}, expected {committee.least_overlap} culprits and no honest one"
    return Finding(name, conflicts, problem)


def run_mutant(mutant: Mutant, views: int) -> Finding:
    """Check that removing the mutant's rule violates the expected property."""
    name = f"mutant: {mutant.name}, {mutant.committees[0]}"
    if mutant.breaks == "liveness":
        liveness = check_liveness(mutant.rules, mutant.committees[0], views)
        trace = liveness.deadlock
        states = liveness.states
    else:
        result = check(mutant.rules, mutant.committees, views, (mutant.breaks,), stop=True)
        trace = result.broken.get(mutant.breaks)
        states = result.states
    if trace is None:
        return Finding(name, states, f"{mutant.breaks} is not broken")
    return Finding(f"{name}: {mutant.breaks} broken", states, None, trace)


def run_cross_check(
    mutant: Mutant | None, committee: Committee, views: int, variants: int, *, boundaries: bool
) -> Finding:
    """Check that exploring individual votes gives the same histories as exploring whole views."""
    rules = RULES if mutant is None else mutant.rules
    by_votes = explore_votes(rules, committee, views, variants, boundaries=boundaries)
    by_views = explore_views(rules, committee, views, variants, boundaries=boundaries)
    problem = None
    if by_votes.histories != by_views:
        problem = f"{len(by_votes.histories)} histories, expected {len(by_views)}"
    label = "" if mutant is None else f" ({mutant.name})"
    return Finding(
        f"every order of votes: {committee}, {views} views, {variants} variants{label}",
        by_votes.states,
        problem,
    )


def jobs(*, full: bool) -> Iterator[Finding]:
    """Run all explorations if ``full`` is set, or else a subset that takes a few seconds."""
    for committee in (*ONE_TRAITOR, *WHOLE_CHAMBER):
        yield run_safety_check((committee,), VIEWS)
    for pair in CHANGES if full else CHANGES[5:7]:
        yield run_safety_check(pair, VIEWS if full else 2)
    if full:
        for committee in ONE_TRAITOR:
            yield run_safety_check((committee,), VIEWS + 1)
        yield run_safety_check((ONE_TRAITOR[0], ONE_TRAITOR[4], ONE_TRAITOR[2]), 2)
    for committee in ONE_TRAITOR:
        yield run_liveness_check(committee, VIEWS if full else 2)
    for committee in TOO_MANY_TRAITORS:
        yield run_accountability_check(committee, VIEWS if full else 2)
    for mutant in MUTANTS:
        yield run_mutant(mutant, VIEWS)
    small = ONE_TRAITOR[0]
    without_guard = next(m for m in MUTANTS if m.name == "FINALIZE after NULLIFY")
    without_a3 = next(m for m in MUTANTS if m.name == "A3 left out")
    yield run_cross_check(None, small, 1, 2, boundaries=True)
    yield run_cross_check(without_guard, small, 1, 2, boundaries=True)
    yield run_cross_check(None, ONE_TRAITOR[2], 2, 1, boundaries=False)
    if full:
        yield run_cross_check(None, ONE_TRAITOR[5], 2, 1, boundaries=False)
        yield run_cross_check(without_guard, small, 2, 1, boundaries=False)
        yield run_cross_check(without_a3, small, 2, 1, boundaries=False)
        yield run_cross_check(None, small, 2, 1, boundaries=True)
