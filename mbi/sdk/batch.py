"""Signs a batch of requests, and submits it until each request is settled.

A batch consists of *parcels*, one from each call that shares it. A parcel leaves the batch as soon
as all its requests are settled, or it has failed or was cancelled. :mod:`mbi.sdk.submissions` has
the rules for a single request.

Functions that return ``Steps`` do no I/O. Read their ``yield from`` as ``await``
(:mod:`mbi.sdk.steps`).
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final, cast

import msgspec

from ledger.values import Address
from ledger.weight import BLOCK_WEIGHT_MAX
from mbi.errors import (
    ApiProblem,
    MbiError,
    OutcomeUnknown,
    TransactionError,
    Unreachable,
    copy_for_caller,
)
from mbi.results import Json
from mbi.sdk import queries
from mbi.sdk.pool import Call, NodePool
from mbi.sdk.responses import own_answers
from mbi.sdk.simulation import check_claims
from mbi.sdk.steps import MSGPACK, Gather, Sleep, Steps
from mbi.sdk.submissions import Parcel, Submission

BATCH_TRANSACTIONS_MAX: Final = 1000
"""The most transactions that a node takes in one request."""
BATCH_BYTES_MAX: Final = 512 * 1024
"""Limit on a batch's transactions. Nodes and most proxies accept request bodies of up to 1 MiB."""
ACCOUNT_WEIGHT_MAX: Final = BLOCK_WEIGHT_MAX // 2
"""A node's quota for the pending transactions of one account, which is about 1,900 payments with
idempotency keys. It also limits the weight of a batch."""
SIGNING_S_MAX: Final = 1.0
"""Time after which a batch takes no more signatures, so that a slow signer lets nothing age."""
LONG_POLL_S: Final = 2.0
"""Time for which a node is asked to delay its response until the transactions are final."""
RESUBMIT_INTERVAL_S: Final = 0.5
"""Shortest time between two submissions of a batch."""
_FOREIGN_ANSWER: Final = "the response is not about the submitted transaction; check any proxy"

Sent = tuple[Parcel, Submission]


def deliver_alone(pool: NodePool, parcel: Parcel) -> Steps[None]:
    """Carry out the step ``Deliver`` with a batch that no other call shares."""
    batch = Batch(pool)
    batch.add(parcel)
    try:
        yield from batch.sign()
        yield from batch.submit()
        while batch.parcels:
            yield from batch.resubmit()
    except Exception as error:  # For example, the signal handler of a task's time limit raised it.
        parcel.abort(error)


