"""A bounded liveness check: from every state, the honest validators can finalize a block.

A state consists of the certificates that any honest validator knows. If a certificate needed the
traitors' votes, it may or may not be known. The check assumes that the traitors now fall silent and
that all honest messages are delivered. The honest validators are then all in the same view, which
is the first view without a known certificate.
"""

from collections.abc import Iterator
from functools import cache
from itertools import chain, combinations
from typing import NamedTuple

from tests.consensus.model.explorer import (
    Epoch,
    IndexedOutcome,
    Profile,
    candidate_sets,
    certificates,
    next_epoch_bases,
    profiles,
)
from tests.consensus.model.rules import (
    GENESIS,
    Committee,
    History,
    Kind,
    Outcome,
    Record,
    Rules,
    acceptable,
    permits,
)


class Liveness(NamedTuple):
    """The result of a liveness check."""

    states: int
    deadlock: str | None
    """A description of a state from which no block can be finalized, or None if there is none."""


def _subsets(most: frozenset[int], least: frozenset[int]) -> Iterator[frozenset[int]]:
    rest = sorted(most - least)
    every = chain.from_iterable(combinations(rest, size) for size in range(len(rest) + 1))
    yield from (least | set(more) for more in every)


@cache
def known_outcomes(
    rules: Rules, committee: Committee, values: int
) -> frozenset[tuple[IndexedOutcome, Profile]]:
    """Return each possible set of known certificates in a view, with the honest votes.

    A certificate is certainly known if the honest votes alone form it, or if it justified an honest
    FINALIZE vote. Any other certificate may or may not be known. The votes matter only if no
    certificate is known, and are omitted otherwise.
    """
    found = set()
    for profile, most in profiles(rules, committee, values):
        least = certificates(rules, committee, profile, values, with_traitors=False)
        votes = {vote for chamber in profile for record in chamber for vote in record}
        finalize_targets = frozenset(choice for kind, choice in votes if kind is Kind.FINALIZE)
        for notarized in _subsets(most.notarized, least.notarized | finalize_targets):
            for finalized in _subsets(most.finalized, least.finalized):
                for nullified in {least.is_nullified, most.is_nullified}:
                    outcome = IndexedOutcome(notarized, finalized, nullified)
                    is_open = not (notarized or finalized or nullified)
                    found.add((outcome, profile if is_open else ((), ())))
    return frozenset(found)


def check_liveness(rules: Rules, committee: Committee, views: int) -> Liveness:
    """Check that the honest validators can make progress from every state within ``views``."""
    frontier: list[History] = [()]
    states = 0
    while frontier:
        history = frontier.pop()
        if next_epoch_bases(rules, Epoch(GENESIS, history)):
            continue  # The epoch has ended, and the next one behaves like epoch 0.
        view = len(history) + 1
        nullified = (*history, Outcome(is_nullified=True))
        if not can_finalize(rules, committee, nullified):
            return Liveness(states + 1, f"no block can become final in view {view + 1}: {history}")
        successors: dict[History, None] = {}
        for chosen in candidate_sets(acceptable(rules, 0, GENESIS, history)):
            for indexed, profile in known_outcomes(rules, committee, len(chosen)):
                if not (indexed.notarized or indexed.finalized or indexed.is_nullified):
                    states += 1
                    if not can_nullify(rules, committee, profile):
                        return Liveness(states, _describe_deadlock(view, history, profile))
                elif view < views:
                    successors[(*history, indexed.resolve(chosen))] = None
        frontier += successors
    return Liveness(states, None)


def _describe_deadlock(view: int, history: History, profile: Profile) -> str:
    votes = [
        f"{letter}{number} {'+'.join(sorted(kind.value for kind, _ in record)) or 'nothing'}"
        for letter, chamber in zip("gc", profile, strict=True)
        for number, record in enumerate(chamber, 1)
    ]
    return (
        f"view {view} cannot be ended by the honest validators: {', '.join(votes)}; "
        f"{len(history)} views before it are decided"
    )


Votes = tuple[tuple[Record, ...], ...]


def _cast(rules: Rules, votes: Votes, kind: Kind) -> Votes:
    """Add a vote for the first candidate value to every honest record whose guard permits it."""
    vote = (kind, 0)
    return tuple(
        tuple(record | {vote} if permits(rules, record, vote) else record for record in chamber)
        for chamber in votes
    )


def _is_certified(rules: Rules, committee: Committee, votes: Votes, kind: Kind) -> bool:
    government, commercial = (sum((kind, 0) in record for record in chamber) for chamber in votes)
    return committee.certifies(rules, kind, (government, commercial), with_traitors=False)


@cache
def can_nullify(rules: Rules, committee: Committee, profile: Profile) -> bool:
    """Return whether the honest validators can still nullify a view after casting these votes."""
    return _is_certified(rules, committee, _cast(rules, profile, Kind.NULLIFY), Kind.NULLIFY)


def can_finalize(rules: Rules, committee: Committee, history: History) -> bool:
    """Return whether an honest leader's block becomes final in the view after this history.

    The leader follows PR1 and the voters follow A1-A3. No validator has voted in that view yet.
    """
    final_view = max((v for v, o in enumerate(history, 1) if o.finalized), default=0)
    best = max((v for v, o in enumerate(history, 1) if o.certified), default=0)
    proposable = [v for v in acceptable(rules, 0, GENESIS, history) if v.parent_view == best]
    if best < final_view or not proposable:
        return False
    fresh = tuple((Record(),) * count for count in committee.honest)
    notarized = _cast(rules, fresh, Kind.NOTARIZE)
    return _is_certified(rules, committee, notarized, Kind.NOTARIZE) and _is_certified(
        rules, committee, _cast(rules, notarized, Kind.FINALIZE), Kind.FINALIZE
    )
