"""The mempool is bounded, is fair between organisations, and records why it drops a transaction."""

from __future__ import annotations

import msgspec
import pytest

from ledger.genesis import DEFAULT_PARAMETERS
from ledger.transaction import DecodedTransaction
from ledger.values import TimeMs
from node.core import mempool as module
from node.core.mempool import Mempool
from tests.world.chain import Chain
from tests.world.genesis import address
from tests.world.operations import pay

NOW = TimeMs(1_700_000_000_000)
CHAIN = Chain()


def payment(
    sender: str = "alice", nonce: int | None = None, *, payments: int = 1, valid_ms: int = 60_000
) -> DecodedTransaction:
    operations = [pay("bob", 1)] * payments
    return CHAIN.transaction(sender, *operations, nonce=nonce, until_ms=NOW + valid_ms)


def mempool_with(*transactions: DecodedTransaction) -> Mempool:
    made = Mempool({})
    for transaction in transactions:
        made.add(transaction, "bank", NOW)
    return made


def rejection_code(
    pool: Mempool, transaction: DecodedTransaction, organisation: str, *, from_peer: bool = False
) -> str | None:
    found = pool.capacity_rejection(transaction, organisation, from_peer=from_peer)
    return None if found is None else found.code


@pytest.mark.parametrize(
    ("bound", "code"),
    [
        ("TRANSACTIONS_MAX", "mempool_full"),
        ("BYTES_MAX", "mempool_full"),
        ("SENDER_TRANSACTIONS_MAX", "sender_quota"),
    ],
)
def test_each_limit_is_enforced_with_headroom_for_gossip(
    monkeypatch: pytest.MonkeyPatch, bound: str, code: str
) -> None:
    """The headroom keeps nodes from rejecting transactions that their peers have admitted."""
    size = len(payment().wire) if bound == "BYTES_MAX" else 1
    monkeypatch.setattr(module, bound, 4 * size)
    monkeypatch.setattr(module, "SMALL_TRANSACTION_BYTES", 0)
    pool = Mempool({})
    for pending in range(6):
        assert rejection_code(pool, payment(), "bank") == (code if pending >= 4 else None)
        assert pending < 4 or not pool.has_room([address("bob"), address("alice")])
        from_peer_code = rejection_code(pool, payment(), "bank", from_peer=True)
        assert from_peer_code == (code if pending >= 5 else None)
        pool.add(payment(), "bank", NOW)
    assert (rejection_code(pool, payment("bob"), "bank") is None) == (code == "sender_quota")


def test_large_transactions_cannot_crowd_out_small_payments(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "BYTES_MAX", 4_000)
    large = payment(payments=100)
    pool = mempool_with(large, payment(payments=100))
    assert rejection_code(pool, large, "bank") == "mempool_full"
    assert rejection_code(pool, payment("bob"), "bank") is None


def test_an_organisation_above_its_share_leaves_room_for_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "TRANSACTIONS_MAX", 8)
    pool = Mempool({"greedy": 1, "modest": 1})
    for _ in range(5):
        pool.add(payment(), "greedy", NOW)
    assert rejection_code(pool, payment(), "greedy", from_peer=True) == "mempool_full"
    assert rejection_code(pool, payment(), "modest", from_peer=True) is None


def test_blocks_are_filled_by_weighted_round_robin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TURN_TRANSACTIONS", 1)
    pool = Mempool({"big": 2, "small": 1})
    organisation_of = {}
    for organisation, count in (("big", 20), ("small", 20)):
        for _ in range(count):
            transaction = payment()
            pool.add(transaction, organisation, NOW)
            organisation_of[transaction.id] = organisation
    chosen = [organisation_of[item.id] for item in pool.select(12, 10**6, [], NOW)]
    assert chosen.count("big") == 8
    assert chosen.count("small") == 4
    first = {organisation_of[pool.select(1, 10**6, [], NOW)[0].id] for _ in range(2)}
    assert first == {"big", "small"}, "each block starts with the next organisation"
    pool.set_weights({"big": 3, "small": 1})
    chosen = [organisation_of[item.id] for item in pool.select(12, 10**6, [], NOW)]
    assert (chosen.count("big"), chosen.count("small")) == (9, 3)


def test_selection_is_oldest_first_and_skips_excluded_transactions() -> None:
    transactions = [payment() for _ in range(5)]
    pool = mempool_with(*transactions)
    excluded = {transactions[0].wire_hash, transactions[2].wire_hash}
    assert pool.select(10, 10**6, [excluded], NOW) == [
        transactions[1],
        transactions[3],
        transactions[4],
    ]
    assert pool.select(1, 10**6, [excluded], NOW) == [transactions[1]]
    assert pool.select(10, len(transactions[1].wire), [excluded], NOW) == [transactions[1]]


def test_a_pending_transaction_outside_the_given_blocks_is_detected() -> None:
    pool = Mempool({})
    transactions = [payment() for _ in range(2)]
    assert not pool.has_pending_outside([], NOW)
    for transaction in transactions:
        pool.add(transaction, "bank", NOW)
    assert pool.has_pending_outside([{transactions[0].wire_hash}], NOW)
    assert not pool.has_pending_outside(
        [{transactions[0].wire_hash}, {transactions[1].wire_hash}], NOW
    )
    foreign = payment()
    assert pool.has_pending_outside([{transactions[0].wire_hash, foreign.wire_hash}], NOW)


