"""What execution reports besides receipts: new state keys, balances, hashes and defects."""

from ledger.execution import BlockExecution, execute_genesis
from ledger.instruments.accounts import SetStatus
from ledger.records import Account, AccountStatus
from ledger.transaction import receipt_leaf
from ledger.values import encode
from tests.support.chain import Chain
from tests.support.genesis import address, make_genesis
from tests.support.operations import pay, register


def test_all_keys_of_the_genesis_state_are_new() -> None:
    outcome = execute_genesis(make_genesis())
    assert sorted(outcome.new_keys) == sorted(key for key, _ in outcome.state_writes)


def test_the_genesis_block_has_no_receipts() -> None:
    assert execute_genesis(make_genesis()).receipts == []


def test_a_block_reports_only_the_keys_that_it_created_as_new() -> None:
    chain = Chain()
    payment = chain.transaction("alice", pay("bob", 1))
    outcome = chain.execute(payment, chain.transaction("bank", register("erin")))
    assert list(outcome.new_keys) == [Account.key(address("erin"))]


def test_a_block_reports_the_balances_and_leaves_of_each_transaction_even_if_it_fails() -> None:
    chain = Chain()
    payments = [chain.transaction("alice", pay("bob", amount)) for amount in (1, 5_000, 2)]
    outcome = chain.execute(*payments)
    assert outcome.balances == [[999, 1_001], [], [997, 1_003]]
    assert outcome.wire_hashes == [payment.wire_hash for payment in payments]
    assert outcome.receipt_leaves == [receipt_leaf(encode(item)) for item in outcome.receipts]


def test_a_transaction_that_breaks_a_rule_is_not_reported_as_a_defect() -> None:
    chain = Chain()
    execution = BlockExecution(chain.state, chain.next_block().header)
    assert execution.apply(chain.transaction("alice", pay("bob", 5_000))).code != "ok"
    assert execution.defects == []


def test_a_failed_transaction_undoes_repeated_writes_of_an_unchanged_record() -> None:
    unchanged = SetStatus(None, address("alice"), AccountStatus.ACTIVE)
    Chain().expect_failure("insufficient_balance", "bank", unchanged, unchanged, pay("bob", 1))
