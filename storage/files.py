"""File system helpers.

The checks of ``pathlib`` and ``os.path``, such as ``Path.exists`` and ``Path.glob``, report a file
as absent if access to it is denied. A key, a database or a setting that is merely out of reach must
not be treated as absent, so the checks in this module raise ``OSError`` instead.
"""

import errno
import os
import stat
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

from ledger.errors import TooLarge

PIECE_BYTES: Final = 1 << 20
"""The size of one read. Python reserves the whole requested size, even for a short file."""

_ABSENT_ERRORS: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG)


def path_exists(path: Path) -> bool:
    """Return whether a file or directory exists.

    Raises:
        OSError: The path cannot be checked, or it leads through a symbolic link whose target is
            missing. Such a target may be on a volume that is not mounted.
    """
    for part in (path, *path.parents):
        if _file_mode(part):
            return part == path
        if is_link(part):
            reason = (
                f"it is a symbolic link to {part.readlink()}, which does not exist; mount its "
                "volume, or correct the link"
            )
            # ENOENT would make this a FileNotFoundError, which callers take for an absent file.
            raise OSError(errno.ENOLINK, reason, str(part))
    return False


def is_file(path: Path) -> bool:
    """Return whether a path leads to a regular file. Raise ``OSError`` if that is unknown."""
    return stat.S_ISREG(_file_mode(path))


def is_directory(path: Path) -> bool:
    """Return whether a path leads to a directory. Raise ``OSError`` if that is unknown."""
    return stat.S_ISDIR(_file_mode(path))


def is_link(path: Path) -> bool:
    """Return whether a path is a symbolic link. Raise ``OSError`` if that is unknown."""
    return stat.S_ISLNK(_file_mode(path, follow_symlinks=False))


def list_directory(directory: Path, pattern: str) -> list[Path]:
    """Return the sorted entries that match a pattern such as ``*.pem``.

    The list is empty if there is no such directory.

    Raises:
        OSError: The directory cannot be read, or :func:`path_exists` cannot check it.
    """
    if not path_exists(directory) or not is_directory(directory):
        return []
    return sorted(path for path in directory.iterdir() if path.match(pattern))


def _file_mode(path: Path, *, follow_symlinks: bool = True) -> int:
    """Return the type and permissions of a file, as in ``st_mode``, or 0 if it is absent."""
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # No file has such a name, for example one with a null character.
        return 0
    except OSError as error:
        if error.errno in _ABSENT_ERRORS:
            return 0
        raise


def describe_os_error(error: OSError) -> str:
    """Return the reason for an error without its path, and advice if access was denied."""
    reason = error.strerror or str(error)
    if error.errno != errno.EACCES:
        return reason
    return (
        f"{reason}; run as a user who may access it, or correct its permissions and those of the "
        "folders that lead to it"
    )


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
