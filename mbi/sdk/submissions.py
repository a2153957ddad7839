"""The state of a request that is being sent, and what each answer of a node means for it.

A *request* here is what the application wants one transaction to do, not an HTTP request. These
rules make retries safe (ADR 0042):

1. A retry sends the same bytes, which the chain executes at most once.
2. Only a request with an idempotency key is signed again, and only after a node has reported that
   its transaction expired. The chain lets at most one attempt with a key succeed
   (``ledger.idempotency``), so a false report does no harm.
3. A transaction that any node may have accepted can take effect until it expires. That includes one
   that a proxy has answered (:mod:`mbi.sdk.responses`). If a later attempt is rejected for a reason
   other than expiry, the client therefore keeps trying.
4. A node that has pruned the relevant blocks cannot tell whether a transaction was executed. Only
   its idempotency key can then show the outcome.
5. A transaction with the secret of a hash lock is sent only if it is expected to succeed
   (:mod:`mbi.sdk.simulation`).
"""

from __future__ import annotations

import contextvars
import time
from collections.abc import Callable, Sequence
from typing import Protocol

from msgspec import Struct, field

from ledger.errors import Expired
from ledger.values import Address
from mbi.errors import IdempotencyConflict, TransactionError, Unreachable
from mbi.results import Json, Receipt
from mbi.sdk.keys import Signer
from mbi.sdk.simulation import claims
from mbi.sdk.transactions import Transaction

Result = Receipt | TransactionError


class Submission(Struct, kw_only=True, eq=False):
    """One request on its way to a result."""

    transaction: Transaction
    """The current transaction. It has no signatures until it is about to be submitted."""
    secret_is_public: bool
    """Whether the caller has turned off rule 5."""
    signers: Sequence[Signer] = ()
    """The signing keys. There are none if the caller has passed in a signed transaction."""
    needs_signing: bool = False
    """Whether a new transaction must be signed: at first, and after the previous one expired."""
    may_be_accepted: bool = False
    """Whether any node has accepted the current transaction, or may have done so."""
    is_replaced: bool = False
    """Whether a transaction was given up because a node said that it had expired."""
    outcome: Json | None = None
    """The node's answer that has settled the request."""
    result: Result | None = None
    """The caller's form of ``outcome``, or the error of a claim that was withheld."""

    @property
    def is_settled(self) -> bool:
        """Whether nothing more will be submitted for this request."""
        return self.outcome is not None or self.result is not None

    @property
    def is_safe_to_repeat(self) -> bool:
        """Whether the request takes effect at most once even if the caller sends it again."""
        is_signed_by_caller = not self.signers  # The caller would send the same bytes again.
        return self.transaction.idempotency_key is not None or is_signed_by_caller

    @property
    def needs_claim_check(self) -> bool:
        """Whether rule 5 applies."""
        return not self.secret_is_public and bool(claims(self.transaction.decoded))

    def sign(self, until_ms: int) -> None:
        """Replace the transaction by a signed one, with a new nonce and this expiry time."""
        self.transaction = self.transaction.signed_anew(until_ms, self.signers)
        self.needs_signing = False

    def record(self, answer: Json) -> None:
        """Settle the request, mark it for signing, or leave it to be submitted again."""
        is_rejected = answer["status"] == "rejected"
        self.may_be_accepted |= not is_rejected
        is_final = answer["status"] in ("finalized", "failed", "duplicate")
        if is_final or answer["code"] == IdempotencyConflict.code:
            self.outcome = answer
        elif answer["code"] == Expired.code:
            self._record_expiry(answer)
        elif is_rejected and answer["retry_after_s"] is None and not self.may_be_accepted:
            self.outcome = answer  # The rejection is permanent, and rule 3 does not apply.

    def _record_expiry(self, answer: Json) -> None:
        # If the request was already signed again, and the new transaction expired before any node
        # accepted it, the local clock must be wrong. Signing once more would not help.
        is_clock_wrong = self.is_replaced and not self.may_be_accepted
        self.may_be_accepted = False  # An expired transaction can never be executed.
        if self.signers and self.transaction.idempotency_key and not is_clock_wrong:
            self.needs_signing = self.is_replaced = True
        else:
            self.outcome = answer


