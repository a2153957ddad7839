"""The route that moves the clock of a local network, so that tests need not wait for an expiry."""

import asyncio
import secrets
from contextlib import suppress
from typing import Final

from aiohttp import web
from msgspec import Struct

from ledger.transaction import sign_transaction
from ledger.values import Height, TimeMs, time_text
from node.core import clock
from node.http.periods import YEAR_2000_MS
from node.http.problems import InvalidBody, NotFound, NotReady
from node.http.request_body import json_body
from node.http.routes.submission import submit_for_client
from node.http.routing import ResponseModel, post
from node.node import Node

CLOCK_MS_MAX: Final = 7_289_654_399_999
"""The latest time that a client may set: the end of the year 2200. The limit catches a mistyped
time, which would be permanent because the clock cannot move back."""
BLOCK_WAIT_S: Final = 8.0
"""Longest wait for blocks with the new time. It stays below the usual client timeout of 10 s."""


class ClockRequest(Struct):
    """A request to move the clock forward."""

    now_ms: TimeMs
    """The new time. It is absolute, so that the request can be retried safely."""


class ClockState(ResponseModel):
    """The clock of a local network after it has been moved."""

    now_ms: TimeMs
    """The current time on the network's clock, which keeps running."""
    height: Height
    """The height of the latest block."""
    time_ms: TimeMs
    """The time of the latest block. It is not before the requested time."""


@post("/dev/clock", json_body(ClockRequest))
async def move_clock(node: Node, request: web.Request, body: ClockRequest) -> ClockState:
    """Move the clock of a local development network forward.

    All nodes of the network move together. The response is sent once a block with the new time is
    final. It also waits, for 8 seconds in all, for the later block that gives proofs the new time.
    The clock never moves back, so an earlier time changes nothing. A time before the year 2000 is
    rejected, because it is probably in seconds. The route exists only on nodes that have the
    setting `dev.clock_file`.
    """
    if not clock.is_movable():
        raise NotFound(
            "this node's clock cannot be moved; only a network that `mbi dev` or `mbi localnet` "
            "runs outside containers has a movable clock"
        )
    if body.now_ms < YEAR_2000_MS:
        raise InvalidBody(
            f"$.now_ms: {body.now_ms} is before the year 2000; expected milliseconds, not seconds"
        )
    if body.now_ms > CLOCK_MS_MAX:
        raise InvalidBody(
            f"$.now_ms: expected milliseconds since the Unix epoch, up to the end of the year 2200 "
            f"({CLOCK_MS_MAX}), got {body.now_ms}"
        )
    clock.advance_to(body.now_ms)
    with suppress(TimeoutError):
        async with asyncio.timeout(BLOCK_WAIT_S):
            while not _proofs_have_reached(node, body.now_ms):
                await _wait_for_empty_block(node, request)
    head = node.chain.head()
    if head.header.time_ms < body.now_ms:
        raise NotReady(
            f"the clock has moved to {time_text(body.now_ms)}, but no block with that time is "
            f"final yet: {node.readiness.reason or 'the network is slow'}",
            retry_after_s=1,
        )
    return ClockState(now_ms=clock.now_ms(), height=head.height, time_ms=head.header.time_ms)


def _proofs_have_reached(node: Node, time_ms: TimeMs) -> bool:
    """Return whether a new state proof has this time or a later one.

    A proof is about a block that a later, certified header covers (protocol section 10.3).
    """
    head = node.chain.head()
    covered = node.chain.require_executed(head.header.executed_height)
    return covered.header.time_ms >= time_ms and node.chain.certificate(head.height) is not None


async def _wait_for_empty_block(node: Node, request: web.Request) -> None:
    """Cause a block that changes no state, and wait until the next block is executed.

    An idle network rarely makes blocks, so this function submits a transaction that expires at the
    time of the latest block. No later block can include that transaction, so its operation does not
    matter. However, it stays in the mempools until a block with a later time is final, and the
    validators produce an empty block in order to drop it.

    The sender is the faucet, the account that hands out test money. A node without the faucet's key
    submits nothing, and only waits for the next block.
    """
    head = node.chain.head()
    faucet_key = node.home.faucet_key()
    if faucet_key is not None and node.genesis.faucet is not None:
        wire = sign_transaction(
            node.chain_id,
            sender=node.genesis.faucet,
            nonce=secrets.randbits(64),
            until_ms=head.header.time_ms,
            operations=clock.FILLER_OPERATIONS,
            memo="",
            keys=[faucet_key],
        )
        # The result is ignored. If no block follows, the caller's timeout ends the wait.
        await submit_for_client(node, request, [wire])
    await node.progress.wait_above(head.height)
