"""What LevelDB does with a damaged, missing, locked or full disk, seen through our adapter."""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from storage.errors import StoreCorrupt
from storage.leveldb import LevelDBStore, plyvel
from storage.schema import STATE
from tests.unit.storage.builders import refused
from tests.world.chain import written

BATCHES = 12


def fill(path: Path) -> list[dict[bytes, bytes]]:
    """Write some batches; return the content after each, the empty store first."""
    after: list[dict[bytes, bytes]] = [{}]
    with closing(LevelDBStore.create(path)) as store:
        for number in range(BATCHES):
            changes = {b"k%04d" % number: bytes([number]) * 300, b"last": b"%d" % number}
            with written(store) as batch:
                for key, value in changes.items():
                    batch.put(key, value)
            after.append(after[-1] | changes)
    return after


def only(path: Path, pattern: str) -> Path:
    files = [file for file in path.glob(pattern) if file.stat().st_size]
    assert len(files) == 1, files
    return files[0]


def into_tables(path: Path) -> None:
    """Move everything from the log into one table file."""
    with plyvel.DB(os.fspath(path)) as database:
        database.compact_range()
    with plyvel.DB(os.fspath(path)) as database:
        database.compact_range()


def flip(file: Path, position: int, bit: int) -> None:
    data = bytearray(file.read_bytes())
    data[position] ^= 1 << bit
    file.write_bytes(data)


@contextmanager
def unprivileged() -> Iterator[None]:
    """Drop the right to ignore permissions, for tests that run as root."""
    if os.geteuid() != 0:
        yield
        return
    os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(0)


# --- opening ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("lost", "code", "reason"),
    [
        (None, "store_missing", "the directory is missing"),
        ("CURRENT", "store_missing", "CURRENT is missing"),
        ("MANIFEST-*", "store_corrupt", "CURRENT"),
        ("*.ldb", "store_corrupt", r"\d+\.ldb"),
    ],
)
def test_a_database_that_is_not_whole_is_refused_and_never_replaced(
    tmp_path: Path, lost: str | None, code: str, reason: str
) -> None:
    """The library would start an empty one here; the message says what is lost and what to do."""
    path = tmp_path / "data"
    if lost is not None:
        fill(path)
        into_tables(path)
        only(path, lost).unlink()
    before = sorted(tmp_path.rglob("*.ldb"))
    with refused(code, match=f"{reason}.*mbi node rejoin"):
        LevelDBStore.open(path)
    assert path.exists() is (lost is not None)
    assert sorted(tmp_path.rglob("*.ldb")) == before


def test_creating_over_anything_is_refused(tmp_path: Path) -> None:
    """A database, another directory, a file: creation never touches what is there."""
    path = tmp_path / "data"
    after = fill(path)
    for taken in (path, tmp_path, path / "CURRENT"):
        with refused("store_exists"):
            LevelDBStore.create(taken)
    assert read(path) == after[-1]


def test_a_second_process_on_the_directory_is_told_so(tmp_path: Path) -> None:
    """Two nodes on one directory must never run."""
    path = tmp_path / "data"
    fill(path)
    store = LevelDBStore.open(path)
    code = (
        "import sys; from pathlib import Path; from storage.leveldb import LevelDBStore\n"
        "from storage.errors import OpenError\n"
        "try: LevelDBStore.open(Path(sys.argv[1]))\n"
        "except OpenError as error: sys.exit(str(error))\n"
    )
    second = subprocess.run(
        [sys.executable, "-c", code, os.fspath(path)], capture_output=True, text=True, check=False
    )
    assert (second.returncode, "in use by another process" in second.stderr) == (1, True)
    with refused("store_locked"):
        LevelDBStore.open(path)
    store.close()
    LevelDBStore.open(path).close()


def test_a_directory_of_another_user_is_refused_with_the_reason(tmp_path: Path) -> None:
    """Wrong owner or mode; nothing is changed and the message says what to look at."""
    path = tmp_path / "data"
    fill(path)
    for entry in (*path.iterdir(), path):
        entry.chmod(0o500 if entry.is_dir() else 0o400)
    with unprivileged(), refused("store_forbidden", match="mounted read-only"):
        LevelDBStore.open(path)
    with unprivileged(), refused("store_forbidden"):
        LevelDBStore.create(path / "new")


# --- damage ----------------------------------------------------------------------------------

FLIPS = 150


