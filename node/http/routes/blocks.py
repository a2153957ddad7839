"""Blocks, who signed them, and files that prove what they contain: for people and for verifiers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Annotated, Literal

from aiohttp import web

from consensus import messages
from ledger.block import Header
from ledger.errors import InvariantViolation
from ledger.json_codec import parse_decimal, parse_hex
from ledger.records import EpochRecord
from ledger.validators import Chamber, Validator, members_of
from ledger.values import DIGEST_BYTES, STATE_KEY_BYTES_MAX, Digest, Height, TimeMs, encode
from node.http.problems import DATA_HEADERS, NotFound, NotProvableYet
from node.http.routes.records import records_of
from node.http.routes.transactions import (
    WAIT_S,
    WAIT_S_MAX,
    Transaction,
    final_transactions,
    is_full,
    name_of_organisation,
)
from node.http.routing import (
    MSGPACK_TYPE,
    Page,
    PageRequest,
    Parser,
    ResponseModel,
    Seconds,
    get,
    position,
    read_position,
)
from node.node import Node
from storage.schema import ExecutedBlock


def _block_reference(text: str) -> int | Digest | None:
    if text == "latest":
        return None
    if len(text) == 2 * DIGEST_BYTES:
        return Digest(parse_hex(text, "a hash", DIGEST_BYTES))
    return parse_decimal(text, "a height")


BlockReference = Annotated[
    int | Digest | None, Parser(_block_reference, "A height, the hash of a block, or latest.")
]


class Block(ResponseModel):
    """A final block, executed by this node."""

    height: Height
    hash: Digest
    time_ms: TimeMs
    proposer: str
    """Name of the validator that made it."""
    signers: tuple[str, ...]
    """Validators in its own certificate; empty if only that of a later block proves it."""
    transaction_count: int
    body_bytes: int
    """Size of its transactions."""
    epoch: int
    view: int
    state_root: Digest
    """Of the state after this block; a later header certifies it."""


class Signer(ResponseModel):
    """A validator, and its signature if it is in the certificate."""

    name: str
    organisation: str
    organisation_name: str
    chamber: Chamber
    consensus_key: bytes
    node_key: bytes
    signature: str | None


class Certificate(ResponseModel):
    """Proof that a block is final: signatures of a quorum of the epoch's validators."""

    height: Height
    """Block that was signed: the one asked for, or the next that has a certificate."""
    block_hash: Digest
    epoch: int
    view: int
    parent_view: int
    validators: tuple[Signer, ...]
    """Everybody who could sign, in the order of the set."""


class BlockDetail(Block):
    """A block with all that binds it."""

    header: Header
    header_bytes: str
    """Canonical msgpack in hex: with tag and chain id before it, SHA-256 of it is the hash."""
    history_root: Digest
    receipts_root: Digest
    certificate: Certificate | None
    """None for genesis, and until the next one is stored."""


def msgpack_response(body: bytes) -> web.Response:
    """Return encoded values as an answer."""
    return web.Response(body=body, content_type=MSGPACK_TYPE, headers=DATA_HEADERS)


def _executed(node: Node, reference: int | Digest | None) -> ExecutedBlock:
    """Return the block that a path names; raises Problem."""
    if reference is None:
        return node.chain.head()
    height = reference if isinstance(reference, int) else node.chain.height_of(reference)
    found = None if height is None else node.chain.executed(height)
    # A block that was voted for and lost has a height, but is not the block of that height.
    if found is None or (isinstance(reference, bytes) and found.block_hash != reference):
        raise NotFound(f"no such final block; the latest has height {node.progress.height}")
    return found


def _validators_of(node: Node, signed: Header | messages.Certificate) -> Sequence[Validator]:
    """Return who could vote for something, in the order of headers and certificates."""
    record = node.state.epoch(signed.epoch)
    if record is None:
        raise InvariantViolation("state_epoch", f"the state has no epoch {signed.epoch}")
    return record.members


def block_of(node: Node, found: ExecutedBlock) -> Block:
    """Return a block as lists and streams show it."""
    members = _validators_of(node, found.header)
    certificate = node.chain.certificate(found.height)
    signed = [] if certificate is None else members_of(messages.signers(certificate))
    signers = tuple(members[index].name for index in signed)
    proposer = members[found.header.proposer].name
    return Block.of(found, found.header, hash=found.block_hash, proposer=proposer, signers=signers)


@get("/v1/blocks")
async def blocks(node: Node, page: PageRequest) -> Page[Block]:
    """List the final blocks."""
    head, seen = node.progress.height, read_position(page, 1)
    if page.newest_first:
        heights = range(min(head, seen[0] - 1) if seen else head, -1, -1)
    else:
        heights = range(seen[0] + 1 if seen else 0, head + 1)
    some = heights[: page.limit]
    items = [block_of(node, node.chain.require_executed(height)) for height in some]
    return Page(items, position(some[-1]) if len(heights) > page.limit else None)


@get("/v1/blocks/{block}")
async def block(node: Node, block: BlockReference, request: web.Request) -> BlockDetail:
    """Return a block with its certificate, without its transactions.

    As msgpack, if asked for: `[block, certificate or nil, state root, receipts root]`, all that a
    verifier needs to follow the chain with one request for each block.
    """
    found = _executed(node, block)
    if request.headers.get("Accept") == MSGPACK_TYPE:
        whole = node.chain.block(found.height), node.chain.certificate(found.height)
        body = encode([*whole, found.state_root, found.receipts_root])
        return msgpack_response(body)  # type: ignore[return-value]
    header, proof = encode(found.header).hex(), _certificate(node, found.height)
    return BlockDetail.of(block_of(node, found), found, header_bytes=header, certificate=proof)


