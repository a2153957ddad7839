"""Exceptions of the storage layer.

::

    StorageError        has a stable ``code`` and a message for the operator
    ├── OpenError       the database cannot be created or opened
    ├── StoreCorrupt    the data on disk differs from the data that was written
    └── WriteError      a write failed; the process must exit without retrying

    HistoryPruned       a read needs a block that this node does not retain; this is no failure
"""

from typing import TYPE_CHECKING, Final

from ledger.errors import PicklableError, StateUnreadable
from ledger.values import time_text

if TYPE_CHECKING:
    from pathlib import Path

READ_RECOVERY_GUIDE: Final = (
    "read docs/operating/lost-data.md before you put back or replace any file: a wrong step can "
    "make a validator vote twice"
)
"""Ends a message about a lost or unusable database. It names no step, because each has conditions
that no check can verify, such as that the database is not superseded."""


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
            f"the database in {path} is corrupt ({location}: {reason}). "
            f"To recover, {READ_RECOVERY_GUIDE}",
        )
        self.location = location


class WriteError(StorageError):
    """A write or sync failed.

    The content of the disk is unknown until the database is reopened, so the process must exit
    instead of retrying (Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC
    2020). Reopening it is safe (ADR 0008).

    Args:
        path: The file or directory that was written.
        reason: The error message of the operating system or of LevelDB.
        is_disk_full: Whether the cause is a lack of space. It selects the code and the advice.
    """

    def __init__(self, path: Path, reason: str, *, is_disk_full: bool = False) -> None:
        if is_disk_full:
            code = "disk_full"
            advice = "Free space on the disk or raise the limit on file size, then restart the node"
        else:
            code = "write_failed"
            advice = (
                "Repair the storage, keep the data, and try again. Replace a node's database only "
                "if its next start reports store_corrupt or store_missing"
            )
        super().__init__(code, f"writing to {path} failed: {reason}. {advice}")
