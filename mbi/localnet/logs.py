"""Reads the logs of a local network's nodes, whose lines are JSON unless a node has crashed."""

import os
import re
from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import takewhile
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from mbi.localnet.network import NodeEntry
from mbi.localnet.processes import log_tail

READ_BYTES_MAX: Final = 1024 * 1024
"""Limit on one read, so that a reader that has fallen behind needs no more memory."""
_TRANSACTION_MARK: Final = '"logger": "transactions"'
_TIMESTAMP: Final = re.compile(r'(?:\{"timestamp": ")?(\d{4}-\d\d-\d\dT[\d:.]+)Z')
"""Matches the start of a log entry in either format. Every such entry names its node."""


class LogFollower:
    """Reads the lines that are appended to a file. The caller must close it.

    Args:
        path: The file, which must exist.
        from_start: Whether to read the lines that it has already.
    """

    def __init__(self, path: Path, *, from_start: bool) -> None:
        self._path = path
        self._file = path.open("rb")
        self._unfinished = b""
        """The start of a line whose newline has not been written yet."""
        if not from_start:
            self._file.seek(0, os.SEEK_END)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def read(self) -> list[str]:
        """Return the next complete lines."""
        data = self._unfinished + self._file.read(READ_BYTES_MAX)
        *lines, self._unfinished = data.split(b"\n")
        return [line.decode(errors="replace") for line in lines]

    def is_current(self) -> bool:
        """Return whether the file is still at its path, and is as long as the part already read."""
        try:
            at_path = self._path.stat()
        except FileNotFoundError:
            return False
        is_same_file = os.path.samestat(at_path, os.fstat(self._file.fileno()))
        return is_same_file and at_path.st_size >= self._file.tell()


def merge_logs(lines_by_node: dict[str, list[str]]) -> Iterator[str]:
    """Yield the lines of several nodes in the order of their times.

    A line without a time, as in a traceback, follows the line before it and gets the node's name.
    """
    timed_lines = []
    for name, lines in lines_by_node.items():
        timestamp = ""
        for line in lines:
            if start := _TIMESTAMP.match(line):
                timestamp = start[1]
            timed_lines.append((timestamp, line if start else f"{name}: {line}"))
    timed_lines.sort(key=lambda timed_line: timed_line[0])
    return (line for _, line in timed_lines)


def last_errors(node: NodeEntry) -> list[str]:
    """Return the plain text with which a node that has ended by itself closes its log.

    The log of a node that was stopped or killed ends with an ordinary entry instead.
    """
    newest_first = reversed(log_tail(node.log_path))
    errors = list(takewhile(lambda line: not _TIMESTAMP.match(line), newest_first))
    return [line for line in reversed(errors) if line.strip(" ^~")]  # Omit a traceback's markers.


class TransactionEvent(Struct, frozen=True):
    """An entry that ``node.core.transaction_log`` has written. That module explains the fields."""

    timestamp: datetime
    node: str
    event: str
    code: str
    id: str | None = None
    detail: str = ""
    sender: str | None = None
    route: str | None = None
    request_id: str | None = None
    height: int | None = None
    are_omitted_in_block: bool = msgspec.field(default=False, name="is_in_block")
    omitted_status: str | None = msgspec.field(default=None, name="status")
    """The status of the transactions that the event ``transactions_omitted`` counts."""
    count: int = 1

    @property
    def status(self) -> str:
        """The status: failed, rejected, duplicate or expired."""
        return self.omitted_status or self.event.removeprefix("transaction_")

    @property
    def is_in_block(self) -> bool:
        """Whether a block has the transaction, so that every node logs it."""
        return self.height is not None or self.are_omitted_in_block


def transaction_events(lines: Iterable[str]) -> Iterator[TransactionEvent]:
    """Yield the entries about transactions, and skip all other lines."""
    for line in lines:
        if _TRANSACTION_MARK in line:
            try:
                yield msgspec.json.decode(line, type=TransactionEvent)
            except msgspec.DecodeError:
                continue  # The node was killed in the middle of the line.


def recent_transaction_events(nodes: Iterable[NodeEntry], count: int) -> list[TransactionEvent]:
    """Return the last entries about transactions in the nodes' logs, oldest first."""
    events: list[TransactionEvent] = []
    for node in nodes:
        lines = log_tail(node.log_path, count, containing=_TRANSACTION_MARK)
        events += transaction_events(lines)
    return sorted(events, key=lambda event: event.timestamp)[-count:]
