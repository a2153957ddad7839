"""Downloads the chain of a running node, and verifies it with ``node.history.audit``.

The chain of an archive is executed again. That of a pruned node is only checked against the
validators' signatures.
"""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

import msgspec

from consensus.messages import Certificate
from ledger.block import Block
from ledger.genesis import Genesis, chain_id
from ledger.values import DECODING_ERRORS, UINT64_MAX, Digest, Epoch
from mbi.errors import ApiProblem, IntegrityViolation
from mbi.sdk.client import Client
from node.history.audit import Mismatch, Replay, Report, RetainedHistory, require_equal

PRUNED_ATTEMPTS_MAX: Final = 5
"""Maximum attempts of an audit over HTTP. A running node may prune a block before the audit has
downloaded it, and the audit then starts again."""
READ_AHEAD_BLOCKS: Final = 8
"""Number of blocks that an audit downloads at a time, so that it does not wait a round trip for
each. By default, a node allows an untrusted client 64 requests at a time."""

_BlockResponse = tuple[Block, Certificate | None, Digest, Digest]
"""Response of ``/v1/blocks/HEIGHT``: block, certificate (if any), state root and receipts root."""
_block_decoder: Final[msgspec.msgpack.Decoder[_BlockResponse]] = msgspec.msgpack.Decoder(
    _BlockResponse
)


def audit_over_http(
    client: Client,
    genesis: Genesis,
    trusted_hashes: dict[Epoch, Digest],
    on_block: Callable[[int], None],
) -> Report:
    """Download and verify the chain of a running node, up to its latest block.

    Args:
        client: A client of the node.
        genesis: The trusted genesis of the network.
        trusted_hashes: The trusted checkpoints, by epoch.
        on_block: Called after each block, with the number of blocks that are to be verified.

    Raises:
        Mismatch: A block or its results are invalid.
        IntegrityViolation: The node sent an impossible height.
    """
    attempts = 0
    while True:
        attempts += 1
        status = client.get("/v1/status")
        # A node of another chain may have no block yet that would fail the audit.
        require_equal(status["chain_id"], chain_id(genesis).hex(), "chain id")
        first_height = require_height(status, "first_height")
        try:
            if first_height == 0:
                return _verify_blocks(client, Replay(genesis, trusted_hashes), on_block)
            retained = RetainedHistory(genesis, first_height, trusted_hashes)
            # A pruned node keeps the block that opened each epoch. These blocks lead from the
            # genesis to the validator set that signed the first retained block.
            for epoch in client.items("/v1/epochs"):
                height = require_height(epoch)
                if 0 < height < first_height:
                    block, certificate, *_ = _download_block(client, height)
                    require_equal(block.header.height, height, "block height")
                    retained.add(block, certificate)
            return _verify_blocks(client, retained, on_block)
        except ApiProblem as problem:
            if problem.problem_code != "pruned" or attempts == PRUNED_ATTEMPTS_MAX:
                raise


def _verify_blocks(
    client: Client, chain: Replay | RetainedHistory, on_block: Callable[[int], None]
) -> Report:
    """Verify a node's blocks, from its first retained height to its latest block."""
    start_height = max(chain.report.first_height, 1)  # Block 0 follows from the genesis file.
    height = start_height
    head_height = _latest_height(client)
    downloads: deque[Future[_BlockResponse]] = deque()  # The blocks from `height` on, in order.
    while height <= head_height:
        while len(downloads) < min(READ_AHEAD_BLOCKS, head_height + 1 - height):
            downloads.append(_start_download(client, height + len(downloads)))
        # A failed download raises its error only here, so it cannot hide an earlier mismatch.
        block, certificate, state_root, receipts_root = downloads.popleft().result()
        if isinstance(chain, Replay):
            outcome = chain.add(block, certificate)
            results = f"results of block {height}"
            require_equal(state_root, outcome.state_root, f"{results}, state_root")
            require_equal(receipts_root, outcome.receipts_root, f"{results}, receipts_root")
        else:
            chain.add(block, certificate)
        require_equal(block.header.height, height, "block height")
        on_block(head_height + 1 - start_height)
        # The last blocks may have no finalization certificate of their own. Only the certificate of
        # a later block can then prove that they are final, so ask the node for newer blocks.
        if height == head_height and chain.blocks_since_finalization:
            head_height = _latest_height(client)
        height += 1
    if chain.report.height < chain.report.first_height:
        raise Mismatch(f"the chain ends before its first retained height {start_height}")
    return chain.finish()


def _start_download(client: Client, height: int) -> Future[_BlockResponse]:
    """Download a block in a daemon thread.

    Python waits for the threads of a ``ThreadPoolExecutor`` before it exits. With those, a request
    that hangs would keep the command running after Ctrl-C or a mismatch.
    """
    future: Future[_BlockResponse] = Future()

    def download() -> None:
        try:
            future.set_result(_download_block(client, height))
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=download, daemon=True).start()
    return future


def _download_block(client: Client, height: int) -> _BlockResponse:
    try:
        return _block_decoder.decode(client.download(f"/v1/blocks/{height}"))
    except DECODING_ERRORS as error:
        raise Mismatch(f"block {height} cannot be decoded: {error}") from error


def _latest_height(client: Client) -> int:
    return require_height(client.get("/v1/blocks/latest"))


def require_height(document: object, field: str = "height") -> int:
    """Return a height from a node's JSON response, or raise ``IntegrityViolation``."""
    value = document.get(field) if isinstance(document, dict) else None
    if type(value) is not int or not 0 <= value <= UINT64_MAX:
        raise IntegrityViolation(
            f"the node sent an invalid {field}: expected a block number, got {value!r:.40}"
        )
    return value
