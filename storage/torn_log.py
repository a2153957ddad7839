"""Removes an unfinished write from the end of LevelDB's newest write-ahead log.

A power failure can *tear* the batch that is being written: the file has its new length, but some of
its last pages never reached the disk and read as zeros. The batch was never acknowledged, so it can
be dropped, but LevelDB reports it as corruption. A last batch that was acknowledged and damaged
later looks the same. If it held votes, the signer marker reveals their loss (ADR 0008).

A log consists of 32 KiB blocks, which hold checksummed *records*. A batch is one record, or is
split into several at the ends of blocks. ``doc/log_format.md`` of LevelDB specifies the format.
"""

import fcntl
import logging
import os
import re
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import google_crc32c

from storage.files import list_directory, sync_path

LOG_BLOCK_BYTES: Final = 32 * 1024

RECORD_HEADER: Final = struct.Struct("<IHB")
"""The checksum of a record's type and data, the length of its data, and its type."""

FULL, FIRST, MIDDLE, LAST = 1, 2, 3, 4
"""The record types. A batch is one FULL record, or FIRST, any number of MIDDLE, and LAST."""

_POSSIBLE_HEADER: Final = re.compile(rb".{6}[\x01-\x04]", re.DOTALL)

log = logging.getLogger("storage")


def cut_torn_tail(file: Path) -> None:
    """Move the torn tail of the newest log, if it has one, to a file with the suffix ``.torn``.

    This process must not have the database open, because closing any descriptor of the file
    ``LOCK`` releases all the locks that the process holds on it.

    Args:
        file: The file of a database that LevelDB reports as corrupt. Only the newest log is cut.

    Raises:
        BlockingIOError: Another process holds the database's lock.
        OSError: A file cannot be read or written.
    """
    directory = file.parent
    with (directory / "LOCK").open("ab") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # LevelDB takes the same kind of lock.
        logs = [path for path in list_directory(directory, "*.log") if path.stem.isdecimal()]
        if file != max(logs, key=lambda path: int(path.stem), default=None):
            return
        content = file.read_bytes()
        start = find_torn_tail(content)
        if start is None:
            return
        kept = file.with_suffix(".torn")
        kept.write_bytes(content[start:])
        sync_path(kept)
        sync_path(directory)
        os.truncate(file, start)
        sync_path(file)
    log.warning("torn_write_removed", extra={"bytes": len(content) - start, "kept_in": str(kept)})


def find_torn_tail(content: bytes) -> int | None:
    """Return the offset in a log at which its complete batches end and the damage begins.

    The result is None if there is no damage, or if a complete batch follows it. Each batch is
    synced before the next is written, so such damage cannot be an unfinished write.
    """
    intact_end = 0
    for start, end in _complete_batches(content):
        # The end of a block is left empty if it has no room for a header.
        room = -intact_end % LOG_BLOCK_BYTES
        padding = room if room < RECORD_HEADER.size else 0
        if start != intact_end + padding:
            return None
        intact_end = end
    return intact_end if intact_end < len(content) else None


def _complete_batches(content: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and end offsets of each batch whose records are all intact."""
    batch_start = None
    previous_end = 0
    for record_type, start, end in _intact_records(content):
        if record_type in (FULL, FIRST):
            batch_start = start
        elif start != previous_end:
            batch_start = None
        if record_type in (FULL, LAST) and batch_start is not None:
            yield batch_start, end
            batch_start = None
        previous_end = end


def _intact_records(content: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield the type, start offset and end offset of each record whose checksum is correct.

    The length in a damaged header cannot be trusted, so the next record is sought at every offset.
    A torn record is skipped whole, because users choose its data and could imitate a batch in it.
    """
    position = 0
    intact_end = 0
    while header := _POSSIBLE_HEADER.search(content, position):
        checksum, length, record_type = RECORD_HEADER.unpack(header[0])
        start = header.start()
        end = header.end() + length
        is_record_due = start == intact_end or start % LOG_BLOCK_BYTES == 0
        if checksum == record_checksum(record_type, content[header.end() : end]):
            yield record_type, start, end
            position = intact_end = end
        elif is_record_due and end == _end_if_torn(record_type, start, len(content)):
            position = end
        else:
            position = start + 1


def _end_if_torn(record_type: int, start: int, file_bytes: int) -> int:
    """Return the offset at which a record must end if it belongs to the last batch of a log."""
    if record_type in (FIRST, MIDDLE):
        return start - start % LOG_BLOCK_BYTES + LOG_BLOCK_BYTES
    return file_bytes


def record_checksum(record_type: int, data: bytes) -> int:
    """Return a record's CRC32C, rotated and offset in the way in which LevelDB stores it."""
    crc: int = google_crc32c.value(bytes([record_type]) + data)
    rotated = (crc >> 15) | (crc << 17)
    return (rotated + 0xA282EAD8) % 2**32
