"""The mempool is bounded, is fair between organisations, and records why it drops a transaction."""

import msgspec
import pytest

from ledger.genesis import DEFAULT_PARAMETERS
from ledger.transaction import DecodedTransaction
from ledger.values import Digest, TimeMs
from node.core import mempool as module
from node.core.mempool import Mempool
from tests.support.chain import Chain
from tests.support.genesis import address
from tests.support.operations import pay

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


WEIGHT = payment().weight
"""The weight of a payment."""


def rejection_code(
    pool: Mempool, sender: str, organisation: str | None, *, is_new_request: bool = False
) -> str | None:
    found = pool.capacity_rejection(address(sender), organisation, is_new_request=is_new_request)
    return None if found is None else found.code


def select(
    pool: Mempool, target_weight: int = 10**6, time_ms: TimeMs = NOW, **limits: int
) -> list[DecodedTransaction]:
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, **limits)
    return pool.select(parameters, target_weight, [], time_ms)


def test_the_sender_quota_counts_weight_and_has_headroom_for_gossip(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The headroom keeps nodes from rejecting transactions that their peers have admitted."""
    monkeypatch.setattr(module, "SENDER_WEIGHT_MAX", payment(payments=100).weight - 10)
    pool = mempool_with(*(payment("bob") for _ in range(10)))
    for pending in range(4):
        request_code = rejection_code(pool, "alice", "bank", is_new_request=True)
        assert request_code == ("sender_quota" if pending >= 1 else None)
        assert rejection_code(pool, "alice", "bank") == ("sender_quota" if pending >= 3 else None)
        assert pool.has_ample_room(0) == (pending < 3)
        pool.add(payment(payments=100), "bank", NOW)
    assert rejection_code(pool, "bob", "bank", is_new_request=True) is None


def test_an_organisation_above_its_share_leaves_room_for_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "SHARED_WEIGHT", 8 * WEIGHT)
    pool = Mempool({"greedy": 1, "modest": 1})
    pool.add(payment(payments=100), "greedy", NOW)
    assert rejection_code(pool, "bob", "greedy") == "mempool_full"
    assert rejection_code(pool, "bob", None) == "mempool_full"
    assert rejection_code(pool, "bob", "modest") is None
    monkeypatch.setattr(module, "WEIGHT_MAX", pool.weight)
    assert rejection_code(pool, "bob", "modest") == "mempool_full"


def test_organisations_share_a_block_by_their_throughput_weights() -> None:
    pool = Mempool({"big": 2, "small": 1})
    for sender, organisation in (("alice", "big"), ("bob", "small")):
        for _ in range(20):
            pool.add(payment(sender), organisation, NOW)

    def chosen_from_big() -> int:
        chosen = select(pool, block_transactions_max=12)
        assert len(chosen) == 12
        return sum(item.transaction.sender == address("alice") for item in chosen)

    assert chosen_from_big() == 8
    pool.set_weights({"big": 3, "small": 1})
    assert chosen_from_big() == 9


@pytest.mark.parametrize("organisation", ["bank", "another"])
def test_earlier_heavy_transactions_do_not_keep_payments_out_of_a_block(organisation: str) -> None:
    heavy = [payment(payments=100) for _ in range(10)]
    light = [payment("bob") for _ in range(10)]
    pool = mempool_with(*heavy)
    for transaction in light:
        pool.add(transaction, organisation, NOW)
    assert select(pool, 2 * heavy[0].weight) == [*heavy[:2], *light]
    assert select(pool, 11 * WEIGHT) == [heavy[0], *light], "the oldest may exceed the target"


def test_a_transaction_does_not_overtake_an_earlier_one_of_its_sender() -> None:
    first, heavy, last = payment(), payment(payments=100), payment()
    assert select(mempool_with(first, heavy, last), 10 * WEIGHT) == [first]


def test_selection_obeys_the_network_limits_and_skips_excluded_transactions() -> None:
    transactions = [payment() for _ in range(5)]
    pool = mempool_with(*transactions)
    excluded = {transactions[0].id, transactions[2].id}
    assert pool.select(DEFAULT_PARAMETERS, 10**6, [excluded], NOW) == [
        transactions[1],
        transactions[3],
        transactions[4],
    ]
    first = transactions[0]
    assert select(pool, block_transactions_max=1) == [first]
    assert select(pool, block_bytes_max=len(first.wire)) == [first]
    assert select(pool, block_weight_max=first.weight) == [first]


def test_a_pending_transaction_outside_the_given_blocks_is_detected() -> None:
    pool = Mempool({})
    transactions = [payment() for _ in range(2)]
    assert not pool.has_pending_outside([], NOW)
    for transaction in transactions:
        pool.add(transaction, "bank", NOW)
    assert pool.has_pending_outside([{transactions[0].id}], NOW)
    assert not pool.has_pending_outside([{transactions[0].id}, {transactions[1].id}], NOW)
    foreign = payment()
    assert pool.has_pending_outside([{transactions[0].id, foreign.id}], NOW)


def test_finalized_transactions_are_removed_and_their_latency_is_returned() -> None:
    transaction = payment()
    pool = mempool_with(transaction)
    assert pool.remove_finalized([transaction], TimeMs(NOW + 250)) == [0.25]
    assert len(pool) == 0
    assert (pool.bytes, pool.weight) == (0, 0)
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


def test_a_final_transaction_removes_its_variant_but_no_other_with_its_nonce() -> None:
    final, other = payment(nonce=9), payment(nonce=9, payments=2)
    variant = CHAIN.variant(final.wire)
    pool = mempool_with(variant, other)
    pool.remove_finalized([final], NOW)
    assert [entry.transaction for entry in pool.oldest(2)] == [other]
    assert pool.weight == other.weight
    assert pool.drop_reason(variant.id) is None


def test_an_expired_transaction_is_dropped_with_a_reason() -> None:
    transaction = payment()
    dropped: list[Digest] = []
    pool = Mempool({}, on_dropped=dropped.extend)
    pool.add(transaction, "bank", NOW)
    pool.expire(TimeMs(NOW + 60_000))
    assert dropped == []
    pool.expire(TimeMs(NOW + 60_001))
    outcome = pool.drop_reason(transaction.id)
    assert outcome is not None
    assert outcome.code == "expired"
    pool.expire(TimeMs(NOW + 62_000))
    assert dropped == [transaction.id]


def test_a_transaction_past_its_expiry_is_not_selected_but_calls_for_a_later_block() -> None:
    """It stays pending until a later block is final, which an idle network must then produce."""
    ended, lasting = payment(), payment()
    pool = mempool_with(ended)
    later = TimeMs(NOW + 60_001)
    assert select(pool, time_ms=later) == []
    assert pool.has_pending_outside([], NOW)
    assert pool.has_pending_outside([], NOW, later)
    assert not pool.has_pending_outside([{ended.id}], NOW, later)
    assert not pool.has_pending_outside([], later)
    pool.add(lasting, "bank", NOW)
    assert not pool.has_pending_outside([{lasting.id}], later)


def test_the_oldest_drop_reasons_are_evicted_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DROP_REASONS_MAX", 2)
    transactions = [payment() for _ in range(3)]
    pool = mempool_with(*transactions)
    pool.expire(TimeMs(NOW + 60_001))
    assert [pool.drop_reason(one.id) is None for one in transactions] == [True, False, False]


def test_a_lower_size_limit_drops_large_transactions_without_a_reason() -> None:
    """Every validator would reject a proposal that contains such a transaction."""
    small, large = payment(), payment(payments=9)
    pool = mempool_with(small, large)
    limits = msgspec.structs.replace(DEFAULT_PARAMETERS, transaction_bytes_max=len(small.wire))
    pool.apply_parameters(limits, NOW)
    assert [entry.transaction for entry in pool.oldest(100)] == [small]
    assert pool.drop_reason(large.id) is None, "the limit may be raised again"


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
    assert pool.admission_limit == 10 * sum(item.weight for item in transactions)
    monkeypatch.setattr(module, "ADMISSION_LIMIT_MAX", 3)
    pool.remove_finalized([], TimeMs(NOW + 1_000 * module.THROUGHPUT_WINDOW_S - 1))
    assert pool.admission_limit == 3
    pool.remove_finalized([], TimeMs(NOW + 1_000 * module.THROUGHPUT_WINDOW_S))
    assert pool.admission_limit == 1
