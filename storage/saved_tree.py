"""Hands the state tree from a restore to the first start of the node.

The database holds the state's records but not their Merkle tree. A node normally rebuilds the tree
at start-up by hashing every record, which is most of its start time. A restore from a snapshot has
just done the same work to verify the records, so it leaves the tree's leaves in a file inside the
database's directory.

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
"""The file with the concatenated leaf digests. LevelDB ignores files that it has not named."""


def save_tree(directory: Path, tree: DenseTree) -> None:
    """Save a tree's leaves in a database's directory. A failure only slows down the next start."""
    with suppress(OSError):
        (directory / LEAVES_FILE).write_bytes(tree.leaves)


def take_tree(directory: Path, state_root: Digest) -> DenseTree | None:
    """Delete the saved tree, and return it if its root is ``state_root``. Otherwise return None."""
    path = directory / LEAVES_FILE
    try:
        with path.open("rb") as file:
            # Reading into the tree's own array avoids holding a second copy in memory.
            leaves = bytearray(path.stat().st_size // DIGEST_BYTES * DIGEST_BYTES)
            file.readinto(leaves)
        path.unlink()
    except OSError:
        return None
    tree = DenseTree(leaves)
    return tree if tree.root == state_root else None
