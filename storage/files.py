"""File system helpers that behave the same on every supported Python version."""

import os
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

from ledger.errors import TooLarge

PIECE_BYTES: Final = 1 << 20
"""The size of one read. Python reserves the whole requested size, even for a short file."""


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
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def read_bounded(file: BinaryIO, bytes_max: int) -> bytes:
    """Return the rest of an open file, which may be a pipe or a device that never ends.

    Raises:
        TooLarge: The file has more than ``bytes_max`` bytes. The message does not name the file.
    """
    content = BytesIO()
    while piece := file.read(PIECE_BYTES):
        content.write(piece)
        if content.tell() > bytes_max:
            raise TooLarge(f"the file is larger than the limit of {bytes_max:,} bytes")
    return content.getvalue()


def read_file(path: Path, bytes_max: int) -> bytes:
    """Open a file, and read it with :func:`read_bounded`."""
    with path.open("rb") as file:
        return read_bounded(file, bytes_max)


def sync_path(path: Path) -> None:
    """Wait until the content of a file, or the list of a directory's entries, is on disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
