"""A minimal statement of the voting rules in section 8 of ``docs/protocol.md``.

This module deliberately does not use ``consensus/``, because the model checks the protocol and not
its implementation. Each rule is a field of :class:`Rules`, so that it can be switched off.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from functools import cache
from typing import NamedTuple


class Kind(Enum):
    """The three kinds of vote."""

    NOTARIZE = "NOTARIZE"
    NULLIFY = "NULLIFY"
    FINALIZE = "FINALIZE"


class Block(NamedTuple):
    """A block. ``variant`` distinguishes blocks that are otherwise identical."""

    parent: Block | None
    """The parent block, or None for genesis."""
    epoch: int
    view: int
    """The view in which the block was first proposed."""
    variant: int
    is_boundary: bool

    @property
    def height(self) -> int:
        """The number of ancestors."""
        return 0 if self.parent is None else self.parent.height + 1

    def __str__(self) -> str:
        if self.parent is None:
            return "genesis"
        prefix = "B" if self.is_boundary else "b"
        return f"{prefix}{self.epoch}.{self.view}{'abcdefgh'[self.variant]}"


GENESIS = Block(None, 0, 0, 0, is_boundary=True)
"""The base block of epoch 0. The model treats every base block as a boundary block."""


class Value(NamedTuple):
    """The subject of a NOTARIZE or FINALIZE vote."""

    parent_view: int
    block: Block


class Outcome(NamedTuple):
    """The certificates that can be formed from the votes of one view."""

    notarized: frozenset[Value] = frozenset()
    finalized: frozenset[Value] = frozenset()
    is_nullified: bool = False

    @property
    def is_open(self) -> bool:
        """Whether the view has no certificate, so that no validator can enter the next view."""
        return not (self.notarized or self.finalized or self.is_nullified)

    @property
    def certified(self) -> frozenset[Value]:
        """The values on which a later block may be built (A2)."""
        return self.notarized | self.finalized


History = tuple[Outcome, ...]
"""The outcomes of the views 1, 2, ... of one epoch."""


@dataclass(frozen=True)
class Rules:
    """The rules of the protocol. Setting a field to False removes that rule."""

    is_strictly_above_two_thirds: bool = True
    chambers_bind: frozenset[Kind] = frozenset(Kind)
    """The kinds of certificate that need half of each chamber."""
    nullified_bars_finalize: bool = True
    finalized_bars_nullify: bool = True
    one_notarize_per_view: bool = True
    notarize_and_finalize_agree: bool = True
    notarize_permits_nullify: bool = True
    finalize_needs_notarization: bool = True
    a2_parent_is_certified: bool = True
    a3_every_view_between_is_nullified: bool = True
    boundary_is_proposed_again: bool = True
    """If False, a boundary block may have a child in its own epoch."""
    epoch_opens_at_finalize: bool = True
    """If False, the notarization of the boundary block is enough to open the next epoch."""


RULES = Rules()


def in_order(values: Iterable[Value]) -> list[Value]:
    """Return values in an order that does not depend on hashes."""
    return sorted(values, key=lambda v: (v.parent_view, str(v.block), str(v.block.parent)))


Vote = tuple[Kind, int]
"""A vote's kind, and the index of its value among the view's candidates (0 for NULLIFY)."""

Record = frozenset[Vote]
"""All votes of one validator in one view."""


class Committee(NamedTuple):
    """The size of each chamber, and the number of traitors in each."""

    government: int
    commercial: int
    government_traitors: int = 0
    commercial_traitors: int = 0

    @property
    def honest(self) -> tuple[int, int]:
        """The number of honest government and commercial validators."""
        return (
            self.government - self.government_traitors,
            self.commercial - self.commercial_traitors,
        )

    @property
    def size(self) -> int:
        """The number of validators."""
        return self.government + self.commercial

    @property
    def least_overlap(self) -> int:
        """The minimum number of validators that two quorums share, ignoring chambers: 2q - n."""
        return 2 * (2 * self.size // 3 + 1) - self.size

    def is_quorum(self, rules: Rules, kind: Kind, government: int, commercial: int) -> bool:
        """Return whether these numbers of voters from each chamber form a quorum."""
        total = government + commercial
        size = self.size
        has_two_thirds = 3 * total > 2 * size
        if not rules.is_strictly_above_two_thirds:
            has_two_thirds = 3 * total >= 2 * size
        has_half_of_each_chamber = (
            2 * government >= self.government and 2 * commercial >= self.commercial
        )
        return has_two_thirds and (has_half_of_each_chamber or kind not in rules.chambers_bind)

    def certifies(
        self, rules: Rules, kind: Kind, voters: tuple[int, int], *, with_traitors: bool = True
    ) -> bool:
        """Return whether these honest voters form a quorum, by default with all traitors."""
        government, commercial = voters
        if with_traitors:
            government += self.government_traitors
            commercial += self.commercial_traitors
        return self.is_quorum(rules, kind, government, commercial)

    def __str__(self) -> str:
        traitors = self.government_traitors, self.commercial_traitors
        return f"({self.government},{self.commercial}) with {traitors[0]}+{traitors[1]} traitors"


def permits(rules: Rules, record: Record, vote: Vote) -> bool:
    """Return whether the signing guard lets an honest validator add a vote to its record."""
    kind, choice = vote
    has_nullified = (Kind.NULLIFY, 0) in record
    finalized = {c for k, c in record if k is Kind.FINALIZE}
    notarized = {c for k, c in record if k is Kind.NOTARIZE}
    if kind is Kind.NULLIFY:
        if notarized and not rules.notarize_permits_nullify:
            return False
        return not (finalized and rules.finalized_bars_nullify)
    if has_nullified and (kind is Kind.NOTARIZE or rules.nullified_bars_finalize):
        return False
    same, other = (notarized, finalized) if kind is Kind.NOTARIZE else (finalized, notarized)
    if other - {choice} and rules.notarize_and_finalize_agree:
        return False
    return not (same - {choice} and (rules.one_notarize_per_view or kind is Kind.FINALIZE))


def is_conflicting(record: Record) -> bool:
    """Return whether a record contains two conflicting votes (EV1)."""
    values = {choice for kind, choice in record if kind is not Kind.NULLIFY}
    kinds = {kind for kind, _ in record}
    return len(values) > 1 or {Kind.NULLIFY, Kind.FINALIZE} <= kinds


@cache
def records(rules: Rules, values: int) -> tuple[Record, ...]:
    """Return every record that an honest validator can reach with this many candidate values."""
    votes = [(Kind.NULLIFY, 0)]
    votes += [(kind, v) for kind in (Kind.NOTARIZE, Kind.FINALIZE) for v in range(values)]
    found: dict[Record, None] = {frozenset(): None}
    frontier = list(found)
    while frontier:
        record = frontier.pop()
        for vote in votes:
            if vote not in record and permits(rules, record, vote):
                grown = record | {vote}
                if grown not in found:
                    found[grown] = None
                    frontier.append(grown)
    return tuple(found)


def parents(rules: Rules, epoch: int, base: Block, history: History) -> list[tuple[int, Block]]:
    """Return the view and block of each parent that A1-A3 allow in the next view."""
    found: list[tuple[int, Block]] = []
    for parent_view in range(len(history), 0, -1):
        outcome = history[parent_view - 1]
        found += [(parent_view, value.block) for value in in_order(outcome.certified)]
        if not rules.a2_parent_is_certified:
            uncertified = [Block(base, epoch, parent_view, variant, False) for variant in (0, 1)]
            found += [(parent_view, b) for b in uncertified if (parent_view, b) not in found]
        if not outcome.is_nullified and rules.a3_every_view_between_is_nullified:
            return found
    return [*found, (0, base)]


def acceptable(
    rules: Rules, epoch: int, base: Block, history: History, variants: int = 2
) -> list[Value]:
    """Return the values that are acceptable in the next view, with ``variants`` per new block."""
    view = len(history) + 1
    found = []
    for parent_view, parent in parents(rules, epoch, base, history):
        if parent.is_boundary and parent != base and rules.boundary_is_proposed_again:
            found.append(Value(parent_view, parent))
            continue
        found += [
            Value(parent_view, Block(parent, epoch, view, variant, is_boundary=boundary))
            for boundary in (False, True)
            for variant in range(variants)
        ]
    return found
