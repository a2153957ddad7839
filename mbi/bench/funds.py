"""Registers and funds the accounts of a benchmark run.

The *funder* is an existing account, the admin of an organisation. The keys of the new accounts are
never stored, so their test money is lost after the run.
"""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final

from ledger.transaction import OPERATIONS_MAX
from ledger.values import units_text
from mbi import ops
from mbi.bench.target import Target
from mbi.errors import OperationFailed, TransactionError, UsageError
from mbi.sdk.client import Account
from mbi.sdk.keys import Key
from mbi.sdk.requests import Request

ACCOUNTS_PER_ROUND: Final = 2500
"""Accounts that are funded between two progress updates."""


def fund_accounts(
    target: Target, funder: Account, keys: Sequence[Key], balance: int
) -> Iterator[float]:
    """Register an account for each key, and yield the completed fraction at intervals.

    Args:
        target: The network under test.
        funder: The account that registers the new accounts in its organisation, and pays them.
        keys: The keys of the new accounts.
        balance: The minor units that each account receives.

    Raises:
        MbiError: Not all accounts were funded.
    """
    organisation = target.client.get(f"/v1/accounts/{funder.address}")["account"]["organisation"]
    amount = ops.MinorUnits(balance)
    for start in range(0, len(keys), ACCOUNTS_PER_ROUND):
        yield start / len(keys)
        operations: list[ops.Operation] = []
        for key in keys[start : start + ACCOUNTS_PER_ROUND]:
            registration = ops.RegisterAccount(
                organisation=organisation,
                keys=[ops.KeyWeight(public_key=key.public_key, weight=1)],
                transfer_threshold=1,
                admin_threshold=1,
            )
            transfer = ops.Transfer(to=key.address, asset=target.asset, amount=amount)
            operations += [registration, transfer]
        _send(funder, operations)


def require_funds(target: Target, funder: Account, minor_units: int) -> Decimal:
    """Return these minor units as an amount of the asset, if the funder has that much.

    Call this before :func:`fund_accounts`, because the money of a partial funding is lost.

    Raises:
        UsageError: The asset does not exist, or the funder has too little of it.
    """
    available = target.client.balance(funder.address, target.asset)
    decimals = target.client.get(f"/v1/assets/{target.asset}")["asset"]["decimals"]
    needed = Decimal(units_text(minor_units, decimals))
    if available < needed:
        raise UsageError(
            f"this run needs {needed:f} {target.asset}, but the --funder has {available:f}; "
            "give it more, or choose a smaller load with --rate, --duration and --accounts"
        )
    return needed


def _send(funder: Account, operations: Sequence[ops.Operation]) -> None:
    requests = [
        Request(*operations[start : start + OPERATIONS_MAX], memo="mbi bench")
        for start in range(0, len(operations), OPERATIONS_MAX)
    ]
    for result in funder.send_many(requests):
        if isinstance(result, TransactionError):
            raise OperationFailed(
                f"could not fund the accounts ({result.reason}); the --funder must be the admin "
                "of its organisation, hold enough of the asset, and be allowed to send it",
                reason=result.reason,
            )
