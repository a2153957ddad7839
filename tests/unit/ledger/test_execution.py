"""Executing blocks: atomic, in order, and never half-way."""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.accounts import Account, SetKeys
from ledger.assets import Asset, Holding, Transfer, Transferred
from ledger.draft import Draft
from ledger.errors import InvariantViolation, LedgerError, StateUnreadable
from ledger.execution import Admission, BlockExecution, execute_genesis, simulate
from ledger.genesis import DEFAULT_PARAMETERS
from ledger.merkle import dense_root
from ledger.transaction import DecodedTransaction
from ledger.values import Amount, TimeMs
from tests.unit.ledger.builders import (
    GENESIS_TIME_MS,
    MYR,
    Chain,
    address,
    key_weight,
    make_genesis,
    make_header,
)
from tests.unit.ledger.instrument_world import mint, pay, register


@pytest.fixture
def chain() -> Chain:
    return Chain()


def test_a_transaction_takes_effect_wholly_or_not_at_all(chain: Chain) -> None:
    """Also where it had written one record several times; later ones see what earlier ones did."""
    rotate = SetKeys(None, (key_weight("other"),), 1, 1)
    failing = chain.transaction("alice", pay("bob", 100), rotate, pay("bob", 200), pay("bob", 701))
    following = (
        chain.transaction("bob", pay("alice", 1_000)),
        chain.transaction("alice", pay("carol", 2_000)),
    )
    outcome = chain.execute(failing, *following)
    assert [receipt.code for receipt in outcome.receipts] == ["insufficient_balance", "ok", "ok"]
    assert (outcome.receipts[0].operation_index, outcome.receipts[0].events) == (3, ())
    assert chain.balance("carol") == 3_000
    twin = Chain()
    without = twin.execute(*following)
    assert without.state_root == outcome.state_root
    assert without.receipts_root != outcome.receipts_root, "the failure is recorded"


def handler_lines() -> list[int]:
    """Return the line numbers of the transfer's handler."""
    code = Transfer.apply.__code__
    return sorted({line for _, _, line in code.co_lines() if line and line > code.co_firstlineno})


@pytest.mark.parametrize("line", handler_lines())
def test_an_exception_at_any_line_of_a_handler_fails_only_its_transaction(
    chain: Chain, line: int
) -> None:
    """The same failed receipt on every node, the state otherwise untouched."""
    raised: list[int] = []

    def trace_line(frame: FrameType, event: str, _: Any) -> Any:  # signature given by sys.settrace
        if event == "line" and frame.f_lineno == line and not raised:
            raised.append(line)
            raise ZeroDivisionError("injected")
        return trace_line

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        return trace_line if frame.f_code is Transfer.apply.__code__ else None

    first = chain.transaction("alice", pay("bob", 1), pay("bob", 2))
    second = chain.transaction("bob", pay("carol", 5))
    execution = BlockExecution(chain.state, make_header(1, (first, second)))
    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        receipt = execution.apply(first)
    finally:
        sys.settrace(previous)
    if not raised:
        assert receipt.code == "ok", "the line belongs to a refusal that this transfer never meets"
        return
    assert (receipt.code, receipt.events) == ("execution_error", ())
    assert execution.apply(second).code == "ok"
    execution.finish()
    only_second = Chain()
    only_second.execute(second)
    assert chain.state.root == only_second.state.root


