"""Serves peers' requests for the transactions of a proposal, single blocks and chain segments.

Every response fits into one frame. If this node lacks the data, it sends an empty response so that
the requester can try the next peer at once. ``node.sync.requests`` decides when each request
is served.
"""

from itertools import pairwise
from typing import Final

from ledger.block import BLOCK_BYTES_MAX, Block
from ledger.values import Digest, Height, encode
from node.blocks.pool import BlockPool
from node.core.shared import Core
from p2p import messages
from p2p.messages import BLOCK_WIRE_BYTES_MAX, Request, Response

RESPONSE_BYTES_MAX: Final = BLOCK_WIRE_BYTES_MAX
"""Limit on the size of a block in a response."""
PAGE_BYTES_MAX: Final = 256 * 1024
"""Limit on the total size of the blocks in a chain response, which always includes its first block.
It is small because a slow link must deliver the whole response before the request times out."""


class SyncServer:
    """Builds the responses to peers' requests."""

    def __init__(self, core: Core, pool: BlockPool) -> None:
        """Serve the executed blocks of ``core`` and the unexecuted blocks of ``pool``."""
        self._core = core
        self._pool = pool

    def respond(self, request: Request) -> Response:
        """Return the response to one request."""
        if isinstance(request, messages.GetTransactions):
            return self._transactions_response(request)
        if isinstance(request, messages.GetBlock):
            return self._block_response(request)
        return self._chain_response(request)

    def _find_block(self, block_hash: Digest) -> Block | None:
        pooled = self._pool.get(block_hash)
        if pooled is not None:
            return pooled.wire_block
        return self._core.chain.block(block_hash)

    def _block_response(self, request: messages.GetBlock) -> messages.BlockResponse:
        block = self._find_block(Digest(request.block_hash))
        data = None if block is None else encode(block)
        if data is not None and len(data) > RESPONSE_BYTES_MAX:
            data = None
        return messages.BlockResponse(request.request_id, data)

    def _transactions_response(self, request: messages.GetTransactions) -> messages.Transactions:
        empty = messages.Transactions(request.request_id, wires=())
        indexes = request.indexes
        # Indexes must ascend, so that a small request cannot repeat one large transaction.
        if any(earlier >= later for earlier, later in pairwise(indexes)):
            return empty
        block = self._find_block(Digest(request.block_hash))
        if block is None or indexes[-1] >= len(block.transactions):
            return empty
        wires = tuple(block.transactions[index] for index in indexes)
        if sum(map(len, wires)) > BLOCK_BYTES_MAX:
            return empty
        return messages.Transactions(request.request_id, wires)

    def _chain_response(self, request: messages.GetChain) -> messages.ChainResponse:
        """Return as many of the requested blocks as fit, without crossing the end of an epoch.

        Only some blocks have a finalization certificate of their own, which also proves that their
        ancestors are final. The response is cut after the last block that has one, and includes
        that certificate. If no block has one, all the blocks are sent without a certificate.

        A response that continues a run of blocks without a certificate ends with that run. The
        requester's segment could otherwise exceed its limits, although the run itself fits.

        If the first requested block is pruned, the response has no blocks.
        """
        chain = self._core.chain
        head_height = chain.head().height
        last_height = min(request.first + request.count - 1, head_height)
        continues_run = request.first > 1 and chain.certificate(request.first - 1) is None
        blocks: list[bytes] = []
        total_bytes = 0
        last_certificate = None
        certified_count = 0
        for height in range(request.first, last_height + 1):
            block = chain.block(Height(height))
            if block is None:
                break
            data = encode(block)
            if blocks and total_bytes + len(data) > PAGE_BYTES_MAX:
                break
            blocks.append(data)
            total_bytes += len(data)
            certificate = chain.certificate(height)
            if certificate is not None:
                last_certificate = certificate
                certified_count = len(blocks)
                if continues_run:
                    break
            if block.next_validators:
                break  # The following blocks are certified by another validator set.
        if last_certificate is not None:
            blocks = blocks[:certified_count]
        return messages.ChainResponse(
            request.request_id, tuple(blocks), last_certificate, head_height
        )
