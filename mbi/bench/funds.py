"""Creates and funds the accounts of a benchmark run, and returns their funds afterwards.

The *funder* is an existing account, the admin of an organisation, that registers the run's accounts
and gives them their balances.

The accounts' keys are never stored. They are derived from the funder's private key and the *run
id*, which is public: it is printed, and it is in the memo of the funding transactions. The funder
can therefore always get the funds back, even if the benchmark was killed and its files are lost.
"""

from __future__ import annotations

import hmac
import re
import secrets
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from typing import Final

from ledger.transaction import OPERATIONS_MAX
from ledger.values import grouped_units_text
from mbi import ops
from mbi.bench.target import Target
from mbi.errors import ApiProblem, OperationFailed, TransactionError, UsageError
from mbi.sdk.client import Client
from mbi.sdk.keys import Key
from mbi.sdk.requests import Request

ACCOUNTS_MAX: Final = 1_000_000
KEY_TAG: Final = b"MBI-BENCH-KEY-v1"
"""Domain separation prefix for deriving the accounts' keys."""
ACCOUNTS_PER_FUNDING_ROUND: Final = 2500
"""Accounts that are funded between two progress updates."""
ACCOUNTS_PER_REFUND: Final = 16
"""Accounts that share one refund transaction. Each of them signs it."""
REFUND_ATTEMPTS: Final = 3
"""A benchmark payment that was still pending can lower a balance after the refund has read it. The
refund then fails, and is repeated with the new balances."""
THREADS: Final = 8
"""Number of concurrent requests for reading balances and for refunds."""


def new_run_id(accounts: int) -> str:
    """Return a random run id. It ends with the number of accounts."""
    return f"{secrets.token_hex(6)}-{accounts}"


def read_balances(
    client: Client, addresses: Sequence[str], asset: str, height: int
) -> list[int | None]:
    """Read the balances of many accounts at one height, so that they are consistent.

    Args:
        client: A client of the network.
        addresses: The accounts.
        asset: The asset id.
        height: The balances are those after this block.

    Returns:
        The balance of each account in minor units, or None for an account that is not registered.
    """

    def read(address: str) -> int | None:
        try:
            page = client.get(f"/v1/accounts/{address}/balances", asset=asset, height=height)
        except ApiProblem as problem:
            if problem.problem_code == "not_found":
                return None
            raise
        # The page has one item, or none if the account does not hold the asset.
        return sum(int(item["amount"]) for item in page["items"])

    pool = ThreadPoolExecutor(THREADS)
    try:
        return list(pool.map(read, addresses))
    finally:
        pool.shutdown(cancel_futures=True)


