"""Lets a test decide a race between two commands that update the same file."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from fcntl import flock
from pathlib import Path
from unittest.mock import patch


def is_locked(directory: Path) -> bool:
    """Return whether the directory has an exclusive lock, even one of this process."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


@contextmanager
def competing_write(file: Path, content: bytes) -> Iterator[None]:
    """Write a file just before a command gets its lock, and check that it writes under the lock."""
    replace = Path.replace

    def write_and_lock(descriptor: int, operation: int) -> None:
        file.write_bytes(content)
        flock(descriptor, operation)

    def check_and_replace(source: Path, target: Path) -> Path:
        assert is_locked(file.parent)
        return replace(source, target)

    with patch("fcntl.flock", write_and_lock), patch.object(Path, "replace", check_and_replace):
        yield
    assert not is_locked(file.parent)
