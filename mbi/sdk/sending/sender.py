"""The calls that send requests: they check them, have them delivered, and report the results."""

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from ledger.errors import AccountUnknown, InsufficientSignatures, TooLarge, quote_input
from ledger.operation import Operation
from ledger.values import TIME_MS_MAX, PublicKey
from mbi.errors import (
    ApiProblem,
    DuplicateTransaction,
    IdempotencyConflict,
    NotReady,
    OutcomeUnknown,
    RefusedByProxy,
    TransactionError,
    TransactionRejected,
    Unreachable,
    UsageError,
)
from mbi.results import Json, Receipt
from mbi.sdk import queries
from mbi.sdk.default_sender import Doubt, find_advice, find_doubt, find_foreign_key, refusal_error
from mbi.sdk.keys import Signer, default_address
from mbi.sdk.requests import Request, validate_address
from mbi.sdk.sending.batch import BATCH_TRANSACTIONS_MAX
from mbi.sdk.sending.delivery import deliver
from mbi.sdk.sending.parcels import Parcel, reason_of
from mbi.sdk.sending.submissions import Result, Submission, describe, raise_incomplete
from mbi.sdk.simulation import claims
from mbi.sdk.steps import Steps
from mbi.sdk.transactions import Transaction
from mbi.sdk.transport.pool import NodePool
from mbi.sdk.urls import plain_text

_KEY_HINTS: Final = {
    AccountUnknown.code: (
        "; if the signing key was added to an existing account, do not register it, but name that "
        "account as the sender, as in `client.account(key, address=ADDRESS)`"
    ),
    InsufficientSignatures.code: (
        "; a key that the account has removed or never had has no weight, so check the sender, and "
        "sign with its present keys"
    ),
}
"""The text that follows a rejection which a change of an account's keys can cause, by its code."""


class Sender:
    """Sends requests for one account. :class:`mbi.Account` documents the behaviour."""

    def __init__(self, pool: NodePool, signers: Sequence[Signer], address: str | None) -> None:
        self.address = default_address(signers[0]) if address is None else plain_text(address)
        validate_address(self.address)
        self._pool = pool
        self._signers = signers
        self._may_have_foreign_keys = address is None and len(signers) > 1
        self._resolved: set[Doubt] = set()
        """The doubts about keys that a node has resolved, so that it is asked only once."""

    def send(self, request: Request) -> Steps[Receipt]:
        """Send one request, and return its receipt or raise its error."""
        submission = yield from self._prepare(request)
        yield from self._reject_foreign_keys([submission])
        return (yield from _complete(self._pool, submission))

    def send_many(self, requests: Iterable[Request]) -> Steps[list[Result]]:
        """Validate all requests, then send them, and return their results in the same order."""
        submissions = []
        # Preparing a request can wait for a node, and the caller may refill its list meanwhile.
        for index, request in enumerate(tuple(requests)):
            try:
                submission = yield from self._prepare(request)
            except UsageError as error:
                name = f"requests[{index}]"
                if isinstance(request, Request) and request.idempotency_key is not None:
                    name += f", with the key {quote_input(request.idempotency_key)}"
                raise UsageError(f"nothing was sent, because of {name}: {error}") from error
            submissions.append(submission)
        keys = Counter(item.transaction.idempotency_key for item in submissions)
        for key, count in keys.items():
            if key is not None and count > 1:
                raise UsageError(f"nothing was sent, because {count} requests have the key {key}")
        _reject_shared_secrets(submissions)
        yield from self._reject_foreign_keys(submissions)
        return (yield from _complete_all(self._pool, submissions, is_list=True))

    def give_up(self, idempotency_key: str) -> Steps[Receipt]:
        """Send the empty request, which only uses up an idempotency key."""
        idempotency_key = plain_text(idempotency_key)
        try:
            submission = yield from self._submission((), Request(idempotency_key=idempotency_key))
            yield from self._reject_foreign_keys([submission])
            return (yield from _complete(self._pool, submission))
        except UsageError, IdempotencyConflict:
            raise
        except Exception as error:
            # Other errors would say that nothing happened, and so invite a refund.
            raise OutcomeUnknown(
                f"the idempotency key {idempotency_key} may not be given up yet, so its request "
                f"may still take effect; do not refund it, and repeat this call: {describe(error)}"
            ) from error

    def _reject_foreign_keys(self, submissions: Sequence[Submission]) -> Steps[None]:
        """Raise :class:`UsageError` if a key suggests another sender than the default."""
        if not self._may_have_foreign_keys:
            return
        signers = [PublicKey(signer.public_key) for signer in self._signers]
        transactions = [item.transaction for item in submissions]
        for transaction in transactions:
            doubt = find_doubt(signers, transaction.decoded.transaction.operations)
            if doubt is None or doubt in self._resolved:
                continue
            if foreign_key := (yield from find_foreign_key(self._pool, doubt)):
                keys = [item.idempotency_key for item in transactions if item.idempotency_key]
                option = "`client.account(..., address=ADDRESS)`"
                advice = yield from find_advice(self._pool, self.address, keys, option)
                raise refusal_error(doubt, foreign_key, advice)
            self._resolved.add(doubt)

    def _prepare(self, request: Request) -> Steps[Submission]:
        """Validate a request by building its transaction, which is signed only later."""
        operations = yield from queries.convert(self._pool, request)
        return (yield from self._submission(operations, request))

    def _submission(self, operations: Sequence[Operation], request: Request) -> Steps[Submission]:
        transaction = Transaction.from_operations(
            operations,
            memo=request.memo,
            idempotency_key=request.idempotency_key,
            chain_id=(yield from queries.chain_id(self._pool)),
            sender=self.address,
            signers=[signer.public_key for signer in self._signers],
            until_ms=TIME_MS_MAX,  # Signing sets the real expiry, whose encoding is no longer.
        )
        return Submission(
            transaction, secret_is_public=request.secret_is_public, signers=self._signers
        )


