"""Remembers why recent transactions failed.

A receipt has only an error code, because it is hashed. The message of the error, such as "the
account needs 5.00, but holds 1.00", exists only while the block is executed. A node keeps the
latest messages in memory, so it loses them when it restarts.
"""

import sys
from collections import OrderedDict
from typing import Final

from ledger.values import Digest

MEMORY_BYTES_MAX: Final = 8 * 1024 * 1024
"""Memory for the messages. It holds those of about 28,000 overdrafts, which is several full blocks,
so a client that waits for an outcome gets its message even during a flood of failures."""
ENTRY_OVERHEAD_BYTES: Final = 180
"""Estimated memory of an entry without its message: the id, and its place in the dictionary."""
FORGOTTEN: Final = "this node has forgotten the details of the error, such as any amounts"


class FailureMessages:
    """The error messages of failed transactions by id. The oldest are evicted first."""

    def __init__(self) -> None:
        self._messages: OrderedDict[Digest, str] = OrderedDict()
        self._memory_bytes = 0

    def add(self, transaction_id: Digest, message: str) -> None:
        """Remember the message of a transaction. Each transaction is executed only once."""
        self._messages[transaction_id] = message
        self._memory_bytes += _entry_bytes(message)
        while self._memory_bytes > MEMORY_BYTES_MAX:
            _, evicted = self._messages.popitem(last=False)
            self._memory_bytes -= _entry_bytes(evicted)

    def get(self, transaction_id: Digest) -> str:
        """Return the message of a transaction, or ``FORGOTTEN``."""
        return self._messages.get(transaction_id, FORGOTTEN)


def _entry_bytes(message: str) -> int:
    return sys.getsizeof(message) + ENTRY_OVERHEAD_BYTES
