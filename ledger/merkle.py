"""Merkle trees for the transactions, the receipts, the state and the block history.

All four are *dense* trees: the leaves are numbered from 0 without gaps, and each node has up to 16
children. Level 0 holds the leaf digests. A *page* is the concatenation of the digests of one node's
children, and the node's digest is the hash of its page. Wide nodes make the tree fast in Python,
where the cost of hashing is dominated by the number of calls to the hash function.

The highest level has a single node, the *top node*. The *root* is the hash of the top node's digest
and the number of leaves. A leaf's *path*, which proves the leaf, consists of the other digests in
its page and in the page of each of its ancestors. The tree's shape follows from the number of
leaves, so a path is valid only for the leaf's actual index.

The *history* tree has one leaf per executed block, so a recent root can prove any older block.
Leaves are only appended. All its pages are stored on disk, and only the last page of each level,
the tree's *right edge*, is kept in memory. See protocol sections 6.1 and 6.5.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from hashlib import sha256
from typing import Final, Protocol

from ledger.crypto import tag, tagged_hash
from ledger.errors import InvariantViolation
from ledger.values import DIGEST_BYTES, ZERO_DIGEST, Digest, Height

ARITY: Final = 16
NODE_TAG: Final = tag("MBI-NODE-v1")
ROOT_TAG: Final = tag("MBI-ROOT-v1")

PAGE_BYTES: Final = ARITY * DIGEST_BYTES
"""The size of a full page."""

_READ_BYTES: Final = 64 * PAGE_BYTES
"""The size of the parts in which a whole level is read, because each read of a file is costly."""

_DIGESTS_PER_STEP: Final = 256
"""The number of digests that an update copies into pages between yields (up to about 1 ms)."""

_PAGES_PER_STEP: Final = 256
"""The number of pages that an update hashes between yields (about 0.3 ms)."""


class Level(Protocol):
    """The concatenated digests of one level: a ``bytearray``, or a file that acts like one."""

    def __len__(self) -> int: ...
    def __getitem__(self, part: slice, /) -> bytearray: ...
    def __setitem__(self, part: slice, data: bytes | bytearray, /) -> None: ...


def node_digest(page: bytes) -> Digest:
    """Return the digest of the node whose children are the 1 to 16 digests in a page."""
    return Digest(sha256(NODE_TAG + page).digest())


def root_digest(count: int, top: bytes) -> Digest:
    """Return the root of a tree from its number of leaves and the digest of its top node."""
    return Digest(sha256(ROOT_TAG + count.to_bytes(8, "big") + top).digest())


def dense_root(leaves: Sequence[bytes]) -> Digest:
    """Return the root of the tree over a list of leaf digests, which may be empty."""
    level = b"".join(leaves)
    if not level:
        return root_digest(0, ZERO_DIGEST)
    while len(level) > DIGEST_BYTES:
        level = bytes(_parent_level(level))
    return root_digest(len(leaves), level)


def page_digests(leaves: Sequence[bytes]) -> bytes:
    """Return the concatenated digests of the nodes directly above the leaves."""
    return bytes(_parent_level(b"".join(leaves)))


def path_through_page(page: Sequence[bytes], digests: bytes, index: int) -> tuple[bytes, ...]:
    """Return the same path as ``DenseTree.path``, without needing all the leaves.

    Args:
        page: The leaf at ``index`` and its siblings, in order.
        digests: The result of ``page_digests`` for all the leaves.
        index: The index of the leaf in the whole tree.
    """
    is_only_leaf = len(page) == 1 and len(digests) == DIGEST_BYTES
    if is_only_leaf:
        return ()
    upper_path = DenseTree(bytearray(digests)).path(index // ARITY)
    return (_siblings(b"".join(page), index % ARITY), *upper_path)


def _parent_level(level: bytes | Level) -> bytearray:
    """Hash the concatenated digests of one level into those of the level above it."""
    # Collecting the digests in a list and joining them would take five times the memory, which
    # matters for the millions of leaves of a large state.
    parents = bytearray()
    for offset in range(0, len(level), _READ_BYTES):
        pages = level[offset : offset + _READ_BYTES]
        for start in range(0, len(pages), PAGE_BYTES):
            parents += sha256(NODE_TAG + pages[start : start + PAGE_BYTES]).digest()
    return parents


def _parent_count(node_count: int) -> int:
    return (node_count + ARITY - 1) // ARITY


def _siblings(page: bytes, position: int) -> bytes:
    """Return a page without the digest at ``position``."""
    return page[: position * DIGEST_BYTES] + page[(position + 1) * DIGEST_BYTES :]


class DenseTree:
    """A tree with one array of digests per level.

    The levels above the leaves are in memory, and take about 2 bytes per leaf. The leaves may be in
    a file, so a page of leaves is checked against its parent whenever it is read.

    An update has two phases. ``update_steps`` hashes the changes into copies of the affected pages,
    and ``apply_update`` writes those pages into the tree. Until then, ``root`` and ``path`` still
    describe the old tree.
    """

    __slots__ = ("_levels", "_staged_count", "_staged_pages", "count", "root")

    def __init__(self, leaves: Level) -> None:
        """Build the tree over concatenated leaf digests. The tree takes ownership of them."""
        self._levels = [leaves]
        while len(self._levels[-1]) > DIGEST_BYTES:
            self._levels.append(_parent_level(self._levels[-1]))
        self.count = len(leaves) // DIGEST_BYTES
        self.root = root_digest(self.count, self._top())
        self._staged_pages: list[dict[int, bytearray]] = []
        """The changed pages of each level by page number, waiting for ``apply_update``."""
        self._staged_count = 0

    def has_leaf(self, index: int, digest: bytes) -> bool:
        """Return whether the tree has a leaf with this index and this digest."""
        return self._page(0, index // ARITY).startswith(digest, index % ARITY * DIGEST_BYTES)

    def update_steps(
        self, changes: Iterable[tuple[int, bytes]], count: int
    ) -> Generator[None, None, Digest]:
        """Stage an update, yielding regularly so that the caller can do other work.

        Args:
            changes: The index and digest of each changed or new leaf. New leaves must all be
                included, in ascending order of index.
            count: The number of leaves after the update.

        Returns:
            The root that the tree will have after ``apply_update``.
        """
        staged: list[dict[int, bytearray]] = []
        level_changes = changes
        node_count = count
        digests_copied = 0
        # Each pass handles one level, starting at the leaves. It writes the level's changes into
        # copies of their pages. The hashes of those pages are the changes of the level above.
        while True:
            depth = len(staged)
            pages: dict[int, bytearray] = {}
            for index, digest in level_changes:
                digests_copied += 1
                if digests_copied % _DIGESTS_PER_STEP == 0:
                    yield
                page_number = index // ARITY
                page = pages.get(page_number)
                if page is None:
                    page = self._page(depth, page_number)
                    pages[page_number] = page
                # For a new node, the slice starts at the end of the page, so this appends to it.
                start = index % ARITY * DIGEST_BYTES
                page[start : start + DIGEST_BYTES] = digest
            staged.append(pages)
            if node_count <= 1:
                break
            parents = []
            for page_number, page in pages.items():
                parents.append((page_number, sha256(NODE_TAG + page).digest()))
                if len(parents) % _PAGES_PER_STEP == 0:
                    yield
            level_changes = parents
            node_count = _parent_count(node_count)
        self._staged_pages = staged
        self._staged_count = count
        # The top level has one page, number 0, which holds only the top node's digest. An update
        # without changes does not stage that page, so the old top node remains.
        top = staged[-1].get(0) or self._top()
        return root_digest(count, bytes(top))

    def apply_update(self) -> None:
        """Write the pages that ``update_steps`` staged into the tree."""
        levels = self._levels
        while len(levels) < len(self._staged_pages):
            levels.append(bytearray())
        for level, pages in zip(levels, self._staged_pages, strict=False):
            for page_number, page in pages.items():
                start = page_number * PAGE_BYTES
                level[start : start + len(page)] = page
        self._staged_pages = []
        self.count = self._staged_count
        self.root = root_digest(self.count, self._top())

    def path(self, index: int) -> tuple[bytes, ...]:
        """Return a leaf's Merkle path: the concatenated siblings at each level, leaves first."""
        path = []
        for depth in range(len(self._levels) - 1):
            page = bytes(self._page(depth, index // ARITY))
            path.append(_siblings(page, index % ARITY))
            index //= ARITY
        return tuple(path)

    def _top(self) -> bytes:
        return bytes(self._levels[-1][0:DIGEST_BYTES]) or ZERO_DIGEST

    def _page(self, depth: int, page_number: int) -> bytearray:
        """Return a copy of a page, which is empty if the tree does not have that page yet."""
        levels = self._levels
        if depth >= len(levels) or page_number * ARITY >= self.count:
            return bytearray()
        start = page_number * PAGE_BYTES
        page = levels[depth][start : start + PAGE_BYTES]
        if depth == 0 and self.count > 1:
            start = page_number * DIGEST_BYTES
            if sha256(NODE_TAG + page).digest() != levels[1][start : start + DIGEST_BYTES]:
                raise InvariantViolation(
                    "state_leaves",
                    f"page {page_number} of the leaf file has changed on disk. Restart the node, "
                    "which rebuilds this file from the database",
                )
        return page


# --- The history tree -----------------------------------------------------------------------------


HISTORY_TAG: Final = tag("MBI-HIST-v1")

ReadPage = Callable[[bytes], bytes | None]
"""A function that returns the page stored under a ``page_key``, or None."""


def history_leaf(block_hash: Digest, state_root: Digest, receipts_root: Digest) -> Digest:
    """Hash an executed block and its results into a leaf of the history tree.

    Args:
        block_hash: The hash of the block.
        state_root: The root of the state after the block.
        receipts_root: The root over the block's receipts.

    Returns:
        The leaf digest.
    """
    return tagged_hash(HISTORY_TAG, block_hash, state_root, receipts_root)


def page_key(level: int, page_number: int) -> bytes:
    """Return the storage key of a page of the history tree."""
    return level.to_bytes(1, "big") + page_number.to_bytes(8, "big")


class History:
    """The right edge of the history tree, which is enough to append leaves. It is immutable."""

    __slots__ = ("_pages", "count", "root")

    def __init__(self, count: int = 0, pages: tuple[bytes, ...] = ()) -> None:
        self.count = count
        """The number of executed blocks, including genesis."""
        self._pages = pages
        """The last page of each level, leaves first. The final one is just the top digest."""
        self.root = root_digest(count, pages[-1] if count else ZERO_DIGEST)

    @classmethod
    def load(cls, count: int, read_page: ReadPage) -> History:
        """Load the right edge of a stored tree with ``count`` leaves.

        Raises:
            InvariantViolation: A page is missing or has the wrong size.
        """
        pages: list[bytes] = []
        node_count = count
        while node_count:
            level = len(pages)
            last_index = node_count - 1
            page = _require_page(read_page, level, last_index // ARITY)
            if len(page) != (last_index % ARITY + 1) * DIGEST_BYTES:
                raise InvariantViolation(
                    "history_pages", f"the last page of level {level} has the wrong size"
                )
            pages.append(page)
            if node_count == 1:
                break
            node_count = _parent_count(node_count)
        return cls(count, tuple(pages))

    @classmethod
    def before_leaf(cls, height: Height, path: tuple[bytes, ...]) -> History:
        """Return the history before a block's leaf was appended, given the leaf's verified path.

        The path can take the place of the right edge, because ``append`` reads only the digests to
        the left of the new leaf and of its ancestors. The path starts with those digests on each
        level. They never change, so the path may come from the tree at any later height. The
        returned history is only for calling ``append``, and its ``root`` has no meaning.
        """
        return cls(height, path)

    def append(self, leaf: Digest) -> tuple[History, list[tuple[bytes, bytes]]]:
        """Return the history with one more leaf, and the (page key, page) entries to store."""
        pages: list[bytes] = []
        writes = []
        index = self.count
        node_count = self.count + 1
        digest = leaf
        while True:
            level = len(pages)
            # The node at ``index`` is the last on its level. It is either new or has a new digest.
            position = index % ARITY
            left_siblings = self._pages[level][: position * DIGEST_BYTES] if position else b""
            page = left_siblings + digest
            pages.append(page)
            writes.append((page_key(level, index // ARITY), page))
            if node_count == 1:
                return History(self.count + 1, tuple(pages)), writes
            digest = node_digest(page)
            index //= ARITY
            node_count = _parent_count(node_count)


def _require_page(read_page: ReadPage, level: int, page_number: int) -> bytes:
    page = read_page(page_key(level, page_number))
    if page is None:
        raise InvariantViolation("history_pages", f"page {page_number} of level {level} is missing")
    return page


def path_pages(
    leaf: Digest, height: Height, count: int, path: Sequence[bytes]
) -> tuple[Digest, list[tuple[bytes, bytes]]]:
    """Compute the root of the history tree, and the pages along one leaf's untrusted path.

    Args:
        leaf: The leaf's digest.
        height: The leaf's index.
        count: The number of leaves in the tree.
        path: The concatenated siblings at each level, leaves first.

    Returns:
        The root, which the caller must compare with a trusted value, and the (page key, page)
        entries that :func:`history_path` reads to produce this path again.

    Raises:
        ValueError: The path does not have the shape of that leaf's path in such a tree.
    """
    pages = []
    digest = leaf
    index = int(height)
    node_count = count
    for level, siblings in enumerate(path):
        position = index % ARITY
        # The page starts at node ``index - position``. Only a level's last page can be partly full.
        page_nodes = min(ARITY, node_count - (index - position))
        if node_count == 1 or len(siblings) != (page_nodes - 1) * DIGEST_BYTES:
            raise ValueError(f"level {level} of the Merkle path has the wrong size")
        split = position * DIGEST_BYTES
        page = siblings[:split] + digest + siblings[split:]
        pages.append((page_key(level, index // ARITY), page))
        digest = node_digest(page)
        index //= ARITY
        node_count = _parent_count(node_count)
    if node_count > 1 or height >= count:
        raise ValueError(f"the Merkle path does not fit leaf {height} in a tree of {count} leaves")
    pages.append((page_key(len(path), 0), digest))  # The top node is stored as a page of its own.
    return root_digest(count, digest), pages


def history_path(read_page: ReadPage, count: int, height: Height) -> tuple[bytes, ...]:
    """Return a block's Merkle path in the history tree as it was when it had ``count`` leaves.

    The stored tree may have grown since then. On each level, only the node that was last at that
    time can have changed. This function recomputes that node from the level below, and reads all
    other nodes from storage.

    Args:
        read_page: Reads the stored pages.
        count: The number of leaves of the tree that the path must lead to.
        height: The block's height, which is the index of its leaf.

    Returns:
        The concatenated siblings at each level, leaves first.

    Raises:
        InvariantViolation: The height is not below ``count``, or a page is missing.
    """
    if not 0 <= height < count:
        raise InvariantViolation("history_path", f"height {height} is not below {count}")
    path = []
    index = int(height)
    node_count = count
    edge_digest = b""  # The digest that the level's last node had when there were ``count`` leaves.
    level = 0
    while node_count > 1:
        last_index = node_count - 1
        edge_offset = last_index % ARITY * DIGEST_BYTES
        stored_page = _require_page(read_page, level, last_index // ARITY)
        if level == 0:  # Leaves never change.
            edge_digest = stored_page[edge_offset : edge_offset + DIGEST_BYTES]
        # Rebuild the level's last page as it was then, without the nodes that were added later.
        edge_page = stored_page[:edge_offset] + edge_digest
        is_on_edge_page = index // ARITY == last_index // ARITY
        page = edge_page if is_on_edge_page else _require_page(read_page, level, index // ARITY)
        path.append(_siblings(page, index % ARITY))
        edge_digest = node_digest(edge_page)
        index //= ARITY
        node_count = _parent_count(node_count)
        level += 1
    return tuple(path)
