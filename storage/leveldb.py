"""LevelDB behind the port of ``storage.kv``: the one module that imports plyvel.

The defaults of the library hide damage: records of the log are dropped, wrong values are read, a
lost directory becomes an empty one. So everything is checked here (paranoid open, checksums on
every read), a database is created by :meth:`LevelDBStore.create` only, and a range is never read
as empty because its file is broken (see :meth:`LevelDBStore.iterate`). Every error becomes one of
``storage.errors`` that names the file and what to do.
"""

from __future__ import annotations

import os
import re
import secrets
import sys
from contextlib import suppress
from tempfile import TemporaryDirectory
from threading import Thread
from typing import TYPE_CHECKING, Final, cast

from storage.errors import OpenError, StorageError, StoreCorrupt, WriteError, recovery_command
from storage.kv import HIGHEST_KEY, LOWEST_KEY, Batch, KeyValueStore
from storage.schema import STATE

# The official binding has no wheels for Python 3.13 and later, so a fork is used (ADR 0033).
try:
    import plyvel as plyvel
except ModuleNotFoundError:
    import plyvel_next as plyvel  # type: ignore[no-redef]

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

WRITE_BUFFER_BYTES: Final = range(5 * 1024 * 1024, 10 * 1024 * 1024)
"""Each start draws one. All validators write the same bytes: with one size all would compact at
the same moment, and every quorum be slow meanwhile. With the default of 4 MiB compactions took
twice the processor time; with 16 MiB, beyond the processor's cache, writes cost a quarter more."""

CACHE_BYTES: Final = 32 * 1024 * 1024
"""Uncompressed blocks. The state is cached by the ledger; what is left are reads for the API."""

BLOOM_BITS: Final = 10
"""Per key: 1 % false positives. Asking for an unknown transaction costs 1 us instead of 3."""

BLOCK_BYTES: Final = 1024
"""Unit of reading and of checksums. A record of the state has some 150 bytes: finding it among a
million costs a fifth less than in blocks of 4 KiB, the default, which are mostly read in vain."""

TABLE_BYTES: Final = 8 * 1024 * 1024
"""Fewer, larger files than the default of 2 MB, because of the next limit."""

OPEN_FILES_MAX: Final = 256
"""Descriptors the database may hold; the process's limit is shared with its sockets."""

COMPACTION_NICENESS: Final = 6
"""A quarter of another thread's weight where cores are scarce: about what compaction needs in the
long run. With equal weight its bursts halve the rate for seconds."""

_IN_USE: Final = re.compile("lock .*(already held|temporarily unavailable)")
_FORBIDDEN: Final = re.compile(
    "permission denied|read-only file system|operation not permitted", re.I
)
_FILE_NAME: Final = re.compile(r"(CURRENT|MANIFEST-\d+|\d+\.(?:ldb|sst|log))")
_DROPPED: Final = re.compile(r"(\d+\.log): dropping \d+ bytes")
_TABLE: Final = re.compile(rb"^ (\d+):\d+\['(.*)' @ \d+ : \d \.\. '(.*)' @ \d+ : \d\]$", re.M)
"""A line of the property ``leveldb.sstables``: number, smallest and largest key."""


