"""The route that shows what a transaction would do, before anyone has signed it."""

import asyncio
from typing import Any, Final

from aiohttp import web

from ledger.errors import TooLarge
from ledger.execution import simulate
from ledger.failures import failed_operation_index
from ledger.json_codec import record_to_json
from ledger.registry import AnyEvent
from ledger.transaction import OK_CODE, DecodedTransaction, decode_transaction
from ledger.values import Height, encode, name_of
from node.core.clock import now_ms
from node.http.limits.connection import CONNECTION
from node.http.problems import problem_kinds
from node.http.routes.submission import pruned_problem, read_transaction
from node.http.routing import ResponseModel, post
from node.node import Node

DECODED_SIZE_FACTOR: Final = 12
"""Estimated memory of a transaction or a record that a request holds, as a multiple of its encoded
size. It covers the decoded form and the JSON form. A request reserves this memory, which counts
toward the server's limit, the setting ``http.buffer_mib``."""
RECORDS_PER_TURN: Final = 16
"""The number of records that are converted to JSON before other tasks get a turn."""


class RecordChange(ResponseModel):
    """A record of the state before and after a transaction."""

    type: str
    """The type of the record, such as `holding`, `account` or `asset`."""
    before: dict[str, Any] | None
    """The current record, or null if the transaction would create it."""
    after: dict[str, Any]


class Simulation(ResponseModel):
    """The result that a transaction would have if it were fully signed and executed now."""

    height: Height
    """The height of the block whose state was used."""
    would_succeed: bool
    weight: int
    """The transaction's weight, which measures the work that it can cause."""
    code: str
    """`ok`, or the error code with which the transaction would fail. The codes `already_final` and
    `already_pending` mean that this very transaction was submitted before. Do not sign a
    replacement then, because both could take effect. `idempotency_duplicate` means that another
    transaction has carried out the same request."""
    detail: str | None
    """An explanation of the error."""
    operation_index: int | None
    """The position of the operation that would fail, starting at 0."""
    events: tuple[AnyEvent, ...]
    """The events that the transaction would produce."""
    changes: list[RecordChange]
    """Every record that would change. The list is empty if the transaction would fail."""


@post("/v1/transactions/simulate", read_transaction)
async def simulate_transaction(node: Node, request: web.Request, body: bytes) -> Simulation:
    """Simulate a transaction, without needing its signatures.

    The transaction is executed on the current state as if all its signers had signed, and its
    effects are discarded. The node does not check the signatures, the expiry time, or whether the
    public keys in the operations are curve points. Replace each signature with 64 zero bytes, so
    that the node cannot submit the transaction. Likewise, replace the secret of a hash lock with 32
    zero bytes, which open any lock here, and compare the real secret with the lock yourself. A
    repeated claim is then a different request, so look up its idempotency key first.

    The real result can differ if other transactions are executed first.

    Args:
        body: The transaction, either wrapped in JSON or as raw bytes.
    """
    transaction = decode_transaction(node.chain_id, body, validate_keys=False)
    parameters = node.state.parameters
    bytes_max = min(parameters.transaction_bytes_max, parameters.block_bytes_max)
    if len(body) > bytes_max:
        raise TooLarge(f"transaction: expected at most {bytes_max} bytes, got {len(body)}")
    # Count the decoded transaction, and later the records, against the server's memory limit.
    request[CONNECTION].reserve(DECODED_SIZE_FACTOR * len(body))
    await asyncio.sleep(0)  # Let other tasks run between the expensive steps.
    refusal = _already_submitted(node, transaction)
    if refusal is not None:
        return refusal
    receipt, detail, writes = simulate(node.state, transaction, now_ms())
    # Read the height and the current records now. During the next await, a new block could change
    # the state that the simulation started from.
    height = node.state.height
    versions = [(key, node.state.record(key), after) for key, after in writes.items()]
    request[CONNECTION].reserve(DECODED_SIZE_FACTOR * len(encode(versions)))
    changes = []
    for index, (key, before, after) in enumerate(versions):
        if index % RECORDS_PER_TURN == 0:
            await asyncio.sleep(0)
        if before != after:
            change = RecordChange(
                type=name_of(type(after)),
                before=None if before is None else record_to_json(key, before),
                after=record_to_json(key, after),
            )
            changes.append(change)
    would_succeed = receipt.code == OK_CODE
    if not would_succeed and not detail:
        detail = problem_kinds()[receipt.code].title
    return Simulation(
        height=height,
        would_succeed=would_succeed,
        weight=transaction.weight,
        code=receipt.code,
        detail=detail or None,
        operation_index=failed_operation_index(receipt),
        events=receipt.events,
        changes=changes,
    )


def _already_submitted(node: Node, transaction: DecodedTransaction) -> Simulation | None:
    """Return the result for a transaction that is final or pending, and None for any other.

    Raises:
        Pruned: The transaction is too old for this node to know whether it was executed.
    """
    location = node.chain.locate_transaction(transaction.id)
    if location is not None:
        code = "already_final"
        detail = f"it is already final in block {location.height}, and cannot be executed again"
    elif node.chain.may_have_pruned(transaction.transaction.until_ms):
        raise pruned_problem(node)
    elif node.mempool.get_by_id(transaction.id) is not None:
        code = "already_pending"
        detail = "it has already been submitted, and is waiting for a block"
    else:
        return None
    return Simulation(
        height=node.state.height,
        would_succeed=False,
        weight=transaction.weight,
        code=code,
        detail=detail,
        operation_index=None,
        events=(),
        changes=[],
    )
