"""Replays the committed execution vectors, as another implementation would."""

import json
from collections.abc import Iterator

import msgspec
import pytest

from ledger.block import Block, Header
from ledger.block_rules import UsedIds, validate_body
from ledger.crypto import verify_many
from ledger.errors import ExecutionError
from ledger.genesis import parse_genesis
from ledger.registry import EVENT_NAMES, OPERATIONS
from ledger.transaction import DecodedTransaction, Receipt
from ledger.values import encode, name_of
from tests.support.chain import Chain
from tests.support.vectors import FOLDER, load
from tools.generate import tables


def replay(name: str) -> Iterator[tuple[DecodedTransaction, Receipt]]:
    """Validate and execute the blocks of a file, and compare the results with its vectors."""
    document = load(name)
    chain = Chain(parse_genesis(json.dumps(document["genesis"]).encode()))
    assert chain.chain_id.hex() == document["chain_id"]
    used = UsedIds()
    for case in document["blocks"]:
        header = msgspec.msgpack.decode(bytes.fromhex(case["header"]), type=Header)
        wire = bytes.fromhex(case["transaction"])
        (decoded,) = chain.decoded([wire])
        assert all(verify_many(decoded.signature_items()))
        validate_body(header, [decoded], chain.state.parameters, [used])
        used.add_block(header.time_ms, [decoded])

        outcome = chain.add(Block(header, b"", [wire], ())).outcome
        (receipt,) = outcome.receipts
        writes = [[key.hex(), record.value.hex()] for key, record in outcome.state_writes]
        assert receipt.code == case["code"], case["case"]
        assert encode(receipt).hex() == case["receipt"], case["case"]
        assert writes == case["state_writes"], case["case"]
        assert outcome.state_root.hex() == case["state_root"], case["case"]
        yield decoded, receipt


@pytest.mark.parametrize("name", sorted(path.stem for path in FOLDER.glob("execution-*.json")))
def test_a_chain_of_cases_gives_the_published_receipts_and_roots(name: str) -> None:
    assert list(replay(name))


def test_the_first_chain_executes_every_operation_and_reaches_every_receipt_code() -> None:
    executed: set[type] = set()
    emitted: set[type] = set()
    codes: set[str] = set()
    for decoded, receipt in replay("execution"):
        codes.add(receipt.code)
        emitted.update(map(type, receipt.events))
        if receipt.code == "ok":
            executed.update(map(type, decoded.transaction.operations))
    advice = (
        "add a case for each new operation, event and error to tools/generate/chains/tour.py, "
        "and run: python -m tools.generate"
    )
    assert executed == set(OPERATIONS.values()), advice
    assert emitted == set(EVENT_NAMES), advice
    expected = {"ok", *(error.code for error in tables.errors(ExecutionError))}
    expected.add("weak_public_key")  # The keys of a joining validator are checked in execution.
    expected.remove("execution_error")  # Only a bug in the node can cause it.
    assert codes == expected, advice


def test_the_vectors_have_every_act_of_enforcement_with_each_number_of_agencies() -> None:
    found = {
        (name_of(type(decoded.transaction.operations[0])), len(event.agencies))
        for path in FOLDER.glob("execution*.json")
        for decoded, receipt in replay(path.stem)
        for event in receipt.events
        if hasattr(event, "agencies")
    }
    counts = {
        "order_hold": (1, 2),
        "affirm_settlement": (0, 1),
        "cancel_settlement": (0, 1, 2),
        "freeze_account": (1, 2),
        "recover_account": (2,),
        "discharge_title": (0, 2),
    }
    assert found >= {(name, count) for name in counts for count in counts[name]}
