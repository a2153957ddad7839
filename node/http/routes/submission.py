"""Routes that take signed transactions: submitting one, submitting a batch, and simulating one.

A submitted transaction goes to *admission* (``node.admission``), which checks it and adds it to the
mempool of pending transactions. The name ``wire`` stands for a transaction's encoded bytes.

A node that has *pruned* (deleted) its old blocks cannot tell whether a very old transaction was
executed. It then reports the code ``pruned``, and not a rejection.
"""

from __future__ import annotations

import asyncio
from functools import cache
from typing import Annotated, Any, Final, Literal

import msgspec
from aiohttp import web
from msgspec import Meta, Struct

from ledger.block_rules import NonceUsed
from ledger.errors import Expired, InvalidSignature
from ledger.execution import AdmissionRules, simulate
from ledger.json_codec import hex_to_bytes
from ledger.registry import AnyEvent
from ledger.transaction import OK_CODE, DecodedTransaction, Receipt, decode_transaction
from ledger.values import Digest, Height, time_text
from node.admission.keys import KeyValidator
from node.admission.pipeline import LOCAL_KEY_SLICE_WEIGHT
from node.admission.queue import SubmitResult
from node.core.clock import now_ms
from node.http.limits.connection import CONNECTION
from node.http.problems import InvalidBody, InvalidParameter, Problem, Pruned
from node.http.request_body import read_body, read_json
from node.http.routing import (
    MSGPACK_TYPE,
    JsonResponse,
    RequestBody,
    ResponseModel,
    Seconds,
    post,
    serializer_for,
)
from node.http.transaction_models import Outcome, failed_operation_index, find_outcome
from node.node import Node

BATCH_TRANSACTIONS_MAX: Final = 1000
"""Maximum number of transactions in a batch. Verifying their signatures takes about 20 ms."""
WAIT_S: Final = 10.0
"""Default time for which a request waits for a block."""
DECODED_SIZE_FACTOR: Final = 12
"""Estimated memory of a transaction or a record that a request holds, as a multiple of its encoded
size. It covers the decoded form and the JSON form. A request reserves this memory, which counts
toward the server's limit, the setting ``http.buffer_mib``."""
PRUNED_DETAIL: Final = (
    "the transaction is older than the history that this node retains, so it may have been "
    "executed; look up its id on a node that keeps the complete history before you sign it again"
)


# --- Request bodies -------------------------------------------------------------------------------


class SignedTransaction(Struct):
    """A signed transaction, wrapped in JSON."""

    tx: bytes
    """The encoded and signed transaction, in hex."""


def _decode_json_transaction(item: object) -> bytes:
    """Return the bytes of ``"HEX"`` or ``{"tx": "HEX"}``, or empty bytes for any other value."""
    text = item.get("tx") if isinstance(item, dict) and len(item) == 1 else item
    return hex_to_bytes(text) or b""


async def _read_transaction(request: web.Request) -> bytes:
    if request.content_type == MSGPACK_TYPE:
        return await read_body(request)
    wire = _decode_json_transaction(await read_json(request))
    if not wire:
        raise InvalidBody('expected {"tx": "<lower-case hex>"}')
    return wire


_BATCH_DECODER: Final = msgspec.msgpack.Decoder(
    Annotated[list[bytes], Meta(min_length=1, max_length=BATCH_TRANSACTIONS_MAX)]
)


async def _read_batch(request: web.Request) -> list[bytes]:
    """Return the transactions of a batch.

    A malformed JSON item becomes empty bytes, so admission rejects that item and not the batch.
    """
    expected = f"expected a list of 1 to {BATCH_TRANSACTIONS_MAX} transactions as bytes or hex"
    if request.content_type == MSGPACK_TYPE:
        try:
            return list(_BATCH_DECODER.decode(await read_body(request)))
        except msgspec.MsgspecError as error:
            raise InvalidBody(f"{expected}: {error}") from error
    items = await read_json(request)
    if not isinstance(items, list) or not 0 < len(items) <= BATCH_TRANSACTIONS_MAX:
        raise InvalidBody(expected)
    return [_decode_json_transaction(item) for item in items]


