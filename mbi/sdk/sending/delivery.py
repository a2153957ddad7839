"""The loop in which one call makes attempts until its requests are settled or its time is up.

Both clients and the ``mbi`` command run this loop. They differ only in how they carry out the step
``Attempt``: alone, or in a batch that other calls share (:mod:`mbi.sdk.sending.merging`).
"""

import time
from contextlib import suppress
from http import HTTPStatus
from typing import Final, cast

from ledger.errors import InvalidSignature
from mbi.errors import ApiProblem, MbiError, OutcomeUnknown, TransactionError, Unreachable
from mbi.sdk import queries
from mbi.sdk.sending.batch import Batch
from mbi.sdk.sending.parcels import Parcel, reason_of
from mbi.sdk.sending.posting import post
from mbi.sdk.sending.submissions import Phase, Submission
from mbi.sdk.simulation import check_claims
from mbi.sdk.steps import Attempt, Deadline, Gather, Share, Sleep, Steps
from mbi.sdk.transport.http_requests import HttpRequest
from mbi.sdk.transport.pool import NodePool
from mbi.sdk.transport.request_size import TOO_LARGE_STATUSES
from mbi.sdk.transport.retries import BACKOFF_S_MAX, NodeFailure, pause_end_s
from mbi.sdk.urls import NodeUrl

RESUBMIT_INTERVAL_S: Final = 0.5
"""Time between two attempts with a transaction that a node has not settled."""


def deliver(pool: NodePool, parcel: Parcel) -> Steps[None]:
    """Settle the requests of a parcel, or raise the reason why some have no outcome."""
    interval_s = RESUBMIT_INTERVAL_S
    next_s = 0.0
    try:
        yield from _check_claims(pool, parcel)
        while parcel.unsettled():
            if not parcel.due():
                # A rejection rarely changes, and each one counts toward the node's rate limit.
                if all(item.is_rejected for item in parcel.unsettled()):
                    interval_s = min(2 * interval_s, BACKOFF_S_MAX)
                yield from _pause(parcel, next_s)
            next_s = pause_end_s(interval_s)
            parcel.failure = parcel.refused = None
            parcel.has_progressed = False
            node = yield Attempt(parcel)
            yield from _confirm_expiries(pool, parcel)
            if not parcel.unsettled():
                break
            yield from _check_claims(pool, parcel)  # The attempt may have signed some.
            yield from _look_up(pool, parcel, node)
            yield from _confirm_expiries(pool, parcel)
            if parcel.failure is not None:
                yield from _retry(pool, parcel, node, parcel.failure)
                continue
            parcel.retries.on_success(node)
            if parcel.unsettled() and parcel.deadline.has_passed:
                raise _timeout(parcel)
    finally:
        if parcel.on_end is not None:
            parcel.on_end(parcel)
    if parcel.error is not None:
        raise parcel.error


def attempt_alone(pool: NodePool, parcel: Parcel) -> Steps[NodeUrl]:
    """Carry out the step ``Attempt`` with a batch that no other call shares."""
    batch = Batch(pool, parcel)
    batch.add(parcel)
    yield from batch.sign()
    yield from post(batch)
    return batch.node


def _confirm_expiries(pool: NodePool, parcel: Parcel) -> Steps[None]:
    """Believe a report of expiry only if the status then names the transaction's chain.

    A chain that continues an export also says ``expired`` of a payment that the old chain made.
    """
    reported = [item for item in parcel.submissions if item.is_expiry_unconfirmed]
    if not reported:
        return
    chain_id = reported[0].transaction.chain_id
    status = yield Share("status", pool.get("/v1/status"))
    # The signatures are valid, so a node that rejects those of a replacement serves another chain.
    is_foreign = any(item.answer.get("code") == InvalidSignature.code for item in reported)
    if is_foreign or status["chain_id"] != chain_id:
        raise Unreachable(
            "the node reported an expiry, but did not confirm that it serves the chain "
            f"{chain_id}; look the request up on that chain"
        )
    for item in reported:
        item.is_expiry_unconfirmed = False


