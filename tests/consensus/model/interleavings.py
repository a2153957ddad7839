"""A slow search over individual votes in every order, which cross-checks ``explorer``.

The explorer handles a whole view in one step and limits the number of values per view. This search
does neither: a state is the set of all votes cast so far. For small parameters, both searches must
reach the same outcomes.
"""

from collections.abc import Iterator
from functools import cache
from itertools import product
from typing import NamedTuple

from tests.consensus.model.explorer import explore
from tests.consensus.model.rules import (
    GENESIS,
    Committee,
    History,
    Kind,
    Outcome,
    Rules,
    Value,
    acceptable,
    permits,
)

CastVote = tuple[Kind, Value | None]
Ballot = tuple[frozenset[CastVote], ...]
"""The votes of one validator, by view."""
State = tuple[tuple[Ballot, ...], tuple[Ballot, ...]]
"""The ballots of each chamber's honest validators. They are sorted, because the validators of one
chamber are interchangeable."""


class Reachable(NamedTuple):
    """The number of states that individual votes can reach, and the histories of those states."""

    states: int
    histories: frozenset[History]


def _outcome(rules: Rules, committee: Committee, state: State, view: int) -> Outcome:
    counts: dict[CastVote, list[int]] = {}
    for chamber, ballots in enumerate(state):
        for ballot in ballots:
            for vote in ballot[view - 1]:
                counts.setdefault(vote, [0, 0])[chamber] += 1

    def values(kind: Kind) -> frozenset[Value]:
        return frozenset(
            value
            for (each, value), (government, commercial) in counts.items()
            if each is kind
            and value is not None
            and committee.certifies(rules, kind, (government, commercial))
        )

    nullify = counts.get((Kind.NULLIFY, None), [0, 0])
    return Outcome(
        values(Kind.NOTARIZE),
        values(Kind.FINALIZE),
        committee.certifies(rules, Kind.NULLIFY, (nullify[0], nullify[1])),
    )


def history(rules: Rules, committee: Committee, state: State, views: int) -> History:
    """Return the outcomes of all views up to the first without a certificate."""
    found: list[Outcome] = []
    for view in range(1, views + 1):
        found.append(_outcome(rules, committee, state, view))
        if found[-1].is_open:
            break
    return tuple(found)


@cache
def _permitted(rules: Rules, record: frozenset[CastVote], kind: Kind, value: Value | None) -> bool:
    """Call ``permits``, translating the values to the indices that it expects."""
    indices = {value: 0}
    for _, each in record:
        indices.setdefault(each, len(indices))
    numbered = frozenset((k, 0 if k is Kind.NULLIFY else indices[v]) for k, v in record)
    return permits(rules, numbered, (kind, 0))


def _successors(
    rules: Rules, state: State, reached: History, variants: int, *, boundaries: bool
) -> Iterator[State]:
    for view in range(1, len(reached) + 1):
        values = [
            value
            for value in acceptable(rules, 0, GENESIS, reached[: view - 1], variants)
            if boundaries or not value.block.is_boundary
        ]
        notarized = reached[view - 1].notarized
        final = notarized if rules.finalize_needs_notarization else values
        votes: list[CastVote] = [(Kind.NULLIFY, None)]
        votes += [(Kind.NOTARIZE, value) for value in values]
        votes += [(Kind.FINALIZE, value) for value in final]
        for chamber in (0, 1):
            for index, ballot in enumerate(state[chamber]):
                if index and ballot == state[chamber][index - 1]:
                    continue  # The previous validator has the same ballot.
                record = ballot[view - 1]
                for vote in votes:
                    if vote not in record and _permitted(rules, record, *vote):
                        grown = (*ballot[: view - 1], record | {vote}, *ballot[view:])
                        yield _replace(state, chamber, index, grown)


@cache
def _key(ballot: Ballot) -> str:
    return str([sorted(map(str, record)) for record in ballot])


def _replace(state: State, chamber: int, index: int, ballot: Ballot) -> State:
    ballots = list(state[chamber])
    ballots[index] = ballot
    ballots.sort(key=_key)
    changed = tuple(ballots)
    return (changed, state[1]) if chamber == 0 else (state[0], changed)


def explore_votes(
    rules: Rules, committee: Committee, views: int, variants: int, *, boundaries: bool
) -> Reachable:
    """Explore every order of individual votes."""
    empty_ballot: Ballot = (frozenset(),) * views
    start: State = ((empty_ballot,) * committee.honest[0], (empty_ballot,) * committee.honest[1])
    seen = {start}
    frontier = [start]
    histories: set[History] = set()
    while frontier:
        state = frontier.pop()
        reached = history(rules, committee, state, views)
        histories.add(reached)
        for successor in _successors(rules, state, reached, variants, boundaries=boundaries):
            if successor not in seen:
                seen.add(successor)
                frontier.append(successor)
    return Reachable(len(seen), frozenset(histories))


def explore_views(
    rules: Rules, committee: Committee, views: int, variants: int, *, boundaries: bool
) -> frozenset[History]:
    """Return the explorer's complete histories, for comparison with :func:`explore_votes`.

    The explorer omits histories that differ only by swapped variants. They are added back here.
    """
    found = set()
    for _, run in explore(rules, (committee,), views):
        reached = run[-1].history
        complete = len(reached) == views or (reached and reached[-1].is_open)
        blocks = [value.block for outcome in reached for value in outcome.certified]
        is_wanted = all(b.variant < variants and (boundaries or not b.is_boundary) for b in blocks)
        if complete and is_wanted:
            found.add(reached)
    if variants == 1:
        return frozenset(found)
    if views > 1:
        raise ValueError("swapped variants can be restored for only one view")
    swaps = list(product((0, 1), repeat=2))
    return frozenset((_swap_variants(history[0], swap),) for history in found for swap in swaps)


def _swap_variants(outcome: Outcome, swap: tuple[int, ...]) -> Outcome:
    """Swap the variants of ordinary blocks if ``swap[0]``, of boundary blocks if ``swap[1]``."""

    def rename(values: frozenset[Value]) -> frozenset[Value]:
        return frozenset(
            Value(view, block._replace(variant=block.variant ^ swap[block.is_boundary]))
            for view, block in values
        )

    return Outcome(rename(outcome.notarized), rename(outcome.finalized), outcome.is_nullified)
