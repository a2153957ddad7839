"""Routes for final blocks, their certificates, and the epochs whose validators signed them.

A *certificate* holds the signatures of a quorum of validators on one block. It makes that block and
all earlier blocks final. A block can therefore become final through a later block's certificate,
without having one of its own. An *epoch* is a part of the chain with a fixed set of validators.

A node may prune (delete) its old blocks. ``node.chain.first_height`` is the first block that it
retains, and ``node.progress.height`` is the latest block that it has executed and stored.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated

from aiohttp import web
from msgspec.structs import asdict

from consensus import messages
from ledger.block import Header
from ledger.errors import InvariantViolation
from ledger.json_codec import parse_decimal, parse_hex
from ledger.records import EpochRecord
from ledger.transaction import OK_CODE
from ledger.validators import Chamber, Validator, members_of
from ledger.values import DIGEST_BYTES, Digest, Height, TimeMs, encode
from node.http.periods import not_in_history
from node.http.problems import InvalidParameter
from node.http.routes.records import read_records
from node.http.routing import (
    MSGPACK_TYPE,
    Page,
    PageRequest,
    Parser,
    ResponseModel,
    Seconds,
    decode_position,
    encode_position,
    get,
    msgpack_response,
)
from node.http.transaction_models import (
    Transaction,
    final_transactions,
    is_page_full,
    organisation_name,
)
from node.node import Node
from storage.schema import ExecutedBlock


def _parse_block_reference(text: str) -> int | Digest | None:
    """Return a height or a block hash, or None for ``latest``."""
    if text == "latest":
        return None
    if len(text) == 2 * DIGEST_BYTES:
        return Digest(parse_hex(text, "a hash", DIGEST_BYTES))
    return parse_decimal(text, "a height")


BlockReference = Annotated[int | Digest | None, Parser(_parse_block_reference)]


class Block(ResponseModel):
    """A final block that this node has executed."""

    height: Height
    """The position of the block in the chain. The genesis block has height 0."""
    hash: Digest
    time_ms: TimeMs
    """The time in the block's header, which the proposer chose."""
    proposer: str
    """The name of the validator that proposed the block."""
    signers: tuple[str, ...]
    """The names of the validators in the block's certificate. The list is empty if the block has no
    certificate of its own. Such a block is final because a later final block builds on it."""
    transaction_count: int
    body_bytes: int
    """The total size of the block's transactions."""
    epoch: int
    """The epoch of the block. The validators and network parameters are fixed within an epoch."""
    view: int
    """The view (one validator's turn to propose) in which the block was proposed. Views are counted
    within the epoch."""
    state_root: Digest
    """The Merkle root of the state after this block. Blocks are executed only after they become
    final, so this root is not in the block's own header. Only a later header can contain it."""


class CertificateValidator(ResponseModel):
    """A validator that was entitled to sign a certificate."""

    name: str
    organisation: str
    """The id of the organisation that operates the validator."""
    organisation_name: str
    chamber: Chamber
    """The group that the validator belongs to. A quorum needs at least half of each chamber."""
    consensus_key: bytes
    """The public key with which the validator signs votes."""
    node_key: bytes
    """The public key that identifies the validator's node to its peers."""
    signature: str | None
    """The validator's signature in hex, or null if the certificate does not include it."""


class Certificate(ResponseModel):
    """The signatures of a quorum of validators, which prove that a block is final."""

    height: Height
    """The height of the signed block, which is normally the requested block. If the requested block
    has no certificate of its own, the signed block is the first later block that has one."""
    block_hash: Digest
    """The hash of the signed block."""
    epoch: int
    view: int
    """The view (one validator's turn to propose) in which the validators voted."""
    parent_view: int
    """The view of the signed block's parent. A verifier needs this number, because it is part of
    the signed message."""
    validators: tuple[CertificateValidator, ...]
    """All validators of the epoch, in the order of the validator set."""


class BlockDetail(Block):
    """A final block with its header and its certificate."""

    header: Header
    header_bytes: str
    """The canonical msgpack encoding of the header, in hex. The block hash is the SHA-256 hash of
    the domain tag `MBI-HEAD-v1` (padded with zeros to 16 bytes), the chain id and these bytes."""
    history_root: Digest
    """The Merkle root of the history tree, which has one leaf for each block up to and including
    this one. A leaf covers the block's hash, state root and receipts root."""
    receipts_root: Digest
    """The Merkle root of the receipts of this block's transactions."""
    certificate: Certificate | None
    """The proof of finality. It is null for the genesis block. For any other block, it is null
    until this node has stored a certificate for that block or a later one."""


