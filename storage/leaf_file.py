"""Keeps the leaf digests of the state's Merkle tree in a file, so that they take no memory.

The file holds only what follows from the records, so it is never synced and never trusted. A
starting node hashes it, and rebuilds it from the records unless that gives the head's state root.
A running node checks every page that it reads against the digests in memory (ADR 0048).

The file is not mapped into memory, because a full or failing disk would then kill the process with
SIGBUS instead of an error message.
"""

import errno
import os
from pathlib import Path
from typing import Final
from weakref import finalize

from storage.errors import StorageError, WriteError

LEAF_FILE: Final = "state-leaves"
"""The name of the file in the database's directory. LevelDB ignores a file with this name."""


class LeafFile:
    """A file whose slices are read and written like those of a ``bytearray``.

    Args:
        directory: The directory of a database that this process has open, and has thus locked. The
            file is created if it does not exist.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / LEAF_FILE
        self._descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o644)
        finalize(self, os.close, self._descriptor)

    def __len__(self) -> int:
        return os.fstat(self._descriptor).st_size

    def __getitem__(self, part: slice) -> bytearray:
        try:
            return bytearray(os.pread(self._descriptor, part.stop - part.start, part.start))
        except OSError as error:
            raise self._failure(error) from error

    def __setitem__(self, part: slice, data: bytes | bytearray) -> None:
        try:
            written = os.pwrite(self._descriptor, data, part.start)
        except OSError as error:
            raise self._failure(error) from error
        if written < len(data):  # The disk is probably full, which the next write reports.
            self[part.start + written : part.stop] = data[written:]

    def reset(self, size_bytes: int) -> LeafFile:
        """Replace the content with zeros, which take no disk space yet, and return the file."""
        try:
            os.ftruncate(self._descriptor, 0)
            os.ftruncate(self._descriptor, size_bytes)
        except OSError as error:
            raise self._failure(error) from error
        return self

    def _failure(self, error: OSError) -> StorageError:
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            return WriteError(self._path, str(error), is_disk_full=True)
        return StorageError(
            "leaf_file_failed",
            f"cannot use {self._path}: {error}. The database is not affected. Restart the node, "
            "which rebuilds this file, and check the disk",
        )
