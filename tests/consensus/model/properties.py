"""The safety properties of every state, the outcomes that must be reachable, and accountability."""

from collections import Counter
from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from tests.consensus.model.explorer import (
    Exploration,
    Profile,
    Run,
    explore,
    profiles,
    trace,
    voters,
)
from tests.consensus.model.rules import Block, Committee, Kind, Rules, Vote, is_conflicting

SAFETY = ("agreement", "L1", "L2", "L3", "I5", "I3")
"""The safety properties. L1-L3 are the lemmas of protocol section 8.14.

* agreement: At most one block is finalized at each height.
* L1: At most one value is certified in a view.
* L2: No view is both nullified and finalized.
* L3: A block that is notarized after a finalization descends from the finalized block.
* I5: A finalized value is also notarized.
* I3: No honest validator signs two conflicting votes.
"""


class Result(NamedTuple):
    """The result of one exploration."""

    states: int
    broken: dict[str, str]
    """For each violated property, the trace of the first run that violates it."""
    reached: Counter[str]


def lineage(block: Block) -> Iterator[Block]:
    """Yield a block and its ancestors."""
    each: Block | None = block
    while each is not None:
        yield each
        each = each.parent


def agrees(run: Run) -> bool:
    """Return whether the finalized blocks and base blocks of all epochs lie on one chain."""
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


def record_reached(run: Run, reached: Counter[str]) -> None:
    """Count the certificates of the last view, to show that safety does not hold vacuously."""
    epoch = run[-1]
    view = len(epoch.history)
    if not view:
        return
    last = epoch.history[-1]
    label = f"epoch {len(run) - 1} view {view}"
    for kind, happened in (
        ("NOTARIZE", last.notarized),
        ("NULLIFY", last.is_nullified),
        ("FINALIZE", last.finalized),
        ("boundary final", any(value.block.is_boundary for value in last.finalized)),
    ):
        if happened:
            reached[f"{label}: {kind}"] += 1


def check(
    rules: Rules,
    committees: tuple[Committee, ...],
    views: int,
    properties: tuple[str, ...] = SAFETY,
    *,
    stop: bool = False,
) -> Result:
    """Explore all runs and check the properties. With ``stop``, end at the first violation."""
    broken: dict[str, str] = {}
    reached: Counter[str] = Counter()
    search: Exploration | None = None
    for search, run in explore(rules, committees, views):
        record_reached(run, reached)
        found = [] if agrees(run) else ["agreement"]
        found += broken_by_last_view(run)
        for name in found:
            if name in properties and name not in broken:
                broken[name] = trace(search, run)
        if "I3" in properties and "I3" not in broken and search.honest_conflict is not None:
            broken["I3"] = trace(search, search.honest_conflict)
        if broken and stop:
            break
    return Result(0 if search is None else len(search.runs), broken, reached)


# --- Accountability -------------------------------------------------------------------------------


class Culprits(NamedTuple):
    """The number of validators that signed both of two contradictory certificates."""

    fewest: int
    """The minimum over all such pairs of certificates."""
    honest: int
    """The maximum number of honest validators among them, over all such pairs."""


def culprits(rules: Rules, committee: Committee) -> Culprits | None:
    """Count the validators that two contradictory certificates of one view prove faulty.

    Return None if the committee cannot produce contradictory certificates. :func:`count_forks`
    checks that every fork includes a view with such certificates.
    """
    overlaps: set[int] = set()
    honest = 0
    traitors = committee.government_traitors, committee.commercial_traitors

    def quorums(profile: Profile, vote: Vote) -> list[tuple[int, ...]]:
        """Return the possible numbers of signers per chamber for a certificate of this vote."""
        counts = (range(voters(profile, *vote)[c] + traitors[c] + 1) for c in (0, 1))
        return [each for each in product(*counts) if committee.is_quorum(rules, vote[0], *each)]

    for profile, outcome in profiles(rules, committee, 2):
        made = [(Kind.NOTARIZE, i) for i in sorted(outcome.notarized)]
        made += [(Kind.FINALIZE, i) for i in sorted(outcome.finalized)]
        made += [(Kind.NULLIFY, 0)] if outcome.is_nullified else []
        for a, b in product(made, made):
            if not is_conflicting(frozenset((a, b))):
                continue
            honest = max(honest, sum(a in r and b in r for chamber in profile for r in chamber))
            # If two quorums take x and y of a chamber's n signers, they share at least x + y - n.
            either = [sum(a in r or b in r for r in profile[c]) + traitors[c] for c in (0, 1)]
            for one, other in product(quorums(profile, a), quorums(profile, b)):
                overlaps.add(sum(max(0, one[c] + other[c] - either[c]) for c in (0, 1)))
    return Culprits(min(overlaps), honest) if overlaps else None


def count_forks(rules: Rules, committees: tuple[Committee, ...], views: int) -> tuple[int, int]:
    """Return the number of runs with a fork, and how many lack contradictory certificates."""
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