class BlockFailure(ResponseModel):
    """A transaction that is in a block but had no effect."""

    index: int
    """The position of the transaction in the block, starting at 0."""
    code: str
    """The error code in its receipt."""


class BlockIds(ResponseModel):
    """The ids and outcomes of the transactions in a block."""

    height: Height
    time_ms: TimeMs
    """The time of the block."""
    ids: tuple[Digest, ...]
    """The transaction ids in order of execution, including those of failed transactions."""
    failures: tuple[BlockFailure, ...]
    """The transactions that failed or were duplicates. All others succeeded."""


class Epoch(ResponseModel):
    """A period in which the validators and the network parameters do not change."""

    epoch: int
    """The number of the epoch, starting at 0."""
    height: Height
    """The height of the block that opened the epoch (its base block). This is the last block of the
    previous epoch, or the genesis block for epoch 0."""
    hash: Digest
    """The hash of the block that opened the epoch. A verifier that trusts this hash can use it as a
    checkpoint, which protects against a chain forged with the keys of former validators."""
    time_ms: TimeMs
    """The time of the block that opened the epoch."""
    validators: tuple[Validator, ...]


@get("/v1/blocks")
async def blocks(node: Node, page: PageRequest) -> Page[Block]:
    """List the final blocks."""
    head = node.progress.height
    position = decode_position(page, count=1)  # The height of the last block already listed.
    if page.newest_first:
        first = head if position is None else min(head, position[0] - 1)
        remaining = range(first, node.chain.first_height - 1, -1)
    else:
        first = Height(node.chain.first_height if position is None else position[0] + 1)
        node.chain.require_retained(first)
        remaining = range(first, head + 1)
    heights = remaining[: page.limit]
    items = [describe_block(node, node.chain.require_executed(height)) for height in heights]
    has_more = len(remaining) > page.limit
    return Page(items, encode_position(heights[-1]) if has_more else None)


@get("/v1/blocks/{block}")
async def block(node: Node, block: BlockReference, request: web.Request) -> BlockDetail:
    """Get a block with its header and certificate.

    The JSON response does not include the transactions. With `Accept: application/msgpack`, the
    response is `[block, certificate or nil, state root, receipts root]`, where the block includes
    its transactions. That is enough to verify the chain with one request per block.

    Args:
        block: A block height, a block hash, or `latest`.
    """
    executed = _require_executed(node, block)
    height = executed.height
    if request.headers.get("Accept") == MSGPACK_TYPE:
        values = [
            node.chain.block(height),
            node.chain.certificate(height),
            executed.state_root,
            executed.receipts_root,
        ]
        # The return annotation describes only the JSON form, for the OpenAPI document.
        return msgpack_response(encode(values))  # type: ignore[return-value]
    return BlockDetail(
        **asdict(describe_block(node, executed)),
        header=executed.header,
        header_bytes=encode(executed.header).hex(),
        history_root=executed.history_root,
        receipts_root=executed.receipts_root,
        certificate=_find_certificate(node, height),
    )


@get("/v1/blocks/{block}/transactions")
async def block_transactions(
    node: Node, block: BlockReference, page: PageRequest
) -> Page[Transaction]:
    """List the transactions of a block.

    Use `order=asc` to list them in order of execution.

    Args:
        block: A block height, a block hash, or `latest`.
    """
    # The first page has no cursor, so it starts at offset 0 of the requested block. For later
    # pages, the cursor holds that block's height and the number of transactions already listed.
    # The height keeps all pages on the same block, even if `latest` has changed in the meantime.
    reference, offset = decode_position(page, count=2) or (block, 0)
    executed = _require_executed(node, reference)
    count = executed.header.transaction_count
    indices = range(count)[::-1] if page.newest_first else range(count)
    items = []
    for item in final_transactions(node, executed.height, indices[offset : offset + page.limit]):
        items.append(item)
        if is_page_full(items, page):
            break
    offset += len(items)
    return Page(items, encode_position(executed.height, offset) if offset < count else None)