def _certificate(node: Node, height: Height) -> Certificate | None:
    found = node.chain.first_certified_at_or_after(height) if height else None
    if found is None:
        return None
    certified, certificate = found
    validators = []
    for index, member in enumerate(_validators_of(node, certificate)):
        vote = messages.extract_vote(certificate, index)
        signature = None if vote is None else vote.signature.hex()
        name = name_of_organisation(node, member.organisation)
        validators.append(Signer.of(member, organisation_name=name, signature=signature))
    return Certificate.of(
        certificate, certificate.value, height=certified, validators=tuple(validators)
    )


@get("/v1/blocks/{block}/certificate")
async def block_certificate(node: Node, block: BlockReference) -> Certificate:
    """Return the signatures that make a block final."""
    found = _certificate(node, _executed(node, block).height)
    if found is None:
        raise NotFound("nobody signs the genesis; for any other block, ask again in a moment")
    return found


@get("/v1/blocks/{block}/transactions")
async def block_transactions(
    node: Node, block: BlockReference, page: PageRequest
) -> Page[Transaction]:
    """List the transactions of a block; `order=asc` is the order of execution."""
    found = _executed(node, block)
    count = found.header.transaction_count
    (seen,) = read_position(page, 1) or (0,)
    order = range(count)[:: -1 if page.newest_first else 1][seen : seen + page.limit]
    items = []
    for item in final_transactions(node, found.height, order):
        items.append(item)
        if is_full(items, page):
            break
    seen += len(items)
    return Page(items, position(seen) if seen < count else None)


class BlockIds(ResponseModel):
    """What became final in a block."""

    height: Height
    time_ms: TimeMs
    ids: tuple[Digest, ...]


@get("/v1/blocks/{block}/ids")
async def block_ids(
    node: Node, block: BlockReference, request: web.Request, timeout: Seconds = 0
) -> BlockIds:
    """List the ids of all transactions of a block; as msgpack `[height, time_ms, ids]` if asked.

    Waits up to `timeout` for a height that is not final yet: one request a block follows the chain.
    """
    if timeout and isinstance(block, int):
        with suppress(TimeoutError):
            async with asyncio.timeout(min(timeout, WAIT_S_MAX)):
                await node.progress.wait_above(Height(block - 1))
    found = _executed(node, block)
    time_ms, ids = found.header.time_ms, node.chain.transaction_ids(found.height)
    if request.headers.get("Accept") == MSGPACK_TYPE:
        return msgpack_response(encode([found.height, time_ms, ids]))  # type: ignore[return-value]
    return BlockIds(height=found.height, time_ms=time_ms, ids=tuple(ids))


class Epoch(ResponseModel):
    """A set of validators, and when it began to vote."""

    epoch: int
    height: Height
    """Of the block that opened it; its hash is a checkpoint for verifiers."""
    hash: Digest
    time_ms: TimeMs
    validators: tuple[Validator, ...]


@get("/v1/epochs")
async def epochs(node: Node, page: PageRequest) -> Page[Epoch]:
    """List who voted when."""
    records = records_of(node, EpochRecord, page)
    items = []
    for record in records.items:
        if record.opened_height > node.progress.height:
            continue  # its first block is executed, and on its way to the disk
        opening = node.chain.require_executed(record.opened_height)
        items.append(
            Epoch.of(record, opening.header, hash=opening.block_hash, validators=record.members)
        )
    return Page(items, records.last)


# --- Proofs ---------------------------------------------------------------------------------------


def _state_key(text: str) -> bytes:
    if len(text) > 2 * STATE_KEY_BYTES_MAX:
        raise ValueError(f"expected at most {2 * STATE_KEY_BYTES_MAX} hex digits")
    return parse_hex(text, "a key", len(text) // 2)


StateKey = Annotated[
    bytes, Parser(_state_key, "Key of the state in hex: a byte for the kind, an id.")
]


async def _covered(node: Node, make: Callable[[], bytes | None]) -> web.Response:
    """Answer with a proof file as soon as a certified header covers it: that is a later block."""
    try:
        async with asyncio.timeout(WAIT_S):
            while (proof := make()) is None:
                await node.progress.wait_above(node.progress.height)
    except TimeoutError as error:
        raise NotProvableYet("no certified header covers it yet") from error
    return msgpack_response(proof)


@get("/v1/transactions/{id}/proof", media_type=MSGPACK_TYPE)
async def transaction_proof(
    node: Node, id: Digest, until: Literal["first", "latest"] = "first"
) -> web.Response:
    """Return the file that proves a transaction's outcome, for `mbi audit check`.

    With `until=latest` it passes through every checkpoint up to now.
    """
    if node.chain.locate_transaction(id) is None:
        raise NotFound("this transaction is not final, so there is nothing to prove")
    newest = until == "latest"
    return await _covered(node, lambda: node.prover.transaction_proof(id, newest=newest))


@get("/v1/state/{key}/proof", media_type=MSGPACK_TYPE)
async def state_proof(node: Node, key: StateKey) -> web.Response:
    """Return the file that proves what the state holds under a key, or that it holds nothing."""
    found = node.prover.snapshot_key(key)
    return await _covered(node, lambda: node.prover.key_proof(found))
