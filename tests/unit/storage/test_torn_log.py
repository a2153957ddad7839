"""A torn last write is cut off when the database is opened, and all other damage is rejected."""

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Final

import pytest

from storage import leveldb
from storage.leveldb import LevelDBStore
from storage.torn_log import (
    FULL,
    LOG_BLOCK_BYTES,
    RECORD_HEADER,
    cut_torn_tail,
    find_torn_tail,
    record_checksum,
)
from tests.support.chain import write_batch
from tests.support.torn_writes import PAGE_BYTES, append_batch, append_torn_write, tear, zeroed
from tests.unit.storage.builders import file_size_limit, raises_storage_error
from tests.unit.storage.test_leveldb import compact_into_table, flip_bit, read_all, single_file

SMALL: Final = 300
LARGE: Final = 4 * LOG_BLOCK_BYTES


def write_values(path: Path, sizes: Sequence[int]) -> tuple[Path, list[int]]:
    """Create a database with one batch per size. Return its log and the offset of each batch."""
    starts = []
    with closing(LevelDBStore.create(path, sync_writes=False)) as store:
        file = single_file(path, "*.log")
        for number, size in enumerate(sizes):
            starts.append(file.stat().st_size)
            with write_batch(store) as batch:
                batch.put(b"k%d" % number, Random(number).randbytes(size))
    return file, starts


def data_files(path: Path) -> dict[str, bytes]:
    """Return all files except LevelDB's diagnostic logs, which every attempt to open replaces."""
    return {file.name: file.read_bytes() for file in path.iterdir() if file.stem != "LOG"}


def assert_rejected_unchanged(path: Path, damaged: Path) -> None:
    before = data_files(path)
    with raises_storage_error("store_corrupt", match=damaged.name):
        LevelDBStore.open(path)
    assert data_files(path) == before


BLOCK: Final = LOG_BLOCK_BYTES
TEARS: Final[dict[str, tuple[int, Callable[[bytes, int], bytes]]]] = {
    "end of one record": (SMALL, lambda log, _: zeroed(log, len(log) - 100, len(log))),
    "all but the header": (SMALL, lambda log, start: zeroed(log, start + 7, len(log))),
    "type in the header": (SMALL, lambda log, start: zeroed(log, start + 6, len(log))),
    "checksum in the header": (SMALL, lambda log, start: zeroed(log, start, start + 3)),
    "last pages": (LARGE, lambda log, _: zeroed(log, len(log) - 3 * PAGE_BYTES, len(log))),
    "whole later blocks": (LARGE, lambda log, _: zeroed(log, 2 * BLOCK, len(log))),
    "first page": (LARGE, lambda log, start: zeroed(log, start, PAGE_BYTES)),
    "page in the middle": (LARGE, lambda log, _: zeroed(log, 10 * PAGE_BYTES, 11 * PAGE_BYTES)),
    "block in the middle": (LARGE, lambda log, _: zeroed(log, BLOCK, 2 * BLOCK)),
    "page and the file's end": (LARGE, lambda log, _: zeroed(log, 8192, 12288)[: 2 * BLOCK + 3]),
    "stale data": (LARGE, lambda log, _: log[:BLOCK] + Random(9).randbytes(len(log) - BLOCK)),
}


@pytest.mark.parametrize("lost", TEARS)
def test_a_torn_last_batch_is_cut_off_and_kept(
    tmp_path: Path, lost: str, caplog: pytest.LogCaptureFixture
) -> None:
    size, damage = TEARS[lost]
    file, starts = write_values(tmp_path, [SMALL, SMALL, size])
    torn = damage(file.read_bytes(), starts[-1])
    file.write_bytes(torn)
    for _ in range(2):
        assert list(read_all(tmp_path)) == [b"k0", b"k1"]
    assert single_file(tmp_path, "*.torn").read_bytes() == torn[starts[-1] :]
    assert caplog.messages == ["torn_write_removed"]


def test_the_copy_of_a_torn_tail_is_on_disk_before_the_log_is_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, starts = write_values(tmp_path, [SMALL, SMALL])
    size = file.stat().st_size
    file.write_bytes(zeroed(file.read_bytes(), size - 100, size))
    syncs: list[tuple[int, int]] = []
    monkeypatch.setattr(
        os, "fsync", lambda synced: syncs.append((os.fstat(synced).st_ino, file.stat().st_size))
    )
    cut_torn_tail(file)
    expected = [(file.with_suffix(".torn"), size), (tmp_path, size), (file, starts[-1])]
    assert syncs == [(path.stat().st_ino, log_size) for path, log_size in expected]


