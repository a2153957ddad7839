"""Describes a failed transaction for people. No rule of the ledger depends on these texts."""

from typing import Final

from ledger.errors import AccountUnknown
from ledger.idempotency import IdempotencyConflict, IdempotencyDuplicate
from ledger.json_codec import fields_of_type
from ledger.transaction import NO_OPERATION, Receipt, Transaction, proven_accounts
from ledger.values import Address, format_address, name_of

UNPROVEN_SENDER: Final = "this receipt does not prove who sent the transaction"
USED_KEY_CODES: Final = (IdempotencyDuplicate.code, IdempotencyConflict.code)


def failed_operation_index(receipt: Receipt) -> int | None:
    """Return the position of the operation that failed, or None if no operation failed."""
    return None if receipt.operation_index == NO_OPERATION else receipt.operation_index


def failure_detail(transaction: Transaction, receipt: Receipt, message: str) -> str:
    """Say why and where a transaction in a block has failed, and what its receipt does not prove.

    Args:
        transaction: The transaction.
        receipt: Its receipt, which has only the error code.
        message: The message of the error, or a sentence that stands in for it.
    """
    if receipt.code in USED_KEY_CODES:
        # The ledger looks up the key before it checks the sender's signatures.
        return f"{message}; {UNPROVEN_SENDER}"
    return f"{message}; {_describe_place(transaction, receipt)}"


def _describe_place(transaction: Transaction, receipt: Receipt) -> str:
    """Name the operation that failed and its accounts."""
    sender = transaction.sender
    operations = transaction.operations
    index = failed_operation_index(receipt)
    # An operation acts for its `source` account, or for the sender if it has no source.
    if index is None:
        # The transaction failed before its first operation, when the acting accounts were checked.
        # The receipt does not say which of them failed the check, so name them all.
        actors = dict.fromkeys([sender, *(operation.source or sender for operation in operations)])
        names = " and ".join(map(format_address, actors))
        return f"it failed before its first operation, in the name of {names}; {UNPROVEN_SENDER}"
    operation = operations[index]
    accounts = {name: getattr(operation, name) for name in fields_of_type(type(operation), Address)}
    accounts["source"] = operation.source or sender
    roles = [f"{name} {format_address(address)}" for name, address in accounts.items() if address]
    position = f"operation {index + 1} of {len(operations)}"
    detail = f"{position} ({name_of(type(operation))}) failed, with {', '.join(roles)}"
    if receipt.code == AccountUnknown.code:
        detail += "; every account that the operation names must be registered"
    if accounts["source"] not in proven_accounts(transaction, receipt):
        detail += "; this receipt does not prove that the source signed"
    return detail
