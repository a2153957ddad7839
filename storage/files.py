"""File system helpers that behave the same on every supported Python version."""

from __future__ import annotations

import os
from pathlib import Path


def path_exists(path: Path) -> bool:
    """Return whether a file or directory exists.

    From Python 3.14 on, ``Path.exists`` returns False for a path that cannot be accessed. A
    database or key that is merely unreadable must not be treated as lost, so this function raises
    instead.

    Raises:
        OSError: The path cannot be checked, for example because of missing permissions.
    """
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def sync_path(path: Path) -> None:
    """Wait until the content of a file, or the list of a directory's entries, is on disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
