"""Writes files atomically, so that a full disk or an interruption never leaves a partial file.

A file's name is stored in its directory, so the directory is synced too. Otherwise a power cut
could lose a file that was reported as written. If only that last step fails, the error is raised
although the new file is in place.
"""

import errno
import fcntl
import os
import secrets
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from storage.files import is_file, is_link, path_exists, sync_path

DEFAULT_FILE_MODE: Final = 0o666
"""The usual mode of a new file. The user's umask removes permissions from it."""

PRIVATE_FILE_MODE: Final = 0o600
"""The mode of a file that holds a secret."""

SYNC_REFUSALS: Final = (errno.EINVAL, errno.ENOTSUP, errno.EBADF, errno.EACCES, errno.EPERM)
"""The errors which mean that a directory cannot be synced at all, and not that the disk failed.
Some network file systems do not support it, and a directory may be writable but not readable."""


def create_file(path: Path, content: bytes, mode: int = DEFAULT_FILE_MODE) -> None:
    """Create a file with its complete content, or not at all.

    Args:
        path: The file to create.
        content: The whole content.
        mode: The file's permissions, before the umask is applied.

    Raises:
        FileExistsError: The file already exists. It is left unchanged.
        OSError: The file cannot be written. The error's ``filename`` is ``path``.
    """
    _write(path, content, mode, may_replace=False)


def replace_file(path: Path, content: bytes, mode: int | None = None) -> None:
    """Create or replace a file. If the content cannot be written, the old file is unchanged.

    Args:
        path: The file to write. A symbolic link is followed.
        content: The whole content.
        mode: The file's permissions. If None, an existing file keeps its permissions.

    Raises:
        OSError: The file cannot be written.
    """
    if path.exists() and not is_file(path):
        path.write_bytes(content)  # A device or a pipe, such as /dev/stdout, cannot be replaced.
        return
    _write(path.resolve() if is_link(path) else path, content, mode, may_replace=True)


@contextmanager
def lock_for_update(path: Path) -> Iterator[None]:
    """Make processes that read, change and replace a file do so one at a time.

    The lock is on the resolved file's directory, because a replaced file would lose its lock. The
    block must not wait for the user. If the directory cannot be locked, the block runs at once.
    """
    with ExitStack() as stack:
        with suppress(OSError):
            descriptor = os.open(path.resolve().parent, os.O_RDONLY | os.O_DIRECTORY)
            stack.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield


def create_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory with this mode unless it exists. Missing parents get the usual mode."""
    missing = [directory for directory in (path, *path.parents) if not path_exists(directory)]
    path.mkdir(mode=mode, parents=True, exist_ok=True)
    for directory in missing:
        sync_directory(directory.parent)


def sync_directory(path: Path) -> None:
    """Wait until the names in a directory are on disk, unless its file system refuses that."""
    try:
        sync_path(path)
    except OSError as error:
        if error.errno not in SYNC_REFUSALS:
            raise


def _write(path: Path, content: bytes, mode: int | None, *, may_replace: bool) -> None:
    """Write the content to a temporary file in the same directory, and then rename that file."""
    temporary = path.parent / f".mbi-{secrets.token_hex(8)}.tmp"
    try:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        descriptor = os.open(temporary, flags, DEFAULT_FILE_MODE if mode is None else mode)
        try:
            with os.fdopen(descriptor, "wb") as file:
                if mode is None and is_file(path):
                    shutil.copymode(path, temporary)
                file.write(content)
                file.flush()
                os.fsync(descriptor)
            if not may_replace:
                # A rename would overwrite an existing file. So first create an empty file at
                # `path`, which fails if the name is taken. `os.link` would check the name and put
                # the content there in one step, but many USB drives do not support hard links.
                path.touch(exist_ok=False)
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)
        sync_directory(path.parent)
    except OSError as error:
        # Name the file that the caller asked for, not the temporary file.
        raise OSError(error.errno, error.strerror, os.fspath(path)) from error
