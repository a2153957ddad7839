"""Vectors for quorums, leaders, votes and certificates (protocol sections 8.1 to 8.4)."""

from collections.abc import Iterable
from functools import cache
from itertools import combinations
from typing import Any

from msgspec.structs import replace

from consensus.messages import Certificate, certificate_hash, make_certificate
from consensus.rules import leader, leader_order
from ledger.validators import (
    NULL_VALUE,
    Chamber,
    ValidatorSet,
    Value,
    Vote,
    VoteKind,
    mask_of,
    members_of,
    quorum_size,
    vote_signing_bytes,
)
from ledger.values import ZERO_DIGEST, Digest, Epoch, View, encode
from tests.support.genesis import key_of, names, validator

JsonObject = dict[str, Any]

CHAIN_ID = Digest(bytes(range(32)))
OTHER = Digest(bytes(range(32, 64)))
EPOCH, VIEW = Epoch(3), View(7)
VALUE = Value(View(5), Digest(bytes(range(64, 96))))
NOTARIZE, NULLIFY, FINALIZE = VoteKind.NOTARIZE, VoteKind.NULLIFY, VoteKind.FINALIZE

SETS = ("1+0", "0+3", "1+1", "2+1", "2+2", "3+3", "2+5", "5+2", "4+4", "5+4", "3+7", "4+9")
"""The validator sets, named by their numbers of government and commercial members."""

QUORUMS = [
    # The set, the government and commercial members of the group, is a quorum, is blocking.
    ("1+0", 0, 0, False, False),
    ("1+0", 1, 0, True, True),
    ("0+3", 0, 2, False, True),
    ("0+3", 0, 3, True, True),
    ("1+1", 1, 0, False, True),
    ("1+1", 1, 1, True, True),
    ("2+1", 1, 1, False, True),
    ("2+1", 2, 1, True, True),
    ("2+2", 1, 0, False, False),
    ("2+2", 1, 1, False, True),
    ("2+2", 1, 2, True, True),
    ("3+3", 0, 1, False, False),
    ("3+3", 0, 2, False, True),
    ("3+3", 2, 2, False, True),
    ("3+3", 2, 3, True, True),
    ("2+5", 0, 5, False, True),
    ("2+5", 1, 3, False, True),
    ("2+5", 1, 4, True, True),
    ("5+2", 5, 0, False, True),
    ("5+2", 4, 1, True, True),
    ("3+7", 1, 7, False, True),
    ("3+7", 2, 5, True, True),
    ("4+9", 1, 9, False, True),
    ("4+9", 2, 6, False, True),
    ("4+9", 2, 7, True, True),
    ("4+9", 4, 5, True, True),
]

CONTENTS: list[tuple[str, bool, JsonObject]] = [
    # The content of a vote or certificate, whether it is well-formed, and its unusual fields.
    ("NOTARIZE", True, {}),
    ("NULLIFY", True, {"kind": NULLIFY, "value": NULL_VALUE}),
    ("FINALIZE", True, {"kind": FINALIZE}),
    ("view 1", True, {"view": 1, "value": replace(VALUE, parent_view=0)}),
    ("view 2^64-1", True, {"view": 2**64 - 1, "value": replace(VALUE, parent_view=2**64 - 2)}),
    ("NULLIFY in view 0", False, {"kind": NULLIFY, "view": 0, "value": NULL_VALUE}),
    ("NULLIFY with a hash", False, {"kind": NULLIFY, "value": replace(VALUE, parent_view=0)}),
    ("NULLIFY with a parent view", False, {"kind": NULLIFY, "value": Value(View(5), ZERO_DIGEST)}),
    ("NOTARIZE with a zero hash", False, {"value": Value(View(5), ZERO_DIGEST)}),
    ("FINALIZE with a zero hash", False, {"kind": FINALIZE, "value": NULL_VALUE}),
    ("the parent view equals the view", False, {"value": replace(VALUE, parent_view=VIEW)}),
]


@cache
def _set(name: str) -> ValidatorSet:
    return ValidatorSet(map(validator, names(*map(int, name.split("+")))))


