"""A power cut at any step of ``init``, ``rejoin``, ``restore`` or the undo leaves a usable home.

The home is copied after every system call that changed it. ``test_signer_recovery.py`` checks the
syncs that make the steps reach the disk in this order.
"""

import shutil
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import FrameType
from typing import Any, Final

import pytest

from consensus.ports import Persist
from ledger.genesis import chain_id, genesis_json
from node.errors import HomeError
from node.home.directory import DATA, MARKER, Database, init_home, read_genesis
from storage.errors import OpenError
from storage.leaf_file import LeafFile
from storage.signer import open_database
from tests.support.chain import Chain, write_batch
from tests.support.genesis import first_checkpoint, make_genesis
from tests.unit.mbi.commands import mbi
from tests.unit.node.history.snapshots.conftest import export
from tests.unit.storage.builders import make_round, no_block

OLD: Final = "data.old"
COMMANDS: Final = (f"rejoin --checkpoint {first_checkpoint(make_genesis())}", "restore snapshot")


@pytest.fixture
def home(user: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty home, next to the files ``genesis.json`` and ``snapshot``."""
    monkeypatch.chdir(tmp_path)
    chain = Chain()
    chain.blocks(4)
    Path("genesis.json").write_bytes(genesis_json(chain.genesis))
    Path("snapshot").write_bytes(b"".join(export(chain.records)))
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


def images_during(home: Path, action: Callable[[], object]) -> list[Path]:
    """Run an action, and return a copy of every state that the home went through."""
    images: list[Path] = []
    seen: list[object] = []

    def copy_if_changed(frame: FrameType, event: str, function: Any) -> None:
        is_system_call = event == "c_return" and function.__module__ in ("posix", "_io", "io")
        is_database_call = event == "return" and frame.f_code.co_filename.endswith("leveldb.py")
        if not is_system_call and not is_database_call:
            return
        state = {path: path.is_file() and path.read_bytes() for path in home.rglob("*")}
        if state not in seen:
            seen.append(state)
            images.append(shutil.copytree(home, home.parent / f"image-{len(images)}"))

    sys.setprofile(copy_if_changed)
    try:
        action()
    finally:
        sys.setprofile(None)
    assert len(images) > 3
    return images


def may_vote(home: Path) -> bool:
    """Open the database as a starting node does, and return whether it is out of quarantine."""
    own_chain = chain_id(read_genesis(home))
    store, session = open_database(home / DATA, home / MARKER, own_chain)
    with closing(store):
        Database(store, own_chain, leaves=LeafFile(store.path))
    return session.quarantine_reason is None


def sign(home: Path) -> None:
    """Start, store the sign floor that ends a quarantine, and make a signing write."""
    own_chain = chain_id(read_genesis(home))
    store, session = open_database(home / DATA, home / MARKER, own_chain)
    with closing(store):
        votes = Database(store, own_chain).votes
        with write_batch(store) as batch:
            votes.persist(batch, Persist(sign_floor=make_round(50)), no_block)
        with write_batch(store) as batch:
            write_marker = session.count_signing_write(batch)
        write_marker()


def vote_and_move_away(home: Path) -> None:
    shutil.copy("genesis.json", home)
    init_home(home, rejoin=False)
    sign(home)
    (home / DATA).rename(home / OLD)


def undo(home: Path) -> None:
    """Do those steps of the undo that are not done yet."""
    if (home / OLD).exists():
        if (home / DATA).exists():
            (home / DATA).rename(home / "data.new")
        (home / OLD).rename(home / DATA)


def copy_of(image: Path) -> Path:
    return shutil.copytree(image, image.with_name(f"{image.name}-copy"))


def start_or_repeat(image: Path, command: str) -> bool:
    """Start the node, or else repeat the command and start it. Return whether it may vote."""
    try:
        return may_vote(image)
    except OpenError, HomeError:
        mbi(f"node {command} --home {image} --genesis genesis.json")
        return may_vote(image)


@pytest.mark.parametrize("command", ["init", *COMMANDS])
def test_a_cut_in_an_empty_home(home: Path, command: str) -> None:
    line = f"node {command} --home {home} --genesis genesis.json"
    for image in images_during(home, lambda: mbi(line)):
        assert start_or_repeat(image, command) is (command == "init")


@pytest.mark.parametrize("command", COMMANDS)
def test_after_a_cut_the_replacement_can_be_finished_or_undone(home: Path, command: str) -> None:
    vote_and_move_away(home)
    for image in images_during(
        home, lambda: (mbi(f"node {command} --home {home}"), may_vote(home))
    ):
        undone = copy_of(image)
        undo(undone)
        assert may_vote(undone)
        assert not start_or_repeat(image, command)


@pytest.mark.parametrize("command", COMMANDS)
def test_after_a_cut_the_undo_can_be_finished(home: Path, command: str) -> None:
    vote_and_move_away(home)
    mbi(f"node {command} --home {home}")
    assert not may_vote(home)

    def undo_and_start() -> None:
        undo(home)
        may_vote(home)

    for image in images_during(home, undo_and_start):
        undo(image)
        assert may_vote(image)


@pytest.mark.parametrize("command", COMMANDS)
def test_no_cut_at_the_end_of_the_quarantine_lets_both_databases_vote(
    home: Path, command: str
) -> None:
    vote_and_move_away(home)
    mbi(f"node {command} --home {home}")
    outcomes = []
    for image in images_during(home, lambda: sign(home)):
        undone = copy_of(image)
        undo(undone)
        outcomes.append((may_vote(undone), may_vote(image)))
        # Either database may be the one that goes on, but it then excludes the other.
        if may_vote(undone):
            (undone / DATA).rename(undone / OLD)
            (undone / "data.new").rename(undone / DATA)
            assert not may_vote(undone)
        sign(image)
        undo(image)
        assert not may_vote(image)
    assert list(dict.fromkeys(outcomes)) == [(True, False), (True, True), (False, True)]
