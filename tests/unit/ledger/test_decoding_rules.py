"""The order of a transaction's signers, partial signing, and the deferred validation of keys."""

import msgspec
import pytest
from msgspec.structs import replace

from ledger.errors import InvalidName, InvalidOperation, InvalidSigners, WeakPublicKey
from ledger.instruments.accounts import SetKeys
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.organisations import RegisterOrganisation
from ledger.operation import Operation
from ledger.records import KeyWeight
from ledger.transaction import NO_SIGNATURE, decode_transaction, sign_transaction
from ledger.validators import Chamber
from ledger.values import PublicKey, encode
from tests.support.chain import Chain
from tests.support.genesis import address, key_weight, make_key
from tests.support.operations import DOCUMENT, pay, recover, register

CHAIN = Chain()
OPERATIONS_INDEX = 4
SIGNERS_INDEX = 7


def wire_with(operation: Operation) -> bytes:
    """Return a transaction with an operation that a client would not sign."""
    fields = msgspec.msgpack.decode(CHAIN.wire("alice", pay("bob", 1)))
    fields[OPERATIONS_INDEX] = [operation]
    return encode(fields)


@pytest.mark.parametrize("order", [(0, 2, 1), (1, 0, 2), (0, 1, 1)])
def test_every_signer_must_be_greater_than_the_one_before(order: tuple[int, ...]) -> None:
    fields = msgspec.msgpack.decode(CHAIN.wire("alice+bob+carol", pay("bob", 1)))
    fields[SIGNERS_INDEX] = [fields[SIGNERS_INDEX][index] for index in order]
    with pytest.raises(InvalidSigners):
        decode_transaction(CHAIN.chain_id, encode(fields))


def test_a_signer_that_has_yet_to_sign_gets_an_empty_signature() -> None:
    alice = make_key("alice")
    bob = make_key("bob").public_key
    wire = sign_transaction(
        CHAIN.chain_id, address("alice"), 1, 1, [pay("bob", 1)], "", [alice], cosigners=[bob]
    )
    decoded = decode_transaction(CHAIN.chain_id, wire)
    signatures = {key: signature for key, _, signature in decoded.signature_items()}
    assert signatures == {alice.public_key: alice.sign(decoded.preimage), bob: NO_SIGNATURE}


def test_deferred_key_validation_marks_the_transaction_as_unvalidated() -> None:
    small_order_key = KeyWeight(PublicKey(b"\x01" + bytes(31)), 1)
    wire = wire_with(SetKeys(None, (small_order_key,), 1, 1))
    assert decode_transaction(CHAIN.chain_id, wire, validate_keys=False).has_unvalidated_keys
    with pytest.raises(WeakPublicKey):
        decode_transaction(CHAIN.chain_id, wire)


@pytest.mark.parametrize(
    "operation",
    [
        register("erin"),
        recover("alice", "erin"),
        RegisterOrganisation(None, "shop", "Shop", Chamber.COMMERCIAL, (key_weight("erin"),), 1, 1),
    ],
    ids=lambda operation: type(operation).__name__,
)
def test_thresholds_are_validated_even_if_key_validation_is_deferred(operation: Operation) -> None:
    valid = wire_with(operation)
    assert decode_transaction(CHAIN.chain_id, valid, validate_keys=False).has_unvalidated_keys
    unreachable = wire_with(replace(operation, admin_threshold=2))
    with pytest.raises(InvalidOperation, match="can never reach the threshold 2"):
        decode_transaction(CHAIN.chain_id, unreachable, validate_keys=False)


def test_operations_without_keys_are_validated_even_if_key_validation_is_deferred() -> None:
    valid = wire_with(AnchorRecord(None, "A1", DOCUMENT))
    decoded = decode_transaction(CHAIN.chain_id, valid, validate_keys=False)
    assert decoded.has_unvalidated_keys is False
    invalid = wire_with(AnchorRecord(None, "A 1", DOCUMENT))
    with pytest.raises(InvalidName):
        decode_transaction(CHAIN.chain_id, invalid, validate_keys=False)
