"""Builds LevelDB's write-ahead log, and tears its last write as a power failure does."""

from pathlib import Path
from random import Random
from typing import Final

from storage.torn_log import (
    FIRST,
    FULL,
    LAST,
    LOG_BLOCK_BYTES,
    MIDDLE,
    RECORD_HEADER,
    record_checksum,
)

PAGE_BYTES: Final = 4096

_RECORD_TYPES: Final = {
    (True, True): FULL,
    (True, False): FIRST,
    (False, False): MIDDLE,
    (False, True): LAST,
}
"""The type of a record, by whether it begins its batch and whether it ends it."""


def append_batch(log: bytes, batch: bytes) -> bytes:
    """Return a log with one more batch."""
    is_first = True
    while batch:
        room = LOG_BLOCK_BYTES - len(log) % LOG_BLOCK_BYTES
        if room < RECORD_HEADER.size:
            log += bytes(room)
            continue
        data, batch = batch[: room - RECORD_HEADER.size], batch[room - RECORD_HEADER.size :]
        record_type = _RECORD_TYPES[is_first, not batch]
        log += RECORD_HEADER.pack(record_checksum(record_type, data), len(data), record_type) + data
        is_first = False
    return log


def zeroed(log: bytes, start: int, end: int) -> bytes:
    """Return a log of the same length in which a range reads as zeros."""
    return log[:start] + bytes(len(log[start:end])) + log[end:]


def tear(log: bytes, write_start: int, random: Random) -> bytes:
    """Lose either one page of the write that ends a log, or everything from some byte of it on."""
    lost = random.choice([offset for offset in range(write_start, len(log)) if log[offset]])
    if random.random() < 0.5:
        return zeroed(log, lost, len(log))
    page_start = lost - lost % PAGE_BYTES
    return zeroed(log, max(write_start, page_start), page_start + PAGE_BYTES)


def append_torn_write(data: Path) -> None:
    """Append a batch whose last pages are zero to the newest log in a database directory."""
    file = max(data.glob("*.log"))
    log = append_batch(file.read_bytes(), Random(0).randbytes(50_000))
    file.write_bytes(zeroed(log, len(log) - 2 * PAGE_BYTES, len(log)))