def _group(validators: ValidatorSet, government: int, commercial: int) -> list[int]:
    """Return the indices of the first members of each chamber."""
    return sorted(
        [*members_of(validators.chamber_mask(Chamber.GOVERNMENT))][:government]
        + [*members_of(validators.chamber_mask(Chamber.COMMERCIAL))][:commercial]
    )


def smallest_quorum(validators: ValidatorSet) -> tuple[int, ...]:
    """Return the indices of the first quorum that has no spare member."""
    groups = combinations(range(validators.size), quorum_size(validators.size))
    return next(group for group in groups if validators.has_quorum(mask_of(group)))


def _vote(
    chain_id: Digest,
    validators: ValidatorSet,
    voter: int,
    *,
    kind: VoteKind = NOTARIZE,
    epoch: Epoch = EPOCH,
    view: View = VIEW,
    value: Value = VALUE,
) -> Vote:
    message = vote_signing_bytes(chain_id, kind, epoch, view, value)
    return Vote(kind, epoch, view, value, voter, key_of(validators[voter]).sign(message))


def certify(
    chain_id: Digest, validators: ValidatorSet, signers: Iterable[int], **content: Any
) -> Certificate:
    """Return a certificate with valid signatures, whether or not they are a quorum."""
    votes = [_vote(chain_id, validators, signer, **content) for signer in signers]
    return make_certificate(validators, votes)


def _quorums() -> list[JsonObject]:
    return [
        {
            "case": f"{government} government and {commercial} commercial members of {name}",
            "section": "8.1",
            "set": name,
            "group": _group(_set(name), government, commercial),
            "is_quorum": is_quorum,
            "is_blocking": is_blocking,
        }
        for name, government, commercial, is_quorum, is_blocking in QUORUMS
    ]


def _leaders() -> list[JsonObject]:
    cases = [(name, 0) for name in SETS] + [("4+9", epoch) for epoch in (1, 2, 256, 2**32)]
    vectors = []
    for name, epoch in cases:
        order = leader_order(CHAIN_ID, Epoch(epoch), _set(name))
        views = range(1, len(order) + 2)
        vectors.append(
            {
                "case": f"{name} in epoch {epoch}",
                "section": "8.2",
                "set": name,
                "epoch": epoch,
                "leaders": [leader(order, View(view)) for view in views],
            }
        )
    return vectors


def _votes() -> list[JsonObject]:
    def vote(chain_id: Digest = CHAIN_ID, **content: Any) -> Vote:
        return _vote(chain_id, _set("2+2"), voter=3, **content)

    cases = [(case, is_valid, vote(**content)) for case, is_valid, content in CONTENTS]
    cases += [
        ("a voter outside the set", False, replace(vote(), voter=4)),
        ("another voter's signature", False, replace(vote(), voter=0)),
        ("a signature for another chain", False, vote(OTHER)),
    ]
    return [
        {
            "case": case,
            "section": "8.3",
            "set": "2+2",
            "vote": encode(made).hex(),
            "signing_bytes": vote_signing_bytes(
                CHAIN_ID, made.kind, made.epoch, made.view, made.value
            ).hex(),
            "is_valid": is_valid,
        }
        for case, is_valid, made in cases
    ]


def _signed(name: str, signers: Iterable[int] = (0, 1, 2), **content: Any) -> Certificate:
    return certify(CHAIN_ID, _set(name), signers, **content)


