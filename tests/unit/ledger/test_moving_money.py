"""The rules that every operation must follow if it changes a balance.

The cases come from the execution vectors. ``execution-authority.json`` has a successful case for
each row of ``tools/generate/chains/authority.py``, and so for every operation.
"""

import inspect
import json
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec
import pytest
from msgspec.structs import replace

from ledger.block import Block, Header
from ledger.context import ExecutionContext
from ledger.errors import AccountFrozen, AccountSuspended, InvalidOperation
from ledger.execution import _execute_transaction
from ledger.genesis import parse_genesis
from ledger.instruments.orders import OrderHold
from ledger.instruments.transfers import transfer
from ledger.movements import movements
from ledger.operation import Requirement
from ledger.records import HOLDING_ASSET_OFFSET, Account, AccountStatus, AssetClass, Holding
from ledger.registry import OPERATIONS
from ledger.state import State
from ledger.transaction import DecodedTransaction, Receipt
from ledger.values import TIME_MS_MAX, Address, Amount
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, make_economy
from tests.support.vectors import FOLDER, load

MAY_DEBIT_BLOCKED_ACCOUNTS = {OrderHold}
"""The operations that may take money from a frozen or suspended account: an agency's order."""

MAY_SKIP_CONTROLS = {"assets", "orders", "settlements", "titles"}
"""The instruments that mint, burn, lock or deliver, and so need the unchecked helpers."""

FROZEN = {"frozen_until_ms": TIME_MS_MAX}
SUSPENDED = {"status": AccountStatus.SUSPENDED}

BalanceChange = tuple[Address, str, int]
"""An account, an asset, and the change in minor units."""


class RecordingContext(ExecutionContext):
    """Lists the changes of balances that a successful transaction has written."""

    def __init__(self, state: State, header: Header) -> None:
        super().__init__(state.record, state.chain_id, header.height, header.time_ms)
        self.balance_changes: list[BalanceChange] = []

    def commit(self) -> None:
        for key, old, new in self.journal:
            old_amount = old.amount if isinstance(old, Holding) else 0
            if isinstance(new, Holding) and new.amount != old_amount:
                owner = Address(key[len(Holding.prefix) : HOLDING_ASSET_OFFSET])
                asset = key[HOLDING_ASSET_OFFSET:].decode()
                self.balance_changes.append((owner, asset, new.amount - old_amount))
        super().commit()


class Case(NamedTuple):
    """A transaction that succeeds, and the state before it."""

    name: str
    state: State
    header: Header
    decoded: DecodedTransaction

    def execute(self, *replaced: Account) -> tuple[Receipt, list[BalanceChange]]:
        """Execute the transaction with some accounts replaced, and leave the state as it is."""
        context = RecordingContext(self.state, self.header)
        context.changed.update({Account.key(account.address): account for account in replaced})
        receipt, _, _ = _execute_transaction(self.decoded, context)
        return receipt, context.balance_changes


def successful_cases(file_name: str) -> Iterator[Case]:
    document = load(file_name)
    chain = Chain(parse_genesis(json.dumps(document["genesis"]).encode()))
    for block in document["blocks"]:
        header = msgspec.msgpack.decode(bytes.fromhex(block["header"]), type=Header)
        wire = bytes.fromhex(block["transaction"])
        if block["code"] == "ok":
            (decoded,) = chain.decoded([wire])
            yield Case(", ".join(block["operations"]), chain.state, header, decoded)
        chain.add(Block(header, b"", [wire], ()))


@pytest.mark.parametrize("file_name", sorted(path.stem for path in FOLDER.glob("execution*.json")))
def test_the_changes_of_balances_equal_the_movements_of_the_events(file_name: str) -> None:
    for case in successful_cases(file_name):
        receipt, changes = case.execute()
        reported = [(each.account, each.asset, each.amount) for each in movements(receipt.events)]
        assert reported == changes, (
            f"the events of {case.name} do not match its changes of balances, so statements would "
            "be wrong; move money with ledger.instruments.transfers.transfer, and return each of "
            "its Transferred events, in order"
        )


@pytest.mark.parametrize("blocked", [FROZEN, SUSPENDED], ids=["frozen", "suspended"])
def test_no_operation_takes_the_money_of_a_blocked_account(blocked: dict[str, Any]) -> None:
    replayed = set()
    for case in successful_cases("execution-authority"):
        kind = type(case.decoded.transaction.operations[0])
        replayed.add(kind)
        _, changes = case.execute()
        for owner in [owner for owner, _, change in changes if change < 0]:
            receipt, _ = case.execute(replace(case.state.require_account(owner), **blocked))
            assert receipt.code != "ok" or kind in MAY_DEBIT_BLOCKED_ACCOUNTS, (
                f"{case.name} takes money from a frozen or suspended account; move it with "
                "ledger.instruments.transfers.transfer, or add the operation to "
                "MAY_DEBIT_BLOCKED_ACCOUNTS if it is an agency's order"
            )
    assert replayed == set(OPERATIONS.values()), (
        "add a row for each new operation to tools/generate/chains/authority.py, "
        "and run: python -m tools.generate"
    )


def test_only_the_listed_instruments_use_the_unchecked_helpers() -> None:
    for module in {kind.__module__ for kind in OPERATIONS.values()}:
        skips_controls = "_unchecked(" in inspect.getsource(sys.modules[module])
        assert not skips_controls or module.rpartition(".")[2] in MAY_SKIP_CONTROLS, (
            f"{module} uses a helper that skips pauses, sandboxes, charges and other controls; "
            "call ledger.instruments.transfers.transfer, or apply each control yourself and add "
            "the module to MAY_SKIP_CONTROLS"
        )


@pytest.mark.parametrize(
    ("fields", "amount", "error"),
    [
        (FROZEN, 1, AccountFrozen),
        (SUSPENDED, 1, AccountSuspended),
        ({}, 0, InvalidOperation),
        ({}, -1, InvalidOperation),
    ],
)
def test_transfer_checks_a_giver_and_an_amount_that_its_caller_has_not_checked(
    fields: dict[str, Any], amount: Amount, error: type[Exception]
) -> None:
    chain = Chain(make_economy())
    context = RecordingContext(chain.state, chain.base)
    giver = replace(context.require_account(address("alice")), **fields)
    with pytest.raises(error):
        transfer(context, giver, address("bob"), MYR, amount)


def test_a_required_licence_must_belong_to_some_organisation() -> None:
    with pytest.raises(ValueError, match="needs admin_of or issuer_of"):
        Requirement(licence=AssetClass.DEPOSIT)
