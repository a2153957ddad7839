"""A breadth-first search over the outcomes of views, in which one step is a whole view.

Votes are never withdrawn. Whether a vote is permitted depends only on the voter's earlier votes in
that view, the notarization of that view and the certificates of lower views. The votes of any run
can therefore be reordered by view, and a view affects later views only through its certificates.
``interleavings`` checks this argument by exploring individual votes in every order.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import combinations, combinations_with_replacement, product
from typing import Final, NamedTuple

from tests.consensus.model.rules import (
    GENESIS,
    Block,
    Committee,
    History,
    Kind,
    Outcome,
    Record,
    Rules,
    Value,
    acceptable,
    in_order,
    is_conflicting,
    records,
)

CANDIDATES_MAX: Final = 2
"""Maximum number of values that receive votes in one view. The package docstring explains why two
are enough."""

Profile = tuple[tuple[Record, ...], tuple[Record, ...]]
"""The votes of the honest validators in one view: for each chamber, one record per validator."""


class IndexedOutcome(NamedTuple):
    """An :class:`Outcome` that refers to values by their index among the view's candidates."""

    notarized: frozenset[int]
    finalized: frozenset[int]
    is_nullified: bool

    def resolve(self, values: tuple[Value, ...]) -> Outcome:
        """Return the outcome with each index replaced by its value."""
        return Outcome(
            frozenset(values[i] for i in self.notarized),
            frozenset(values[i] for i in self.finalized),
            self.is_nullified,
        )


class Epoch(NamedTuple):
    """One epoch of a run."""

    base: Block
    history: History


Run = tuple[Epoch, ...]


def voters(profile: Profile, kind: Kind, choice: int) -> tuple[int, int]:
    """Return how many honest members of each chamber cast a vote."""
    government, commercial = (
        sum((kind, choice) in record for record in chamber) for chamber in profile
    )
    return government, commercial


def certificates(
    rules: Rules,
    committee: Committee,
    profile: Profile,
    candidate_count: int,
    *,
    with_traitors: bool,
) -> IndexedOutcome:
    """Return the certificates that can be formed from these votes."""

    def certified(kind: Kind, choice: int) -> bool:
        cast = voters(profile, kind, choice)
        return committee.certifies(rules, kind, cast, with_traitors=with_traitors)

    return IndexedOutcome(
        frozenset(i for i in range(candidate_count) if certified(Kind.NOTARIZE, i)),
        frozenset(i for i in range(candidate_count) if certified(Kind.FINALIZE, i)),
        certified(Kind.NULLIFY, 0),
    )


def profiles(
    rules: Rules, committee: Committee, candidate_count: int
) -> Iterator[tuple[Profile, IndexedOutcome]]:
    """Yield every possible combination of honest votes in a view, with its certificates."""
    options = records(rules, candidate_count)
    government, commercial = (
        combinations_with_replacement(options, count) for count in committee.honest
    )
    for profile in product(government, commercial):
        outcome = certificates(rules, committee, profile, candidate_count, with_traitors=True)
        finalize = {c for chamber in profile for r in chamber for k, c in r if k is Kind.FINALIZE}
        if finalize <= outcome.notarized or not rules.finalize_needs_notarization:
            yield profile, outcome


@cache
def outcomes(
    rules: Rules, committee: Committee, candidate_count: int
) -> dict[IndexedOutcome, Profile]:
    """Map each possible outcome of a view to votes that cause it, preferring conflicting votes."""
    found: dict[IndexedOutcome, Profile] = {}
    for profile, outcome in profiles(rules, committee, candidate_count):
        if outcome not in found or has_honest_conflict(profile) > has_honest_conflict(
            found[outcome]
        ):
            found[outcome] = profile
    return found


def has_honest_conflict(profile: Profile) -> bool:
    """Return whether an honest validator has signed two conflicting votes."""
    return any(is_conflicting(record) for chamber in profile for record in chamber)


def candidate_sets(values: list[Value]) -> Iterator[tuple[Value, ...]]:
    """Yield each set of values that may receive votes, omitting those that only swap variants."""
    yield ()
    for count in range(1, CANDIDATES_MAX + 1):
        for chosen in combinations(values, count):
            if all(
                v.block.variant == 0
                or Value(v.parent_view, v.block._replace(variant=0)) in chosen
                or Value(v.parent_view, v.block._replace(variant=0)) not in values
                for v in chosen
            ):
                yield chosen


