"""The decoders give the published results for the committed vectors of transactions."""

from typing import Any

import pytest

from ledger.crypto import verify_many
from ledger.errors import InvalidField, LedgerError
from ledger.json_codec import load_json, operation_from_json, transaction_to_json
from ledger.transaction import decode_transaction
from ledger.values import Digest, encode
from tests.support.vectors import load


def outcome(chain_id: str, wire: bytes) -> dict[str, Any]:
    """Decode a transaction, and return the result with the field names of the vectors."""
    try:
        decoded = decode_transaction(Digest(bytes.fromhex(chain_id)), wire)
    except LedgerError as error:
        return {"code": error.code, "is_permanent": error.permanent}
    return {
        "code": "ok",
        "id": decoded.id.hex(),
        "weight": decoded.weight,
        "is_signed": all(verify_many(decoded.signature_items())),
    }


def expected(case: dict[str, Any]) -> dict[str, Any]:
    if "id" not in case:
        return {"code": case["code"], "is_permanent": True}
    return {"code": "ok", "id": case["id"], "weight": case["weight"], "is_signed": True}


@pytest.mark.parametrize("kind", ["transactions", "accepted"])
def test_the_stateless_rules_give_the_published_results(kind: str) -> None:
    document = load("rejections")
    for case in document[kind]:
        wire = bytes.fromhex(case["wire"])
        assert outcome(document["chain_id"], wire) == expected(case), case["case"]


def test_deferred_key_validation_skips_only_the_check_of_curve_points() -> None:
    document = load("rejections")
    chain_id = Digest(bytes.fromhex(document["chain_id"]))
    for case in document["transactions"]:
        if case["code"] != "weak_public_key":
            with pytest.raises(LedgerError) as raised:
                decode_transaction(chain_id, bytes.fromhex(case["wire"]), validate_keys=False)
            assert raised.value.code == case["code"], case["case"]


def test_both_sides_of_each_limit_give_the_published_results() -> None:
    document = load("limits")
    for case in document["transactions"]:
        wire = b"".join(bytes.fromhex(part) * copies for part, copies in case["parts"])
        assert outcome(document["chain_id"], wire) == expected(case), case["case"]


def test_signed_transactions_have_the_published_hashes_weights_and_json() -> None:
    document = load("transactions")
    for case in document["transactions"]:
        wire = bytes.fromhex(case["wire"])
        assert outcome(document["chain_id"], wire) == expected(case), case["case"]
        decoded = decode_transaction(Digest(bytes.fromhex(document["chain_id"])), wire)
        assert decoded.preimage.hex() == case["preimage"]
        assert decoded.wire_hash.hex() == case["wire_hash"]
        assert transaction_to_json(decoded) == case["json"]


def test_json_spellings_are_read_or_rejected_as_published() -> None:
    for case in load("spellings")["operations"]:
        try:
            encoded = encode(operation_from_json(load_json(case["text"].encode(), 10_000))).hex()
        except InvalidField:
            encoded = None
        assert encoded == case["encoded"], case["case"]
