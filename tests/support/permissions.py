"""Denied access to files, for tests that may run as root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NOBODY = 65534
"""The id of the user without privileges."""


@contextmanager
def unprivileged() -> Iterator[None]:
    """Make file permissions apply, even if the tests run as root."""
    if os.geteuid() != 0:
        yield
        return
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)


@contextmanager
def closed(folder: Path) -> Iterator[None]:
    """Deny access to a folder in the current directory, which must be the test's own.

    The other files in the current directory stay accessible, but only by their relative paths.
    """
    if os.geteuid() == 0:
        for path in (Path(), *Path().rglob("*")):
            os.lchown(path, NOBODY, -1)
    folder.chmod(0)
    try:
        with unprivileged():
            yield
    finally:
        folder.chmod(0o700)