def submit(pool: NodePool, transaction: Transaction, *, secret_is_public: bool) -> Steps[Receipt]:
    """Implement :meth:`mbi.Client.submit`."""
    if transaction.missing_signers:
        keys = ", ".join(key.hex() for key in transaction.missing_signers)
        raise UsageError(f"transaction {transaction.id} still needs the signatures of: {keys}")
    yield from queries.require_chain(pool, transaction.chain_id)
    submission = Submission(transaction, secret_is_public=secret_is_public)
    receipt = yield from _complete(pool, submission)
    if receipt.replayed:
        # The caller may be the payee, who must not take an earlier payment for a new one.
        raise DuplicateTransaction(transaction.id, original_id=receipt.id)
    return receipt


def submit_many(pool: NodePool, transactions: Sequence[Transaction]) -> Steps[list[Result]]:
    """Do what :meth:`Sender.send_many` does, with signed transactions of the pool's chain."""
    submissions = [Submission(item, secret_is_public=False) for item in transactions]
    return (yield from _complete_all(pool, submissions, is_list=True))


def _reject_shared_secrets(submissions: Sequence[Submission]) -> None:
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


def _complete(pool: NodePool, submission: Submission) -> Steps[Receipt]:
    """Return the receipt of one submission, or raise its error."""
    (result,) = yield from _complete_all(pool, [submission], is_list=False)
    if isinstance(result, TransactionError):
        raise result
    return result


def _complete_all(
    pool: NodePool, submissions: Sequence[Submission], *, is_list: bool
) -> Steps[list[Result]]:
    """Obtain the result of every submission, one parcel after another."""
    queue = list(submissions)
    refusal = None
    while queue:
        offered = queue[:BATCH_TRANSACTIONS_MAX]
        # A long list can fill a node by itself, so it waits for room even without retries.
        parcel = Parcel([*offered], timeout_s=pool.timeout_s, waits_for_room=pool.retry or is_list)
        error = yield from _complete_parcel(pool, parcel, is_list=is_list)
        if parcel.refused is not None and isinstance(error, Unreachable):
            error = RefusedByProxy(str(error))
        refused = parcel.refused if is_list else None
        if error is not None and refused is None:
            raise_incomplete(submissions, error, parcel.proxy_error)
        # A request that a proxy refuses alone does not stop the rest of its list.
        if error is not None and refused is not None and refused.result is None:
            if refused.may_be_accepted or refused.is_replaced:
                refusal = error
            else:
                refused.result = TransactionRejected(str(error), TooLarge.code)
        rest = [item for item in offered if item.result is None and item is not refused]
        queue[: len(offered)] = rest
    if refusal is not None:
        raise_incomplete(submissions, refusal, proxy_error="")
    return [item.result for item in submissions if item.result is not None]


def _complete_parcel(pool: NodePool, parcel: Parcel, *, is_list: bool) -> Steps[Exception | None]:
    """Give each submission of a parcel its result, or return the reason why some have none."""
    failure = None
    try:
        yield from deliver(pool, parcel)
    except Exception as error:
        failure = error
    try:
        # Fetching events can fail, which must not cost the results that are already complete.
        for item in sorted(parcel.submissions, key=lambda item: item.lacks_events):
            if item.outcome is not None and not (failure and item.lacks_events):
                item.result = yield from _to_result(
                    pool, item.transaction, item.outcome, is_list=is_list
                )
    except Exception as error:
        return failure or error
    return failure


def _to_result(
    pool: NodePool, transaction: Transaction, outcome: Json, *, is_list: bool
) -> Steps[Result]:
    """Convert the answer that has settled a request."""
    if outcome["status"] == "finalized":
        if outcome.get("events") is None:  # The response had no room for them.
            return (yield from queries.original_receipt(pool, transaction.id, replayed=False))
        return queries.to_receipt(outcome)
    if outcome["status"] == "duplicate":
        return (yield from _to_replay(pool, outcome, may_read=not is_list))
    code = outcome["code"]
    if code == IdempotencyConflict.code:
        return queries.to_conflict(outcome)
    if outcome["status"] == "failed":
        return queries.to_failure(outcome)
    if outcome.get("retry_after_s") is not None:
        raise NotReady(f"the node cannot take the transaction now: {reason_of(outcome)}")
    message = f"{code}: {outcome['detail']}{_KEY_HINTS.get(code, '')}"
    return TransactionRejected(message, code, transaction.id)


def _to_replay(pool: NodePool, outcome: Json, *, may_read: bool) -> Steps[Receipt]:
    """Return the receipt of a duplicate's original, with its events if they can be had."""
    original_id = outcome["original_id"]
    if (events := outcome.get("original_events")) is not None:
        original = {"id": original_id, "height": outcome["original_height"], "events": events}
        return queries.to_receipt(original, replayed=True)
    if may_read:
        with suppress(Unreachable, ApiProblem):  # The outcome is known in any case.
            return (yield from queries.original_receipt(pool, original_id, replayed=True))
    return Receipt(id=original_id, height=None, replayed=True)
