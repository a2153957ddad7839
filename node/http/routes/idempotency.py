"""The route that looks up an idempotency key (protocol section 2.8)."""

from __future__ import annotations

from typing import Annotated

from ledger.idempotency import GIVING_UP_HASH, idempotency_key_hash
from ledger.values import (
    Address,
    Digest,
    Height,
    TimeMs,
    format_address,
    validate_idempotency_key,
)
from node.http.problems import NotFound
from node.http.routing import Parser, ResponseModel, get, wait_for_height
from node.node import Node


class UsedIdempotencyKey(ResponseModel):
    """An idempotency key, and the one transaction that has succeeded with it."""

    sender: Address
    idempotency_key: str
    transaction_id: Digest
    height: Height | None
    """The height of the transaction's block. It is null if this node has pruned that block, or if
    the key came from an earlier network with the genesis."""
    time_ms: TimeMs
    """The time of the transaction's block."""
    request_hash: Digest
    """The hash of the transaction's operations and memo."""
    is_given_up: bool
    """Whether the transaction had no operations, and so only used up the key."""


def _parse_key(text: str) -> str:
    validate_idempotency_key(text)
    return text


IdempotencyKey = Annotated[str, Parser(_parse_key)]


@get("/v1/idempotency-keys/{address}")
async def find_idempotency_key(
    node: Node, address: Address, key: IdempotencyKey
) -> UsedIdempotencyKey:
    """Find the transaction that has used an idempotency key.

    A used key does not show that any particular payment was made, so inspect that transaction. The
    status 404 means only that the key is unused so far: a pending transaction may still use it.

    Args:
        address: The sender of the transaction.
        key: The idempotency key.
    """
    entry = node.state.idempotency_entry(idempotency_key_hash(address, key))
    if entry is None:
        raise NotFound(f"{format_address(address)} has not used the idempotency key {key} so far")
    # The state includes blocks that are still being written, and the key's block may be one.
    await wait_for_height(node, node.state.height)
    location = node.chain.locate_transaction(entry.transaction_id)
    return UsedIdempotencyKey(
        sender=address,
        idempotency_key=key,
        transaction_id=entry.transaction_id,
        height=None if location is None else location.height,
        time_ms=entry.time_ms,
        request_hash=entry.request_hash,
        is_given_up=entry.request_hash == GIVING_UP_HASH,
    )
