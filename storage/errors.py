"""Exceptions of the storage layer.

::

    StorageError        has a stable ``code`` and a message for the operator
    ├── OpenError       the database cannot be created or opened
    ├── StoreCorrupt    the data on disk differs from the data that was written
    └── WriteError      a write failed; the process must exit without retrying

    HistoryPruned       a read needs a block that this node does not retain; this is no failure
"""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Final

from ledger.errors import PicklableError, StateUnreadable
from ledger.values import time_text

if TYPE_CHECKING:
    from pathlib import Path

OLD_DATABASE_WARNING: Final = (
    "Never start a node with a database if, since a node last ran with that database, its "
    "validator may have voted on this chain from another home, even if a lost disk returns. If the "
    "validator has ever had another home, first read section 5 of docs/operating.md"
)
"""Precedes the advice to put files back. No check notices votes from another home."""

MARKER_ADVICE: Final = (
    "If signer.json was moved with the database, move it back too, before you start the node. "
    "Never do that from a backup, or if the validator has run with another database since; a "
    "refused start, such as this one, does not count"
)
"""The advice on putting a database back. Without its own marker, it starts in quarantine."""


class HistoryPruned(PicklableError):
    """A read needs a block from before the first retained height. The database is intact."""

    def __init__(self, first_height: int, first_time_ms: int) -> None:
        super().__init__(
            f"this node retains the chain only from height {first_height} "
            f"({time_text(first_time_ms)}); ask a node that keeps the complete history"
        )
        self.first_height = first_height
        self.first_time_ms = first_time_ms


class StorageError(StateUnreadable):
    """Base class of all failures of the disk or the database."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class OpenError(StorageError):
    """The database cannot be created or opened until the operator corrects the cause."""


class StoreCorrupt(StorageError):
    """The data on disk differs from the data that was written.

    Args:
        path: The database directory.
        location: The file or record that is corrupt.
        reason: The check that failed.
    """

    def __init__(self, path: Path, location: str, reason: str) -> None:
        super().__init__(
            "store_corrupt",
            f"the database in {path} is corrupt ({location}: {reason}). {replacement_advice(path)}",
        )
        self.location = location


class WriteError(StorageError):
    """A write or sync failed, or was rejected because an earlier one had failed.

    The content of the disk is unknown until the database is reopened, so the process must exit
    instead of retrying (Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC
    2020).

    Args:
        path: The file or directory that was written.
        reason: The error message of the operating system or of LevelDB.
        is_disk_full: Whether the cause is a lack of space. It selects the code and the advice.
    """

    def __init__(self, path: Path, reason: str, *, is_disk_full: bool = False) -> None:
        if is_disk_full:
            code = "disk_full"
            advice = "Free space on the disk, then restart the node"
        else:
            code = "write_failed"
            advice = "Check the disk before restarting the node"
        super().__init__(code, f"writing to {path} failed: {reason}. {advice}")


def replacement_advice(path: Path) -> str:
    """Return the advice on replacing a database that is lost or unusable.

    The parent directory of ``path`` must be the node's home directory.
    """
    home = shlex.quote(str(path.parent))
    return (
        "To get a new database, move any remains of the old one elsewhere, keep them, and run "
        f"`mbi node rejoin --home {home}`, or `mbi node restore` if no peer has the whole chain or "
        "the validator set has ever changed. A validator then votes again only if the others have "
        "a quorum without it; if they have none, first read section 5 of docs/operating.md"
    )