class Batch:
    """The transactions that are in flight together.

    Call :meth:`add` for each parcel, :meth:`sign`, :meth:`submit`, and then :meth:`resubmit` while
    any parcels are left. The errors of nodes and signers are stored in the parcels.
    """

    def __init__(self, pool: NodePool) -> None:
        self.parcels: list[Parcel] = []
        self.weights: Counter[Address] = Counter()
        """The weight of the unsettled transactions, by sender."""
        self.is_full = False
        self.signing_s = 0.0
        """The time that the signers have taken."""
        self.signed_s = 0.0
        """The monotonic time at which the timeouts started, or 0."""
        self.progress_s = 0.0
        """The monotonic time at which a request was last settled, or 0."""
        self.last_error: BaseException | None = None
        """The error of the latest parcel that has failed."""
        self._pool = pool
        self._count = 0
        self._bytes = 0
        self._weight = 0
        self._next_post_s = 0.0

    @property
    def has_slow_signer(self) -> bool:
        """Whether signing has used up its time."""
        return self.signing_s >= SIGNING_S_MAX

    def add(self, parcel: Parcel, pending_weight: int = 0) -> bool:
        """Take as many of a parcel's submissions as fit, and return whether any did.

        ``pending_weight`` is the weight that the parcel's account has in other batches.
        """
        # Checking a claim takes several requests, for which other calls should not have to wait.
        is_solitary = any(item.needs_claim_check for item in parcel.submissions)
        if is_solitary and self.parcels:
            return False
        sender = parcel.sender
        taken = 0
        for submission in parcel.submissions:
            decoded = submission.transaction.decoded
            self.is_full = (
                self._count == BATCH_TRANSACTIONS_MAX
                or self._bytes + len(decoded.wire) > BATCH_BYTES_MAX
                or self._weight + decoded.weight > ACCOUNT_WEIGHT_MAX
            )
            account_weight = pending_weight + self.weights[sender] + decoded.weight
            if self.is_full or account_weight > ACCOUNT_WEIGHT_MAX:
                break
            self._count += 1
            self._bytes += len(decoded.wire)
            self._weight += decoded.weight
            self.weights[sender] += decoded.weight
            taken += 1
        if taken:
            del parcel.submissions[taken:]
            self.parcels.append(parcel)
            self.is_full |= is_solitary
        return taken > 0

    def sign(self) -> Steps[list[Parcel]]:
        """Sign the batch and start its timeouts. Return the parcels that need another batch."""
        yield from self._sign_requests()
        self._release_parcels()
        postponed = [parcel for parcel in self.parcels if parcel.submissions[0].needs_signing]
        self.parcels = [item for item in self.parcels if not item.submissions[0].needs_signing]
        if self.parcels or self.signing_s:
            self.signed_s = time.monotonic()
        for parcel in self.parcels:
            parcel.submissions = [item for item in parcel.submissions if not item.needs_signing]
            parcel.restart_timeout(self.signed_s)
        return postponed

    def submit(self) -> Steps[None]:
        """Check the claims, and submit the batch for the first time."""
        for parcel in self.parcels:
            for submission in parcel.submissions:
                if submission.needs_claim_check and parcel.is_active:
                    yield from self._check_claims(parcel, submission)
                    parcel.restart_timeout(time.monotonic())
        yield from self._post()

    def resubmit(self) -> Steps[None]:
        """Pause if necessary, and submit the unsettled requests again. This also waits for them."""
        first_deadline = min(parcel.deadline for parcel in self.parcels)
        pause_s = min(self._next_post_s, first_deadline) - time.monotonic()
        if pause_s > 0:
            yield Sleep(pause_s)
        for parcel in self.parcels:
            if parcel.deadline <= time.monotonic():
                parcel.time_out()
        self._release_parcels()
        yield from self._sign_requests()  # This replaces the transactions that have expired.
        yield from self._post()

    def abort(self, error: Exception) -> None:
        """Fail all parcels, after another method has raised an unexpected error."""
        for parcel in self.parcels:
            if parcel.unsettled():
                parcel.abort(copy_for_caller(error))
        self._release_parcels()

    def _release_parcels(self) -> None:
        """Remove the parcels that need no more work, and let their calls go on."""
        remaining = []
        self.weights.clear()
        for parcel in self.parcels:
            if unsettled := parcel.unsettled():
                remaining.append(parcel)
                weight = sum(item.transaction.decoded.weight for item in unsettled)
                self.weights[parcel.sender] += weight
            else:
                self.last_error = parcel.error or self.last_error
                parcel.release()
        self.parcels = remaining

    def _fail(self, parcels: Sequence[Parcel], error: Exception) -> None:
        """Report the failure of a request that had the earliest of these parcels' deadlines."""
        now_s = time.monotonic()
        is_permanent = all(now_s < parcel.deadline for parcel in parcels)
        for parcel in parcels:
            if is_permanent or parcel.deadline <= now_s:
                parcel.error = error if len(parcels) == 1 else copy_for_caller(error)

    # --- Before submitting ------------------------------------------------------------------------

    def _sign_requests(self) -> Steps[None]:
        """Sign the requests that need it, in order, for about ``SIGNING_S_MAX`` at most."""
        parcels = [
            parcel
            for parcel in self.parcels
            if any(item.needs_signing for item in parcel.submissions)
        ]
        if not parcels:
            return
        try:
            deadline = min(parcel.deadline for parcel in parcels)
            until_ms = yield from queries.expiry_ms(self._pool, deadline)
        except Exception as error:
            self._fail(parcels, error)
            return
        start_s = time.monotonic()
        for parcel in parcels:
            for submission in parcel.unsettled():
                if not submission.needs_signing or parcel.error is not None:
                    continue
                try:
                    parcel.context.run(submission.sign, until_ms)
                except (KeyboardInterrupt, SystemExit):
                    raise
                except BaseException as error:  # A signer can even raise asyncio's cancellation.
                    parcel.error = error
                self.signing_s = time.monotonic() - start_s
                if self.has_slow_signer:
                    return

    def _check_claims(self, parcel: Parcel, submission: Submission) -> Steps[None]:
        """Withhold a transaction that could publish a secret and then fail."""
        try:
            yield from check_claims(self._pool, submission.transaction)
        except TransactionError as error:
            submission.result = error
            self.progress_s = time.monotonic()
        except OutcomeUnknown as error:  # The claim may be in a pruned block.
            submission.may_be_accepted = True
            yield from self._look_up_key(parcel, submission, cast("MbiError", error.__cause__))
        except Exception as error:
            parcel.error = error

    # --- Submitting -------------------------------------------------------------------------------

    def _post(self) -> Steps[None]:
        """Submit the signed and unsettled requests, and apply the answers."""
        self._next_post_s = time.monotonic() + RESUBMIT_INTERVAL_S
        sent, items = yield from self._exchange()
        answers = own_answers([submission.transaction.id for _, submission in sent], items)
        if None in answers:
            self._pool.avoid(self._pool.nodes[0])  # The first node is the one that responded.
        lookups = []
        for (parcel, submission), answer in zip(sent, answers, strict=True):
            if answer is None:
                self._on_foreign_answer(parcel, submission)
                continue
            self._record(parcel, submission, answer)
            if submission.is_settled:
                continue
            if answer["code"] == "pruned":
                problem = ApiProblem(HTTPStatus.GONE, "pruned", answer["detail"])
                lookups.append(self._look_up_key(parcel, submission, problem))
            elif answer["retry_after_s"] is not None:
                retry_s = time.monotonic() + answer["retry_after_s"]
                self._next_post_s = max(self._next_post_s, retry_s)
                if submission.may_be_accepted:
                    lookups.append(self._look_up_id(parcel, submission))
        self._release_parcels()
        if lookups:
            yield Gather(lookups)
            self._release_parcels()

    def _exchange(self) -> Steps[tuple[list[Sent], list[Json]]]:
        """Return the submissions that a response is for, and its items. A failure gives neither."""
        parcels = [parcel for parcel in self.parcels if _ready_submissions(parcel)]
        if not parcels:
            return [], []
        sent: list[Sent] = []

        def encode_body() -> bytes:
            # This runs as each attempt leaves, so that no attempt includes a cancelled call.
            sent[:] = [(parcel, item) for parcel in parcels for item in _ready_submissions(parcel)]
            if not sent:
                raise MbiError("all calls of the batch were cancelled")
            for parcel in parcels:
                if parcel.before_post is not None:
                    parcel.before_post()
            return msgspec.msgpack.encode([item.transaction.wire for _, item in sent])

        call = self._call(parcels)
        call.body = encode_body
        try:
            response = yield from self._pool.send(call)
        except Exception as error:
            # An unexpected error, such as that of a signal handler, may have hidden a response.
            call.was_unanswered |= not isinstance(error, MbiError)
            self._fail(parcels, error)
            return [], []
        finally:
            # If the response to any attempt was lost, that node may have accepted the transactions.
            for parcel, submission in sent:
                submission.may_be_accepted |= call.was_unanswered
                parcel.proxy_error = call.proxy_error or parcel.proxy_error
        return sent, response["items"]

    def _call(self, parcels: Sequence[Parcel]) -> Call:
        now_s = time.monotonic()
        deadline = min(now_s + self._pool.timeout_s, *(parcel.deadline for parcel in parcels))
        call = Call(
            path="/v1/transactions/batch",
            content_type=MSGPACK,
            deadline=deadline,
            needs_ready_node=True,
        )
        if any(parcel.waits for parcel in parcels):
            call.wait_s = max(0.01, min(LONG_POLL_S, deadline - now_s))
            call.query = {"wait": "finalized", "timeout": f"{call.wait_s:.2f}"}
        return call

    def _record(self, parcel: Parcel, submission: Submission, answer: Json) -> None:
        parcel.record(submission, answer)
        if submission.is_settled:
            self.progress_s = time.monotonic()

    def _on_foreign_answer(self, parcel: Parcel, submission: Submission) -> None:
        """Treat an answer about another transaction like a lost response."""
        submission.may_be_accepted = True
        parcel.proxy_error = _FOREIGN_ANSWER
        if not self._pool.retry:
            parcel.error = Unreachable(_FOREIGN_ANSWER)

    def _look_up_id(self, parcel: Parcel, submission: Submission) -> Steps[None]:
        """Ask for a transaction that a full node has rejected. It rejects a final one too."""
        now_s = time.monotonic()
        if not parcel.is_active or parcel.deadline <= now_s:
            return
        # One attempt is enough, because the transaction will be submitted again.
        call = Call(path=f"/v1/transactions/{submission.transaction.id}", deadline=now_s)
        with suppress(MbiError):
            document = yield from self._pool.send(call)
            if document["status"] in queries.FINAL_STATUSES:
                self._record(parcel, submission, document)

    def _look_up_key(self, parcel: Parcel, submission: Submission, error: MbiError) -> Steps[None]:
        """Settle a transaction that may be in a pruned block by its idempotency key, or give up."""
        if not parcel.is_active:
            return
        transaction = submission.transaction
        used = None
        with suppress(MbiError):
            used = yield from queries.used_key_outcome(self._pool, transaction)
        if used is None:
            parcel.error = error
            return
        if used["original_id"] == transaction.id:
            used = {"status": "finalized", "height": None, "events": None}
        self._record(parcel, submission, {"id": transaction.id, **used})


def _ready_submissions(parcel: Parcel) -> list[Submission]:
    return [item for item in parcel.unsettled() if not item.needs_signing]
