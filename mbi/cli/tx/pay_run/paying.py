"""Sends the anchor and the payments of a run, and records the outcome of each line.

The SDK sends the payments as a list. With all keys at hand, it signs each transaction when its turn
comes, and again if it expires. With an approval, the transactions are already signed.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final

from ledger.crypto import SigningKey
from ledger.errors import Expired
from ledger.instruments.anchors import AnchorExists
from ledger.values import time_text
from mbi.cli.common.base import Session
from mbi.cli.common.output import node_text
from mbi.cli.common.signals import stop_after_ctrl_c
from mbi.cli.common.uncertainty import unknown_outcome
from mbi.cli.tx.pay_run.approval import Approval
from mbi.cli.tx.pay_run.report import NEW_APPROVAL, SAFE_TO_REPEAT
from mbi.cli.tx.signing import InterruptibleKey
from mbi.errors import (
    IdempotencyConflict,
    MbiError,
    NotReady,
    OperationFailed,
    OutcomeUnknown,
    RefusedByProxy,
    TransactionError,
    TransactionFailed,
    Unreachable,
)
from mbi.pay_run.anchor import find_anchor
from mbi.pay_run.run import BATCH_LINES, Advance, Line, PayRun, anchor_reference
from mbi.results import Receipt
from mbi.sdk.client import Client, submit_all

NEW_BLOCK_WAIT_S: Final = 60.0
"""How long an approval waits for a new block. By default, an idle chain has one every 30 s."""
NEW_BLOCK_POLL_S: Final = 0.25
_NOT_ANCHORED: Final = "nothing was paid, because the list could not be anchored"


class KeySender:
    """Sends a run with keys that are all on this machine."""

    repeat_advice = SAFE_TO_REPEAT
    """The advice for the user after a transaction has failed."""

    def __init__(self, client: Client, run: PayRun, keys: Sequence[SigningKey]) -> None:
        self._run = run
        self._account = client.account(*map(InterruptibleKey, keys), address=run.sender)

    def send_anchor(self) -> None:
        """Return once the anchor is final, or raise the SDK's error."""
        from mbi import ops  # This import is slow.

        reference = anchor_reference(self._run.name, self._run.revision)
        self._account.send(ops.AnchorRecord(reference=reference, document=self._run.list_hash))

    def wait_for_recent_block(self) -> None:
        """Return at once, because the anchor was a new transaction, whose block is recent."""

    def send_batch(self, batch: Sequence[Line]) -> None:
        """Pay lines and record their outcomes. Raise the reason why any of them has none."""
        _send_lines(batch, lambda: self._account.send_many(map(self._run.request, batch)))


class ApprovalSender:
    """Sends a run whose approval has all its signatures."""

    repeat_advice = NEW_APPROVAL
    """The advice for the user after a transaction has failed."""

    def __init__(self, session: Session, client: Client, approval: Approval) -> None:
        self._session = session
        self._start_ms = session.view.now_ms()
        self._client = client
        self._approval = approval

    def send_anchor(self) -> None:
        """Return once the anchor is final, or raise the SDK's error."""
        stop_after_ctrl_c()
        self._client.submit(self._approval.transaction(None))

    def wait_for_recent_block(self) -> None:
        """Return once the client has seen a block that is dated after this sender was created.

        The anchor's block is not enough, because an approval that is used again gets its old
        receipt, even from a node that has not heard of a correction since.

        Raises:
            NotReady: The node has no such block in time.
        """
        if self._has_recent_block():
            return
        timeout_s = self._session.wait_timeout_s(NEW_BLOCK_WAIT_S)
        deadline_s = time.monotonic() + timeout_s
        self._session.output.note(
            f"waiting up to {timeout_s:g} s for a new block, to rule out a corrected list"
        )
        while time.monotonic() < deadline_s:
            time.sleep(NEW_BLOCK_POLL_S)
            stop_after_ctrl_c()
            if self._has_recent_block():
                return
        raise NotReady(
            f"the node has no block after {time_text(self._start_ms)}, so it could hide a "
            "correction of the list; check this machine's clock, or use another --node"
        )

    def _has_recent_block(self) -> bool:
        return bool(self._client.get("/v1/status")["time_ms"] > self._start_ms)

    def send_batch(self, batch: Sequence[Line]) -> None:
        """Pay lines and record their outcomes. Raise the reason why any of them has none."""
        transactions = [self._approval.transaction(line) for line in batch]
        stop_after_ctrl_c()
        for line, transaction in zip(batch, transactions, strict=True):
            line.transaction_id = transaction.id
        _send_lines(batch, lambda: submit_all(self._client, transactions))
        if any(line.reason == Expired.code for line in batch):
            raise OperationFailed("the window of the approval has closed")