def _retry(pool: NodePool, parcel: Parcel, node: NodeUrl, failure: NodeFailure) -> Steps[None]:
    """Wait for the next attempt after a failed one, or raise the call's error."""
    is_pruned = isinstance(failure.error, ApiProblem) and failure.error.problem_code == "pruned"
    is_conclusive = is_pruned or failure.proxy_status in TOO_LARGE_STATUSES
    # Any page of a proxy can be that of a short outage, and only a node can end the doubt.
    is_in_doubt = any(item.may_be_accepted for item in parcel.unsettled())
    insists = pool.retry and is_in_doubt and not is_conclusive
    parcel.retries.on_failure(node, failure, may_repeat=insists or pool.may_repeat(failure))
    yield from parcel.retries.wait(pool.nodes)


def _pause(parcel: Parcel, next_s: float) -> Steps[None]:
    """Wait until that monotonic time, or as long as the node asks, and make all requests due."""
    pause_s = next_s - time.monotonic()
    for submission in parcel.unsettled():
        submission.is_due = True
        pause_s = max(pause_s, submission.answer.get("retry_after_s") or 0)
    if (pause_s := min(pause_s, parcel.deadline.left_s)) > 0:
        yield Sleep(pause_s)


def _timeout(parcel: Parcel) -> Unreachable:
    answer = parcel.unsettled()[-1].answer
    timeout_s = parcel.deadline.timeout_s
    summary = f"no progress for {timeout_s:g} s"
    if len(parcel.submissions) == 1 and answer.get("status") in ("pending", "unknown"):
        summary = f"its status is {answer['status']} after {timeout_s:g} s"
    reason = reason_of(answer)
    return Unreachable(f"{summary} ({reason})" if reason else summary)


def _check_claims(pool: NodePool, parcel: Parcel) -> Steps[None]:
    """Withhold each new transaction that could publish a secret and then fail."""
    for submission in parcel.submissions:
        if submission.phase is not Phase.UNCHECKED:
            continue
        start_s = time.monotonic()
        try:
            yield from check_claims(pool, submission.transaction)
        except TransactionError as error:
            submission.on_checked(error)
        except OutcomeUnknown as error:
            submission.on_pruned()
            yield from _look_up_key(pool, parcel, submission)
            if submission.outcome is None:
                raise cast("MbiError", error.__cause__) from None
        else:
            submission.on_checked(None)
        parcel.deadline.end_s += time.monotonic() - start_s


def _look_up(pool: NodePool, parcel: Parcel, node: NodeUrl) -> Steps[None]:
    """Find the outcomes that a node's latest answers may hide."""
    answered = [item for item in parcel.unsettled() if not item.is_due]
    pruned = [item for item in answered if item.answer["code"] == "pruned"]
    lookups = [_look_up_key(pool, parcel, item) for item in pruned]
    deferred = [item for item in answered if item.answer["retry_after_s"] is not None]
    in_doubt = [item for item in deferred if item.may_be_accepted]
    # With lookups after every attempt, a balancer could give all attempts to the same full node.
    parcel.has_looked_up = bool(in_doubt) and not parcel.has_looked_up
    if parcel.has_looked_up:
        lookups += [_look_up_id(pool, parcel, item, node) for item in in_doubt]
    if lookups:
        yield Gather(lookups)
    for item in pruned:
        if item.outcome is None:  # Another node may be an archive.
            item.is_due = True
            problem = ApiProblem(HTTPStatus.GONE, "pruned", item.answer["detail"])
            parcel.failure = NodeFailure(problem, is_permanent=True)


def _look_up_id(pool: NodePool, parcel: Parcel, item: Submission, node: NodeUrl) -> Steps[None]:
    """Ask for a transaction that a full node has rejected. It rejects a final one too."""
    if parcel.deadline.has_passed:
        return
    path = f"/v1/transactions/{item.transaction.id}"
    http_request = HttpRequest(path=path, deadline=Deadline(parcel.deadline.left_s))
    with suppress(MbiError, NodeFailure):  # The transaction will be submitted again in any case.
        document = yield from pool.exchange(node, http_request, parcel.retries)
        if document["status"] in ("finalized", "failed", "duplicate", "expired"):
            parcel.on_answer(item, document)


def _look_up_key(pool: NodePool, parcel: Parcel, item: Submission) -> Steps[None]:
    """Settle a transaction that may be in a pruned block if its idempotency key is used."""
    if parcel.deadline.has_passed:
        return
    with suppress(MbiError):
        if used := (yield from queries.used_key_outcome(pool, item.transaction)):
            if used["original_id"] == item.transaction.id:
                used = {"status": "finalized", "height": None, "events": None}
            parcel.on_answer(item, {"id": item.transaction.id, **used})
