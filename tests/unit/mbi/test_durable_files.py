"""A file that a command reports as written survives a power cut."""

import errno
import os
import stat
from pathlib import Path

import pytest

from node.home.files import create_file
from tests.unit.mbi.commands import mbi

pytestmark = pytest.mark.usefixtures("user")


def fail_directory_syncs(monkeypatch: pytest.MonkeyPatch, code: int, once_exists: Path) -> None:
    def fsync(descriptor: int) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode) and once_exists.exists():
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fsync", fsync)


def test_every_new_name_on_the_path_of_a_key_is_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[str] = []

    def fsync(descriptor: int) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            synced.extend(os.listdir(descriptor))

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setenv("MBI_KEYS", "new/folder")
    mbi("keys new bob --unencrypted")
    assert {"new", "folder", "bob.pem"} <= set(synced)


def test_a_file_system_may_refuse_to_sync_a_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    fail_directory_syncs(monkeypatch, errno.EINVAL, once_exists=Path("file"))
    create_file(Path("file"), b"content")
    assert Path("file").read_bytes() == b"content"


def test_a_failed_sync_is_reported_and_deletes_no_published_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fail_directory_syncs(monkeypatch, errno.EIO, once_exists=Path("bank.toml"))
    failed = mbi(
        "member new bank --name Bank --kind commercial --home node --address bank.example:26100 "
        "--unencrypted",
        None,
    )
    assert failed.code != 0
    assert os.strerror(errno.EIO) in failed.err
    assert Path("node/keys/validator.pem").exists()