TRANSACTION_BODY: Final = RequestBody(
    read=_read_transaction,
    json_type=SignedTransaction,
    example={"tx": "9801c414..."},
    accepts_msgpack=True,
)
_BATCH_BODY: Final = RequestBody(
    read=_read_batch, json_type=list[bytes], example=["9801c414..."], accepts_msgpack=True
)


# --- Submitting -----------------------------------------------------------------------------------


@post("/v1/transactions", TRANSACTION_BODY, may_return_202=True)
async def submit_transaction(
    node: Node,
    request: web.Request,
    body: bytes,
    wait: Literal["finalized"] | None = None,
    timeout: Seconds | None = None,
) -> JsonResponse[Outcome]:
    """Submit a signed transaction.

    The response has status 202 while the transaction is pending, and status 200 once its outcome is
    known. A transaction that failed in a block also gets status 200, so check the body's `status`.
    Submitting the same transaction again is always safe, because it is executed at most once.

    Args:
        body: The signed transaction, either wrapped in JSON or as raw bytes.
        wait: Set this to `finalized` to delay the response until the transaction is final.
        timeout: The longest time to wait, in seconds. The default is 10, and the maximum is 30.
            It requires `wait`.
    """
    if timeout is not None and wait is None:
        raise InvalidParameter("timeout: this parameter has no effect without wait=finalized")
    timeout_s = WAIT_S if timeout is None else timeout
    (result,) = await submit_for_client(node, request, [body])
    if result.status == "pruned":
        raise _pruned_problem(node)
    outcome = _to_outcome(node, result)
    if result.id is None or outcome.status == "rejected":
        raise rejection_problem(outcome)
    if wait is not None and outcome.status == "pending":
        outcome = await wait_for_outcome(node, result.id, timeout_s)
    status = 202 if outcome.status == "pending" else 200
    # The URL is relative, so that it is also correct behind a proxy that adds a path prefix.
    location = f"transactions/{result.id.hex()}"
    return JsonResponse(serializer_for(Outcome)(outcome), status, Location=location)


@post("/v1/transactions/batch", _BATCH_BODY)
async def submit_batch(
    node: Node, request: web.Request, body: list[bytes]
) -> JsonResponse[dict[str, list[Outcome]]]:
    """Submit up to 1,000 signed transactions.

    Each transaction is accepted or rejected on its own. The `items` of the response give the
    outcomes in the order of the request, without waiting for finality. If some rejections are
    temporary, the `Retry-After` header gives the longest of their waiting times.

    Args:
        body: A JSON array of hex strings, or a msgpack array of binary values.
    """
    results = await submit_for_client(node, request, body)

    # Serializing each outcome separately would be slow. Most outcomes are "pending" and differ only
    # in their id, so they are copied from one template. Under overload, most of the others are the
    # same rejection, so each distinct result is serialized only once.
    serialize = serializer_for(Outcome)
    pending = serialize(Outcome(id=None, status="pending"))

    @cache
    def serialize_result(result: SubmitResult) -> Any:
        return serialize(_to_outcome(node, result))

    items = []
    for result in results:
        if result.id and result.status == "accepted":
            items.append({**pending, "id": result.id.hex()})
        else:
            items.append(serialize_result(result))

    delays_s = [result.retry_after_s for result in results if result.retry_after_s is not None]
    headers = {"Retry-After": str(max(delays_s))} if delays_s else {}
    return JsonResponse({"items": items}, status=200, **headers)


