"""The tree of unfinalized blocks, rooted at the highest finalized block.

The result of validating a block is its *verdict*: VALID, INVALID, MISSING if its body has to be
fetched, or NOT_YET if validation must be tried again later. A block is validated only after its
parent. A VALID block therefore always has a path of VALID ancestors down to the root, and checking
one block is enough to know that its whole path is valid. The tree holds only headers. The block
bodies are held by the *driver*, the node's code that runs the engine and performs its I/O.

An epoch starts from its *base block* and ends with a *boundary block*, which names the next
validator set and is the base block of the next epoch. A block is *certified* in a view if it has a
notarization or a finalization from that view.

Labels such as EP2 name the rules in section 8 of ``docs/protocol.md``.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

from consensus.messages import Certificate
from consensus.ports import Outline, Verdict
from consensus.rules import is_boundary
from ledger.block import Header
from ledger.validators import VoteKind
from ledger.values import Digest, Height, View

FINAL_VIEWS_KEPT: Final = 1024
"""Minimum number of recent finalized views remembered to detect a conflicting finalization."""

UNREQUESTED_HEIGHTS_MAX: Final = 1024
"""Limit on how far a block may be above the finalized height if it was not requested by its hash.
Such blocks arrive in a *chain segment*, a run of consecutive blocks that is fetched by height."""

SEGMENT_BYTES_MAX: Final = 32 * 1024 * 1024
"""Limit on the total size of the transactions in a chain segment. An honest segment is smaller: in
a run of unfinalized blocks, only the first eight may contain transactions (V4)."""


@dataclass(slots=True, kw_only=True)
class KnownBlock:
    """An unfinalized block and the progress of its validation."""

    header: Header
    parent_certificate: Certificate | None
    """The certificate of the parent. It is None for a child of the base block, and for a block that
    was loaded from disk."""
    seen_ms: int
    """The monotonic time at which this node learned of the block."""
    payload: bytes | None = None
    """The payload of the proposal, or None if the driver has the full block."""
    parent_view: View | None = None
    """The view of the parent certificate. It is None until that certificate has been checked, and
    for a block that was loaded from disk."""
    is_parent_certificate_verified: bool = False
    """Whether the parent certificate has been verified. This holds for every block on disk."""
    verdict: Verdict | None = None
    """The result of validation, or None if the block still has to be validated."""
    is_validation_pending: bool = False
    """Whether the driver has yet to respond to a ``RequestValidation`` for the block."""
    is_durable: bool = False
    """Whether the full block is on disk, or will be before the next vote is sent."""
    finalization: Certificate | None = None
    """The block's own finalization, which must be stored with it. A node that is far behind prunes
    the certificates of the block's view before the block is valid."""

    @property
    def outline(self) -> Outline | None:
        """The block as it was proposed, or None if the engine has no payload for it."""
        if self.payload is None:
            return None
        return Outline(self.header, self.payload, self.parent_certificate)


class Gap(NamedTuple):
    """A missing block on the path from a given block down to the finalized block."""

    block_hash: Digest
    outline: Outline | None = None
    """The block's proposal, if only transactions are missing."""


class Unvalidated(NamedTuple):
    """A known block that is not VALID, and that keeps its descendants from being validated."""

    block_hash: Digest
    block: KnownBlock


