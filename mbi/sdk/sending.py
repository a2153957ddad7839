"""Sends transactions so that each request takes effect at most once, and reports the outcome.

A *request* here is what the application wants one transaction to do, not an HTTP request. These
rules make retries safe (ADR 0042):

1. A retry sends the same bytes, which the chain executes at most once.
2. A request is signed again only after a node has reported that its transaction expired without
   being executed. A node that has pruned the relevant blocks cannot tell, so the outcome is then
   unknown.
3. A transaction that any node may have accepted can take effect until it expires. That includes one
   that a proxy has answered (:mod:`mbi.sdk.responses`). If a later attempt is rejected for a reason
   other than expiry, the client therefore keeps trying.
4. Every attempt carries the request's idempotency key, and the chain lets at most one of them
   succeed (``ledger.idempotency``). A request with a key is therefore safe to repeat even after the
   application has crashed.
5. A transaction with the secret of a hash lock is sent only if it is expected to succeed
   (:mod:`mbi.sdk.simulation`).

Functions that return ``Steps`` do no I/O. Read their ``yield from`` as ``await``
(:mod:`mbi.sdk.steps`).
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from ledger.errors import Expired
from ledger.operation import Operation
from mbi.errors import (
    ApiProblem,
    DuplicateTransaction,
    IdempotencyConflict,
    MbiError,
    OutcomeUnknown,
    TransactionError,
    TransactionRejected,
    Unreachable,
    UsageError,
)
from mbi.results import Json, Receipt
from mbi.sdk import queries
from mbi.sdk.keys import Signer, default_address
from mbi.sdk.pool import Call, NodePool
from mbi.sdk.requests import DecimalsUnknown, Request, validate_address
from mbi.sdk.simulation import check_claims, claims
from mbi.sdk.steps import MSGPACK, Sleep, Steps
from mbi.sdk.transactions import Transaction
from mbi.sdk.urls import plain_text

BATCH_TRANSACTIONS_MAX: Final = 500
"""Limit on the transactions in flight. It is well below the roughly 2,500 pending payments that a
node keeps for one account."""
BATCH_BYTES_MAX: Final = 512 * 1024
"""Size at which a batch ends. Nodes and most proxies accept request bodies of up to 1 MiB."""
LONG_POLL_S: Final = 2.0
"""Time for which a node is asked to delay its response until a transaction is final."""
RESUBMIT_PAUSE_S: Final = 0.5
"""Pause before a rejected transaction is submitted again, unless the node names another time."""

Result = Receipt | TransactionError


class _Submission(msgspec.Struct, kw_only=True):
    """One request on its way to a result."""

    transaction: Transaction
    """The current transaction. It has no signatures until it is about to be submitted."""
    secret_is_public: bool
    """Whether the caller has turned off rule 5."""
    signers: Sequence[Signer] = ()
    """The signing keys. There are none if the caller has passed in a signed transaction."""
    reads_original: bool = True
    """Whether the receipt of a replay gets its height and events, which costs an HTTP request."""
    needs_signing: bool = False
    """Whether a new transaction must be signed: at first, and after the previous one expired."""
    times_signed: int = 0
    is_accepted: bool = False
    """Whether the current node is believed to have the transaction, as pending or final."""
    may_take_effect: bool = False
    """Whether any node has accepted the current transaction, or may have done so."""
    proxy_error: str = ""
    """The last response of a proxy that left it open whether a node has accepted the request."""
    result: Result | None = None

    @property
    def is_safe_to_repeat(self) -> bool:
        """Whether the request takes effect at most once even if the caller sends it again."""
        is_signed_by_caller = not self.signers  # The caller would send the same bytes again.
        return self.transaction.idempotency_key is not None or is_signed_by_caller


class Sender:
    """Sends requests for one account. :class:`mbi.Account` documents the behaviour."""

    def __init__(self, pool: NodePool, signers: Sequence[Signer], address: str | None) -> None:
        self.address = default_address(signers[0]) if address is None else plain_text(address)
        validate_address(self.address)
        self._pool = pool
        self._signers = signers

    def send(self, request: Request) -> Steps[Receipt]:
        """Send one request, and return its receipt or raise its error."""
        submission = yield from self._prepare(request)
        (result,) = yield from _complete_all(self._pool, [submission])
        return _require_receipt(result)

    def send_many(self, requests: Iterable[Request]) -> Steps[list[Result]]:
        """Validate all requests, then send them, and return their results in the same order."""
        submissions = []
        # Preparing a request can wait for a node, and the caller may refill its list meanwhile.
        for index, request in enumerate(tuple(requests)):
            try:
                submission = yield from self._prepare(request)
            except UsageError as error:
                raise UsageError(
                    f"nothing was sent, because of request {index}: {error}"
                ) from error
            submission.reads_original = False
            submissions.append(submission)
        keys = Counter(item.transaction.idempotency_key for item in submissions)
        for key, count in keys.items():
            if key is not None and count > 1:
                raise UsageError(f"nothing was sent, because {count} requests have the key {key}")
        _reject_shared_secrets(submissions)
        return (yield from _complete_all(self._pool, submissions))

    def give_up(self, idempotency_key: str) -> Steps[Receipt]:
        """Send the empty request, which only uses up an idempotency key."""
        idempotency_key = plain_text(idempotency_key)
        try:
            submission = yield from self._submission((), Request(idempotency_key=idempotency_key))
            (result,) = yield from _complete_all(self._pool, [submission])
            return _require_receipt(result)
        except (UsageError, IdempotencyConflict):
            raise
        except Exception as error:
            # Other errors would say that nothing happened, and so invite a refund.
            raise OutcomeUnknown(
                f"the idempotency key {idempotency_key} may not be given up yet, so its request "
                f"may still take effect; do not refund it, and repeat this call: {_describe(error)}"
            ) from error

    def _prepare(self, request: Request) -> Steps[_Submission]:
        """Validate a request by building its transaction, which is signed only later."""
        operations = yield from self._convert(request)
        return (yield from self._submission(operations, request))

    def _submission(self, operations: Sequence[Operation], request: Request) -> Steps[_Submission]:
        transaction = Transaction.from_operations(
            operations,
            memo=request.memo,
            idempotency_key=request.idempotency_key,
            chain_id=(yield from queries.chain_id(self._pool)),
            sender=self.address,
            signers=[signer.public_key for signer in self._signers],
            until_ms=0,  # The expiry time is set when the transaction is signed.
        )
        return _Submission(
            transaction=transaction,
            secret_is_public=request.secret_is_public,
            signers=self._signers,
            needs_signing=True,
        )

    def _convert(self, request: Request) -> Steps[list[Operation]]:
        """Convert a request's operations, and fetch the decimals of each asset that needs them."""
        from mbi.sdk.conversion import ledger_operations  # This import is slow.

        while True:
            try:
                return ledger_operations(request, self._pool.decimals)
            except DecimalsUnknown as error:
                asset = error.asset
            yield from queries.decimals(self._pool, asset)  # This fills `self._pool.decimals`.