async def wait_for_outcome(node: Node, transaction_id: Digest, timeout_s: float) -> Outcome:
    """Return the outcome of a submitted transaction once it is known, or after a timeout."""
    # The limit on each client's CPU time may have paused this request after the transaction was
    # admitted, so the transaction may already be final. Wait only if it is still pending.
    if node.mempool.get_by_id(transaction_id) is not None:
        await node.progress.wait_transaction(transaction_id, timeout_s)
    return find_outcome(node, transaction_id)


async def submit_for_client(
    node: Node, request: web.Request, wires: list[bytes]
) -> list[SubmitResult]:
    """Pass a client's transactions to admission.

    Each client may use only a share of the node's CPU time. The time that admission spends on
    transactions that it does not admit counts against that share.

    Args:
        node: The running node.
        request: The HTTP request, which identifies the client.
        wires: The encoded, signed transactions.

    Returns:
        One result per transaction, in the same order.
    """
    connection = request[CONNECTION]
    # Admission shares its capacity equally among sources. A source is normally an IP address. A
    # trusted address may serve many users, so each of its connections counts as a separate source.
    # `connection.job` is the object that accounts for the connection's CPU time, and identifies it.
    source = connection.job if connection.client.is_trusted else connection.client.name
    return await node.admission.submit(wires, source, on_wasted=connection.job.charge_later)


def _to_outcome(node: Node, result: SubmitResult) -> Outcome:
    """Convert a result from admission to its API form."""
    if result.status == "finalized" and result.id is not None:
        return find_outcome(node, result.id)
    if result.status == "pruned":
        return Outcome(
            id=result.id,
            status="unknown",
            code="pruned",
            detail=PRUNED_DETAIL,
            first_height=node.chain.first_height,
            first_time_ms=node.chain.first_time_ms,
        )
    return Outcome(
        id=result.id,
        status="rejected" if result.status == "rejected" else "pending",
        code=result.code,
        detail=result.detail,
        retry_after_s=result.retry_after_s,
    )


def _pruned_problem(node: Node) -> Pruned:
    """Return the error for a transaction that could be in a block that this node has pruned."""
    chain = node.chain
    return Pruned(PRUNED_DETAIL, first_height=chain.first_height, first_time_ms=chain.first_time_ms)


def rejection_problem(rejection: Outcome | SubmitResult) -> Problem:
    """Return the error for a transaction that was rejected."""
    return Problem(
        rejection.detail or "the transaction was rejected",
        code=rejection.code or "bad_request",
        retry_after_s=rejection.retry_after_s,
    )


# --- Simulating -----------------------------------------------------------------------------------


class Simulation(ResponseModel):
    """The result that a transaction would have if it were executed now."""

    height: Height
    """The height of the block whose state was used."""
    would_succeed: bool
    weight: int
    """The transaction's weight, which measures the work that it can cause."""
    code: str
    """`ok`, or the error code with which the transaction would fail. The codes `already_final` and
    `already_pending` mean that this very transaction was submitted before. Do not sign a
    replacement then, because both could take effect."""
    detail: str | None
    """An explanation of the error."""
    operation_index: int | None = None
    """The position of the operation that would fail, starting at 0."""
    events: tuple[AnyEvent, ...] = ()
    """The events that the transaction would produce."""