class BlockTree:
    """The highest finalized block and the unfinalized blocks above it, indexed by hash.

    Args:
        final: The header of the highest finalized block.
        final_hash: The hash of that block.
        final_block_view: The view in which that block was certified, or 0 for the base block.
        base_hash: The hash of the epoch's base block.
    """

    def __init__(
        self, final: Header, final_hash: Digest, final_block_view: View, base_hash: Digest
    ) -> None:
        self._base_hash: Final = base_hash
        # The base block is a boundary block too, but it closed the previous epoch.
        self.is_closed = is_boundary(final) and final_hash != base_hash
        """Whether this epoch's boundary block is final, so that no block can follow it (EP4)."""
        self.final = final
        """The header of the highest finalized block."""
        self.final_hash = final_hash
        self.final_block_view = final_block_view
        """The view in which the highest finalized block was certified, or 0 for the base block."""
        self._final_seen_ms: int | None = None
        """The ``seen_ms`` of the highest finalized block, or None if it predates this tree."""
        self._blocks: dict[Digest, KnownBlock] = {}
        self._final_hash_by_view: dict[View, Digest] = {final_block_view: final_hash}
        """The hashes of the recently finalized blocks, by view. It includes every finalized block
        whose view is at least ``_lowest_final_view``."""
        self._lowest_final_view = final_block_view

    def __len__(self) -> int:
        return len(self._blocks)

    def get(self, block_hash: Digest) -> KnownBlock | None:
        """Return an unfinalized block, or None if it is not in the tree."""
        return self._blocks.get(block_hash)

    def header(self, block_hash: Digest) -> Header | None:
        """Return the header of the root or of an unfinalized block, or None if it is unknown."""
        if block_hash == self.final_hash:
            return self.final
        block = self._blocks.get(block_hash)
        return None if block is None else block.header

    def is_valid(self, block_hash: Digest) -> bool:
        """Return whether a block is the root or has the verdict VALID."""
        if block_hash == self.final_hash:
            return True
        block = self._blocks.get(block_hash)
        return block is not None and block.verdict is Verdict.VALID

    def seen_ms(self, block_hash: Digest) -> int | None:
        """Return the monotonic time at which this node learned of a block, if that is recorded."""
        if block_hash == self.final_hash:
            return self._final_seen_ms
        block = self._blocks.get(block_hash)
        return None if block is None else block.seen_ms

    def add(self, block_hash: Digest, block: KnownBlock) -> None:
        """Add a block, unless the tree already has a block with this hash."""
        self._blocks.setdefault(block_hash, block)

    def remove(self, block_hash: Digest) -> None:
        """Remove an unfinalized block if it is in the tree."""
        self._blocks.pop(block_hash, None)

    def find_obstacle(self, block_hash: Digest) -> Unvalidated | Gap | None:
        """Find out why a block is not VALID yet, by walking from it towards the root.

        Returns:
            The first of these cases that the walk reaches:

            * :class:`Unvalidated`: a block that is INVALID, or that is next to be validated
              because its parent is valid.
            * :class:`Gap`: a block that is missing, or whose body is.
            * None: the walk reached the finalized height without meeting the root, so the given
              block conflicts with the finalized chain.
        """
        child: KnownBlock | None = None
        while True:
            block = self._blocks.get(block_hash)
            if block is None:
                is_height_final = child is not None and child.header.height - 1 <= self.final.height
                return None if is_height_final else Gap(block_hash)
            if block.verdict is Verdict.MISSING:
                return Gap(block_hash, block.outline)
            if block.verdict is Verdict.INVALID or self.is_valid(block.header.parent_hash):
                return Unvalidated(block_hash, block)
            child = block
            block_hash = block.header.parent_hash

    def highest_valid_ancestor(self, block_hash: Digest) -> Digest | None:
        """Return the hash of the block if it is valid, or else of its nearest valid ancestor.

        The result is None if a block on the way to that ancestor is missing.
        """
        while not self.is_valid(block_hash):
            block = self._blocks.get(block_hash)
            if block is None:
                return None
            block_hash = block.header.parent_hash
        return block_hash

    def fits_segments(self, block_hash: Digest) -> bool:
        """Return whether a block and its ancestors have enough finalizations to be served.

        Every run of blocks up to the next finalization must fit into one chain segment.
        """
        block_count = 0
        size_bytes = 0
        while (block := self._blocks.get(block_hash)) is not None:
            if block.finalization is not None:
                block_count = 0
                size_bytes = 0
            block_count += 1
            size_bytes += block.header.body_bytes
            if block_count > UNREQUESTED_HEIGHTS_MAX or size_bytes > SEGMENT_BYTES_MAX:
                return False
            block_hash = block.header.parent_hash
        return True

    def path(self, block_hash: Digest) -> list[Digest]:
        """Return the hashes of a VALID block and its unfinalized ancestors, lowest height first."""
        path = []
        while block_hash != self.final_hash:
            path.append(block_hash)
            block_hash = self._blocks[block_hash].header.parent_hash
        return path[::-1]

    def finalize(self, path: list[Digest], view: View | None) -> list[Header]:
        """Make the last block of a path the new root, and remove all blocks up to its height.

        Args:
            path: A non-empty result of :meth:`path`.
            view: The view of the last block's finalization, or None if the block is final only
                because a descendant has a finalization.

        Returns:
            The headers of the blocks in ``path``.
        """
        headers = []
        for block_hash in path:
            block = self._blocks[block_hash]
            headers.append(block.header)
            self._final_hash_by_view[block.header.view] = block_hash
            self._final_seen_ms = block.seen_ms
        self.final = headers[-1]
        self.final_hash = path[-1]
        self.final_block_view = self.final.view if view is None else view
        self.is_closed = is_boundary(self.final) and self.final_hash != self._base_hash
        self._final_hash_by_view[self.final_block_view] = self.final_hash

        self._blocks = {
            block_hash: block
            for block_hash, block in self._blocks.items()
            if block.header.height > self.final.height
        }
        self._reset_orphaned_verdicts()
        self._prune_final_views()
        return headers

    def _prune_final_views(self) -> None:
        # Waiting until the history has doubled spreads the cost of sorting over many blocks.
        if len(self._final_hash_by_view) > 2 * FINAL_VIEWS_KEPT:
            kept_views = sorted(self._final_hash_by_view)[-FINAL_VIEWS_KEPT:]
            self._final_hash_by_view = {view: self._final_hash_by_view[view] for view in kept_views}
            self._lowest_final_view = kept_views[0]

    def certifies_final_block(self, certificate: Certificate) -> bool:
        """Return whether a certificate is for one of the recently finalized blocks."""
        block_hash = certificate.value.block_hash
        if self._final_hash_by_view.get(certificate.view) == block_hash:
            return True
        # A boundary block can be proposed again in later views (EP2), so it may be certified in
        # other views as well.
        return self.is_closed and block_hash == self.final_hash

    def contradicts_final_chain(self, certificate: Certificate) -> bool:
        """Return whether a certificate finalizes a block that is known not to be on the chain."""
        is_view_remembered = certificate.view >= self._lowest_final_view
        is_view_decided = certificate.view <= self.final_block_view or self.is_closed
        return (
            certificate.kind is VoteKind.FINALIZE
            and is_view_remembered
            and is_view_decided
            and not self.certifies_final_block(certificate)
        )

    def accepts(self, header: Header, *, is_requested: bool) -> bool:
        """Return whether a fetched block may be added to the tree.

        The block must be above the finalized height. Unless it was requested by its hash, it must
        also extend a known block and be within ``UNREQUESTED_HEIGHTS_MAX`` of the root.
        """
        distance = header.height - self.final.height
        if is_requested:
            return distance > 0
        is_parent_known = self.header(header.parent_hash) is not None
        return is_parent_known and 0 < distance <= UNREQUESTED_HEIGHTS_MAX

    def shrink(self, blocks_max: int) -> None:
        """Evict blocks until at most ``blocks_max`` remain.

        Blocks beyond the reach of a chain segment go first, and then the lowest ones. A node that
        is catching up keeps receiving the latest proposals, which must not displace the segment
        that it needs next. The descendants of an evicted block lose their VALID verdict.
        """
        excess = len(self._blocks) - blocks_max
        if excess <= 0:
            return
        reach = self.final.height + UNREQUESTED_HEIGHTS_MAX

        def eviction_order(block_hash: Digest) -> tuple[bool, Height]:
            height = self._blocks[block_hash].header.height
            return height <= reach, height

        for block_hash in sorted(self._blocks, key=eviction_order)[:excess]:
            del self._blocks[block_hash]
        self._reset_orphaned_verdicts()

    def _reset_orphaned_verdicts(self) -> None:
        """Reset the VALID verdict of every block that no longer has a valid path to the root."""
        for block in sorted(self._blocks.values(), key=lambda block: block.header.height):
            if block.verdict is Verdict.VALID and not self.is_valid(block.header.parent_hash):
                block.verdict = None

    def reset_deferred_verdicts(self) -> None:
        """Reset every NOT_YET verdict, so that those blocks are validated again."""
        for block in self._blocks.values():
            if block.verdict is Verdict.NOT_YET:
                block.verdict = None
