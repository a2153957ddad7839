"""An audit or an export never writes outside the database's directory."""

import os
import shutil
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from ledger.genesis import genesis_json
from node.home.directory import init_home
from storage.leveldb import LevelDBStore
from tests.support.genesis import make_economy
from tests.support.torn_writes import append_torn_write
from tests.unit.mbi.commands import mbi, mbi_error

DATA: Final = Path("old/data")


@pytest.fixture(params=["audit verify old", "genesis export old member.toml --yes"])
def command(user: None, cheap_encryption: None, request: pytest.FixtureRequest) -> str:
    """Create a home whose last write is torn, and return a command that opens its database."""
    Path("old").mkdir()
    Path("old/genesis.json").write_bytes(genesis_json(make_economy()))
    init_home(Path("old"), rejoin=False)
    append_torn_write(DATA)
    mbi("member new bank --kind commercial --home h --address h:1 --unencrypted --out member.toml")
    return str(request.param)


def test_a_link_is_refused_before_anything_is_written(command: str) -> None:
    victim = Path("victim").absolute()
    victim.write_text("a key")
    link = max(DATA.glob("*.log")).with_suffix(".torn")
    link.symlink_to(victim)
    before = {file: file.read_bytes() for file in DATA.iterdir()}
    assert f"{link} is a symbolic link" in mbi_error(command)
    assert {file: file.read_bytes() for file in DATA.iterdir()} == before


def test_a_link_to_a_missing_file_is_refused_but_a_node_can_use_it(command: str) -> None:
    (DATA / "LOCK").unlink()
    (DATA / "LOCK").symlink_to("../../elsewhere")
    assert "LOCK is a symbolic link" in mbi_error(command)
    assert not Path("elsewhere").exists()
    with closing(LevelDBStore.open(DATA)):
        assert Path("elsewhere").exists()


def test_a_hard_link_is_refused_and_a_copy_is_safe(command: str) -> None:
    """Unpacking a tar archive can create a hard link to a file that was there before."""
    victim = Path("victim")
    victim.write_text("a key")
    max(DATA.glob("*.log")).with_suffix(".torn").hardlink_to(victim)
    assert "is a hard link" in mbi_error(command)
    shutil.copytree(DATA.rename("linked"), DATA)
    mbi(command)
    assert victim.read_text() == "a key"


def test_a_special_file_is_refused(command: str) -> None:
    os.mkfifo(DATA / "pipe")
    assert "special file" in mbi_error(command)


def test_the_directory_itself_may_be_a_link_to_a_volume(command: str) -> None:
    DATA.rename("volume")
    DATA.symlink_to("../volume")
    (DATA / "lost+found").mkdir()
    mbi(command)
    assert list(DATA.glob("*.torn"))
