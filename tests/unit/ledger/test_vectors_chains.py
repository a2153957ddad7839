"""Replays the committed chains and their candidate blocks through the audit's validation."""

import json
from typing import Any

import pytest

from consensus.errors import InvalidCertificate, InvalidHeader
from consensus.messages import Certificate
from ledger.block import BLOCK_BYTES_MAX, Block
from ledger.errors import LedgerError
from ledger.execution import BlockOutcome
from ledger.genesis import parse_genesis
from ledger.validators import ValidatorSet
from ledger.values import StrictDecoder, encode
from node.history.audit import Mismatch, Replay
from tests.support.vectors import load

CANDIDATE_FILES = ["candidates-headers", "candidates-bodies", "candidates-limits"]

AUDIT_RESULTS = {
    "certified roots": "V3",
    "next validator": "V5",
    "a transaction's signature": "invalid_signature",
}
"""The results of the checks that the audit makes itself, by the start of their messages."""

decode_block = StrictDecoder(Block, BLOCK_BYTES_MAX).decode
decode_certificate = StrictDecoder(Certificate, BLOCK_BYTES_MAX).decode


def start(document: Any) -> Replay:
    replay = Replay(parse_genesis(json.dumps(document["genesis"]).encode()))
    assert replay.report.chain_id == document["chain_id"]
    return replay


def add(replay: Replay, case: Any) -> BlockOutcome:
    block = decode_block(bytes.fromhex(case["block"]))
    return replay.add(block, decode_certificate(bytes.fromhex(case["finalization"])))


def result_of(replay: Replay, block: Block) -> str:
    """Return ``ok``, or the header rule or error code for which a block is rejected."""
    try:
        replay.add(block, None)
    except Mismatch as mismatch:
        cause = mismatch.__cause__
    else:
        return "ok"
    if isinstance(cause, InvalidHeader):
        return str(cause).partition(":")[0]
    if isinstance(cause, InvalidCertificate):
        return "V1"
    if isinstance(cause, LedgerError):
        return cause.code
    results = (result for text, result in AUDIT_RESULTS.items() if str(cause).startswith(text))
    return next(results, str(cause))


@pytest.mark.parametrize("name", ["network", "candidates-headers", "candidates-bodies"])
def test_a_chain_is_valid_and_gives_the_published_results(name: str) -> None:
    document = load(name)
    replay = start(document)
    for case in document["blocks"]:
        outcome = add(replay, case)
        schedule = outcome.schedule
        found = {
            "block_hash": replay.head_hash.hex(),
            "receipts": [encode(receipt).hex() for receipt in outcome.receipts],
            "state_root": outcome.state_root.hex(),
            "history_root": outcome.history_root.hex(),
            "schedule": schedule and [schedule[0], ValidatorSet(schedule[1]).hash.hex()],
            "state_writes": [[key.hex(), leaf.value.hex()] for key, leaf in outcome.state_writes],
        }
        assert found == {field: case[field] for field in found}, case["case"]
    assert replay.finish().epoch > 0


@pytest.mark.parametrize("name", CANDIDATE_FILES)
def test_every_candidate_has_the_published_result(name: str) -> None:
    document = load(name)
    found = []
    for case in document["candidates"]:
        replay = start(document)
        for ancestor in document["blocks"][: case["parent_height"]]:
            add(replay, ancestor)
        found.append((case["case"], result_of(replay, decode_block(bytes.fromhex(case["block"])))))
    assert found == [(case["case"], case["result"]) for case in document["candidates"]]