def submit(pool: NodePool, transaction: Transaction, *, secret_is_public: bool) -> Steps[Receipt]:
    """Implement :meth:`mbi.Client.submit`."""
    if transaction.missing_signers:
        keys = ", ".join(key.hex() for key in transaction.missing_signers)
        raise UsageError(f"transaction {transaction.id} still needs the signatures of: {keys}")
    yield from queries.require_chain(pool, transaction.chain_id)
    submission = _Submission(transaction=transaction, secret_is_public=secret_is_public)
    (result,) = yield from _complete_all(pool, [submission])
    receipt = _require_receipt(result)
    if receipt.replayed:
        # The caller may be the payee, who must not take an earlier payment for a new one.
        raise DuplicateTransaction(transaction.id, original_id=receipt.id)
    return receipt


def _reject_shared_secrets(submissions: Sequence[_Submission]) -> None:
    """Raise :class:`UsageError` if one request could publish a secret that another withholds."""
    seen: set[bytes | None] = set()
    for item in submissions:
        own = {claim.secret for claim in claims(item.transaction.decoded).values()}
        if not item.secret_is_public and not seen.isdisjoint(own):
            raise UsageError(
                "nothing was sent, because several requests contain the same secret of a hash "
                "lock; put all claims with that secret into one request"
            )
        seen |= own


