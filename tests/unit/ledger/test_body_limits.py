"""The exact limits on a block's body, and the set of used ids that prevents replays."""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from ledger.block_rules import (
    EXPIRY_PERIOD_MS,
    BlockTooLarge,
    TransactionRepeated,
    UsedIds,
    validate_body,
)
from ledger.errors import BodyMismatch, TooLarge
from ledger.execution import AdmissionRules
from ledger.genesis import DEFAULT_PARAMETERS
from ledger.transaction import DecodedTransaction
from ledger.values import Digest, TimeMs
from tests.support.chain import Chain, make_header
from tests.support.genesis import GENESIS_TIME_MS, make_genesis
from tests.support.operations import large_operation, pay

NOW_MS = TimeMs((GENESIS_TIME_MS // EXPIRY_PERIOD_MS + 1) * EXPIRY_PERIOD_MS)
"""The first millisecond of an expiry period."""
CHAIN = Chain()


def payment(nonce: int, *, periods_ahead: int = 0, memo: str = "") -> DecodedTransaction:
    until_ms = NOW_MS + periods_ahead * EXPIRY_PERIOD_MS + 500
    return CHAIN.transaction("alice", pay("bob", 1), nonce=nonce, until_ms=until_ms, memo=memo)


def validate(
    body: Sequence[DecodedTransaction], ancestors: Sequence[set[Digest]] = (), **limits: int
) -> None:
    header = make_header(1, body, time_ms=NOW_MS)
    parameters = replace(DEFAULT_PARAMETERS, **limits)
    validate_body(header, body, parameters, ancestors)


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
        validate_body(wrong, body, DEFAULT_PARAMETERS, [])


def test_a_replay_error_names_the_repeated_transaction() -> None:
    replay = payment(1)
    with pytest.raises(TransactionRepeated, match=f"{replay.id.hex()}.*ancestor"):
        validate([payment(2), replay], [{replay.id}])
    with pytest.raises(TransactionRepeated, match=f"{replay.id.hex()}.*this block"):
        validate([payment(2), replay, replay])


def test_an_id_is_found_whichever_period_it_expires_in() -> None:
    transactions = [payment(nonce, periods_ahead=nonce // 2) for nonce in range(5)]
    used = UsedIds()
    for transaction in transactions:
        used.add_block(NOW_MS, [transaction])
    unused_id = payment(9).id
    assert unused_id not in used
    assert used.isdisjoint({unused_id})
    for transaction in transactions:
        assert transaction.id in used
        assert not used.isdisjoint({unused_id, transaction.id})