def read(path: Path, *, reverse: bool = False) -> dict[bytes, bytes]:
    """Open a database and read everything, by range and by key."""
    with closing(LevelDBStore.open(path)) as store:
        found = dict(store.iterate(b"\x01", b"\xfe", reverse=reverse))
        assert {key: store.get(key) for key in found} == found
    return found


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["*.ldb", "MANIFEST-*", "CURRENT", "*.log"])
def test_a_flipped_bit_anywhere_is_never_served(tmp_path: Path, pattern: str) -> None:
    """The library alone returns wrong values and ends ranges early here.

    The message names the file and the command to recover. Only a record of the log that is made to
    look unfinished is a cut, as a crash leaves it.
    """
    original, copy = tmp_path / "original", tmp_path / "copy"
    after = fill(original)
    if pattern != "*.log":
        into_tables(original)
        after = after[-1:]
    name, size = only(original, pattern).name, only(original, pattern).stat().st_size
    refusals = []
    for number in range(FLIPS):
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(original, copy)
        flip(only(copy, pattern), number * size // FLIPS, number % 8)
        try:
            assert read(copy, reverse=bool(number % 2)) in after, number
        except StoreCorrupt as error:
            refusals.append(str(error))
    assert all(name in refusal and "mbi node rejoin" in refusal for refusal in refusals)
    # Bits that mean nothing (the filter, padding of the footer) may be flipped freely.
    assert len(refusals) > FLIPS * 0.9


def test_a_table_that_cannot_be_read_at_all_does_not_look_empty(tmp_path: Path) -> None:
    """With the index of the only table damaged, the library iterates over nothing, silently."""
    path = tmp_path / "data"
    fill(path)
    into_tables(path)
    table = only(path, "*.ldb")
    flip(table, table.stat().st_size - 100, 0)
    with plyvel.DB(os.fspath(path), paranoid_checks=True) as database:
        assert list(database.iterator(verify_checksums=True)) == []
        # Damage after the start, which opening would have found.
        store = LevelDBStore(path, database)
        for reverse in (False, True):
            with pytest.raises(StoreCorrupt, match=table.name):
                list(store.iterate(b"k", b"l", reverse=reverse))
    with pytest.raises(StoreCorrupt, match=table.name):
        LevelDBStore.open(path)


def test_a_damaged_record_of_the_state_is_neither_absent_nor_the_one_before(tmp_path: Path) -> None:
    """A seek steps over what it cannot read, to the older value in another table."""
    path, key = tmp_path / "data", STATE.prefix + b"alice"
    LevelDBStore.create(path).close()
    for value in (b"before", b"latest"):
        with closing(LevelDBStore.open(path)) as store:
            with written(store) as batch:
                batch.put(key, value)
            assert (store.get(key), store.get(key[:-1])) == (value, None)
    LevelDBStore.open(path).close()  # opening makes a table of the log
    table = max(path.glob("*.ldb"))
    flip(table, table.read_bytes().index(b"latest"), 0)
    with closing(LevelDBStore.open(path)) as store, refused("store_corrupt", match=table.name):
        store.get(key)


# --- writing ---------------------------------------------------------------------------------


@contextmanager
def file_size_limit(limit_bytes: int) -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


@pytest.mark.parametrize("room_bytes", [1, 100, 5_000, 40_000, 70_000])
def test_a_full_disk_fails_the_write_and_every_later_one(tmp_path: Path, room_bytes: int) -> None:
    """The store never retries; with space back, a restart has every acknowledged batch."""
    path, keys = tmp_path / "data", list[bytes]()
    with closing(LevelDBStore.create(path)) as store:
        with file_size_limit(only(path, "*.log").stat().st_size + room_bytes), refused("disk_full"):
            for number in range(1000):
                keys.append(b"k%04d" % number)
                with written(store) as batch:
                    batch.put(keys[-1], bytes(1000))
        with refused("write_failed", match="earlier write failed"), written(store) as batch:
            batch.put(b"later", b"1")
    assert list(read(path)) in (keys[:-1], keys), "only the failed batch itself may be missing"


# --- records of the state in several tables ---------------------------------------------------


def in_two_tables(path: Path) -> None:
    """Leave an old table, and a newer one that changes the first and last of its three keys."""
    LevelDBStore.create(path).close()
    for changes in ({b"sa": b"old", b"sb": b"old", b"sc": b"old"}, {b"sa": b"NEW", b"sc": b"NEW"}):
        with plyvel.DB(os.fspath(path), compression=None) as database:
            for key, value in changes.items():
                database.put(key, value * 2000)
    LevelDBStore.open(path).close()


def test_reading_the_state_starts_no_compaction(tmp_path: Path) -> None:
    in_two_tables(tmp_path)
    before = sorted(tmp_path.glob("*.ldb"))
    with closing(LevelDBStore.open(tmp_path)) as store:
        for _ in range(1000):
            assert (store.get(b"sb"), store.get(b"sbb")) == (b"old" * 2000, None)
    assert sorted(tmp_path.glob("*.ldb")) == before


def test_a_damaged_record_does_not_uncover_the_one_it_replaced(tmp_path: Path) -> None:
    in_two_tables(tmp_path)
    newest = max(tmp_path.glob("*.ldb"))
    flip(newest, newest.read_bytes().index(b"NEW"), 0)
    with closing(LevelDBStore.open(tmp_path)) as store, pytest.raises(StoreCorrupt):
        store.get(b"sa")
