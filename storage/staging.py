"""The directory in which a database is built from a snapshot, and its removal (ADR 0045).

An unfinished database can be as large as a finished one, so it must not outlive its restore. If the
restore is killed, a child process of ``mbi node restore`` deletes the directory. If both die, as in
a power failure, the next command that creates or opens the database does so. Each of them first
takes an ``flock`` on the parent directory, which a running restore holds.
"""

from __future__ import annotations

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
    # Following a symbolic link keeps both directories on one file system, as a rename requires.
    target = Path(os.path.realpath(database))
    return target.with_name(target.name + STAGING_SUFFIX)


@contextmanager
def staging_directory(database: Path) -> Iterator[Path]:
    """Yield the unused staging path of a database, and delete it when the ``with`` block ends.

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
    """Lock a directory against other restores. The lock ends with the process at the latest."""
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
