"""Saves the state's Merkle tree after a snapshot restore, so that the node's first start is faster.

The database holds the state's records but not their Merkle tree. A node normally rebuilds the tree
at start-up by hashing every record, which is most of its start time. A restore from a snapshot has
just computed the same hashes to verify the records, so it saves the tree's leaves in a file inside
the database's directory.

The file is only a shortcut, and it is used once. If it is missing, damaged or out of date, the node
rebuilds the tree from the records.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.merkle import DenseTree
from ledger.values import DIGEST_BYTES, Digest

LEAVES_FILE: Final = "state-leaves"
"""The file with the concatenated leaf digests. LevelDB ignores a file with this name."""


def save_tree(directory: Path, tree: DenseTree) -> None:
    """Save a tree's leaves in a database's directory. A failure only slows down the next start."""
    path = directory / LEAVES_FILE
    try:
        path.write_bytes(tree.leaves)
    except OSError:
        # On a full disk, the partial file would take space that the restore still needs.
        with suppress(OSError):
            path.unlink()


def take_tree(directory: Path, state_root: Digest) -> DenseTree | None:
    """Load the saved tree and delete its file.

    Returns:
        The tree, or None if the file cannot be read or deleted, or the root is not ``state_root``.
    """
    path = directory / LEAVES_FILE
    try:
        with path.open("rb") as file:
            leaf_count = path.stat().st_size // DIGEST_BYTES  # An incomplete last leaf is ignored.
            # The tree keeps this array, so reading into it avoids a second copy in memory.
            leaves = bytearray(leaf_count * DIGEST_BYTES)
            file.readinto(leaves)
        path.unlink()
    except OSError:
        return None
    tree = DenseTree(leaves)
    return tree if tree.root == state_root else None