def _altered_certificates() -> list[tuple[str, Certificate]]:
    """Return invalid certificates for the set 2+2."""
    three, four = _signed("2+2"), _signed("2+2", range(4))
    first, second, third, fourth = (four.signatures[at : at + 64] for at in range(0, 256, 64))
    return [
        ("an earlier epoch", _signed("2+2", epoch=EPOCH - 1)),
        ("a later epoch", _signed("2+2", epoch=EPOCH + 1)),
        ("signed for another chain", certify(OTHER, _set("2+2"), range(3))),
        ("signed for another epoch", replace(_signed("2+2", epoch=EPOCH + 1), epoch=EPOCH)),
        ("signed for another view", replace(three, view=VIEW + 1)),
        ("signed for another kind", replace(three, kind=FINALIZE)),
        ("signed for another parent view", replace(three, value=replace(VALUE, parent_view=4))),
        ("signed for another block", replace(three, value=replace(VALUE, block_hash=OTHER))),
        ("a bitmap with a spare byte", replace(three, bitmap=b"\x07\x00")),
        ("a bit outside the set", replace(three, bitmap=b"\x17")),
        ("a bit and a signature outside the set", replace(four, bitmap=b"\x17")),
        ("a signature without a bit", replace(four, bitmap=b"\x07")),
        ("a bit without a signature", replace(three, bitmap=b"\x0f")),
        ("a byte after the signatures", replace(three, signatures=three.signatures + b"\0")),
        ("signatures out of order", replace(three, signatures=second + first + third)),
        ("the first signature is invalid", replace(three, signatures=fourth + second + third)),
        ("a quorum and an invalid signature", replace(four, signatures=three.signatures + first)),
    ]


def _certificates() -> list[JsonObject]:
    def of_group(name: str, government: int, commercial: int) -> tuple[str, Certificate]:
        return name, _signed(name, _group(_set(name), government, commercial))

    cases = [(case, valid, "2+2", _signed("2+2", **content)) for case, valid, content in CONTENTS]
    cases += [(case, False, "2+2", certificate) for case, certificate in _altered_certificates()]
    low_signers = _signed("5+4", range(7))
    cases += [
        ("a single validator", True, *of_group("1+0", 1, 0)),
        ("exactly two thirds", False, *of_group("3+3", 2, 2)),
        ("over two thirds", True, *of_group("3+3", 2, 3)),
        ("no government member", False, *of_group("2+5", 0, 5)),
        ("half of the government chamber", True, *of_group("2+5", 1, 4)),
        ("no commercial member", False, *of_group("5+2", 5, 0)),
        ("half of the commercial chamber", True, *of_group("5+2", 4, 1)),
        ("a full byte of signers", True, *of_group("4+4", 4, 4)),
        ("a signer in the second byte", True, "5+4", _signed("5+4", range(2, 9))),
        ("an empty second byte", True, "5+4", low_signers),
        ("a bitmap without its second byte", False, "5+4", replace(low_signers, bitmap=b"\x7f")),
    ]
    return [
        {
            "case": case,
            "section": "8.4",
            "set": name,
            "epoch": EPOCH,
            "certificate": encode(certificate).hex(),
            "hash": certificate_hash(certificate).hex(),
            "is_valid": is_valid,
        }
        for case, is_valid, name, certificate in cases
    ]


def _contradictions() -> list[JsonObject]:
    notarization, finalization = (_signed("1+0", [0], kind=kind) for kind in (NOTARIZE, FINALIZE))
    nullification = _signed("1+0", [0], kind=NULLIFY, value=NULL_VALUE)
    other_block = _signed("1+0", [0], value=replace(VALUE, block_hash=OTHER))
    other_parent = _signed("1+0", [0], value=replace(VALUE, parent_view=4))
    return [
        {
            "case": case,
            "section": "8.4",
            "certificates": [encode(certificate).hex() for certificate in pair],
            "are_contradictory": are_contradictory,
        }
        for case, are_contradictory, *pair in (
            ("a notarization and its finalization", False, notarization, finalization),
            ("a notarization and a nullification", False, notarization, nullification),
            ("a nullification and a finalization", True, nullification, finalization),
            ("two notarized blocks", True, notarization, other_block),
            ("one block with two parent views", True, finalization, other_parent),
        )
    ]


def document() -> JsonObject:
    """Return the content of ``certificates.json``."""
    return {
        "chain_id": CHAIN_ID.hex(),
        "sets": {
            name: {"validators": encode(_set(name).members).hex(), "hash": _set(name).hash.hex()}
            for name in SETS
        },
        "quorums": _quorums(),
        "leaders": _leaders(),
        "votes": _votes(),
        "certificates": _certificates(),
        "contradictions": _contradictions(),
    }
