"""When the signing guard may vote at all, and when a validator's quarantine ends."""

from typing import Any

import pytest

from consensus.guard import Guard, Quarantine
from ledger.validators import NULL_VALUE, RoundNumber, VoteKind
from ledger.values import Epoch, Signature, View
from tests.support.engine import CHAIN_ID, validators

EPOCH = Epoch(3)
NONCE = bytes(range(16))


def make_guard(**changes: Any) -> Guard:
    arguments: dict[str, Any] = {
        "own_index": 0,
        "sign": lambda _: Signature(bytes(64)),
        "floor": RoundNumber(EPOCH, View(5)),
        "votes": (),
    }
    return Guard(CHAIN_ID, EPOCH, **(arguments | changes))


@pytest.mark.parametrize("missing", ["own_index", "sign"])
def test_a_node_without_an_index_or_a_key_never_votes(missing: str) -> None:
    guard = make_guard(**{missing: None})
    assert not guard.may_vote(View(9))
    assert guard.first_voting_view is None


def test_a_disabled_guard_never_votes() -> None:
    guard = make_guard()
    guard.is_disabled = True
    assert not guard.may_vote(View(9))
    assert guard.first_voting_view is None


@pytest.mark.parametrize(("floor_epoch", "first_view"), [(EPOCH, 6), (EPOCH - 1, 1)])
def test_voting_starts_above_the_floor_or_in_the_first_view_of_a_later_epoch(
    floor_epoch: Epoch, first_view: int
) -> None:
    assert make_guard(floor=RoundNumber(floor_epoch, View(5))).first_voting_view == first_view


@pytest.mark.parametrize("kind", [VoteKind.NOTARIZE, VoteKind.FINALIZE])
def test_after_nullify_not_even_the_null_value_gets_another_kind_of_vote(kind: VoteKind) -> None:
    guard = make_guard()
    assert guard.cast(VoteKind.NULLIFY, View(6), NULL_VALUE) is not None
    assert guard.cast(kind, View(6), NULL_VALUE) is None


def test_pruning_keeps_the_votes_of_later_views() -> None:
    """A guard that dropped them could sign a contradictory vote in those views."""
    guard = make_guard()
    for view in (6, 7, 8):
        guard.cast(VoteKind.NULLIFY, View(view), NULL_VALUE)
    guard.prune(View(7))
    assert guard.views == [8]


def test_pruning_before_a_view_raises_the_floor_only_to_the_last_deleted_vote() -> None:
    guard = make_guard()
    for view in (6, 7, 9):
        guard.cast(VoteKind.NULLIFY, View(view), NULL_VALUE)
    guard.prune_before(9)
    assert (guard.views, guard.floor.view) == ([9], 7)


@pytest.mark.parametrize("reporters", [(0, 1, 2), (3, 2, 1)])
@pytest.mark.parametrize("views", [(9, 4, 4), (4, 9, 4), (4, 4, 9)])
def test_a_quarantine_ends_with_a_quorum_one_view_above_the_highest_report(
    reporters: tuple[int, ...], views: tuple[View, ...]
) -> None:
    quarantine = Quarantine(validators(2, 2), NONCE)
    assert quarantine.nonce == NONCE
    floors = [quarantine.report(*report) for report in zip(reporters, views, strict=True)]
    assert floors == [None, None, 10]


def test_repeated_reports_of_one_validator_count_once() -> None:
    quarantine = Quarantine(validators(2, 2), NONCE)
    assert [quarantine.report(index, View(4)) for index in (1, 2, 2, 1)] == [None] * 4


def test_a_quarantine_needs_reports_from_half_of_each_chamber() -> None:
    members = validators(1, 6)
    quarantine = Quarantine(members, NONCE)
    by_chamber = sorted(range(members.size), key=lambda index: members[index].chamber, reverse=True)
    floors = [quarantine.report(index, View(4)) for index in by_chamber]
    assert floors == [None] * 6 + [5]
