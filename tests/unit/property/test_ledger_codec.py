"""Every valid transaction survives signing, decoding and a JSON round trip."""

import json
import types
from enum import IntEnum
from functools import partial
from typing import Annotated, Any, Final, NewType, Union, get_args, get_origin, get_type_hints

import msgpack
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Meta, Struct

from ledger.crypto import SigningKey, verify_many
from ledger.errors import LedgerError
from ledger.instruments.governance import Approval, ApprovalsField
from ledger.json_codec import from_json, to_json
from ledger.operation import Operation
from ledger.records import (
    AssetClass,
    AssetClassesField,
    KeysField,
    KeyWeight,
    ThresholdField,
    ValidatorsField,
)
from ledger.registry import OPERATIONS
from ledger.transaction import Transaction, decode_transaction, sign_transaction
from ledger.validators import Chamber, Validator
from ledger.values import (
    TIME_MS_MAX,
    UINT64_MAX,
    Address,
    AssetField,
    Digest,
    NameField,
    OrganisationField,
    ReferenceField,
    TextField,
    encode,
)
from tests.support.genesis import make_key

KEYS = [make_key(f"key {number}") for number in range(6)]

matching = partial(st.from_regex, fullmatch=True, alphabet=st.characters(codec="ascii"))
addresses = st.binary(min_size=20, max_size=20).map(Address)
nonces = st.integers(0, UINT64_MAX)
memos = st.text(st.characters(codec="ascii", categories=["L", "N", "P", "Zs"]), max_size=64)
organisations = matching(r"[a-z][a-z0-9-]{1,31}")
signers = st.lists(st.sampled_from(KEYS), min_size=1, max_size=6, unique=True)


def _weighted(keys: list[SigningKey]) -> tuple[KeyWeight, ...]:
    return tuple(KeyWeight(key.public_key, weight) for weight, key in enumerate(keys, 1))


def _approvals(keys: list[SigningKey]) -> tuple[Approval, ...]:
    signed = [Approval(key.public_key, key.sign(b"anything")) for key in keys]
    return tuple(sorted(signed, key=lambda each: each.consensus_key))


def _consensus_key(member: Validator) -> bytes:
    return member.consensus_key


validators: st.SearchStrategy[Validator] = st.builds(
    lambda name, organisation, chamber, keys: Validator(
        name, organisation, chamber, keys[0].public_key, keys[1].public_key
    ),
    matching(r"[a-z]{1,9}-[0-9]"),
    organisations,
    st.sampled_from(Chamber),
    st.permutations(KEYS),
)

CUSTOM_STRATEGIES: Final[dict[Any, st.SearchStrategy[Any]]] = {
    ApprovalsField: signers.map(_approvals),
    AssetField: matching(r"[a-z][a-z0-9-]{1,31}/[A-Z][A-Z0-9.]{0,11}"),
    KeysField: signers.map(_weighted),
    AssetClassesField: st.sets(st.sampled_from(AssetClass)).map(lambda some: tuple(sorted(some))),
    NameField: memos.filter(bool),
    OrganisationField: organisations,
    ReferenceField: matching(r"[A-Z0-9]{1,9}"),
    TextField: memos,
    ThresholdField: st.just(1),
    Validator: validators,
    ValidatorsField: st.lists(validators, min_size=1, max_size=4, unique_by=_consensus_key).map(
        lambda some: tuple(sorted(some, key=_consensus_key))
    ),
}
"""Strategies for fields that have validation rules beyond the limits of their type."""


def values_of(annotation: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for the values that a field of this type can hold."""
    if annotation in CUSTOM_STRATEGIES:
        return CUSTOM_STRATEGIES[annotation]
    meta = Meta()
    if get_origin(annotation) is Annotated:
        annotation, meta = get_args(annotation)
    low, high = meta.min_length or 0, meta.max_length
    if isinstance(annotation, NewType):
        annotation = annotation.__supertype__
        if get_origin(annotation) is Annotated:
            return values_of(annotation)
    if get_origin(annotation) in (types.UnionType, Union):
        return st.one_of(*map(values_of, get_args(annotation)))
    if get_origin(annotation) is tuple:
        items = st.lists(
            values_of(get_args(annotation)[0]), min_size=low, max_size=min(high or 4, 4)
        )
        return items.map(tuple)
    if annotation is bytes:
        return st.binary(min_size=low, max_size=high)
    if annotation is int:
        return st.integers(int(meta.ge or 0), int(meta.le or (meta.lt or 2**53) - 1))
    if issubclass(annotation, Struct):
        return structures(annotation)
    if issubclass(annotation, IntEnum):
        return st.sampled_from(annotation)
    return st.none() if annotation is type(None) else st.from_type(annotation)


def structures(kind: type[Struct]) -> st.SearchStrategy[Any]:
    """Return a strategy for instances of a structure with valid field values."""
    hints = get_type_hints(kind, include_extras=True)
    return st.builds(kind, *(values_of(hints[name]) for name in kind.__struct_fields__))


def _is_valid(operation: Operation) -> bool:
    try:
        operation.validate()
    except LedgerError:
        return False
    return True


operations: st.SearchStrategy[Operation] = st.one_of(
    *(structures(kind).filter(_is_valid) for kind in OPERATIONS.values())
)


# --- The property ---------------------------------------------------------------------------------


CHAIN_ID = Digest(bytes(range(32)))


@given(
    fields=st.tuples(addresses, nonces, st.integers(0, TIME_MS_MAX)),
    ops=st.lists(operations, min_size=1, max_size=4),
    memo=memos,
    idempotency_key=st.sampled_from(["", "a", "a" * 32, "a" * 64]),
    keys=signers,
    edits=st.lists(st.tuples(st.integers(0, 400), st.integers(0, 255)), max_size=4),
)
def test_a_signed_transaction_decodes_to_the_same_values(
    fields: tuple[Address, int, int],
    ops: list[Operation],
    memo: str,
    idempotency_key: str,
    keys: list[SigningKey],
    edits: list[tuple[int, int]],
) -> None:
    """It also round-trips through plain msgpack and JSON, and damage raises only LedgerError."""
    wire = sign_transaction(CHAIN_ID, *fields, ops, memo, keys, idempotency_key=idempotency_key)
    decoded = decode_transaction(CHAIN_ID, wire)
    found = decoded.transaction
    assert (found.sender, found.nonce, found.until_ms) == fields
    assert (list(found.operations), found.memo, found.idempotency_key) == (
        ops,
        memo,
        idempotency_key,
    )
    assert verify_many(decoded.signature_items()) == [True] * len(keys)
    assert encode(found) == wire == msgpack.packb(msgpack.unpackb(wire))
    assert from_json(Transaction, json.loads(json.dumps(to_json(found)))) == found
    data = bytearray(wire)
    for position, value in edits:
        data[position % len(data)] = value
    try:
        assert encode(decode_transaction(CHAIN_ID, bytes(data)).transaction) == bytes(data)
    except LedgerError:
        assert data != wire
