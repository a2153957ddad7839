"""The saved state tree is used once, and only if it is the right one."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path

import pytest

from ledger.merkle import DenseTree
from storage.saved_tree import LEAVES_FILE, save_tree, take_tree
from tests.unit.storage.builders import file_size_limit

LEAVES = b"".join(sha256(bytes([number])).digest() for number in range(40))
TREE = DenseTree(bytearray(LEAVES))


def test_a_saved_tree_is_returned_once(tmp_path: Path) -> None:
    save_tree(tmp_path, TREE)
    tree = take_tree(tmp_path, TREE.root)
    assert tree is not None
    assert tree.path(17) == TREE.path(17)
    assert take_tree(tmp_path, TREE.root) is None


@pytest.mark.parametrize("content", [b"", LEAVES[:-1], LEAVES[:-32], LEAVES[::-1]], ids=len)
def test_a_damaged_file_is_ignored_and_deleted(tmp_path: Path, content: bytes) -> None:
    (tmp_path / LEAVES_FILE).write_bytes(content)
    assert take_tree(tmp_path, TREE.root) is None
    assert not list(tmp_path.iterdir())


def test_a_partial_file_is_deleted_if_the_disk_is_full(tmp_path: Path) -> None:
    with file_size_limit(100):
        save_tree(tmp_path, TREE)
    assert not list(tmp_path.iterdir())
