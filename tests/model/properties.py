"""What must hold in every state of the model, and what must be reachable."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from tests.model.explorer import Exploration, Profile, Run, explore, profiles, trace, voters
from tests.model.rules import Block, Committee, Kind, Rules, Vote, is_conflicting

SAFETY = ("agreement", "L1", "L2", "L3", "I5", "I3")
"""One block per height; one value per view; no NULLIFY with FINALIZE; descent; FINALIZE has its
NOTARIZE; no honest validator signs a conflicting pair."""


class Result(NamedTuple):
    """Outcome of one exploration."""

    states: int
    broken: dict[str, str]
    """Property to the trace of the first state that breaks it."""
    reached: Counter[str]


def lineage(block: Block) -> Iterator[Block]:
    """Yield a block and its ancestors."""
    each: Block | None = block
    while each is not None:
        yield each
        each = each.parent


def agrees(run: Run) -> bool:
    """Tell whether all final blocks of all epochs, bases included, are one chain."""
    tips = [v.block for epoch in run for outcome in epoch.history for v in outcome.finalized]
    tips += [epoch.base for epoch in run]
    by_height: dict[int, Block] = {}
    return all(
        by_height.setdefault(block.height, block) == block for tip in tips for block in lineage(tip)
    )


def broken_by_last_view(run: Run) -> Iterator[str]:
    """Yield the lemmas that the last view of a run breaks."""
    history = run[-1].history
    if not history:
        return
    last = history[-1]
    if len(last.certified) > 1:
        yield "L1"
    if last.is_nullified and last.finalized:
        yield "L2"
    if not last.finalized <= last.notarized:
        yield "I5"
    earlier = [value.block for outcome in history[:-1] for value in outcome.finalized]
    if any(block not in lineage(v.block) for block in earlier for v in last.notarized):
        yield "L3"


def note_reached(run: Run, reached: Counter[str]) -> None:
    """Count what happened: a model in which nothing happens proves nothing."""
    epoch = run[-1]
    view = len(epoch.history)
    if not view:
        return
    last, place = epoch.history[-1], f"epoch {len(run) - 1} view {view}"
    for kind, happened in (
        ("NOTARIZE", last.notarized),
        ("NULLIFY", last.is_nullified),
        ("FINALIZE", last.finalized),
        ("boundary final", any(value.block.is_boundary for value in last.finalized)),
    ):
        if happened:
            reached[f"{place}: {kind}"] += 1


def check(
    rules: Rules,
    committees: tuple[Committee, ...],
    views: int,
    properties: tuple[str, ...] = SAFETY,
    *,
    stop: bool = False,
) -> Result:
    """Explore to closure, or until one of the properties is broken if ``stop``."""
    broken: dict[str, str] = {}
    reached: Counter[str] = Counter()
    done: Exploration | None = None
    for done, run in explore(rules, committees, views):
        note_reached(run, reached)
        found = [] if agrees(run) else ["agreement"]
        found += broken_by_last_view(run)
        for name in found:
            if name in properties and name not in broken:
                broken[name] = trace(done, run)
        if "I3" in properties and "I3" not in broken and done.accused is not None:
            broken["I3"] = trace(done, done.accused)
        if broken and stop:
            break
    return Result(0 if done is None else len(done.runs), broken, reached)


# --- accountability -------------------------------------------------------------------------------


class Culprits(NamedTuple):
    """Who signed both of two contradicting certificates, over all such pairs."""

    fewest: int
    accused: int
    """Honest members among them, at most."""


def culprits(rules: Rules, committee: Committee) -> Culprits | None:
    """Return how many are proven guilty by contradicting certificates of one view.

    Two certificates of one view contradict each other if they are of two values, or a nullification
    and a finalization. Every conflict of finalizations leads to such a view (that it
    does is checked by :func:`unexplained`). None if no view can have any.
    """
    overlaps: set[int] = set()
    accused = 0
    traitors = committee.government_traitors, committee.commercial_traitors

    def quorums(profile: Profile, vote: Vote) -> list[tuple[int, ...]]:
        """Return how many of each chamber a certificate of this vote may have as signers."""
        counts = (range(voters(profile, *vote)[c] + traitors[c] + 1) for c in (0, 1))
        return [each for each in product(*counts) if committee.is_quorum(rules, vote[0], *each)]

    for profile, outcome in profiles(rules, committee, 2):
        made = [(Kind.NOTARIZE, i) for i in sorted(outcome.notarized)]
        made += [(Kind.FINALIZE, i) for i in sorted(outcome.finalized)]
        made += [(Kind.NULLIFY, 0)] if outcome.is_nullified else []
        for a, b in product(made, made):
            if not is_conflicting(frozenset((a, b))):
                continue
            accused = max(accused, sum(a in r and b in r for chamber in profile for r in chamber))
            # Two quorums out of so many signers of a chamber share what does not fit side by side.
            either = [sum(a in r or b in r for r in profile[c]) + traitors[c] for c in (0, 1)]
            for one, other in product(quorums(profile, a), quorums(profile, b)):
                overlaps.add(sum(max(0, one[c] + other[c] - either[c]) for c in (0, 1)))
    return Culprits(min(overlaps), accused) if overlaps else None


def unexplained(rules: Rules, committees: tuple[Committee, ...], views: int) -> tuple[int, int]:
    """Return how many runs have conflicting finalizations, and in how many no view shows why."""
    conflicts = missing = 0
    for _, run in explore(rules, committees, views):
        if agrees(run):
            continue
        conflicts += 1
        missing += not any(
            len(outcome.certified) > 1 or (outcome.is_nullified and outcome.finalized)
            for epoch in run
            for outcome in epoch.history
        )
    return conflicts, missing
