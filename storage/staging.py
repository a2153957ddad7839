"""The directory in which a database is built from a snapshot, and its removal (ADR 0045).

An unfinished database can be as large as a finished one, so it must not outlive its restore. A
process that is killed with SIGKILL cannot delete anything, so a small child process does that for
it. If both die, as in a power failure, the next command that creates or opens the database deletes
the directory. A lock keeps all of them from deleting the directory of a restore that still runs.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from storage.errors import OpenError

STAGING_SUFFIX: Final = ".restoring"

_CLEANER_PROGRAM: Final = """
import shutil, sys
sys.stdin.read()
shutil.rmtree(sys.argv[1], ignore_errors=True)
"""
"""Deletes a directory when its standard input is closed, at the latest by the parent's death."""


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
    with _restore_lock(staging.parent) as lock:
        shutil.rmtree(staging, ignore_errors=True)
        # The cleaner shares the lock, so the next restore cannot begin before it has finished. Its
        # own session protects it from signals that are sent to this process group.
        with subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _CLEANER_PROGRAM, staging],
            stdin=subprocess.PIPE,
            pass_fds=[lock],
            start_new_session=True,
        ):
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
def _restore_lock(directory: Path) -> Iterator[int]:
    """Lock a directory against other restores, and yield the file descriptor that has the lock."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            detail = f"a restore into {directory} is running; wait for it, or stop it"
            raise OpenError("store_locked", detail) from error
        yield descriptor
    finally:
        os.close(descriptor)