@pytest.mark.parametrize("size", [2 * PAGE_BYTES, LARGE])
def test_user_data_that_imitates_a_batch_does_not_prevent_the_cut(
    tmp_path: Path, size: int
) -> None:
    imitation = RECORD_HEADER.pack(record_checksum(FULL, b"data"), 4, FULL) + b"data"
    with closing(LevelDBStore.create(tmp_path, sync_writes=False)) as store:
        for key, value in ((b"kept", b"v"), (b"torn", imitation * (size // len(imitation)))):
            with write_batch(store) as batch:
                batch.put(key, value)
    file = single_file(tmp_path, "*.log")
    log = file.read_bytes()
    file.write_bytes(zeroed(log, len(log) - PAGE_BYTES, len(log)))
    assert list(read_all(tmp_path)) == [b"kept"]


@pytest.mark.parametrize("room", range(RECORD_HEADER.size + 2))
def test_a_batch_that_ends_near_the_end_of_a_block_is_not_taken_for_damage(
    tmp_path: Path, room: int
) -> None:
    _, starts = write_values(tmp_path / "probe", [30_000, SMALL])
    filling = 30_000 + BLOCK - room - starts[1]
    file, starts = write_values(tmp_path / "data", [filling, SMALL, LARGE])
    assert starts[1] == BLOCK - room
    assert find_torn_tail(file.read_bytes()) is None
    append_torn_write(file.parent)
    assert list(read_all(file.parent)) == [b"k0", b"k1", b"k2"]


@pytest.mark.slow
def test_a_random_tear_loses_only_the_last_batch(tmp_path: Path) -> None:
    for seed in range(60):
        random = Random(seed)
        sizes = [random.randrange(random.choice([SMALL, LARGE])) for _ in range(4)]
        file, starts = write_values(tmp_path / str(seed), sizes)
        file.write_bytes(tear(file.read_bytes(), starts[-1], random))
        assert list(read_all(file.parent)) == [b"k0", b"k1", b"k2"], seed


@pytest.mark.parametrize("following", [SMALL, LARGE])
@pytest.mark.parametrize("is_also_torn", [False, True])
@pytest.mark.parametrize("offset", [0, 4, 6, 50], ids=["checksum", "length", "type", "data"])
def test_damage_before_a_complete_batch_is_rejected(
    tmp_path: Path, offset: int, following: int, is_also_torn: bool
) -> None:
    file, starts = write_values(tmp_path, [SMALL, SMALL, following])
    if is_also_torn:
        append_torn_write(tmp_path)
    flip_bit(file, starts[1] + offset, 4)
    assert_rejected_unchanged(tmp_path, file)


def test_a_missing_block_before_a_complete_batch_is_rejected(tmp_path: Path) -> None:
    file, _ = write_values(tmp_path, [LARGE, SMALL])
    file.write_bytes(zeroed(file.read_bytes(), BLOCK, 2 * BLOCK))
    assert_rejected_unchanged(tmp_path, file)


@pytest.mark.parametrize(("older", "newer"), [("000008", "000009"), ("999999", "1000000")])
def test_only_the_newest_log_is_cut(tmp_path: Path, older: str, newer: str) -> None:
    file, _ = write_values(tmp_path, [SMALL])
    intact = file.read_bytes()
    append_torn_write(tmp_path)
    older_log = file.rename(file.with_stem(older))
    newer_log = file.with_stem(newer)
    newer_log.write_bytes(older_log.read_bytes())
    assert_rejected_unchanged(tmp_path, older_log)
    older_log.write_bytes(intact)
    assert list(read_all(tmp_path)) == [b"k0"]


def test_a_torn_manifest_is_rejected(tmp_path: Path) -> None:
    """Its last record may be the only reference to a table whose log has been deleted."""
    write_values(tmp_path, [SMALL])
    compact_into_table(tmp_path)
    append_torn_write(tmp_path)
    manifest = single_file(tmp_path, "MANIFEST-*")
    manifest.write_bytes(append_batch(manifest.read_bytes(), b"x" * 100)[:-50] + bytes(50))
    assert_rejected_unchanged(tmp_path, manifest)


@pytest.mark.parametrize("current", ["../1.log", "link/1.log"])
def test_a_path_in_current_changes_nothing_outside_the_database(
    tmp_path: Path, current: str
) -> None:
    data = tmp_path / "data"
    write_values(data, [SMALL])
    (data / "link").symlink_to(tmp_path)
    (data / "CURRENT").write_text(current + "\n")
    victim = tmp_path / "1.log"
    content = b"another program's log\n" * 5000
    victim.write_bytes(content)
    with raises_storage_error("store_corrupt"):
        LevelDBStore.open(data)
    assert set(tmp_path.iterdir()) == {data, victim}
    assert victim.read_bytes() == content


def test_nothing_is_cut_if_another_process_takes_the_lock_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other process opens the database between LevelDB's report and the cut."""
    write_values(tmp_path, [SMALL])
    append_torn_write(tmp_path)
    code = (
        "import sys; from pathlib import Path; from storage.leveldb import LevelDBStore\n"
        "input(); store = LevelDBStore.open(Path(sys.argv[1])); print(flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", code, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:

        def cut_too_late(_: Path) -> None:
            assert other.stdin is not None
            assert other.stdout is not None
            other.stdin.write(b"\n")
            other.stdin.flush()
            assert other.stdout.readline()
            append_torn_write(tmp_path)  # A write in progress can look like this.
            before = data_files(tmp_path)
            try:
                cut_torn_tail(max(tmp_path.glob("*.log")))
            finally:
                assert data_files(tmp_path) == before

        monkeypatch.setattr(leveldb, "cut_torn_tail", cut_too_late)
        with raises_storage_error("store_locked"):
            LevelDBStore.open(tmp_path)


def test_nothing_is_cut_until_the_disk_has_room_to_keep_it(tmp_path: Path) -> None:
    file, _ = write_values(tmp_path, [SMALL])
    append_torn_write(tmp_path)
    torn = file.read_bytes()
    with file_size_limit(10_000), raises_storage_error("disk_full"):
        LevelDBStore.open(tmp_path)
    assert file.read_bytes() == torn
    assert list(read_all(tmp_path)) == [b"k0"]
