"""Routes for proof files, which are verified offline against the genesis (protocol section 10)."""

import asyncio
from collections.abc import Callable
from typing import Annotated, Literal

from aiohttp import web

from ledger.json_codec import parse_hex
from ledger.values import STATE_KEY_BYTES_MAX, Digest
from node.http.periods import not_in_history
from node.http.problems import NotProvableYet
from node.http.routes.submission import WAIT_S
from node.http.routing import MSGPACK_TYPE, Parser, get, msgpack_response
from node.node import Node


def _parse_state_key(text: str) -> bytes:
    if len(text) > 2 * STATE_KEY_BYTES_MAX:
        raise ValueError(f"expected at most {2 * STATE_KEY_BYTES_MAX} hex digits, got {len(text)}")
    return parse_hex(text, path="a key", size=len(text) // 2)


StateKey = Annotated[bytes, Parser(_parse_state_key)]


@get("/v1/transactions/{id}/proof", media_type=MSGPACK_TYPE)
async def transaction_proof(
    node: Node, id: Digest, until: Literal["first", "latest"] = "first"
) -> web.Response:
    """Download a proof of a transaction's finality and outcome.

    Verify the file with `mbi audit check`. A proof needs a later block whose header includes the
    result, so the request can wait up to 10 seconds. If the node cannot find the transaction, the
    404 response has `first_height`. The transaction may still be in a block before that height.

    Args:
        id: The transaction id, as 64 hex digits.
        until: The block at which the proof ends. `first` is the earliest block that certifies the
            result. `latest` extends the proof to the current epoch, so that it can be verified
            against a recent checkpoint (the trusted hash of the block that opened an epoch).
    """
    if node.chain.locate_transaction(id) is None:
        raise not_in_history(node, f"transaction {id.hex()} is in no final block of this node")
    newest = until == "latest"
    return await _wait_for_proof(node, lambda: node.prover.transaction_proof(id, newest=newest))


@get("/v1/state/{key}/proof", media_type=MSGPACK_TYPE)
async def state_proof(node: Node, key: StateKey) -> web.Response:
    """Download a proof of the current value of a state key, or of its absence.

    Verify the file with `mbi audit check`. A proof needs a later block whose header includes the
    root of the current state, so the request can wait up to 10 seconds.

    Args:
        key: The state key in hex: one byte for the type of record, followed by the record's id
            (protocol section 6.2).
    """
    snapshot = node.prover.snapshot_key(key)
    return await _wait_for_proof(node, lambda: node.prover.key_proof(snapshot))


async def _wait_for_proof(node: Node, build_proof: Callable[[], bytes | None]) -> web.Response:
    """Call ``build_proof`` after each new block until it returns a file, for at most ``WAIT_S``."""
    try:
        async with asyncio.timeout(WAIT_S):
            while (proof := build_proof()) is None:
                await node.progress.wait_above(node.progress.height)
    except TimeoutError as error:
        raise NotProvableYet(
            "no later block certifies this result yet; retry after the next block"
        ) from error
    return msgpack_response(proof)