class Funds:
    """The accounts of one run, and the account that funds them.

    Args:
        target: The network.
        funder_seed: The private key of an organisation's admin.
        run_id: The result of :func:`new_run_id`.

    Raises:
        UsageError: The run id is malformed.
        ApiProblem: The asset does not exist.
    """

    def __init__(self, target: Target, funder_seed: bytes, run_id: str) -> None:
        match = re.fullmatch("[0-9a-f]{12}-([1-9][0-9]{0,6})", run_id)
        if match is None or int(match[1]) > ACCOUNTS_MAX:
            raise UsageError(f"expected a run id such as 3f9a1c2e77b0-500, got {run_id!r}")
        self.run_id = run_id
        self.funder = Key(funder_seed)
        self.may_be_funded = False
        """Whether a funding transaction has taken effect, or may have."""
        self.is_refunded = False
        """Whether the accounts were found to be empty, with no funding still to come."""
        self._is_funding_pending = False
        """Whether a funding transaction has an unknown outcome, and may still take effect."""
        self._account_count = int(match[1])
        self._funder_seed = funder_seed
        self._target = target
        self._client = target.client
        self._memo = f"mbi bench {run_id}"
        self._asset = self._client.get(f"/v1/assets/{target.asset}")["asset"]

    def amount_text(self, amount: int) -> str:
        """Format an amount of minor units, for example as ``12.50 issuer/MYR``."""
        return f"{grouped_units_text(amount, self._asset['decimals'])} {self._target.asset}"

    @cached_property
    def keys(self) -> list[Key]:
        """The keys of the run's accounts, in the order of their registration."""
        prefix = KEY_TAG + self._target.chain_id + self.run_id.encode()
        messages = (prefix + index.to_bytes(4, "big") for index in range(self._account_count))
        return [Key(hmac.digest(self._funder_seed, message, "sha256")) for message in messages]

    def validate(self, balance: int) -> None:
        """Raise an MbiError unless each account can get this balance, and can return it."""
        asset_id = self._target.asset
        asset = self._asset
        # The client returns a decimal amount, and `scaleb` converts it to minor units.
        available = self._client.balance(self.funder.address, asset_id).scaleb(asset["decimals"])
        if available < balance * self._account_count:
            raise UsageError(
                f"this run needs {self.amount_text(balance * self._account_count)}, but "
                f"the funder has {self.amount_text(int(available))}; choose "
                "another --funder, or a smaller load with --rate and --duration"
            )
        # An asset's transfer limits could block the refund, unless the funder is its issuer,
        # because they do not apply to transfers to the issuer. Test money is not worth protecting.
        has_limits = asset["policy"]["day_max"] or asset["policy"]["transfer_max"]
        is_funder_issuer = asset["issuer"] == self.funder.address
        if has_limits and not is_funder_issuer and not self._target.is_dev:
            raise UsageError(
                f"the transfer limits of {asset_id} could prevent the return of the funds; "
                "use its issuer as the --funder, or choose another --asset"
            )

    def distribute(self, balance: int) -> Iterator[float]:
        """Register and fund the accounts, and yield the completed fraction at intervals.

        Raises:
            MbiError: Not all accounts were funded.
        """
        funder = self._client.get(f"/v1/accounts/{self.funder.address}")["account"]
        for start in range(0, self._account_count, ACCOUNTS_PER_FUNDING_ROUND):
            yield start / self._account_count
            operations: list[ops.Operation] = []
            for key in self.keys[start : start + ACCOUNTS_PER_FUNDING_ROUND]:
                registration = ops.RegisterAccount(
                    organisation=funder["organisation"],
                    keys=[ops.KeyWeight(public_key=key.public_key, weight=1)],
                    transfer_threshold=1,
                    admin_threshold=1,
                )
                amount = ops.MinorUnits(balance)
                transfer = ops.Transfer(to=key.address, asset=self._target.asset, amount=amount)
                operations += [registration, transfer]
            self._send_funding(operations)

    def _send_funding(self, operations: Sequence[ops.Operation]) -> None:
        requests = [
            Request(*operations[start : start + OPERATIONS_MAX], memo=self._memo)
            for start in range(0, len(operations), OPERATIONS_MAX)
        ]
        # Set both flags before sending. If `send_many` raises, the outcome is unknown, and they
        # must remain set.
        was_funded = self.may_be_funded
        self.may_be_funded = True
        self._is_funding_pending = True
        results = self._client.account(self.funder).send_many(requests)
        self._is_funding_pending = False
        errors = [result for result in results if isinstance(result, TransactionError)]
        has_any_succeeded = len(errors) < len(results)
        self.may_be_funded = was_funded or has_any_succeeded
        if errors:
            raise OperationFailed(
                f"could not fund the accounts ({errors[0].reason}); the funder must be the admin "
                "of its organisation, and must be allowed to send the asset to new accounts"
            )

    def refund(self) -> int:
        """Transfer the accounts' balances to the funder. Repeating this is safe.

        Returns:
            The returned amount in minor units.

        Raises:
            UsageError: None of the accounts exists.
            MbiError: Some funds are still in the accounts, or may be.
        """
        returned = 0
        reason = ""
        holdings = self._read_holdings()
        for _ in range(REFUND_ATTEMPTS):
            if not holdings:
                break
            starts = range(0, len(holdings), ACCOUNTS_PER_REFUND)
            groups = [holdings[start : start + ACCOUNTS_PER_REFUND] for start in starts]
            pool = ThreadPoolExecutor(THREADS)
            try:
                for outcome in pool.map(self._refund_group, groups):
                    if isinstance(outcome, TransactionError):
                        reason = outcome.reason
                    else:
                        returned += outcome
            finally:
                pool.shutdown(cancel_futures=True)
            holdings = self._read_holdings()
        if holdings:
            amount = self.amount_text(sum(balance for _, balance in holdings))
            raise OperationFailed(f"the accounts still hold {amount} ({reason})")
        self.is_refunded = not self._is_funding_pending
        return returned

    def _read_holdings(self) -> list[tuple[Key, int]]:
        """Return the accounts that are not empty, with their balances."""
        height = self._client.get("/v1/status")["height"]
        addresses = [key.address for key in self.keys]
        balances = read_balances(self._client, addresses, self._target.asset, height)
        if all(held is None for held in balances):
            raise UsageError(
                f"no account of the run {self.run_id} exists on this network; "
                "check the run id, --funder and --url"
            )
        return [(key, held) for key, held in zip(self.keys, balances, strict=True) if held]

    def _refund_group(self, group: list[tuple[Key, int]]) -> int | TransactionError:
        """Empty the accounts in one transaction, and return the total or the error."""
        transfers = [
            ops.Transfer(
                source=key.address,
                to=self.funder.address,
                asset=self._target.asset,
                amount=ops.MinorUnits(balance),
            )
            for key, balance in group
        ]
        try:
            self._client.account(*(key for key, _ in group)).send(*transfers, memo=self._memo)
        except TransactionError as error:
            return error
        return sum(balance for _, balance in group)
