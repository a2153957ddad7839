"""The block pool holds the blocks that are not executed yet, indexed by block hash."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from consensus.messages import Certificate, encode_certificate
from ledger.block import Block, Header
from ledger.errors import InvariantViolation
from ledger.transaction import DecodedTransaction
from ledger.validators import Validator
from ledger.values import Digest, Height

BLOCKS_MAX: Final = 1_280
"""Capacity of the pool: the 1,024 blocks that consensus may track above the finalized block, plus a
fetched chain segment. A block refers to the same transaction objects as the mempool, so it costs
little more than a list of references."""


@dataclass(slots=True, eq=False)
class PoolBlock:
    """A block with its decoded transactions, indexed to detect repeated transactions."""

    block_hash: Digest
    wire_block: Block
    """The block as it is stored and sent, with its transactions still encoded."""
    transactions: Sequence[DecodedTransaction]
    is_validated: bool = False
    """Whether the body has been validated against the block's ancestors."""
    header: Header = field(init=False)
    transaction_ids: set[Digest] = field(init=False)
    weight: int = field(init=False)
    """The total weight of the transactions."""

    def __post_init__(self) -> None:
        self.header = self.wire_block.header
        self.transaction_ids = {transaction.id for transaction in self.transactions}
        self.weight = sum(transaction.weight for transaction in self.transactions)

    @property
    def is_boundary(self) -> bool:
        """Whether this is the last block of its epoch."""
        return bool(self.wire_block.next_validators)


def assemble(
    block_hash: Digest,
    header: Header,
    parent_certificate: Certificate | None,
    transactions: Sequence[DecodedTransaction],
    next_validators: tuple[Validator, ...] = (),
) -> PoolBlock:
    """Put a block together from its parts, without validating them.

    Args:
        block_hash: The hash of ``header``.
        header: The block header.
        parent_certificate: The certificate of the parent block, if the header commits to one.
        transactions: The transactions in block order.
        next_validators: The next validator set, for a boundary block.

    Returns:
        The block, ready to be added to the pool.
    """
    certificate = b"" if parent_certificate is None else encode_certificate(parent_certificate)
    wire_block = Block(
        header=header,
        parent_certificate=certificate,
        transactions=[transaction.wire for transaction in transactions],
        next_validators=next_validators,
    )
    return PoolBlock(block_hash, wire_block, transactions)


class BlockPool:
    """The blocks that this node has built, validated or fetched but not yet executed."""

    def __init__(self, must_retain: Callable[[Digest, Height], bool]) -> None:
        """Create an empty pool.

        Args:
            must_retain: Returns whether consensus still needs the block with this hash and height.
        """
        self._must_retain = must_retain
        self._blocks: dict[Digest, PoolBlock] = {}

    def __iter__(self) -> Iterator[PoolBlock]:
        return iter(self._blocks.values())

    def get(self, block_hash: Digest) -> PoolBlock | None:
        """Return a block, or None if it is not in the pool."""
        return self._blocks.get(block_hash)

    def require(self, block_hash: Digest) -> PoolBlock:
        """Return a block that consensus has voted for or finalized.

        Raises:
            InvariantViolation: The block is not in the pool.
        """
        block = self._blocks.get(block_hash)
        if block is None:
            raise InvariantViolation(
                "block_body_available",
                f"consensus needs block {block_hash.hex()}, which is not in the pool",
            )
        return block

    def add(self, block: PoolBlock) -> bool:
        """Add a block. A full pool first evicts the blocks that consensus no longer needs.

        Returns:
            Whether the block is now in the pool. If there was no room for the block, the node
            fetches it again when it is needed.
        """
        if len(self._blocks) >= BLOCKS_MAX:
            for block_hash, pooled in list(self._blocks.items()):
                if not self._must_retain(block_hash, pooled.header.height):
                    del self._blocks[block_hash]
        if len(self._blocks) < BLOCKS_MAX:
            self._blocks.setdefault(block.block_hash, block)
        return block.block_hash in self._blocks

    def weight_below(self, height: Height) -> int:
        """Return the total weight of the blocks below a height."""
        return sum(block.weight for block in self if block.header.height < height)

    def discard(self, block_hash: Digest) -> None:
        """Remove a block if it is in the pool."""
        self._blocks.pop(block_hash, None)

    def prune(self, executed_height: Height) -> None:
        """Remove every block at or below the executed height."""
        for block_hash, block in list(self._blocks.items()):
            if block.header.height <= executed_height:
                del self._blocks[block_hash]

    def ancestors(self, parent_hash: Digest) -> Iterator[PoolBlock]:
        """Yield the block ``parent_hash`` and its ancestors, until one is not in the pool."""
        block = self._blocks.get(parent_hash)
        while block is not None:
            yield block
            block = self._blocks.get(block.header.parent_hash)
