"""Weights grow with the work that a transaction causes, up to a limit (protocol section 2.7)."""

import json

import pytest
from msgspec.structs import replace

from ledger import transaction
from ledger.errors import TooHeavy
from ledger.instruments.governance import ChangeNetwork, SetParameters
from ledger.json_codec import operation_from_json
from ledger.transaction import decode_transaction
from tests.support.chain import Chain
from tests.support.genesis import make_genesis
from tests.support.operations import pay
from tests.unit.property import rulebook
from tools.generate import vectors

ENCODINGS = json.loads((vectors.FOLDER / "encodings.json").read_text())
EXAMPLES = {case["json"]["type"]: case["json"] for case in ENCODINGS["operations"]}


@pytest.mark.parametrize("name", EXAMPLES)
def test_every_element_of_a_list_adds_weight(name: str) -> None:
    """Most lists in the test vectors have one element, which would hide a wrong multiplication."""
    example = EXAMPLES[name]
    operation = operation_from_json(example)
    lists = [field for field, value in example.items() if isinstance(value, list)]
    longer = replace(operation, **{field: getattr(operation, field) * 3 for field in lists})
    longer_example = example | {field: example[field] * 3 for field in lists}
    assert longer.weight() == rulebook.operation_weight(longer_example)


@pytest.mark.parametrize("name", ["transfer", "burn"])
def test_moving_a_title_is_charged_for_the_consents_that_it_may_need(name: str) -> None:
    example = EXAMPLES[name] | {"asset": "land/JOHOR:GRN-1234"}
    assert operation_from_json(example).weight() == rulebook.operation_weight(example)


def test_a_change_that_keeps_the_validators_is_charged_for_no_members() -> None:
    example = EXAMPLES["change_network"]
    operation = operation_from_json(example)
    assert isinstance(operation, ChangeNetwork)
    change = replace(operation, change=SetParameters(make_genesis().parameters))
    assert change.weight() == rulebook.operation_weight(example | {"change": {}})


def test_a_transaction_may_weigh_exactly_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    chain = Chain()
    payment = chain.transaction("alice", pay("bob", 1))
    monkeypatch.setattr(transaction, "TRANSACTION_WEIGHT_MAX", payment.weight)
    assert decode_transaction(chain.chain_id, payment.wire) == payment
    monkeypatch.setattr(transaction, "TRANSACTION_WEIGHT_MAX", payment.weight - 1)
    with pytest.raises(TooHeavy):
        decode_transaction(chain.chain_id, payment.wire)
