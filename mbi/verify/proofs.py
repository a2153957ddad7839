"""Verifies a proof file, and decodes what it proves into the JSON form of the API."""

from typing import Any

import msgspec

from ledger.errors import LedgerError
from ledger.genesis import Genesis, chain_id
from ledger.json_codec import record_to_json, to_json, transaction_to_json
from ledger.registry import RECORDS
from ledger.transaction import Receipt, decode_transaction, proven_accounts
from ledger.values import DECODING_ERRORS, Digest, Epoch, encode, format_address
from mbi.check_proof import ProofRejected, check_proof
from mbi.errors import IntegrityViolation
from mbi.results import Json


def verify_proof(data: bytes, genesis: Genesis, trusted_hashes: dict[Epoch, Digest]) -> Json:
    """Verify a proof file, and return the proven facts with binary values converted to JSON.

    Args:
        data: The content of the file.
        genesis: The trusted genesis of the network.
        trusted_hashes: The trusted checkpoints, by epoch.

    Returns:
        The facts that ``check_proof`` returns, with the chain id and any decoded record. A
        transaction also has ``proven_accounts`` and ``is_given_up``.

    Raises:
        IntegrityViolation: The proof is invalid.
    """
    chain = chain_id(genesis)
    # The standalone checker works on plain lists instead of the ledger's types.
    validators = msgspec.msgpack.decode(encode(genesis.validators))
    facts: Json = {"chain_id": chain.hex()}
    try:
        facts |= check_proof(data, chain, validators, trusted_hashes)
        is_transaction_proof = "id" in facts
        if is_transaction_proof:
            # The checker does not read the operations and the events, so decoding them may fail.
            receipt = msgspec.msgpack.decode(encode(facts["receipt"]), type=Receipt)
            decoded = decode_transaction(chain, facts["transaction"])
            proven = proven_accounts(decoded.transaction, receipt)
            return facts | {
                "id": facts["id"].hex(),
                "proven_accounts": [format_address(address) for address in proven],
                "is_given_up": facts["code"] == "ok" and not decoded.transaction.operations,
                "transaction": transaction_to_json(decoded),
                "receipt": to_json(receipt),
            }
    except (ProofRejected, LedgerError, *DECODING_ERRORS) as error:
        raise IntegrityViolation(f"the proof is invalid: {error}") from error
    key = facts["key"]
    value = facts["value"]
    if value is None:
        return facts | {"key": key.hex(), "record": None}
    return facts | {"key": key.hex(), "value": value.hex(), "record": _record_to_json(key, value)}


def _record_to_json(key: bytes, value: bytes) -> Any:
    """Decode a state value. Return None if its record type is unknown or decoding fails."""
    try:
        # The first byte of a state key identifies the record type.
        return record_to_json(key, msgspec.msgpack.decode(value, type=RECORDS[key[0]]))
    except (KeyError, *DECODING_ERRORS):
        return None
