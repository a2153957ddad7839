"""Checks the committed vectors for quorums, leaders, votes and certificates."""

from typing import Any

import msgspec

from consensus.errors import InvalidCertificate
from consensus.messages import Certificate, are_contradictory, certificate_hash, verify_certificate
from consensus.rules import leader, leader_order
from ledger.crypto import verify
from ledger.validators import (
    Validator,
    ValidatorSet,
    Vote,
    find_vote_error,
    mask_of,
    verify_vote,
    vote_signing_bytes,
)
from ledger.values import Digest, View
from tests.support.vectors import load

VECTORS = load("certificates")
CHAIN_ID = Digest(bytes.fromhex(VECTORS["chain_id"]))


def decode(text: str, kind: Any) -> Any:
    return msgspec.msgpack.decode(bytes.fromhex(text), type=kind)


def set_named(name: str) -> ValidatorSet:
    return ValidatorSet(decode(VECTORS["sets"][name]["validators"], list[Validator]))


def test_sets_have_the_published_hashes() -> None:
    for name, case in VECTORS["sets"].items():
        assert set_named(name).hash.hex() == case["hash"], name


def test_groups_are_quorums_and_blocking_as_published() -> None:
    for case in VECTORS["quorums"]:
        validators, group = set_named(case["set"]), mask_of(case["group"])
        assert validators.has_quorum(group) == case["is_quorum"], case["case"]
        assert validators.is_blocking(group) == case["is_blocking"], case["case"]


def test_views_have_the_published_leaders() -> None:
    for case in VECTORS["leaders"]:
        order = leader_order(CHAIN_ID, case["epoch"], set_named(case["set"]))
        for view, expected in enumerate(case["leaders"], start=1):
            assert leader(order, View(view)) == expected, case["case"]


def test_votes_have_the_published_signing_bytes_and_validity() -> None:
    for case in VECTORS["votes"]:
        validators, vote = set_named(case["set"]), decode(case["vote"], Vote)
        message = vote_signing_bytes(CHAIN_ID, vote.kind, vote.epoch, vote.view, vote.value)
        assert message.hex() == case["signing_bytes"], case["case"]
        is_well_formed = find_vote_error(vote, validators.size) is None
        is_valid = is_well_formed and verify_vote(vote, CHAIN_ID, validators, verify)
        assert is_valid == case["is_valid"], case["case"]


def test_certificates_have_the_published_hashes_and_validity() -> None:
    for case in VECTORS["certificates"]:
        certificate = decode(case["certificate"], Certificate)
        assert certificate_hash(certificate).hex() == case["hash"], case["case"]
        try:
            verify_certificate(certificate, CHAIN_ID, set_named(case["set"]), case["epoch"], verify)
        except InvalidCertificate:
            assert not case["is_valid"], case["case"]
        else:
            assert case["is_valid"], case["case"]


def test_certificates_contradict_each_other_as_published() -> None:
    for case in VECTORS["contradictions"]:
        first, second = (decode(text, Certificate) for text in case["certificates"])
        assert are_contradictory(first, second) == case["are_contradictory"], case["case"]
        assert are_contradictory(second, first) == case["are_contradictory"], case["case"]
