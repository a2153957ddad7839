"""The shortcut for ordinary payments must agree with the general rules in every situation."""

from itertools import combinations
from typing import Any, Final

from msgspec.structs import replace

from ledger.context import ExecutionContext
from ledger.execution import _execute_transaction
from ledger.instruments.assets import Transfer
from ledger.payments import apply_ordinary_payment
from ledger.records import Account, AccountStatus, Asset, AssetPolicy, Holding
from ledger.transaction import DecodedTransaction
from ledger.values import AMOUNT_MAX, Amount, Height, TimeMs
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, key_weight
from tests.support.operations import DOCUMENT, mint, pay

NOW_MS: Final = TimeMs(5_000)
SENDER: Final = Account.key(address("alice"))
RECEIVER: Final = Account.key(address("bob"))
ASSET: Final = Asset.key(MYR)
SENDING: Final = Holding.key(address("alice"), MYR)
RECEIVING: Final = Holding.key(address("bob"), MYR)

Change = tuple[bytes, dict[str, Any] | None]
"""The key of a record and new values for its fields. None removes the record."""

CHANGES: Final[list[Change]] = [
    (SENDER, None),
    (SENDER, {"status": AccountStatus.SUSPENDED}),
    (SENDER, {"frozen_until_ms": NOW_MS}),
    (SENDER, {"frozen_until_ms": NOW_MS - 1}),
    (SENDER, {"transfer_threshold": 2}),
    (SENDER, {"keys": (key_weight("carol"),)}),
    (SENDER, {"keys": (key_weight("carol", 2), key_weight("alice"))}),
    (RECEIVER, None),
    (RECEIVER, {"status": AccountStatus.SUSPENDED}),
    (RECEIVER, {"frozen_until_ms": NOW_MS}),
    (ASSET, None),
    (ASSET, {"is_paused": True}),
    (ASSET, {"issuer": address("alice")}),
    (ASSET, {"issuer": address("bob")}),
    (ASSET, {"policy": AssetPolicy(holder_authorisation=True)}),
    (ASSET, {"policy": AssetPolicy(memo_required=True)}),
    (ASSET, {"policy": AssetPolicy(transfer_max=Amount(9))}),
    (ASSET, {"policy": AssetPolicy(day_max=Amount(20))}),
    (SENDING, None),
    (SENDING, {"amount": 10}),
    (SENDING, {"amount": 9}),
    (SENDING, {"is_authorised": True, "day": 3, "day_sent": 15}),
    (RECEIVING, None),
    (RECEIVING, {"amount": AMOUNT_MAX - 10}),
    (RECEIVING, {"amount": AMOUNT_MAX - 9}),
    (RECEIVING, {"is_authorised": True, "day": 4, "day_sent": 16}),
]


def _takes_shortcut(chain: Chain, decoded: DecodedTransaction, *changes: Change) -> bool:
    """Assert that both ways of executing agree, and return whether the shortcut applies."""
    records: dict[bytes, Any] = {}
    for key, fields in changes:
        record = records.get(key, chain.state.record(key))
        records[key] = None if record is None or fields is None else replace(record, **fields)

    def load(key: bytes) -> Any:
        return records.get(key, chain.state.record(key))

    shortcut = ExecutionContext(load, chain.chain_id, Height(1), NOW_MS)
    general = ExecutionContext(load, chain.chain_id, Height(1), NOW_MS)
    is_taken = False
    for _ in range(2):  # The second execution must see the writes of the first.
        payment = apply_ordinary_payment(decoded.transaction, shortcut)
        if payment is None:
            assert shortcut.changed == general.changed, changes
            break
        is_taken = True
        event, balances = payment
        receipt, general_balances, error = _execute_transaction(decoded, general)
        assert error is None, changes
        assert (receipt.events, general_balances) == ((event,), balances), changes
        assert list(shortcut.changed.items()) == list(general.changed.items()), changes
    return is_taken


def test_the_shortcut_agrees_with_the_general_rules() -> None:
    chain = Chain()
    payment = chain.transaction("alice", pay("bob", 10))
    assert _takes_shortcut(chain, payment)
    assert sum(_takes_shortcut(chain, payment, change) for change in CHANGES) == 10
    for changes in combinations(CHANGES, 2):
        _takes_shortcut(chain, payment, *changes)


def test_other_transactions_are_left_to_the_general_rules() -> None:
    chain = Chain()
    for transaction in (
        chain.transaction("alice", pay("alice", 10)),
        chain.transaction("alice", pay("bob", 10), pay("carol", 10)),
        chain.transaction("alice", pay("bob", 10, source="carol")),
        chain.transaction("issuer", mint("bob", 10)),
    ):
        assert not _takes_shortcut(chain, transaction)
    payment = chain.transaction("alice", pay("bob", 10))
    assert not _takes_shortcut(chain, payment, (ASSET, {"document": DOCUMENT}))


def test_the_shortcut_sees_every_earlier_write_of_the_block() -> None:
    chain = Chain()
    payment = chain.transaction("alice", pay("bob", 10))
    for key, fields in CHANGES:
        if fields is not None:
            context = ExecutionContext(chain.state.record, chain.chain_id, Height(1), NOW_MS)
            context.put(key, replace(chain.state.record(key), **fields))
            is_taken = apply_ordinary_payment(payment.transaction, context) is not None
            assert is_taken == _takes_shortcut(chain, payment, (key, fields)), fields


def test_a_new_field_needs_a_review_of_the_shortcut() -> None:
    """A new field usually comes with a new rule. Add it to CHANGES, and then update the counts."""
    counts = [len(kind.__struct_fields__) for kind in (Account, Asset, Holding, Transfer)]
    assert counts == [9, 12, 4, 4]
