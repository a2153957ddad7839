"""The route that shows what a transaction would change, before anyone has signed it."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from aiohttp import web
from msgspec.structs import asdict

from ledger.errors import TooLarge
from ledger.execution import simulate_changes
from ledger.json_codec import record_to_json
from ledger.transaction import decode_transaction
from ledger.values import encode, name_of
from node.core.clock import now_ms
from node.http.limits.connection import CONNECTION
from node.http.routes.submission import (
    DECODED_SIZE_FACTOR,
    TRANSACTION_BODY,
    Simulation,
    duplicate_simulation,
    to_simulation,
)
from node.http.routing import ResponseModel, post
from node.node import Node

RECORDS_PER_TURN: Final = 16
"""The number of records that are converted to JSON before other tasks get a turn."""


class RecordChange(ResponseModel):
    """A record of the state before and after a transaction."""

    type: str
    """The type of the record, such as `holding`, `account` or `asset`."""
    before: dict[str, Any] | None
    """The current record, or null if the transaction would create it."""
    after: dict[str, Any]


class Preview(Simulation, kw_only=True):
    """The result that a transaction would have if it were fully signed and executed now."""

    changes: list[RecordChange]
    """Every record that would change. The list is empty if the transaction would fail."""


@post("/v1/transactions/preview", TRANSACTION_BODY)
async def preview_transaction(node: Node, request: web.Request, body: bytes) -> Preview:
    """Show what a transaction would change, without needing its signatures.

    The transaction is executed on the current state as if all its signers had signed, and its
    effects are discarded. The node does not check the signatures, the expiry time or any public
    keys in the operations. Replace each signature with 64 zero bytes, so that the node cannot
    submit the transaction. Likewise, replace the secret of a hash lock with 32 zero bytes, which
    open any lock here, and compare the real secret with the lock yourself.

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
    # A transaction whose id or nonce is already in use cannot be executed, and changes nothing.
    duplicate = duplicate_simulation(node, transaction)
    if duplicate is not None:
        return Preview(**asdict(duplicate), changes=[])
    receipt, detail, writes = simulate_changes(node.state, transaction, now_ms())
    simulation = to_simulation(node, transaction, receipt, detail)
    # Read the current records now. During the next await, a new block could change the state that
    # the simulation started from.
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
    return Preview(**asdict(simulation), changes=changes)