@get("/v1/blocks/{block}/ids")
async def block_ids(
    node: Node, block: BlockReference, request: web.Request, timeout: Seconds = 0
) -> BlockIds:
    """Get the ids of all transactions in a block, and the error codes of those that failed.

    With `timeout`, a client can follow the chain by long polling, with one request per block. With
    `Accept: application/msgpack`, the response is `[height, time_ms, ids, failures]`, where each
    failure is `[index, code]`.

    Args:
        timeout: The number of seconds to wait if the requested height is not final yet. The default
            is 0, and the maximum is 30.
    """
    if timeout:
        if not isinstance(block, int):
            raise InvalidParameter(
                "timeout: the node can wait only for a block given by its height"
            )
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await node.progress.wait_above(Height(block - 1))
    executed = _require_executed(node, block)
    height = executed.height
    time_ms = executed.header.time_ms
    receipts = node.queries.receipt_summaries(height)
    ids = tuple(receipt.transaction_id for receipt in receipts)
    failed = [(index, item.code) for index, item in enumerate(receipts) if item.code != OK_CODE]
    if request.headers.get("Accept") == MSGPACK_TYPE:
        values = [height, time_ms, ids, failed]
        return msgpack_response(encode(values))  # type: ignore[return-value]
    failures = tuple(BlockFailure(index=index, code=code) for index, code in failed)
    return BlockIds(height=height, time_ms=time_ms, ids=ids, failures=failures)


@get("/v1/epochs")
async def epochs(node: Node, page: PageRequest) -> Page[Epoch]:
    """List the epochs, each with its validators."""
    records = read_records(node, EpochRecord, page)
    items = []
    for record in records.items:
        if record.opened_height > node.progress.height:
            continue  # The opening block has been executed, but it is not stored yet.
        opening = node.chain.require_executed(record.opened_height)
        items.append(
            Epoch(
                epoch=record.epoch,
                height=opening.height,
                hash=opening.block_hash,
                time_ms=opening.header.time_ms,
                validators=record.members,
            )
        )
    return Page(items, records.last_position)


def describe_block(node: Node, executed: ExecutedBlock) -> Block:
    """Return a block's summary, as it appears in the list of blocks and in the event stream."""
    header = executed.header
    validators = _epoch_validators(node, header)
    certificate = node.chain.certificate(executed.height)
    signer_indices = [] if certificate is None else members_of(messages.signers(certificate))
    return Block(
        height=executed.height,
        hash=executed.block_hash,
        time_ms=header.time_ms,
        proposer=validators[header.proposer].name,
        signers=tuple(validators[index].name for index in signer_indices),
        transaction_count=header.transaction_count,
        body_bytes=header.body_bytes,
        epoch=header.epoch,
        view=header.view,
        state_root=executed.state_root,
    )


def _require_executed(node: Node, reference: int | Digest | None) -> ExecutedBlock:
    """Return the block that a ``BlockReference`` names, or raise NotFound or HistoryPruned."""
    if reference is None:
        return node.chain.head()
    is_hash = isinstance(reference, bytes)
    height = reference if isinstance(reference, int) else node.chain.height_of(reference)
    executed = None if height is None else node.chain.executed(height)
    if executed is None and height is not None:
        node.chain.require_retained(height)  # Report a pruned block as pruned, not as unknown.
    # The database also maps the hashes of proposals that were never finalized to their heights. If
    # the reference is such a hash, the final block at that height has a different hash.
    if executed is None or (is_hash and executed.block_hash != reference):
        raise not_in_history(
            node,
            f"there is no such final block; the latest block has height {node.progress.height}",
        )
    return executed


def _epoch_validators(node: Node, signed: Header | messages.Certificate) -> Sequence[Validator]:
    """Return the validators of a header's or certificate's epoch, ordered by validator index."""
    record = node.state.epoch(signed.epoch)
    if record is None:
        raise InvariantViolation("state_epoch", f"the state has no epoch {signed.epoch}")
    return record.members


def _find_certificate(node: Node, height: Height) -> Certificate | None:
    """Return the first certificate at or after a height. For the genesis block, return None."""
    found = node.chain.first_certified_at_or_after(height) if height > 0 else None
    if found is None:
        return None
    certified_height, certificate = found
    signers = []
    for index, validator in enumerate(_epoch_validators(node, certificate)):
        vote = messages.extract_vote(certificate, index)
        signers.append(
            CertificateValidator(
                name=validator.name,
                organisation=validator.organisation,
                organisation_name=organisation_name(node, validator.organisation),
                chamber=validator.chamber,
                consensus_key=validator.consensus_key,
                node_key=validator.node_key,
                signature=None if vote is None else vote.signature.hex(),
            )
        )
    signed_block = certificate.value
    assert signed_block is not None, "a finalization always names a block"
    return Certificate(
        height=certified_height,
        block_hash=signed_block.block_hash,
        epoch=certificate.epoch,
        view=certificate.view,
        parent_view=signed_block.parent_view,
        validators=tuple(signers),
    )