def _require_receipt(result: Result) -> Receipt:
    if isinstance(result, TransactionError):
        raise result
    return result


def _complete_all(pool: NodePool, submissions: Sequence[_Submission]) -> Steps[list[Result]]:
    """Obtain the result of every submission, one batch after another."""
    try:
        for batch in _split_into_batches(submissions):
            yield from _Batch(pool, batch).complete()
    except Exception as error:  # A custom signer can raise anything.
        unresolved = [item for item in submissions if item.result is None]
        ids = [item.transaction.id for item in unresolved if item.may_take_effect]
        has_nothing_happened = not ids and len(unresolved) == len(submissions)
        if has_nothing_happened:
            raise  # The outcome is known, so the cause itself is the most useful error.
        if len(submissions) == 1 and ids:
            summary = f"the outcome of transaction {ids[0]} is unknown"
        else:
            summary = f"{len(unresolved)} of {len(submissions)} requests have no result yet"
        cause = _describe(error)
        proxy_error = next((item.proxy_error for item in unresolved if item.proxy_error), "")
        if proxy_error not in cause:
            cause += f"; earlier, {proxy_error}"
        if all(item.is_safe_to_repeat for item in submissions):
            advice = "it is safe to repeat this call"
        else:
            advice = (
                "repeating a request that has no idempotency key can make it take effect twice, so "
                "first find out its outcome with Client.wait"
            )
        raise OutcomeUnknown(
            f"{summary}: {cause}; {advice}",
            transaction_ids=ids,
            results=[item.result for item in submissions],
        ) from error
    return [item.result for item in submissions if item.result is not None]


def _describe(error: Exception) -> str:
    return str(error) if isinstance(error, MbiError) else f"{type(error).__name__}: {error}"


def _split_into_batches(submissions: Sequence[_Submission]) -> Iterable[list[_Submission]]:
    batch: list[_Submission] = []
    size_bytes = 0
    for submission in submissions:
        batch.append(submission)
        size_bytes += len(submission.transaction.wire)
        if len(batch) == BATCH_TRANSACTIONS_MAX or size_bytes >= BATCH_BYTES_MAX:
            yield batch
            batch = []
            size_bytes = 0
    if batch:
        yield batch


def _require_outcomes(call: Call, response: Json, count: int) -> list[Json]:
    """Return the outcomes of a batch. A response without all of them counts as lost."""
    outcomes: list[Json] = response["items"]
    if len(outcomes) == count:
        return outcomes
    call.was_unanswered = True
    raise Unreachable("the response lacks the outcomes of the transactions; check any proxy")