@dataclass
class Exploration:
    """The parameters of a search, and the states that it has reached so far."""

    rules: Rules
    committees: tuple[Committee, ...]
    """The committee of each epoch."""
    views: int
    """The maximum number of views in each epoch."""
    runs: dict[Run, tuple[Run, tuple[Value, ...], Profile] | None] = field(default_factory=dict)
    """Each reached run, with the previous run, candidates and votes that first led to it."""
    honest_conflict: Run | None = None
    """A run in which an honest validator signed two conflicting votes, if one was found."""


def explore(
    rules: Rules, committees: tuple[Committee, ...], views: int
) -> Iterator[tuple[Exploration, Run]]:
    """Yield every reachable run exactly once, together with the state of the search."""
    search = Exploration(rules, committees, views)
    start: Run = (Epoch(GENESIS, ()),)
    search.runs[start] = None
    frontier = [start]
    while frontier:
        next_frontier: list[Run] = []
        for run in frontier:
            yield search, run
            for successor, cause in _successors(search, run):
                if search.honest_conflict is None and has_honest_conflict(cause[2]):
                    search.honest_conflict = successor
                    search.runs.pop(successor, None)  # The trace must show these votes.
                if successor not in search.runs:
                    search.runs[successor] = cause
                    next_frontier.append(successor)
        frontier = next_frontier


def _successors(
    search: Exploration, run: Run
) -> Iterator[tuple[Run, tuple[Run, tuple[Value, ...], Profile]]]:
    rules = search.rules
    number = len(run) - 1
    epoch = run[-1]
    committee = search.committees[number]
    is_stuck = bool(epoch.history) and epoch.history[-1].is_open
    if len(epoch.history) < search.views and not is_stuck:
        for chosen in candidate_sets(acceptable(rules, number, epoch.base, epoch.history)):
            for indexed, profile in outcomes(rules, committee, len(chosen)).items():
                outcome = indexed.resolve(chosen)
                if _is_symmetric_duplicate(outcome, chosen):
                    continue
                successor = (*run[:-1], Epoch(epoch.base, (*epoch.history, outcome)))
                yield successor, (run, chosen, profile)
    elif number + 1 < len(search.committees):
        for base in sorted(
            next_epoch_bases(rules, epoch), key=lambda block: (block.height, str(block))
        ):
            yield (*run, Epoch(base, ())), (run, (), ((), ()))


def _is_symmetric_duplicate(outcome: Outcome, chosen: tuple[Value, ...]) -> bool:
    """Return whether swapping two variants gives an equivalent outcome that is also explored."""
    return any(
        value.block.variant == 1
        and (first := Value(value.parent_view, value.block._replace(variant=0))) in chosen
        and first not in outcome.certified
        for value in outcome.certified
    )


def next_epoch_bases(rules: Rules, epoch: Epoch) -> frozenset[Block]:
    """Return the boundary blocks on which the next epoch may be opened."""
    return frozenset(
        value.block
        for outcome in epoch.history
        for value in (outcome.finalized if rules.epoch_opens_at_finalize else outcome.certified)
        if value.block.is_boundary
    )


def trace(search: Exploration, run: Run) -> str:
    """Return a readable, view-by-view description of a run."""
    cause = search.runs[run]
    number = len(run) - 1
    epoch = run[-1]
    opening = f"epoch {number}: {search.committees[number]}, base {epoch.base}"
    if cause is None:
        return opening
    before, values, profile = cause
    if len(before) < len(run):
        return f"{trace(search, before)}\n{opening}"

    def name(kind: Kind, choice: int) -> str:
        return kind.value if kind is Kind.NULLIFY else f"{kind.value} {values[choice].block}"

    outcome = epoch.history[-1]
    lines = [trace(search, before), f"  view {len(epoch.history)}"]
    lines += [
        f"    proposed: {value.block} on {value.block.parent}, parent view {value.parent_view}"
        for value in values
    ]
    for letter, chamber in zip("gc", profile, strict=True):
        for number, record in enumerate(chamber, 1):
            votes = ", ".join(sorted(name(kind, choice) for kind, choice in record))
            lines.append(f"    honest {letter}{number}: {votes or 'nothing'}")
    made = [f"NOTARIZE {v.block}" for v in in_order(outcome.notarized)]
    made += [f"FINALIZE {v.block}" for v in in_order(outcome.finalized)]
    made += ["NULLIFY"] if outcome.is_nullified else []
    lines.append(f"    certificates: {', '.join(made) or 'none'}")
    return "\n".join(lines)
