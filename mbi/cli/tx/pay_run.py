"""A *run* pays a list of payments so that each address is paid at most once.

Each payment has the idempotency key ``RUN/ADDRESS``. The ledger therefore knows which lines are
paid, and the command stores nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from ledger.crypto import SigningKey
from ledger.idempotency import request_hash
from ledger.instruments.assets import Transfer
from ledger.values import Amount, parse_address
from mbi.cli.common.signals import stop_after_ctrl_c
from mbi.cli.tx.payment_list import Payment
from mbi.errors import ApiProblem, IdempotencyConflict, OutcomeUnknown, TransactionError
from mbi.results import Json, Receipt
from mbi.sdk.batch import BATCH_TRANSACTIONS_MAX
from mbi.sdk.client import Client
from mbi.sdk.pool import NOT_FOUND
from mbi.sdk.requests import Request
from mbi.sdk.responses import KEYS_PATH

Outcome = Literal["paid", "paid_earlier", "failed", "conflict", "unknown", "not_sent"]
PAID: Final = ("paid", "paid_earlier")


@dataclass(slots=True)
class Line:
    """A payment, and what is known about it."""

    payment: Payment
    key: str
    outcome: Outcome = "not_sent"
    """``conflict`` means that the key was used for another request, or was given up."""
    transaction_id: str | None = None
    """The line's transaction, or for a conflict, the transaction that has used the key."""
    reason: str | None = None
    """The ledger's code for a failure or a conflict."""
    detail: str | None = None
    time_ms: int | None = None
    """The time of an earlier payment, if the lookup has found one."""


class PayRun:
    """The lines of a run, with the means to look them up and to pay them.

    Args:
        name: The name of the run.
        sender: The address of the paying account.
        asset: The id of the asset.
        payments: The payments, each to a different address.
    """

    def __init__(self, name: str, sender: str, asset: str, payments: Sequence[Payment]) -> None:
        self.name = name
        self.sender = sender
        self.asset = asset
        self.lines = [Line(payment, key=f"{name}/{payment.to}") for payment in payments]

    def with_outcome(self, *outcomes: Outcome) -> list[Line]:
        """Return the lines that have one of these outcomes."""
        return [line for line in self.lines if line.outcome in outcomes]

    def look_up(self, url: str, options: dict[str, Any], advance: Callable[[int], None]) -> None:
        """Find the lines whose keys are used, with concurrent requests.

        Args:
            url: The node.
            options: The keyword arguments of :class:`mbi.AsyncClient`.
            advance: Called with the number of further lines that are done.
        """
        import asyncio  # These two imports are slow, and no other command of the group needs them.

        from mbi.sdk.async_client import REQUESTS_MAX, AsyncClient

        lines = iter(self.lines)

        async def work(client: AsyncClient) -> None:
            for line in lines:
                try:
                    entry = await client.get(KEYS_PATH + self.sender, key=line.key)
                except ApiProblem as problem:
                    if problem.problem_code != NOT_FOUND:
                        raise
                else:
                    self._record_used_key(line, entry)
                advance(1)

        async def work_together() -> None:
            async with AsyncClient(url, **options) as client, asyncio.TaskGroup() as workers:
                for _ in range(REQUESTS_MAX):
                    workers.create_task(work(client))

        try:
            asyncio.run(work_together())
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    def _record_used_key(self, line: Line, entry: Json) -> None:
        payment = line.payment
        to = parse_address(payment.to)
        transfer = Transfer(source=None, to=to, asset=self.asset, amount=Amount(payment.amount))
        line.transaction_id = entry["transaction_id"]
        if entry["request_hash"] == request_hash([transfer], payment.memo).hex():
            line.outcome = "paid_earlier"
            line.time_ms = entry["time_ms"]
        else:
            line.outcome = "conflict"
            line.reason = IdempotencyConflict.code
            line.detail = "given up" if entry["is_given_up"] else "used for another request"

    def pay(
        self, client: Client, keys: Sequence[SigningKey], advance: Callable[[int], None]
    ) -> None:
        """Pay the lines that were not sent, and record their outcomes.

        Args:
            client: The client to send with.
            keys: The keys that sign each payment.
            advance: Called with the number of further lines that are done.

        Raises:
            Exception: The cause that has stopped the run, such as an outage or a failing key.
        """
        from mbi import ops  # This import is slow.

        account = client.account(*map(_InterruptibleKey, keys), address=self.sender)
        lines = self.with_outcome("not_sent")
        for start in range(0, len(lines), BATCH_TRANSACTIONS_MAX):
            batch = lines[start : start + BATCH_TRANSACTIONS_MAX]
            requests = []
            for line in batch:
                amount = ops.MinorUnits(line.payment.amount)
                transfer = ops.Transfer(to=line.payment.to, asset=self.asset, amount=amount)
                requests.append(Request(transfer, memo=line.payment.memo, idempotency_key=line.key))
                line.outcome = "unknown"  # This stays if Ctrl-C ends the call.
            try:
                _record_results(batch, account.send_many(requests))
            except OutcomeUnknown as error:
                _record_results(batch, error.results, error.transaction_ids)
                raise error.__cause__ or error from None
            except Exception:  # Any other error means that nothing of this batch was sent.
                _record_results(batch, [None] * len(batch))
                raise
            advance(len(batch))


def _record_results(
    lines: Sequence[Line],
    results: Sequence[Receipt | TransactionError | None],
    unknown_ids: Sequence[str] = (),
) -> None:
    """Record the results of ``send_many``, or those of its :class:`OutcomeUnknown`."""
    unresolved = []
    for line, result in zip(lines, results, strict=True):
        if result is None:
            line.outcome = "unknown" if unknown_ids else "not_sent"
            unresolved.append(line)
        elif isinstance(result, Receipt):
            line.outcome = "paid_earlier" if result.replayed else "paid"
            line.transaction_id = result.id
        else:
            line.outcome = "conflict" if isinstance(result, IdempotencyConflict) else "failed"
            line.transaction_id = result.transaction_id
            line.reason = result.reason
            line.detail = str(result)
    if len(unresolved) == len(unknown_ids):  # Otherwise it is not known which lines they belong to.
        for line, transaction_id in zip(unresolved, unknown_ids, strict=True):
            line.transaction_id = transaction_id


class _InterruptibleKey:
    """A signer that signs nothing after Ctrl-C."""

    def __init__(self, key: SigningKey) -> None:
        self.public_key = key.public_key
        self._key = key

    def sign(self, message: bytes) -> bytes:
        stop_after_ctrl_c()
        return self._key.sign(message)
