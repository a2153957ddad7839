"""Roots, paths and updates of the dense Merkle tree and the history tree."""

import random
import tracemalloc
from collections.abc import Sequence
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.crypto import sha256
from ledger.errors import InvariantViolation
from ledger.merkle import (
    NODE_TAG,
    ROOT_TAG,
    DenseTree,
    History,
    dense_root,
    history_path,
    page_digests,
    path_through_page,
)
from ledger.values import Digest, Height
from mbi.check_proof import ProofRejected, merkle_root_from_path

SIZES = [1, 2, 15, 16, 17, 31, 32, 33, 255, 256, 257, 272, 4096, 4097]


def dense_path(leaves: Sequence[bytes], index: int) -> tuple[bytes, ...]:
    """Return the Merkle path of one leaf in a list of leaf digests; see ``DenseTree.path``."""
    return DenseTree(bytearray().join(leaves)).path(index)


def root_from_path(leaf: bytes, index: int, count: int, path: Sequence[bytes]) -> bytes:
    """Compute the root from a path with the standalone proof checker."""
    return merkle_root_from_path(leaf, index, count, list(path), "path")


def leaves_of(count: int) -> list[Digest]:
    return [sha256(b"leaf %d" % number) for number in range(count)]


def plain_root(leaves: list[Digest]) -> bytes:
    """Compute the root directly from the definition in protocol section 6.1."""
    level: list[bytes] = list(leaves)
    while len(level) > 1:
        level = [
            sha256(NODE_TAG + b"".join(level[start : start + 16]))
            for start in range(0, len(level), 16)
        ]
    top = level[0] if level else bytes(32)
    return sha256(ROOT_TAG + len(leaves).to_bytes(8, "big") + top)


def run_update(tree: DenseTree, changes: dict[int, Digest], count: int) -> Digest:
    # New leaves must be in ascending order. Changed leaves may be in any order.
    ordered = sorted(changes.items(), key=lambda change: max(change[0], tree.count))
    before = tree.root
    list(tree.update_steps(ordered, count))
    assert tree.root == before
    tree.apply_update()
    return tree.root


@pytest.mark.parametrize("count", SIZES)
def test_a_path_is_valid_only_for_its_own_index_and_leaf_count(count: int) -> None:
    leaves = leaves_of(count)
    root = dense_root(leaves)
    assert root == plain_root(leaves)
    for index in {0, count // 2, count - 1}:
        path = dense_path(leaves, index)
        page = leaves[index - index % 16 :][:16]
        assert path_through_page(page, page_digests(leaves), index) == path
        assert root_from_path(leaves[index], index, count, path) == root
        for wrong in ((index + 1, count), (index, count + 1), (index, count * 16)):
            with suppress(ProofRejected):
                assert root_from_path(leaves[index], *wrong, path) != root


def test_malformed_paths_are_rejected() -> None:
    leaves = leaves_of(20)
    path = dense_path(leaves, 3)
    longer = path[0] + bytes(32), path[1]
    for wrong in (path[:-1], (*path, b""), (path[0][:-1], path[1]), longer, ()):
        with pytest.raises(ProofRejected):
            root_from_path(leaves[3], 3, 20, wrong)
    for index, count in ((-1, 20), (20, 20), (0, 0)):
        with pytest.raises(ProofRejected):
            root_from_path(leaves[3], index, count, path)


def test_an_inner_node_cannot_be_proven_as_a_leaf() -> None:
    leaves = leaves_of(17)
    shorter = dense_path(leaves, 16)[1:]
    with pytest.raises(ProofRejected):
        root_from_path(sha256(NODE_TAG + leaves[16]), 1, 17, shorter)
    assert root_from_path(sha256(NODE_TAG + leaves[16]), 1, 2, shorter) != dense_root(leaves)


@given(data=st.data())
def test_incremental_updates_give_the_same_tree_as_a_rebuild(data: st.DataObject) -> None:
    tree = DenseTree(bytearray())
    leaves: list[Digest] = []
    for _ in range(data.draw(st.integers(1, 5))):
        grown = len(leaves) + data.draw(st.sampled_from([0, 1, 2, 15, 16, 17, 300]))
        changes = {index: sha256(b"new %d" % index) for index in range(len(leaves), grown)}
        if leaves:
            some = data.draw(st.sets(st.integers(0, len(leaves) - 1), max_size=5))
            changes |= {index: sha256(leaves[index]) for index in some}
        leaves += [Digest(bytes(32))] * (grown - len(leaves))
        for index, digest in changes.items():
            leaves[index] = digest
        if changes:
            assert run_update(tree, changes, grown) == plain_root(leaves)
    if leaves:
        index = data.draw(st.integers(0, len(leaves) - 1))
        assert tree.path(index) == dense_path(leaves, index)


def build_history(count: int) -> tuple[History, dict[bytes, bytes], list[Digest]]:
    history = History()
    pages: dict[bytes, bytes] = {}
    roots = []
    for leaf in leaves_of(count):
        history, writes = history.append(leaf)
        pages.update(writes)
        roots.append(history.root)
    return history, pages, roots


@pytest.mark.parametrize("count", [1, 2, 15, 16, 17, 255, 256, 257, 300])
def test_the_history_is_restored_from_its_stored_pages(count: int) -> None:
    history, pages, _ = build_history(count)
    loaded = History.load(count, pages.get)
    assert loaded.root == history.root
    leaf = sha256(b"next")
    assert loaded.append(leaf)[0].root == history.append(leaf)[0].root


def test_a_missing_or_truncated_page_fails_on_load() -> None:
    _, pages, _ = build_history(40)
    for key in sorted(pages):
        if key[-1] in (0, 1) and key[0] == 0:
            continue  # Full pages left of the edge are read only for proofs.
        for damaged in (None, pages[key][:-32]):
            broken = {**pages, key: damaged}
            with pytest.raises(InvariantViolation, match="history_pages"):
                History.load(40, broken.get)


def test_an_old_block_can_be_proven_against_any_later_root() -> None:
    """This includes roots older than the stored pages, whose right edge must be recomputed."""
    _, pages, roots = build_history(600)
    leaves = leaves_of(600)
    choice = random.Random(1)
    counts = [1, 2, 16, 17, 256, 257, 272, 273, 599, 600]
    assert (History().root, dense_root([])) == (plain_root([]), plain_root([]))
    for count in counts + [choice.randrange(1, 600) for _ in range(40)]:
        assert roots[count - 1] == plain_root(leaves[:count])
        for index in {0, count - 1, choice.randrange(count)}:
            path = history_path(pages.get, count, Height(index))
            assert root_from_path(leaves[index], index, count, path) == roots[count - 1]
    with pytest.raises(InvariantViolation):
        history_path(pages.get, 5, Height(5))


def test_building_a_tree_needs_little_memory_besides_the_leaves() -> None:
    """The level above the leaves has a sixteenth of their size, and briefly exists twice."""
    leaves = bytearray(32 * 2**16)
    tracemalloc.start()
    try:
        DenseTree(leaves)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 3 * len(leaves) / 16
