"""The signing guard, vote counting and evidence of double signing (protocol sections 8.3, 8.5)."""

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
from tests.support.engine import CHAIN_ID, EPOCH, DrivenReplica, Net, sign, verify

A = Value(View(0), Digest(b"a" * 32))
B = Value(View(0), Digest(b"b" * 32))
NET = Net()
ME = 1
POSSIBLE_VOTES = [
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


def is_conflict_free(history: list[tuple[VoteKind, Value]]) -> bool:
    """Return whether votes have at most one block value, and not both NULLIFY and FINALIZE."""
    values = {value for kind, value in history if kind is not VoteKind.NULLIFY}
    kinds = {kind for kind, _ in history}
    return len(values) <= 1 and not {VoteKind.NULLIFY, VoteKind.FINALIZE} <= kinds


def test_the_guard_signs_exactly_the_votes_that_do_not_conflict() -> None:
    """This holds for every order of requests, for repeated requests, and after a restart."""
    for history in product(POSSIBLE_VOTES, repeat=3):
        guard = make_guard()
        signed: list[tuple[VoteKind, Value]] = []
        for kind, value in history:
            restarted = make_guard(guard.votes(View(1)))
            vote = guard.cast(kind, View(1), value)
            assert vote is guard.cast(kind, View(1), value)
            assert vote == restarted.cast(kind, View(1), value)
            # NOTARIZE after NULLIFY is not a conflict, but the guard forbids it all the same.
            is_after_nullify = (
                VoteKind.NULLIFY,
                NULL_VALUE,
            ) in signed and kind is VoteKind.NOTARIZE
            assert bool(vote) == (
                is_conflict_free([*signed, (kind, value)]) and not is_after_nullify
            ), history
            if vote is not None:
                signed.append((kind, value))
                assert vote == NET.vote(kind, ME, 1, value)


@pytest.mark.parametrize(("epoch", "signed"), [(0, [6]), (1, [])])
def test_nothing_is_signed_at_or_below_the_floor(epoch: int, signed: list[int]) -> None:
    """The floor never decreases, and a floor in a later epoch covers all views of this one."""
    guard = make_guard(floor=5)
    guard.raise_floor(RoundNumber(Epoch(epoch), View(3)))
    assert [v for v in (4, 5, 6) if guard.cast(VoteKind.NULLIFY, View(v), NULL_VALUE)] == signed


def test_pruning_votes_raises_the_sign_floor() -> None:
    """P5: a vote may be deleted only if the sign floor prevents a conflicting one."""
    guard = make_guard()
    guard.cast(VoteKind.NOTARIZE, View(3), A)
    guard.prune(View(3))
    assert guard.votes(View(3)) == ()
    assert guard.cast(VoteKind.NOTARIZE, View(3), B) is None


def test_a_disabled_guard_and_an_observer_sign_nothing() -> None:
    guard = make_guard()
    guard.is_disabled = True
    observer = Guard(CHAIN_ID, EPOCH, None, None, RoundNumber(EPOCH, View(0)), ())
    for non_voter in (guard, observer):
        for kind, value in POSSIBLE_VOTES:
            assert non_voter.cast(kind, View(1), value) is None


def test_a_nullify_vote_for_a_block_is_not_signed() -> None:
    assert make_guard().cast(VoteKind.NULLIFY, View(1), A) is None


def test_the_guard_ignores_votes_of_other_validators_and_epochs() -> None:
    foreign = [
        NET.vote(VoteKind.NOTARIZE, 2, 1, B),
        NET.vote(VoteKind.NOTARIZE, ME, 1, B, epoch=EPOCH + 1),
    ]
    assert make_guard(foreign).cast(VoteKind.NOTARIZE, View(1), A) is not None


# --- Other validators' votes, and evidence --------------------------------------------------------


BAD_SIGNATURE = Signature(bytes(64))


def notarize(voter: int, value: Value = A, **changes: object) -> Vote:
    return NET.vote(VoteKind.NOTARIZE, voter, 5, value, **changes)


def test_a_valid_vote_is_not_overwritten_by_a_forged_copy() -> None:
    """A Byzantine voter sends the same vote again with an invalid signature."""
    node = DrivenReplica(NET, None)
    node.receive(CertificateMessage((NET.nullification(4),)), 0)
    for vote in (notarize(0), notarize(0, signature=BAD_SIGNATURE), notarize(1), notarize(2)):
        node.receive(vote, vote.voter)
    assert NET.certificate(VoteKind.NOTARIZE, 5, A, range(3)) in node.disk.unsynced


def test_votes_conflict_on_two_values_or_on_nullify_with_finalize() -> None:
    """EV1: two votes conflict exactly if a guard would never sign both."""
    for pair in product(POSSIBLE_VOTES, repeat=2):
        a, b = (NET.vote(kind, 1, 5, value) for kind, value in pair)
        assert are_conflicting(a, b) != is_conflict_free(list(pair)), pair
        if are_conflicting(a, b):
            verify_evidence(a, b, CHAIN_ID, NET.validators, verify)


@pytest.mark.parametrize(
    "changes", [{"voter": 2}, {"view": 6}, {"epoch": 1}, {"signature": BAD_SIGNATURE}], ids=str
)
def test_evidence_needs_valid_votes_of_the_same_voter_view_and_epoch(
    changes: dict[str, Any],
) -> None:
    changed = replace(notarize(1, B), **changes)
    with pytest.raises(InvalidEvidence):
        verify_evidence(notarize(1), changed, CHAIN_ID, NET.validators, verify)


def test_two_signatures_of_the_same_vote_are_not_evidence() -> None:
    """Signing the same vote twice is not a fault."""
    assert not are_conflicting(notarize(1), notarize(1, signature=BAD_SIGNATURE))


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
def test_malformed_votes_are_detected_without_verifying_signatures(changes: dict[str, Any]) -> None:
    """The cases are unknown voters, views out of range, and values that do not fit the kind."""
    assert find_vote_error(notarize(1), 4) is None
    assert find_vote_error(replace(notarize(1), **changes), 4) is not None
