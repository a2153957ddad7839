"""Votes: what a node signs, counts, and holds against others (docs/protocol.md)."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import product
from typing import Any

import pytest
from msgspec.structs import replace

from consensus.guard import Guard
from consensus.messages import CertificateMessage
from ledger.errors import InvalidEvidence
from ledger.validators import (
    NULL_VALUE,
    RoundNumber,
    Value,
    Vote,
    VoteKind,
    are_conflicting,
    find_vote_error,
    verify_evidence,
)
from ledger.values import UINT64_MAX, Digest, Epoch, Signature, View
from tests.world.engine import CHAIN_ID, EPOCH, Driven, Net, sign, verify

A = Value(View(0), Digest(b"a" * 32))
B = Value(View(0), Digest(b"b" * 32))
NET = Net()
ME = 1
CASTS = [
    (VoteKind.NOTARIZE, A),
    (VoteKind.NOTARIZE, B),
    (VoteKind.FINALIZE, A),
    (VoteKind.FINALIZE, B),
    (VoteKind.NULLIFY, NULL_VALUE),
]


def make_guard(votes: Iterable[Vote] = (), floor: int = 0) -> Guard:
    key = NET.validators[ME].consensus_key
    round_ = RoundNumber(EPOCH, View(floor))
    return Guard(CHAIN_ID, EPOCH, ME, lambda m: sign(key, m), round_, votes)


def is_legal(history: list[tuple[VoteKind, Value]]) -> bool:
    """The promise: one value over NOTARIZE and FINALIZE, never NULLIFY with FINALIZE."""
    values = {value for kind, value in history if kind is not VoteKind.NULLIFY}
    kinds = {kind for kind, _ in history}
    return len(values) <= 1 and not {VoteKind.NULLIFY, VoteKind.FINALIZE} <= kinds


def test_cast_allows_exactly_what_keeps_the_promise() -> None:
    """Section 5 rows 9 and 21: in whatever order the engine asks, again, and after a restart."""
    for history in product(CASTS, repeat=3):
        guard = make_guard()
        made: list[tuple[VoteKind, Value]] = []
        for kind, value in history:
            restarted = make_guard(guard.votes(View(1)))
            vote = guard.cast(kind, View(1), value)
            assert vote is guard.cast(kind, View(1), value)
            assert vote == restarted.cast(kind, View(1), value)
            # NOTARIZE after NULLIFY breaks no promise to others, but the view has been given up.
            given_up = (VoteKind.NULLIFY, NULL_VALUE) in made and kind is VoteKind.NOTARIZE
            assert bool(vote) == (is_legal([*made, (kind, value)]) and not given_up), history
            if vote is not None:
                made.append((kind, value))
                assert vote == NET.vote(kind, ME, 1, value)


@pytest.mark.parametrize(("epoch", "signed"), [(0, [6]), (1, [])])
def test_nothing_is_signed_at_or_below_the_floor(epoch: int, signed: list[int]) -> None:
    """It never sinks, and that of a later epoch covers all views."""
    guard = make_guard(floor=5)
    guard.raise_floor(RoundNumber(Epoch(epoch), View(3)))
    assert [v for v in (4, 5, 6) if guard.cast(VoteKind.NULLIFY, View(v), NULL_VALUE)] == signed


def test_forgotten_votes_leave_a_floor_behind() -> None:
    """P5: records may go only where the floor protects instead."""
    guard = make_guard()
    guard.cast(VoteKind.NOTARIZE, View(3), A)
    guard.prune(View(3))
    assert guard.votes(View(3)) == ()
    assert guard.cast(VoteKind.NOTARIZE, View(3), B) is None


def test_a_silent_guard_and_an_observer_sign_nothing() -> None:
    guard = make_guard()
    guard.is_disabled = True
    observer = Guard(CHAIN_ID, EPOCH, None, None, RoundNumber(EPOCH, View(0)), ())
    for mute in (guard, observer):
        for kind, value in CASTS:
            assert mute.cast(kind, View(1), value) is None


def test_nullify_has_no_value() -> None:
    assert make_guard().cast(VoteKind.NULLIFY, View(1), A) is None


def test_votes_of_others_and_of_other_epochs_do_not_bind() -> None:
    """Section 5 row 16: records of an old epoch are not replayed into the new one."""
    foreign = [
        NET.vote(VoteKind.NOTARIZE, 2, 1, B),
        NET.vote(VoteKind.NOTARIZE, ME, 1, B, epoch=EPOCH + 1),
    ]
    assert make_guard(foreign).cast(VoteKind.NOTARIZE, View(1), A) is not None


# --- Votes of others, and evidence ----------------------------------------------------------------


BAD = Signature(bytes(64))


def notarize(voter: int, value: Value = A, **changes: object) -> Vote:
    return NET.vote(VoteKind.NOTARIZE, voter, 5, value, **changes)


def test_a_good_vote_is_not_overwritten_by_a_bad_copy() -> None:
    """Section 5 row 13: a Byzantine voter sends the same vote again with a bad signature."""
    node = Driven(NET, None)
    node.receive(CertificateMessage((NET.nullification(4),)), 0)
    for vote in (notarize(0), notarize(0, signature=BAD), notarize(1), notarize(2)):
        node.receive(vote, vote.voter)
    assert NET.certificate(VoteKind.NOTARIZE, 5, A, range(3)) in node.disk.unsynced


def test_conflict_is_two_values_or_nullify_with_finalize() -> None:
    """EV1: exactly what a guard never signs."""
    for pair in product(CASTS, repeat=2):
        a, b = (NET.vote(kind, 1, 5, value) for kind, value in pair)
        assert are_conflicting(a, b) != is_legal(list(pair)), pair
        if are_conflicting(a, b):
            verify_evidence(a, b, CHAIN_ID, NET.validators, verify)


@pytest.mark.parametrize(
    "changes", [{"voter": 2}, {"view": 6}, {"epoch": 1}, {"signature": BAD}], ids=str
)
def test_votes_of_others_views_or_with_bad_signatures_prove_nothing(
    changes: dict[str, Any],
) -> None:
    """Evidence is a pure function of two votes and the set."""
    changed = replace(notarize(1, B), **changes)
    with pytest.raises(InvalidEvidence):
        verify_evidence(notarize(1), changed, CHAIN_ID, NET.validators, verify)


def test_two_signatures_of_one_statement_are_no_evidence() -> None:
    """Section 5 rows 8 and 39: honest re-signing is not a fault."""
    assert not are_conflicting(notarize(1), notarize(1, signature=BAD))


@pytest.mark.parametrize(
    "changes",
    [
        {"voter": 4},
        {"voter": -1},
        {"view": 0},
        {"view": -5},
        {"view": UINT64_MAX + 1},
        {"value": NULL_VALUE},
        {"value": Value(View(5), A.block_hash)},
        {"value": Value(View(-1), A.block_hash)},
        {"kind": VoteKind.NULLIFY},
    ],
    ids=str,
)
def test_ill_formed_votes_are_recognised_without_signatures(changes: dict[str, Any]) -> None:
    """Out of range, unknown signer, view 2^63 and beyond, values that mean nothing."""
    assert find_vote_error(notarize(1), 4) is None
    assert find_vote_error(replace(notarize(1), **changes), 4) is not None
