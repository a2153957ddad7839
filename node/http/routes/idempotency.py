"""The routes that look up idempotency keys (protocol section 2.8)."""

import asyncio
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta, Struct

from ledger.errors import InvalidName
from ledger.idempotency import GIVING_UP_HASH, idempotency_key_hash
from ledger.values import (
    Address,
    Digest,
    Height,
    TimeMs,
    format_address,
    validate_idempotency_key,
)
from node.http.limits.connection import CONNECTION
from node.http.problems import InvalidBody, NotFound
from node.http.request_body import json_body
from node.http.routing import Parser, ResponseModel, get, post, wait_for_height
from node.node import Node

LOOKUP_KEYS_MAX: Final = 1000
"""Limit on the keys of one lookup. It equals the limit on the transactions of a batch."""
KEYS_PER_TURN: Final = 32
"""The number of keys that are read before other tasks get a turn. Each may wait for the disk."""
KEY_MEMORY_BYTES: Final = 1024
"""Estimated memory of one key's answer. It counts toward ``http.buffer_mib``."""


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


class KeyLookupRequest(Struct):
    """Idempotency keys of one sender."""

    sender: Address
    """The sender of the transactions."""
    keys: Annotated[tuple[str, ...], Meta(min_length=1, max_length=LOOKUP_KEYS_MAX)]
    """From 1 to 1,000 idempotency keys."""


class KeyEntry(ResponseModel):
    """A used idempotency key in the answer to a lookup of several keys."""

    idempotency_key: str
    transaction_id: Digest
    time_ms: TimeMs
    """The time of the transaction's block."""
    request_hash: Digest
    """The hash of the transaction's operations and memo."""
    is_given_up: bool
    """Whether the transaction had no operations, and so only used up the key."""


class KeyLookup(ResponseModel):
    """The keys of a lookup, divided into used and unused ones, each in the order of the request."""

    sender: Address
    used: list[KeyEntry]
    unused: list[str]
    """The keys that are unused so far. A pending transaction may still use them."""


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


@post("/v1/idempotency-keys", json_body(KeyLookupRequest))
async def look_up_idempotency_keys(
    node: Node, request: web.Request, body: KeyLookupRequest
) -> KeyLookup:
    """Look up as many as 1,000 idempotency keys of one sender.

    This only reads, so it is safe to repeat. A used key means that a request was carried out only
    if `request_hash` is the hash of that request.

    Args:
        body: The sender and its keys.
    """
    request[CONNECTION].reserve(KEY_MEMORY_BYTES * len(body.keys))
    lookup = KeyLookup(sender=body.sender, used=[], unused=[])
    for index, key in enumerate(body.keys):
        if index % KEYS_PER_TURN == 0:
            await asyncio.sleep(0)
        try:
            validate_idempotency_key(key)
        except InvalidName as error:
            raise InvalidBody(f"$.keys[{index}]: {error}") from error
        if entry := _find_entry(node, body.sender, key):
            lookup.used.append(entry)
        else:
            lookup.unused.append(key)
    # The state includes blocks that are still being written, and a key's block may be one.
    await wait_for_height(node, node.state.height)
    return lookup


def _find_entry(node: Node, sender: Address, key: str) -> KeyEntry | None:
    entry = node.state.idempotency_entry(idempotency_key_hash(sender, key))
    if entry is None:
        return None
    return KeyEntry(
        idempotency_key=key,
        transaction_id=entry.transaction_id,
        time_ms=entry.time_ms,
        request_hash=entry.request_hash,
        is_given_up=entry.request_hash == GIVING_UP_HASH,
    )
