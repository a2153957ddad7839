"""Manages the *staging directory*, in which a new database is built (ADR 0045).

A database gets its final name only when it is complete, so an interruption leaves either a whole
database or none. That matters most for a restore from a snapshot, which can take minutes.

An unfinished database can be as large as a finished one, so it must not be left behind. A restore
that fails with an error deletes the staging directory before it exits. After a SIGKILL or a power
failure, the next command that creates or opens the database deletes it.

A running restore holds an ``flock`` on the parent of the staging directory. Any other process must
take that lock before deleting the staging directory, so a running restore never loses its files.
"""

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from storage.errors import OpenError

STAGING_SUFFIX: Final = ".restoring"


def staging_path(database: Path) -> Path:
    """Return the directory in which a restore builds the database for the path ``database``."""
    # The database path may be a symbolic link to another volume. The staging directory is put next
    # to the link's target, because a directory can be renamed only within one file system.
    target = Path(os.path.realpath(database))
    return target.with_name(target.name + STAGING_SUFFIX)


@contextmanager
def staging_directory(database: Path) -> Iterator[Path]:
    """Yield the staging path of a database, at which the caller can then create a directory.

    Anything at that path is deleted both before and after the ``with`` block. To keep the
    directory, the caller must rename it within the block.

    Raises:
        OpenError: Another process is restoring this database.
    """
    staging = staging_path(database)
    with _restore_lock(staging.parent):
        shutil.rmtree(staging, ignore_errors=True)
        try:
            yield staging
        finally:
            shutil.rmtree(staging, ignore_errors=True)


def delete_unfinished_database(database: Path) -> None:
    """Delete the staging directory of an interrupted restore, if there is one.

    Raises:
        OpenError: The restore is still running.
    """
    staging = staging_path(database)
    if os.access(staging, os.F_OK):
        with _restore_lock(staging.parent):
            shutil.rmtree(staging, ignore_errors=True)


@contextmanager
def _restore_lock(directory: Path) -> Iterator[None]:
    """Lock a directory against other restores. If the process dies, the lock is released."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            detail = f"a restore into {directory} is running; wait for it, or stop it"
            raise OpenError("store_locked", detail) from error
        yield
    finally:
        os.close(descriptor)
