"""Errors of the storage: what can be wrong with a data directory or its disk.

StorageError        each has a stable ``code`` and a message that says what to do
├── OpenError       the data directory cannot be used as it is
├── StoreCorrupt    bytes on disk are not what was written
└── WriteError      a write did not reach the disk: the process must end, never retry
"""

from __future__ import annotations

import re
import shlex
from typing import TYPE_CHECKING, Final

from ledger.errors import StateUnreadable

if TYPE_CHECKING:
    from pathlib import Path

_FULL: Final = re.compile("no space left|file too large|quota exceeded", re.I)


class StorageError(StateUnreadable):
    """The disk or the data directory is not as it must be."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class OpenError(StorageError):
    """The data directory cannot be used as it is."""


class StoreCorrupt(StorageError):
    """Bytes on disk are not what was written; nothing that depends on them is served."""

    def __init__(self, path: Path, where: str, reason: str) -> None:
        super().__init__(
            "store_corrupt",
            f"{path} is damaged in {where}: {reason}. Keep a copy for inspection, move the "
            f"directory away and run `{recovery_command(path)}`: the node fetches and verifies "
            "everything again",
        )


class WriteError(StorageError):
    """The disk refused a write or a sync, or an earlier one had failed.

    What is on disk is unknown until the database is opened again, so the process ends and never
    retries (Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020).
    """

    def __init__(self, path: Path, reason: str) -> None:
        code, advice = "write_failed", "Check the disk before starting again"
        if _FULL.search(reason):
            code, advice = "disk_full", "Free space, then start the node again"
        super().__init__(code, f"a write in {path} failed: {reason}. {advice}")


def recovery_command(path: Path) -> str:
    """Return the command that replaces a lost database; its home is the parent directory."""
    return f"mbi node rejoin --home {shlex.quote(str(path.parent))}"