def test_finalized_transactions_are_removed_and_their_latency_is_returned() -> None:
    transaction = payment()
    pool = mempool_with(transaction)
    assert pool.remove_finalized([transaction], TimeMs(NOW + 250)) == [0.25]
    assert len(pool) == 0
    assert pool.bytes == 0
    assert pool.drop_reason(transaction.id) is None


def test_arrival_times_of_finalized_transactions_are_kept_for_two_generations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "ARRIVAL_TIMES_KEPT", 1)
    pool, transactions = Mempool({}), [payment() for _ in range(5)]
    for transaction in transactions:
        pool.add(transaction, "bank", NOW)
        pool.remove_finalized([transaction], NOW)
    assert [pool.received_ms(one.id) for one in transactions] == [None, None, NOW, NOW, NOW]


def test_a_pending_transaction_with_a_finalized_nonce_is_dropped_with_a_reason() -> None:
    loser, winner = payment(nonce=9), payment(nonce=9, payments=2)
    pool = mempool_with(loser)
    pool.remove_finalized([winner], NOW)
    outcome = pool.drop_reason(loser.id)
    assert len(pool) == 0
    assert outcome is not None
    assert (outcome.stage, outcome.code) == ("rejected", "nonce_used")


def test_an_expired_transaction_is_dropped_with_a_reason() -> None:
    transaction = payment()
    pool = mempool_with(transaction)
    assert pool.expire(TimeMs(NOW + 60_000)) == []
    assert pool.expire(TimeMs(NOW + 60_001)) == [transaction.id]
    outcome = pool.drop_reason(transaction.id)
    assert outcome is not None
    assert (outcome.stage, outcome.code) == ("expired", "expired")
    assert pool.expire(TimeMs(NOW + 62_000)) == []


def test_a_transaction_past_its_expiry_is_not_selected_but_calls_for_a_later_block() -> None:
    """It stays pending until a later block is final, which an idle network must then produce."""
    ended, lasting = payment(), payment()
    pool = mempool_with(ended)
    later = TimeMs(NOW + 60_001)
    assert pool.select(10, 10**6, [], later) == []
    assert pool.has_pending_outside([], NOW)
    assert pool.has_pending_outside([], NOW, later)
    assert not pool.has_pending_outside([{ended.wire_hash}], NOW, later)
    assert not pool.has_pending_outside([], later)
    pool.add(lasting, "bank", NOW)
    assert not pool.has_pending_outside([{lasting.wire_hash}], later)


def test_a_transaction_that_outlives_the_conflicting_nonce_is_not_reported_as_rejected() -> None:
    """A client that is told "rejected" signs again, and then both payments could become final."""
    lasting = payment(nonce=9, valid_ms=120_000)
    pool = mempool_with(lasting)
    pool.remove_finalized([payment(nonce=9)], NOW)
    assert len(pool) == 0
    assert pool.drop_reason(lasting.id) is None


def test_the_oldest_drop_reasons_are_evicted_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DROP_REASONS_MAX", 2)
    transactions = [payment() for _ in range(3)]
    pool = mempool_with(*transactions)
    ids = pool.expire(TimeMs(NOW + 60_001))
    assert [pool.drop_reason(transaction_id) is None for transaction_id in ids] == [
        True,
        False,
        False,
    ]


def test_a_lower_size_limit_drops_large_transactions_with_a_reason() -> None:
    """Every validator would reject a proposal that contains such a transaction."""
    small, large = payment(), payment(payments=9)
    pool = mempool_with(small, large)
    limits = msgspec.structs.replace(DEFAULT_PARAMETERS, transaction_bytes_max=len(small.wire))
    pool.apply_parameters(limits, NOW)
    assert [entry.transaction for entry in pool.oldest(100)] == [small]
    dropped = pool.drop_reason(large.id)
    assert dropped is not None
    assert (dropped.stage, dropped.code) == ("rejected", "too_large")


def test_a_shorter_validity_window_drops_transactions_that_expire_too_late() -> None:
    """They would count as work for minutes, although no block may include them."""
    soon, late = payment(valid_ms=1_000), payment(valid_ms=1_001)
    pool = mempool_with(soon, late)
    pool.apply_parameters(
        msgspec.structs.replace(DEFAULT_PARAMETERS, validity_window_ms=1_000), NOW
    )
    assert [entry.transaction for entry in pool.oldest(100)] == [soon]
    assert pool.drop_reason(late.id) is None, "the transaction becomes valid again later"


def test_the_admission_limit_is_the_best_recent_throughput(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Empty blocks do not lower it, and it falls back to its minimum after the window."""
    monkeypatch.setattr(module, "ADMISSION_LIMIT_MIN", 1)
    pool, transactions = Mempool({}), [payment() for _ in range(5)]
    assert pool.admission_limit == 1
    for block in range(10):
        pool.remove_finalized(transactions, TimeMs(NOW + 100 * block))
        pool.remove_finalized([], TimeMs(NOW + 100 * block))
    assert pool.admission_limit == 50
    monkeypatch.setattr(module, "TRANSACTIONS_MAX", 6)
    assert pool.admission_limit == 3
    pool.remove_finalized([], TimeMs(NOW + 1_000 * module.THROUGHPUT_WINDOW_S - 1))
    assert pool.admission_limit == 3
    pool.remove_finalized([], TimeMs(NOW + 1_000 * module.THROUGHPUT_WINDOW_S))
    assert pool.admission_limit == 1
