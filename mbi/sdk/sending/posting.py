"""Posts a batch once, and gives each call the answers about its own transactions."""

import time
from http import HTTPStatus
from typing import Final

import msgspec

from mbi.errors import ApiProblem, Unreachable
from mbi.results import Json
from mbi.sdk.sending.batch import Batch, fail
from mbi.sdk.sending.parcels import Parcel
from mbi.sdk.sending.submissions import Submission
from mbi.sdk.steps import MSGPACK, Steps
from mbi.sdk.transport.http_requests import HttpRequest
from mbi.sdk.transport.pool import ATTEMPTS_PER_TIMEOUT, PROXY_RATE_LIMIT_STATUSES
from mbi.sdk.transport.request_size import half_of
from mbi.sdk.transport.responses import own_answers
from mbi.sdk.transport.retries import NodeFailure

BATCH_PATH: Final = "/v1/transactions/batch"
LONG_POLL_S_MAX: Final = 2.0
"""Longest time for which a node is asked to delay its response until the transactions are final."""
LONG_POLL_S_MIN: Final = 0.01
_CREDENTIAL_STATUSES: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)
_FOREIGN_ANSWER: Final = "the response is not about the submitted transaction; check any proxy"

Sent = list[tuple[Parcel, Submission]]


def post(batch: Batch) -> Steps[None]:
    """Post the transactions that are ready. The result of the attempt is stored in the parcels."""
    http_request = HttpRequest(path=BATCH_PATH, content_type=MSGPACK, needs_ready_node=True)
    try:
        if _ready(batch):
            yield from batch.pool.check(batch.node, http_request, batch.retries)
        if sent := _ready(batch):  # Calls can be cancelled during the check.
            yield from _exchange(batch, http_request, sent)
    except Exception as error:
        fail(_parcels(_ready(batch)), error)


def _ready(batch: Batch) -> Sent:
    return [
        (parcel, item)
        for parcel, submissions in batch.entries.items()
        if parcel.error is None and parcel.failure is None and not parcel.is_cancelled()
        for item in submissions
        if item.is_postable
    ]


def _parcels(sent: Sent) -> list[Parcel]:
    return list(dict.fromkeys(parcel for parcel, _ in sent))


def _exchange(batch: Batch, http_request: HttpRequest, sent: Sent) -> Steps[None]:
    parcels = _parcels(sent)
    wires = [submission.transaction.wire for _, submission in sent]
    size = sum(map(len, wires))
    http_request.body = msgspec.msgpack.encode(wires)
    if parcels[0].waits:  # Only the command may not wait, and it shares no batch.
        share_s = min(batch.pool.timeout_s, parcels[0].deadline.timeout_s) / ATTEMPTS_PER_TIMEOUT
        http_request.wait_s = max(LONG_POLL_S_MIN, min(LONG_POLL_S_MAX, share_s))
        http_request.query = {"wait": "finalized", "timeout": f"{http_request.wait_s:.2f}"}
    for _, submission in sent:
        submission.on_post()
    for parcel in parcels:
        if parcel.before_post is not None:
            parcel.before_post()
    start_s = time.monotonic()
    try:
        response = yield from batch.pool.exchange(batch.node, http_request, batch.retries)
    except (NodeFailure, ApiProblem) as error:
        for parcel, submission in sent:
            parcel.proxy_error = http_request.proxy_error or parcel.proxy_error
            if not http_request.was_unanswered:
                submission.on_refused()
        if isinstance(error, NodeFailure):
            failure = error
        else:  # This node has refused the whole batch, which another may take.
            failure = NodeFailure(error, is_permanent=True)
            batch.pool.avoid(batch.node)
        if len(sent) == 1 and _is_refusal(failure):
            batch.pool.request_size.on_refused_alone()
            parcels[0].refused = sent[0][1]
        is_suspect = _is_refusal(failure) or (
            http_request.was_unanswered and _may_cause_own_failure(batch, sent, failure)
        )
        if len(sent) == 1 or not is_suspect or not (yield from _passes_if_empty(batch, failure)):
            raise failure from None
        _halve(batch, parcels, failure, size=size, lost_s=time.monotonic() - start_s)
    else:
        batch.pool.request_size.on_passed(size)
        _hand_out(batch, sent, response["items"])


def _is_refusal(failure: NodeFailure) -> bool:
    """Return whether a proxy may have refused a request for its size or its content."""
    status = failure.proxy_status or 0
    is_about_request = status >= HTTPStatus.BAD_REQUEST and status not in _CREDENTIAL_STATUSES
    return failure.is_permanent and is_about_request


def _may_cause_own_failure(batch: Batch, sent: Sent, failure: NodeFailure) -> bool:
    """Return whether a repeated batch may be the cause of its own failure, with time to find out.

    A firewall can close the connection instead of refusing, and nginx answers 500 if it cannot
    store a large body. Halves would not help against silence, because they share the same link.
    """
    is_repeated = batch.node in batch.retries.errors
    has_time = not any(parcel.deadline.has_passed for parcel, _ in sent)
    may_help = not failure.is_timeout and failure.proxy_status not in PROXY_RATE_LIMIT_STATUSES
    return batch.pool.retry and is_repeated and has_time and may_help


def _passes_if_empty(batch: Batch, failure: NodeFailure) -> Steps[bool]:
    """Return whether an empty batch escapes a failure, so that half of the batch may too."""
    # An outage or wrong credentials fail every batch. Halving would end in a request for each call.
    empty = HttpRequest(path=BATCH_PATH, body=msgspec.msgpack.encode([]), content_type=MSGPACK)
    try:
        yield from batch.pool.exchange(batch.node, empty, batch.retries)
    except NodeFailure as second:
        return _is_refusal(failure) and second.proxy_status != failure.proxy_status
    except ApiProblem:  # A node rejects an empty batch, so the proxy has passed it on.
        pass
    return True


def _halve(
    batch: Batch, parcels: list[Parcel], failure: NodeFailure, *, size: int, lost_s: float
) -> None:
    """Make the calls of a failed batch try again at once, in batches of half its size."""
    for parcel in parcels:
        parcel.bytes_max = half_of(size)
    # Only a refusal shrinks later batches and extends timeouts. Any other failure may be random.
    if _is_refusal(failure):
        batch.pool.request_size.on_refused(size)
        for parcel in parcels:
            parcel.deadline.end_s += lost_s  # Alone, the call would not have waited.


def _hand_out(batch: Batch, sent: Sent, items: list[Json]) -> None:
    answers = own_answers([submission.transaction.id for _, submission in sent], items)
    if None in answers:
        batch.pool.avoid(batch.node)
    for (parcel, submission), answer in zip(sent, answers, strict=True):
        if answer is None:  # An answer about another transaction is like a lost response.
            parcel.proxy_error = _FOREIGN_ANSWER
            parcel.failure = NodeFailure(Unreachable(_FOREIGN_ANSWER))
        else:
            parcel.on_answer(submission, answer)