class Caller(Protocol):
    """The future on which a call of the asyncio client waits for its parcel."""

    def done(self) -> bool:
        """Return whether the call has stopped waiting, for example because it was cancelled."""

    def set_result(self, result: None, /) -> None:
        """Wake the call."""


class Parcel(Struct, kw_only=True, eq=False):
    """The submissions that one call puts into one batch. They share a deadline and an error."""

    submissions: list[Submission]
    """Requests of one account. A batch removes from the end those that it does not take."""
    timeout_s: float
    waits: bool = True
    """Whether to wait for finality. If False, the answer ``pending`` settles a request."""
    retries_rejections: bool = True
    """If False, even a temporary rejection settles a request that no node can have accepted."""
    before_post: Callable[[], None] | None = None
    """Called just before each HTTP request with the submissions leaves."""
    on_delay: Callable[[str], None] | None = None
    """Called at most once, with a node's reason why a transaction is not final yet."""
    context: contextvars.Context = field(default_factory=contextvars.copy_context)
    """The call's context variables. Its signers see them, although another task may run them."""
    caller: Caller | None = None
    deadline: float = 0.0
    """The monotonic time at which to give up. Signing and each outcome extend it."""
    error: BaseException | None = None
    """The reason why some submissions will get no outcome."""
    last_status: str = ""
    """The status in the latest answer that has settled nothing."""
    last_reason: str = ""
    """The latest explanation of a rejection or a delay."""
    proxy_error: str = ""
    """The last response of a proxy that left it open whether a node has accepted a transaction."""

    def __post_init__(self) -> None:
        self.restart_timeout(time.monotonic())

    @property
    def sender(self) -> Address:
        """The account that sends all the transactions."""
        return self.submissions[0].transaction.decoded.transaction.sender

    @property
    def is_cancelled(self) -> bool:
        """Whether the call has stopped waiting."""
        return self.caller is not None and self.caller.done()

    @property
    def is_active(self) -> bool:
        """Whether the call has neither failed nor been cancelled."""
        return self.error is None and not self.is_cancelled

    def unsettled(self) -> list[Submission]:
        """Return the submissions that need more work. Only an active parcel has any."""
        if not self.is_active:
            return []
        return [item for item in self.submissions if not item.is_settled]

    def restart_timeout(self, start_s: float) -> None:
        """Give the call at least its whole timeout from this monotonic time on."""
        self.deadline = max(self.deadline, start_s + self.timeout_s)

    def record(self, submission: Submission, answer: Json) -> None:
        """Apply a node's answer about one of the submissions."""
        submission.record(answer)
        is_enough = not self.waits and answer["status"] == "pending"
        is_refused = not self.retries_rejections and not submission.may_be_accepted
        if is_enough or is_refused:
            submission.outcome = answer
        if submission.is_settled:
            self.restart_timeout(time.monotonic())
            return
        self.last_status = answer["status"]
        self.last_reason = ": ".join(filter(None, (answer["code"], answer["detail"])))
        if self.last_reason and self.on_delay is not None:
            self.on_delay(self.last_reason)
            self.on_delay = None

    def time_out(self) -> None:
        """Give up for lack of progress."""
        summary = f"no progress for {self.timeout_s:g} s"
        if len(self.submissions) == 1 and self.last_status in ("pending", "unknown"):
            summary = f"its status is {self.last_status} after {self.timeout_s:g} s"
        self.error = Unreachable(f"{summary} ({self.last_reason})" if self.last_reason else summary)

    def abort(self, error: Exception) -> None:
        """Give up after an error that leaves it open which transactions a node has received."""
        self.error = error
        for submission in self.submissions:
            submission.may_be_accepted |= not submission.needs_signing

    def release(self) -> None:
        """Let the call go on."""
        if self.caller is not None and not self.caller.done():
            self.caller.set_result(None)