class _Batch:
    """The submissions that are in flight together."""

    def __init__(self, pool: NodePool, submissions: Sequence[_Submission]) -> None:
        self._pool = pool
        self._submissions = submissions
        self._deadline = 0.0
        """The monotonic time at which to give up. It is extended when a transaction is final."""
        self._last_reason = ""
        """The latest reason that a node gave for rejecting or delaying a transaction."""

    def complete(self) -> Steps[None]:
        """Give every submission its result, or raise an error if there is no progress."""
        # Signing in hardware can be slow, so the timeout starts only after the first signatures.
        yield from self._sign()
        yield from self._withhold_unsafe_claims()
        self._extend_deadline()
        while unresolved := [item for item in self._submissions if item.result is None]:
            if time.monotonic() >= self._deadline:
                reason = f" ({self._last_reason})" if self._last_reason else ""
                raise Unreachable(f"no progress for {self._pool.timeout_s:g} s{reason}")
            yield from self._sign()  # This replaces the transactions that have expired.
            pause_s = yield from self._submit([item for item in unresolved if not item.is_accepted])
            accepted = [item for item in unresolved if item.is_accepted and item.result is None]
            if accepted:
                yield from self._collect(accepted)
            elif pause_s:
                yield Sleep(min(pause_s, self._remaining_s()))

    def _extend_deadline(self) -> None:
        self._deadline = time.monotonic() + self._pool.timeout_s

    def _remaining_s(self) -> float:
        return max(0.0, self._deadline - time.monotonic())

    def _sign(self) -> Steps[None]:
        """Sign each request that needs it, with a new nonce and a new expiry time."""
        submissions = [item for item in self._submissions if item.needs_signing and not item.result]
        if not submissions:
            return
        until_ms = yield from queries.expiry_ms(self._pool)
        for submission in submissions:
            previous = submission.transaction
            transaction = Transaction.from_operations(
                previous.decoded.transaction.operations,
                memo=previous.memo,
                idempotency_key=previous.idempotency_key,
                chain_id=previous.chain_id,
                sender=previous.sender,
                signers=previous.decoded.transaction.signers,
                until_ms=until_ms,
            )
            for signer in submission.signers:
                transaction = transaction.sign(signer)
            submission.transaction = transaction
            submission.needs_signing = False
            submission.times_signed += 1

    def _withhold_unsafe_claims(self) -> Steps[None]:
        """Reject each transaction that could publish a secret and then fail (rule 5)."""
        for submission in self._submissions:
            if submission.result is None and not submission.secret_is_public:
                try:
                    yield from check_claims(self._pool, submission.transaction)
                except TransactionError as error:
                    submission.result = error
                except OutcomeUnknown as error:  # The claim may be in a pruned block.
                    submission.may_take_effect = True
                    submission.result = yield from self._pruned_result(submission, str(error))

    def _submit(self, submissions: Sequence[_Submission]) -> Steps[float]:
        """Submit transactions, and return the pause in seconds before any is submitted again."""
        if not submissions:
            return 0.0
        call = Call(
            path="/v1/transactions/batch",
            body=msgspec.msgpack.encode([item.transaction.wire for item in submissions]),
            content_type=MSGPACK,
            deadline=self._deadline,
            needs_ready_node=True,
        )
        try:
            response = yield from self._pool.send(call)
            outcomes = _require_outcomes(call, response, count=len(submissions))
        finally:
            # If the response to any attempt was lost, that node may have accepted the transactions.
            for submission in submissions:
                submission.may_take_effect |= call.was_unanswered
                submission.proxy_error = call.proxy_error or submission.proxy_error
        # Record all acceptances first, because handling another outcome can raise an error.
        for submission, outcome in zip(submissions, outcomes, strict=True):
            submission.is_accepted = outcome["status"] in ("pending", "finalized", "failed")
            submission.may_take_effect |= outcome["status"] != "rejected"
        pause_s = 0.0
        for submission, outcome in zip(submissions, outcomes, strict=True):
            if not submission.is_accepted:
                yield from self._on_not_accepted(submission, outcome)
                pause_s = max(pause_s, outcome["retry_after_s"] or RESUBMIT_PAUSE_S)
        has_retries = any(item.result is None and not item.needs_signing for item in submissions)
        return pause_s if has_retries else 0.0

    def _on_not_accepted(self, submission: _Submission, outcome: Json) -> Steps[None]:
        """Give the submission a result, mark it for signing, or leave it to be submitted again."""
        code = outcome["code"]
        self._last_reason = f"{code}: {outcome['detail']}"
        if outcome["status"] == "duplicate" or code == IdempotencyConflict.code:
            submission.result = yield from self._final_result(submission, outcome)
            self._extend_deadline()
        elif outcome["status"] == "unknown":
            submission.result = yield from self._pruned_result(submission, self._last_reason)
        elif code == Expired.code:
            # If the request was already signed again, and the new transaction expired before any
            # node accepted it, the local clock must be wrong. Signing once more would not help.
            is_clock_wrong = submission.times_signed > 1 and not submission.may_take_effect
            submission.may_take_effect = False  # An expired transaction can never be executed.
            if submission.signers and not is_clock_wrong:
                submission.needs_signing = True
            else:
                submission.result = self._rejection(submission, code)
        elif outcome["retry_after_s"] is None and not submission.may_take_effect:
            # The rejection is permanent, and no earlier attempt can still succeed (rule 3).
            submission.result = self._rejection(submission, code)

    def _pruned_result(self, submission: _Submission, reason: str) -> Steps[Result]:
        """Find the result of a transaction that may be in a pruned block by its idempotency key."""
        used = yield from queries.used_key_outcome(self._pool, submission.transaction)
        if used is None:
            raise OutcomeUnknown(reason)
        return (yield from self._final_result(submission, used))

    def _rejection(self, submission: _Submission, code: str) -> TransactionRejected:
        return TransactionRejected(self._last_reason, code, submission.transaction.id)

    def _collect(self, accepted: Sequence[_Submission]) -> Steps[None]:
        """Wait briefly for the last accepted transaction, and then read the results of all.

        The last one was submitted last, so the others are probably final when it is. While it is
        still pending, nothing is read.
        """
        if not (yield from self._has_stopped_pending(accepted[-1])):
            return
        ids = [item.transaction.id for item in accepted]
        sender = accepted[0].transaction.sender
        documents = yield from queries.latest_transactions(self._pool, sender, set(ids))
        for submission, transaction_id in zip(accepted, ids, strict=True):
            document = documents.get(transaction_id)
            if document is None:
                document = yield from self._pool.get(f"/v1/transactions/{transaction_id}")
            if document["status"] in ("finalized", "duplicate", "failed"):
                submission.result = yield from self._final_result(submission, document)
                self._extend_deadline()
            elif document["status"] != "pending":
                # The node has dropped the transaction, or the client has moved to another node.
                submission.is_accepted = False

    def _has_stopped_pending(self, submission: _Submission) -> Steps[bool]:
        """Wait for up to ``LONG_POLL_S``, and return whether a transaction is no longer pending."""
        wait_s = max(0.01, min(LONG_POLL_S, self._remaining_s()))
        # The API offers this wait only as part of a submission, so the same bytes are sent again.
        call = Call(
            path="/v1/transactions",
            query={"wait": "finalized", "timeout": f"{wait_s:.2f}"},
            body=submission.transaction.wire,
            content_type=MSGPACK,
            wait_s=wait_s,
            deadline=self._deadline,
            needs_ready_node=True,
        )
        try:
            outcome = yield from self._pool.send(call)
        except ApiProblem:
            # The node no longer has the transaction. Submitting it again will reveal the reason.
            yield Sleep(min(RESUBMIT_PAUSE_S, self._remaining_s()))
            return True
        self._last_reason = outcome["detail"] or ""
        if outcome["status"] == "duplicate":
            submission.is_accepted = False  # Submitting it again gives its result without a wait.
        return bool(outcome["status"] != "pending")

    def _final_result(self, submission: _Submission, outcome: Json) -> Steps[Result]:
        """Return the result for an outcome that no further attempt could change."""
        if outcome["status"] == "finalized":
            return queries.to_receipt(outcome)
        if outcome["status"] == "duplicate":
            original_id = outcome["original_id"]
            is_replay = original_id != submission.transaction.id
            if is_replay and not submission.reads_original:
                return Receipt(id=original_id, height=None, replayed=True)
            return (
                yield from queries.original_receipt(self._pool, original_id, replayed=is_replay)
            )
        if outcome["code"] == IdempotencyConflict.code:
            return queries.to_conflict(outcome)
        return queries.to_failure(outcome)