Sender = KeySender | ApprovalSender


def anchor_list(run: PayRun, sender: Sender) -> None:
    """Send the anchor, and return once a final block has it, or shows that its number is taken."""
    try:
        sender.send_anchor()
    except TransactionError as error:
        # A rejection is in no block, so it would not show that the node is up to date.
        if isinstance(error, TransactionFailed) and error.reason == AnchorExists.code:
            return
        raise OperationFailed(
            f"{_NOT_ANCHORED} ({node_text(error)}); remove the cause, and then "
            f"{sender.repeat_advice}",
            reason=error.reason,
        ) from error
    except OutcomeUnknown as error:
        advice = f"nothing was paid, and {SAFE_TO_REPEAT}"
        raise unknown_outcome(f"the anchor of the run {run.name}", error, advice) from error
    except Unreachable as error:
        raise Unreachable(f"{_NOT_ANCHORED} ({node_text(error)}); {SAFE_TO_REPEAT}") from error


def pay_lines(client: Client, run: PayRun, sender: Sender, advance: Advance) -> None:
    """Pay the lines that were not sent, and record their outcomes.

    Raises:
        RefusedByProxy: A proxy has refused some lines. All others have their outcome.
        Exception: The cause that has stopped the run, such as an outage or a later revision.
    """
    refusal = None
    for batch in batched(run.with_outcome("not_sent"), BATCH_LINES, strict=False):
        if later := find_anchor(client, run.sender, run.name, run.next_revision):
            run.anchors.append(later)
            when = time_text(later.time_ms)
            raise OperationFailed(f"revision {later.revision} was anchored at {when}")
        try:
            sender.send_batch(batch)
        except RefusedByProxy as error:
            refusal = error
            for line in batch:
                if line.outcome in ("unknown", "not_sent"):
                    line.detail = node_text(error)
        advance(len(batch))
    with suppress(MbiError):  # A conflict does not say whether its key has just been given up.
        run.look_up(client, run.with_outcome("conflict"), lambda _: None)
    if refusal is not None:
        raise refusal


def _send_lines(
    lines: Sequence[Line], send: Callable[[], Sequence[Receipt | TransactionError]]
) -> None:
    """Record the outcomes of the lines that ``send`` pays, also if it raises an error."""
    for line in lines:
        line.outcome = "unknown"  # This stays if Ctrl-C ends the call.
    try:
        _record_results(lines, send())
    except OutcomeUnknown as error:
        _record_results(lines, error.results, error.transaction_ids)
        raise error.__cause__ or error from None
    except Exception:  # Any other error means that nothing of this batch was sent.
        _record_results(lines, [None] * len(lines))
        raise


def _record_results(
    lines: Sequence[Line],
    results: Sequence[Receipt | TransactionError | None],
    unknown_ids: Sequence[str] = (),
) -> None:
    """Record the results of ``send_many``, or those of its :class:`OutcomeUnknown`."""
    unresolved = []
    for line, result in zip(lines, results, strict=True):
        if result is not None:
            _record_result(line, result)
        elif unknown_ids:
            unresolved.append(line)
        else:
            line.outcome = "not_sent"
            line.transaction_id = None
    if len(unresolved) == len(unknown_ids):  # Otherwise it is not known which lines they belong to.
        for line, transaction_id in zip(unresolved, unknown_ids, strict=True):
            line.transaction_id = transaction_id


def _record_result(line: Line, result: Receipt | TransactionError) -> None:
    if isinstance(result, Receipt):
        line.outcome = "paid_earlier" if result.replayed else "paid"
        line.transaction_id = result.id
    else:
        line.outcome = "conflict" if isinstance(result, IdempotencyConflict) else "failed"
        line.transaction_id = result.transaction_id
        line.reason = result.reason
        line.detail = str(result)
