"""The key-value interface on which the rest of the package is built.

A :class:`KeyValueStore` is an ordered map from bytes to bytes that is changed by atomic batches. A
batch is durable when :meth:`KeyValueStore.write` returns. If a crash interrupts the write, either
the whole batch or none of it is applied.

``write`` waits for the disk, so the node calls it from a single writer thread. ``compact`` is slow
too, and runs in another thread. All other methods are fast enough to be called from the event loop.

A node uses the implementation in ``storage.leveldb``. This module also has one in memory.
"""

from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from sortedcontainers import SortedDict

if TYPE_CHECKING:
    from collections.abc import Iterator

LOWEST_KEY: Final = b"\x00"
"""A key that sorts before every key of ``storage.schema``. Only the store may use it."""

HIGHEST_KEY: Final = b"\xff"
"""A key that sorts after every key of ``storage.schema``. Only the store may use it."""


class Batch(Protocol):
    """Changes that are applied atomically. If a key is changed twice, the last change wins."""

    def put(self, key: bytes, value: bytes, /) -> None:
        """Set a value. The key must be strictly between ``LOWEST_KEY`` and ``HIGHEST_KEY``."""

    def delete(self, key: bytes, /) -> None:
        """Remove a key if it exists."""


class Cursor(Protocol):
    """Looks up single keys. It need not see the batches that are written after its creation."""

    def at_or_before(self, key: bytes, /) -> tuple[bytes, bytes]:
        """Return the entry with the greatest key <= ``key``. At worst, that is ``LOWEST_KEY``."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of a key, or None if the key does not exist."""


class KeyValueStore(Protocol):
    """An ordered map from bytes to bytes. Reading corrupt data raises ``StoreCorrupt``."""

    path: Path
    """Location of the store, for error messages."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of a key, or None if the key does not exist."""

    def batch(self) -> Batch:
        """Return an empty batch for this store."""

    def write(self, batch: Batch, /) -> None:
        """Apply a batch and return once it is durable. A batch may be written only once.

        Raises:
            WriteError: The write failed, and the batch may or may not be on disk. Every later write
                raises this error too.
            StoreCorrupt: A compaction has found damage. Every later write raises this error too.
        """

    def iterate(
        self, start: bytes, stop: bytes, *, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a range of keys.

        Args:
            start: Inclusive lower bound.
            stop: Exclusive upper bound.
            reverse: Whether to iterate in descending order of keys instead of ascending order.
            limit: Maximum number of entries, or None for all of them.

        Returns:
            An iterator of ``(key, value)`` pairs. It does not see batches that are written after
            its first entry was read.
        """

    def cursor(self) -> Cursor:
        """Return a cursor, which makes a series of lookups cheaper than separate scans.

        While the cursor is referenced, the store cannot free the memory and the files that hold the
        cursor's data. Replace it regularly if the store is being written to.
        """

    def frozen(self) -> KeyValueStore:
        """Return a read-only view of the store as it is now. The caller must close the view."""

    def disk_bytes(self, start: bytes, stop: bytes) -> int:
        """Estimate the disk space of a range of keys, including that of its deleted values."""

    def compact(self, start: bytes, stop: bytes) -> None:
        """Free the disk space of the deleted values in a range of keys. This can take seconds."""

    def flush(self) -> None:
        """Leave no data only in the write-ahead log, which a clean-up of ``*.log`` would delete.

        This waits for a compaction that is running, and can therefore take seconds. No other
        thread may write meanwhile, or the flush can be reported as failed although it succeeded.

        Raises:
            StorageError: As for :meth:`write`. After a failed write, no file is changed.
        """

    def close(self) -> None:
        """Release the store's resources. Calling this again has no effect."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the exclusive upper bound of the keys that start with ``prefix``.

    The prefix must not end in 0xff.
    """
    return prefix[:-1] + bytes([prefix[-1] + 1])


class MemoryBatch:
    """The batch type of :class:`MemoryStore`."""

    def __init__(self) -> None:
        self.changes: dict[bytes, bytes | None] = {}
        """The new value of each changed key; None deletes the key."""

    def put(self, key: bytes, value: bytes, /) -> None:
        """Set a value."""
        self.changes[key] = value

    def delete(self, key: bytes, /) -> None:
        """Remove a key if it exists."""
        self.changes[key] = None


class MemoryStore(KeyValueStore):
    """An in-memory store, used to replay the chain during an audit and in tests."""

    path = Path("memory")

    def __init__(self) -> None:
        self._values: SortedDict[bytes, bytes] = SortedDict()

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of a key, or None if the key does not exist."""
        return self._values.get(key)

    def batch(self) -> MemoryBatch:
        """Return an empty batch."""
        return MemoryBatch()

    def write(self, batch: Batch, /) -> None:
        """Apply a batch."""
        assert isinstance(batch, MemoryBatch)
        for key, value in batch.changes.items():
            if value is None:
                self._values.pop(key, None)
            else:
                self._values[key] = value

    def iterate(
        self, start: bytes, stop: bytes, *, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a range of keys, as specified by :meth:`KeyValueStore.iterate`.

        Args:
            start: Inclusive lower bound.
            stop: Exclusive upper bound.
            reverse: Whether to iterate in descending order of keys.
            limit: Maximum number of entries, or None for all of them.
        """
        keys = self._values.irange(start, stop, inclusive=(True, False), reverse=reverse)
        # The entries are copied at once, so that later writes do not affect the iterator.
        return iter([(key, self._values[key]) for key in islice(keys, limit)])

    def cursor(self) -> MemoryStore:
        """Return the store itself, because its lookups need no preparation."""
        return self

    def at_or_before(self, key: bytes, /) -> tuple[bytes, bytes]:
        """Return the entry with the greatest key <= ``key``. At worst, that is ``LOWEST_KEY``."""
        for found in self._values.irange(maximum=key, reverse=True):
            return found, self._values[found]
        return LOWEST_KEY, b""

    def frozen(self) -> MemoryStore:
        """Return a copy of the store."""
        copy = MemoryStore()
        copy._values.update(self._values)
        return copy

    def disk_bytes(self, start: bytes, stop: bytes) -> int:
        """Return 0, since this store uses no disk."""
        return 0

    def compact(self, start: bytes, stop: bytes) -> None:
        """Do nothing, since deleting a value has already freed its memory."""

    def flush(self) -> None:
        """Do nothing, since this store has no log."""

    def close(self) -> None:
        """Do nothing, since there are no resources to release."""