@pytest.mark.parametrize(
    "error", [InvariantViolation("x"), MemoryError(), RecursionError(), StateUnreadable()]
)
def test_a_broken_node_is_not_taken_for_a_bad_transaction(
    chain: Chain, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """A receipt that depends on one node's disk or stack would split the network."""

    def fail(*_: object) -> None:
        raise error

    monkeypatch.setattr(Draft, "holding", fail)
    execution = BlockExecution(chain.state, make_header(1))
    with pytest.raises(type(error)):
        execution.apply(chain.transaction("alice", pay("bob", 1)))


def creating(amount: int) -> Any:  # a handler
    """Return a handler that gives the receiver too much."""
    apply = Transfer.apply

    def handler(operation: Transfer, actor: Account, view: Draft) -> Any:
        event = apply(operation, actor, view)
        key = Holding.key(operation.to, operation.asset)
        held = view.holding(key)
        view.put(key, replace(held, amount=held.amount + amount))
        return event

    return handler


def cancelling(_operation: Transfer, _actor: Account, view: Draft) -> Transferred:
    """Two wrongs that cancel out in the sum."""
    for name, amount in (("alice", -1), ("bob", 2_001)):
        key = Holding.key(address(name), MYR)
        view.put(key, Holding(Amount(amount), is_authorised=True, day=0, day_sent=Amount(0)))
    return Transferred(MYR, address("alice"), address("bob"), Amount(1))


@pytest.mark.parametrize("defect", [creating(1), creating(-1), cancelling])
def test_value_made_or_lost_by_a_defect_fails_only_its_transaction(
    chain: Chain, monkeypatch: pytest.MonkeyPatch, defect: Any
) -> None:
    """No node stops at a block that all must execute."""
    monkeypatch.setattr(Transfer, "apply", defect)
    execution = BlockExecution(chain.state, make_header(1))
    assert execution.apply(chain.transaction("alice", pay("bob", 5))).code == "execution_error"
    assert execution.apply(chain.transaction("issuer", mint("alice", 7))).code == "ok"
    assert [type(defect) for defect in execution.defects] == [ArithmeticError]
    execution.finish()
    assert (chain.balance("alice"), chain.balance("bob"), chain.supply()) == (1_007, 1_000, 3_007)


@pytest.mark.parametrize("height", [0, 2, 100])
def test_blocks_are_executed_in_order_and_once(chain: Chain, height: int) -> None:
    with pytest.raises(InvariantViolation, match="block_order"):
        BlockExecution(chain.state, make_header(height))
    execution = BlockExecution(chain.state, make_header(1))
    execution.apply(chain.transaction("alice", pay("bob", 5)))
    execution.finish()
    with pytest.raises(InvariantViolation, match="block_order"):
        execution.finish()
    assert chain.balance("bob") == 1_005


def test_readers_see_the_state_before_the_block_until_the_last_step(chain: Chain) -> None:
    transactions = [chain.transaction("bank", register(f"n{number}")) for number in range(40)]
    transactions += [chain.transaction("alice", pay("bob", 1)) for _ in range(990)]
    before = chain.state.root, chain.state.history.root, chain.state.height
    proof = chain.state.prove(Holding.key(address("alice"), MYR))
    execution = BlockExecution(chain.state, make_header(1, transactions))
    for transaction in transactions:
        execution.apply(transaction)
    steps = 0
    for _ in execution.finish_steps():
        steps += 1
        assert (chain.state.root, chain.state.history.root, chain.state.height) == before
        assert chain.state.prove(Holding.key(address("alice"), MYR)) == proof
        assert chain.state.account(address("n1")) is None
    assert steps > 1
    assert chain.state.root != before[0]
    assert chain.balance("bob") == 1_990


def test_an_empty_block_changes_only_the_history(chain: Chain) -> None:
    before = chain.state.history.root
    outcome = chain.execute()
    assert outcome.history_root != before
    assert (outcome.receipts_root, outcome.state_writes) == (dense_root([]), [])


def test_simulation_answers_like_execution_and_changes_nothing(chain: Chain) -> None:
    time_ms = chain.next_time_ms
    for sender, operation in (
        ("alice", pay("bob", 5)),
        ("alice", pay("bob", 5_000)),
        ("nobody", pay("bob", 5)),
        ("issuer", mint("alice", 7)),
    ):
        transaction = chain.transaction(sender, operation)
        before = chain.state.root, chain.state.height
        simulated, reason = simulate(chain.state, transaction, time_ms)
        assert (chain.state.root, chain.state.height) == before
        assert Chain().execute(transaction).receipts[0] == simulated
        assert (reason == "") == (simulated.code == "ok")


def test_a_refusal_names_amounts_as_people_type_them(chain: Chain) -> None:
    too_much = chain.transaction("alice", Transfer(None, address("bob"), MYR, Amount(10**12 + 50)))
    _, reason = simulate(chain.state, too_much, TimeMs(GENESIS_TIME_MS))
    assert reason.startswith(f"needs 10000000000.50 {MYR}, holds ")


# --- Admission ------------------------------------------------------------------------------------


def admission(chain: Chain, transaction: DecodedTransaction) -> str | None:
    time_ms = TimeMs(GENESIS_TIME_MS)
    try:
        Admission(chain.state, time_ms, time_ms).check(transaction)
    except LedgerError as error:
        return error.code
    return None


@pytest.mark.parametrize("limit", ["transaction_bytes_max", "block_bytes_max"])
def test_admission_refuses_what_no_block_of_the_network_may_hold(limit: str) -> None:
    chain = Chain(make_genesis(parameters=replace(DEFAULT_PARAMETERS, **{limit: 1_024})))
    few, many = ([pay("bob", 1)] * count for count in (1, 30))
    assert admission(chain, chain.transaction("alice", *few)) is None
    assert admission(chain, chain.transaction("alice", *many)) == "too_large"


@pytest.mark.parametrize(
    ("sender", "signer", "ahead_ms", "expected"),
    [
        ("alice", "alice", 0, None),
        ("alice", "alice", -1, "expired"),
        ("alice", "alice", DEFAULT_PARAMETERS.validity_window_ms, None),
        ("alice", "alice", DEFAULT_PARAMETERS.validity_window_ms + 1, "valid_until_too_far"),
        ("nobody", "nobody", 0, "account_unknown"),
        ("alice", "bob", 0, "insufficient_signatures"),
    ],
)
def test_admission_refuses_before_the_signature_is_checked(
    chain: Chain, sender: str, signer: str, ahead_ms: int, expected: str | None
) -> None:
    """It looks at time and authority, not at what the operations would do."""
    until_ms = GENESIS_TIME_MS + ahead_ms
    payment = chain.transaction(sender, pay("bob", 5_000), signers=[signer], until_ms=until_ms)
    assert admission(chain, payment) == expected


def test_genesis_is_executed_like_a_block() -> None:
    genesis = make_genesis()
    outcome, state = execute_genesis(genesis), Chain(genesis).state
    assert (state.root, state.history.root) == (outcome.state_root, outcome.history_root)
    assert state.get(Asset.key(MYR)) is not None
