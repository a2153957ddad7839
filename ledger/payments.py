"""A shortcut for executing *ordinary payments*, which are nearly all transactions.

An ordinary payment has one ``Transfer`` from the sender's own account, concerns an asset without
any restriction, and succeeds. The shortcut executes it in half the usual time by skipping the
journal of writes (``ledger.context``). The journal serves to roll back a failed transaction, and to
check that no value was created or destroyed. The shortcut needs neither: it checks everything
before it writes, and it credits exactly the amount that it debits.

This module defines no rule and raises no ledger error. If anything about a transaction is unusual,
the shortcut changes nothing and leaves it to ``ledger.execution``. A test checks that both give the
same results. A new rule for transfers therefore needs a condition here that excludes the
transactions to which the rule applies.
"""

from typing import Final

from ledger.context import ExecutionContext, RecordReader
from ledger.instruments.assets import Transfer
from ledger.instruments.transfers import Transferred
from ledger.records import EMPTY_HOLDING, Account, AccountStatus, Asset, AssetPolicy, Holding
from ledger.transaction import Transaction
from ledger.values import AMOUNT_MAX, Amount

_UNRESTRICTED: Final = AssetPolicy()

# Module constants are faster than class attributes.
_ACTIVE: Final = AccountStatus.ACTIVE
_ACCOUNT_PREFIX: Final = Account.prefix
_ASSET_PREFIX: Final = Asset.prefix
_HOLDING_PREFIX: Final = Holding.prefix


def ordinary_sender(transaction: Transaction, state: RecordReader, time_ms: int) -> Account | None:
    """Return the sender's account if the transaction is authorized in the simplest way.

    That means that its only operation acts for the sender, the sender's account is active and not
    frozen, and one of the signing keys reaches the account's transfer threshold on its own.

    Args:
        transaction: Any transaction.
        state: The state to read.
        time_ms: The time at which the account must not be frozen.

    Returns:
        The account, or None if the general rules must decide.
    """
    operations = transaction.operations
    if len(operations) != 1 or operations[0].source is not None:
        return None
    sender: Account | None = state.record(_ACCOUNT_PREFIX + transaction.sender)
    if sender is None or sender.status is not _ACTIVE or time_ms <= sender.frozen_until_ms:
        return None
    for key in sender.keys:
        if key.public_key in transaction.signers and key.weight >= sender.transfer_threshold:
            return sender
    return None


def apply_ordinary_payment(
    transaction: Transaction, context: ExecutionContext
) -> tuple[Transferred, list[int]] | None:
    """Execute a transaction if it is an ordinary payment.

    Returns:
        The event, and the new balances of the sender and the receiver. The result is None for any
        other transaction, and the context is then unchanged.
    """
    sender = ordinary_sender(transaction, context, context.time_ms)
    if sender is None:
        return None
    transfer = transaction.operations[0]
    if type(transfer) is not Transfer:
        return None

    # Each lookup inlines `context.record`, to save a call: it tries the records that this block has
    # changed, and then loads the record from the state.
    changed = context.changed
    load = context.load
    receiver_key = _ACCOUNT_PREFIX + transfer.to
    receiver: Account | None = changed.get(receiver_key) or load(receiver_key)
    if receiver is None or receiver.status is not _ACTIVE or transfer.to == sender.address:
        return None

    asset_id = transfer.asset.encode()
    asset_key = _ASSET_PREFIX + asset_id
    asset: Asset | None = changed.get(asset_key) or load(asset_key)
    if asset is None or asset.is_paused or asset.policy != _UNRESTRICTED:
        return None
    # Only a title, such as a plot of land, has these fields. Its transfers have additional rules.
    if asset.document is not None or asset.encumbrances:
        return None

    debit_key = _HOLDING_PREFIX + sender.address + asset_id
    credit_key = _HOLDING_PREFIX + receiver.address + asset_id
    sender_holding = changed.get(debit_key) or load(debit_key) or EMPTY_HOLDING
    receiver_holding = changed.get(credit_key) or load(credit_key) or EMPTY_HOLDING
    # The balances are annotated instead of wrapped in Amount(), which saves two calls.
    sender_balance: Amount = sender_holding.amount - transfer.amount  # type: ignore[assignment]
    receiver_balance: Amount = receiver_holding.amount + transfer.amount  # type: ignore[assignment]
    if sender_balance < 0 or receiver_balance > AMOUNT_MAX:
        return None

    # A holding is one account's balance of one asset. Only its first field, the amount, changes.
    changed[debit_key] = Holding(
        sender_balance, sender_holding.is_authorised, sender_holding.day, sender_holding.day_sent
    )
    changed[credit_key] = Holding(
        receiver_balance,
        receiver_holding.is_authorised,
        receiver_holding.day,
        receiver_holding.day_sent,
    )
    event = Transferred(asset.id, sender.address, receiver.address, transfer.amount)
    return event, [sender_balance, receiver_balance]