class LevelDBStore(KeyValueStore):
    """An open LevelDB directory, made by :meth:`create` or :meth:`open`; one process at a time."""

    def __init__(self, path: Path, database: plyvel.DB) -> None:
        self.path = path
        self._database = database
        self._has_failed = False

    @classmethod
    def create(cls, path: Path) -> LevelDBStore:
        """Make a new database in a directory that is absent or empty, and open it.

        Raises:
            OpenError: there is something in the directory, or it cannot be made there.
            WriteError: the disk refused the first write.
        """
        try:
            path.mkdir(parents=True, exist_ok=True)
            is_free = not any(path.iterdir())
        except (FileExistsError, NotADirectoryError):
            is_free = False
        except OSError as error:
            raise _open_error(path, error) from error
        if not is_free:
            detail = f"{path} already exists and is not empty; nothing was changed"
            raise OpenError("store_exists", detail)
        store = cls(path, _open(path, is_new=True))
        batch = store.batch()
        batch.put(LOWEST_KEY, b"")
        batch.put(HIGHEST_KEY, b"")
        store.write(batch)
        return store

    @classmethod
    def open(cls, path: Path) -> LevelDBStore:
        """Open an existing database; never creates anything.

        Raises:
            OpenError: it is missing, in use by another process, or closed to this user.
            StoreCorrupt: a log, table or manifest is damaged.
        """
        try:
            if not (path / "CURRENT").exists():
                raise missing(path, "its file CURRENT" if path.is_dir() else "the directory")
        except OSError as error:
            raise _open_error(path, error) from error
        store = cls(path, _open(path, is_new=False))
        try:
            for key in (LOWEST_KEY, HIGHEST_KEY):
                if store.get(key) is None:
                    raise StoreCorrupt(path, store._table_of(key), f"key {key.hex()} is missing")
        except BaseException:
            store.close()
            raise
        return store

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of a key, None if there is none."""
        if key.startswith(STATE.prefix):
            # LevelDB compacts a table after some hundred look-ups have passed it in vain, but not
            # for iterators. With a million accounts in use that was half of a node's work.
            found = list(self.iterate(key, key + b"\0", limit=1))
            return found[0][1] if found else None
        try:
            return self._database.get(key, verify_checksums=True)
        except (plyvel.Error, RuntimeError) as error:
            raise self._read_error(key, error) from error

    def batch(self) -> Batch:
        """Return an empty batch for this store: the library's own, to save a call per key."""
        return self._database.write_batch(sync=True)

    def write(self, batch: Batch, /) -> None:
        """Apply a batch; return when it is on disk."""
        if self._has_failed:
            raise WriteError(self.path, "an earlier write failed")
        try:
            cast("plyvel.WriteBatch", batch).write()
        except (plyvel.Error, OSError) as error:
            self._has_failed = True
            raise WriteError(self.path, _text_of(error)) from error

    def iterate(
        self, start: bytes, stop: bytes, *, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over ``start <= key < stop``.

        The library ends an iteration quietly where a broken file hides the rest of the range. Two
        keys that always exist, one below and one above all others, close that hole: an iteration
        that ends before it has reached one of them has not seen everything.
        """
        if limit is not None and limit <= 0:
            return
        taken = 0
        try:
            if reverse:
                entries = self._database.iterator(stop=stop, reverse=True, verify_checksums=True)
            else:
                entries = self._database.iterator(start=start, verify_checksums=True)
            with entries:
                for entry in entries:
                    if (entry[0] < start) if reverse else (entry[0] >= stop):
                        return
                    yield entry
                    taken += 1
                    if taken == limit:
                        return
        except (plyvel.Error, RuntimeError) as error:
            raise self._read_error(start, error) from error
        raise StoreCorrupt(self.path, self._table_of(start), "the end of a range cannot be read")

    def close(self) -> None:
        """Release the directory. Closing twice is harmless."""
        self._database.close()

    def _read_error(self, key: bytes, error: Exception) -> StorageError:
        if self._database.closed:
            return StorageError("store_closed", "the store is closed")
        if isinstance(error, RuntimeError):
            raise error
        return StoreCorrupt(self.path, self._table_of(key), _text_of(error))

    def _table_of(self, key: bytes) -> str:
        """Name the table files that may hold a key: one of them is the damaged one."""
        listing = self._database.get_property(b"leveldb.sstables") or b""
        names = [
            f"{int(number):06d}.ldb"
            for number, low, high in _TABLE.findall(listing)
            if _unescape(low) <= key <= _unescape(high)
        ]
        return "table " + " or ".join(names) if names else "a table file"


def lower_compaction_priority() -> None:
    """Start the library's one background thread with a low priority; call before any store opens.

    It inherits that of the thread which first gives it work. Without a directory for temporary
    files it will have the usual one.
    """
    # Only Linux gives each thread its own priority. Elsewhere `os.nice` would slow the whole node.
    if sys.platform != "linux":
        return

    def give_work() -> None:
        with suppress(OSError, plyvel.Error), TemporaryDirectory() as directory:
            os.nice(COMPACTION_NICENESS)
            with plyvel.DB(directory, create_if_missing=True) as database:
                database.compact_range()

    thread = Thread(target=give_work)
    thread.start()
    thread.join()


def missing(path: Path, absent: str) -> OpenError:
    """Return the error for a database that is not there, or not whole."""
    return OpenError(
        "store_missing",
        f"no database in {path}: {absent} is missing. Restore it from where it was moved to; "
        f"if it is lost, `{recovery_command(path)}` starts an empty one that does not vote "
        "until it knows that this is safe. On a new node: `mbi node init`",
    )


def _open(path: Path, *, is_new: bool) -> plyvel.DB:
    try:
        return plyvel.DB(
            os.fspath(path),
            create_if_missing=is_new,
            error_if_exists=is_new,
            paranoid_checks=True,
            write_buffer_size=secrets.choice(WRITE_BUFFER_BYTES),
            lru_cache_size=CACHE_BYTES,
            bloom_filter_bits=BLOOM_BITS,
            block_size=BLOCK_BYTES,
            max_file_size=TABLE_BYTES,
            max_open_files=OPEN_FILES_MAX,
            # Signatures and digests are most of the data and do not compress.
            compression=None,
        )
    except (plyvel.Error, OSError) as error:
        raise _open_error(path, error) from error


def _open_error(path: Path, error: Exception) -> StorageError:
    text = _text_of(error)
    if _IN_USE.search(text):
        return OpenError(
            "store_locked",
            f"{path} is in use by another process; stop it first. Two nodes on one directory, or "
            "with one validator key, must never run",
        )
    if _FORBIDDEN.search(text):
        return OpenError(
            "store_forbidden",
            f"{path} cannot be read and written by this user: {text}. "
            "Check its owner, its mode, and whether its file system is mounted read-only",
        )
    failed = WriteError(path, text)
    return failed if failed.code == "disk_full" else StoreCorrupt(path, _damaged(path, text), text)


def _damaged(path: Path, text: str) -> str:
    """Say which file made opening fail: named by the error, else by the library's own log.

    LevelDB reads the manifest first and then the logs; it reports dropped records of a log in LOG.
    """
    named = _FILE_NAME.search(text)
    if named:
        return named[1]
    try:
        dropped = _DROPPED.findall((path / "LOG").read_text(errors="replace"))
        return dropped[-1] if dropped else (path / "CURRENT").read_text(errors="replace").strip()
    except OSError:
        return "an unknown file"


def _unescape(key: bytes) -> bytes:
    return re.sub(rb"\\x([0-9a-f]{2})", lambda match: bytes.fromhex(match[1].decode()), key)


def _text_of(error: Exception) -> str:
    """Return the message of a library error, which carries bytes."""
    value = error.args[0] if error.args else ""
    return value.decode(errors="replace") if isinstance(value, bytes) else str(error)