@post("/v1/transactions/simulate", TRANSACTION_BODY)
async def simulate_transaction(node: Node, request: web.Request, body: bytes) -> Simulation:
    """Simulate a signed transaction without submitting it.

    The transaction is executed on the current state, and its effects are discarded. The real result
    can differ if other transactions are executed first. A transaction that has expired, that was
    submitted before, or whose nonce is taken would not succeed.

    Args:
        body: The signed transaction, either wrapped in JSON or as raw bytes.
    """
    time_ms = now_ms()
    # Validating the public keys inside operations is expensive, so it is done only after the
    # signatures have shown that the transaction comes from a registered account.
    unverified = decode_transaction(node.chain_id, body, validate_keys=False)
    request[CONNECTION].reserve(DECODED_SIZE_FACTOR * len(body))
    if duplicate := duplicate_simulation(node, unverified):
        return duplicate
    if expired := _expired_simulation(node, unverified, time_ms):
        return expired
    head_time_ms = node.chain.head().header.time_ms
    # Apply the cheap checks that a submission would get. A failed check raises a LedgerError.
    AdmissionRules(node.state, time_ms, head_time_ms).validate(unverified)
    await asyncio.sleep(0)  # Let other tasks run between the expensive steps.
    # One transaction has so few signatures that the verifier checks them on the event loop, and not
    # in a worker thread. The CPU time thus counts against the client's share, and no work stays
    # queued in a thread if the client disconnects.
    if not all(await node.verifier.verify(unverified.signature_items())):
        raise InvalidSignature(f"transaction {unverified.id.hex()}: a signature is not valid")
    await asyncio.sleep(0)
    # Validate the public keys that decoding skipped above.
    transaction = await KeyValidator(node.cpu_timers, LOCAL_KEY_SLICE_WEIGHT).validate(unverified)
    await asyncio.sleep(0)
    # The transaction may have been submitted while this request was paused.
    if duplicate := duplicate_simulation(node, transaction):
        return duplicate
    receipt, detail = simulate(node.state, transaction, time_ms)
    return to_simulation(node, transaction, receipt, detail)


def to_simulation(
    node: Node, transaction: DecodedTransaction, receipt: Receipt, detail: str
) -> Simulation:
    """Convert the result of ``ledger.execution.simulate`` to its API form.

    Args:
        node: The running node.
        transaction: The simulated transaction.
        receipt: Its receipt.
        detail: Its error message, which may be empty.
    """
    return Simulation(
        height=node.state.height,
        would_succeed=receipt.code == OK_CODE,
        weight=transaction.weight,
        code=receipt.code,
        detail=detail or None,
        operation_index=failed_operation_index(receipt),
        events=receipt.events,
    )


def duplicate_simulation(node: Node, transaction: DecodedTransaction) -> Simulation | None:
    """Return the result for a transaction whose id or nonce is taken, or None if both are free.

    A nonce is taken if a final or pending transaction of the same sender uses it. The pair of
    sender and nonce is the transaction's ``nonce_key``.

    Raises:
        Pruned: The transaction is too old for this node to know whether it was executed.
    """
    location = node.chain.locate_transaction(transaction.id)
    pending = node.mempool.get_by_nonce_key(transaction.nonce_key)
    if location is not None:
        code = "already_final"
        detail = f"it is already final in block {location.height}, and cannot be executed again"
    elif node.chain.may_have_pruned(transaction.transaction.until_ms):
        raise _pruned_problem(node)
    elif transaction.nonce_key in node.used_nonces:
        code = NonceUsed.code
        detail = "the sender has used its nonce in a final transaction"
    elif pending is None:
        return None
    elif pending.transaction.id == transaction.id:
        code = "already_pending"
        detail = "it has already been submitted, and is waiting for a block"
    else:
        code = "nonce_reserved"
        detail = f"its nonce is used by the pending transaction {pending.transaction.id.hex()}"
    return _not_executable(node, transaction, code, detail)


def _expired_simulation(
    node: Node, transaction: DecodedTransaction, time_ms: int
) -> Simulation | None:
    """Return the result for an expired transaction, or None if it has not expired."""
    # Compare with the clock. On an idle network, the time of the latest block can be well behind.
    until_ms = transaction.transaction.until_ms
    if until_ms >= time_ms:
        return None
    detail = f"it was valid until {time_text(until_ms)}, and the time is now {time_text(time_ms)}"
    return _not_executable(node, transaction, Expired.code, detail)


def _not_executable(
    node: Node, transaction: DecodedTransaction, code: str, detail: str
) -> Simulation:
    return Simulation(
        height=node.state.height,
        would_succeed=False,
        weight=transaction.weight,
        code=code,
        detail=detail,
    )
