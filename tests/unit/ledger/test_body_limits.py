"""The exact limits on a block's body, and the set of used nonces that prevents replays."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from ledger.block_rules import (
    NONCE_PERIOD_MS,
    AncestorNonces,
    BlockTooLarge,
    NonceUsed,
    UsedNonces,
    validate_body,
)
from ledger.errors import BodyMismatch, TooLarge
from ledger.execution import AdmissionRules
from ledger.genesis import DEFAULT_PARAMETERS
from ledger.transaction import DecodedTransaction, read_expiry_and_nonce_key
from ledger.values import TimeMs
from tests.support.chain import Chain, make_header
from tests.support.genesis import GENESIS_TIME_MS, make_genesis
from tests.support.operations import large_operation, pay

NOW_MS = TimeMs((GENESIS_TIME_MS // NONCE_PERIOD_MS + 1) * NONCE_PERIOD_MS)
"""The first millisecond of a nonce period."""
CHAIN = Chain()


def payment(nonce: int, *, periods_ahead: int = 0, memo: str = "") -> DecodedTransaction:
    until_ms = NOW_MS + periods_ahead * NONCE_PERIOD_MS + 500
    return CHAIN.transaction("alice", pay("bob", 1), nonce=nonce, until_ms=until_ms, memo=memo)


def validate(
    body: Sequence[DecodedTransaction], ancestors: Sequence[UsedNonces] = (), **limits: int
) -> None:
    header = make_header(1, body, time_ms=NOW_MS)
    parameters = replace(DEFAULT_PARAMETERS, **limits)
    validate_body(header, body, parameters, AncestorNonces(NOW_MS, ancestors))


def test_a_body_may_have_exactly_the_largest_size() -> None:
    body = [payment(1), payment(2)]
    size = sum(len(transaction.wire) for transaction in body)
    validate(body, block_bytes_max=size)
    with pytest.raises(BlockTooLarge):
        validate(body, block_bytes_max=size - 1)


def test_the_largest_transaction_of_a_body_must_fit_the_transaction_limit() -> None:
    large = payment(2, memo="m" * 200)
    body = [payment(1), large, payment(3)]
    validate(body, transaction_bytes_max=len(large.wire))
    with pytest.raises(BlockTooLarge):
        validate(body, transaction_bytes_max=len(large.wire) - 1)


def test_admission_accepts_a_transaction_of_exactly_the_largest_size() -> None:
    def admit(transaction: DecodedTransaction, size_max: int) -> None:
        parameters = replace(DEFAULT_PARAMETERS, transaction_bytes_max=size_max)
        state = Chain(make_genesis(parameters=parameters)).state
        AdmissionRules(state, GENESIS_TIME_MS, GENESIS_TIME_MS).validate(transaction)

    large = CHAIN.transaction("alice", *[large_operation()] * 7)
    admit(large, len(large.wire))
    with pytest.raises(TooLarge):
        admit(large, len(large.wire) - 1)


@pytest.mark.parametrize("field", ["transaction_count", "body_bytes"])
def test_the_header_must_state_the_exact_count_and_size(field: str) -> None:
    body = [payment(1)]
    header = make_header(1, body, time_ms=NOW_MS)
    wrong = replace(header, **{field: getattr(header, field) + 1})
    with pytest.raises(BodyMismatch):
        validate_body(wrong, body, DEFAULT_PARAMETERS, AncestorNonces(NOW_MS, []))


def test_a_replay_error_names_the_transaction_that_reuses_the_nonce() -> None:
    replay = payment(1, memo="again")
    with pytest.raises(NonceUsed, match=f"{replay.id.hex()}.*ancestor"):
        validate([payment(2), replay], [UsedNonces([payment(1)])])
    with pytest.raises(NonceUsed, match=f"{replay.id.hex()}.*this block"):
        validate([payment(1), replay])


def test_a_new_block_adds_to_the_nonces_that_expire_in_the_same_period() -> None:
    used = UsedNonces()
    for nonce in (1, 2):
        used.add_block(NOW_MS, [payment(nonce)])
    assert payment(1).nonce_key in used
    assert payment(2).nonce_key in used


def test_a_nonce_is_found_whichever_period_it_expires_in() -> None:
    transactions = [payment(nonce, periods_ahead=nonce) for nonce in range(3)]
    used = UsedNonces(transactions)
    unused_key = payment(9).nonce_key
    for nonces in (used, AncestorNonces(NOW_MS, [used])):
        assert unused_key not in nonces
        assert nonces.isdisjoint({unused_key})
        for transaction in transactions:
            assert transaction.nonce_key in nonces
            assert not nonces.isdisjoint({unused_key, transaction.nonce_key})


def test_nonces_restored_from_stored_transactions_equal_those_of_a_running_node() -> None:
    """The nonces of one period share one set, which keeps a lookup to a few sets."""
    transactions = [
        CHAIN.transaction("alice", pay("bob", 1), until_ms=NOW_MS + offset_ms)
        for offset_ms in (0, NONCE_PERIOD_MS - 1)
    ]
    restored = UsedNonces()
    for transaction in transactions:
        restored.add(*read_expiry_and_nonce_key(transaction.wire))
    expected = [{transaction.nonce_key for transaction in transactions}]
    assert restored.conflicting(NOW_MS) == expected
    assert UsedNonces(transactions).conflicting(NOW_MS) == expected
