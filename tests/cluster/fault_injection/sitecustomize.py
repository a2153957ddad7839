"""Fault injection for node processes, which import this module through ``PYTHONPATH``.

``TEST_CLOCK`` names a file with an offset for the wall clock; see :mod:`tests.cluster.clock`.
``TEST_NO_RESOLVER`` simulates an unresponsive DNS server, so that name lookups hang.
``TEST_SLOW_DISK`` names a file. While it exists, every write to the database is delayed.
``TEST_FORGING_LEADER`` makes a leader replace each new transaction by a copy with a foreign signer.
"""

import os
import socket
import time
from typing import Any

LOOKUP_HANG_S = 3600.0
SLOW_WRITE_S = 2.0

if "TEST_CLOCK" in os.environ:
    offset_file = os.open(os.environ["TEST_CLOCK"], os.O_RDONLY)
    real_time_ns = time.time_ns

    def time_ns() -> int:
        """Return the real time plus the offset that the test has written to the file."""
        return real_time_ns() + int.from_bytes(os.pread(offset_file, 8, 0), signed=True)

    time.time_ns = time_ns
    time.time = lambda: time_ns() / 1e9

if "TEST_NO_RESOLVER" in os.environ:
    real_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host: Any, *arguments: Any, **named: Any) -> Any:
        """Hang on the lookup of any host other than the loopback address."""
        if host != "127.0.0.1":
            time.sleep(LOOKUP_HANG_S)
        return real_getaddrinfo(host, *arguments, **named)

    socket.getaddrinfo = getaddrinfo

if "TEST_SLOW_DISK" in os.environ:
    from storage.leveldb import LevelDBStore

    real_write = LevelDBStore.write

    def write(store: LevelDBStore, batch: Any, /) -> None:
        """Delay the write while the file exists."""
        if os.access(os.environ["TEST_SLOW_DISK"], os.F_OK):
            time.sleep(SLOW_WRITE_S)
        real_write(store, batch)

    LevelDBStore.write = write  # type: ignore[method-assign]

if "TEST_FORGING_LEADER" in os.environ:
    from ledger.crypto import SigningKey
    from ledger.transaction import DecodedTransaction, decode_transaction, sign_transaction
    from node.blocks.builder import BlockBuilder

    real_select = BlockBuilder._select_transactions  # noqa: SLF001
    replaced: set[bytes] = set()

    def select(builder: BlockBuilder, *arguments: Any) -> list[DecodedTransaction]:
        """Propose a forged copy the first time that a transaction is selected."""
        chain_id = builder._core.chain_id  # noqa: SLF001
        selected = real_select(builder, *arguments)
        for index, decoded in enumerate(selected):
            if decoded.id not in replaced:
                replaced.add(decoded.id)
                body = decoded.transaction
                keys = [SigningKey(bytes(32))]
                wire = sign_transaction(
                    chain_id,
                    body.sender,
                    body.nonce,
                    body.until_ms,
                    body.operations,
                    "",
                    keys,
                )
                selected[index] = decode_transaction(chain_id, wire)
        return selected

    BlockBuilder._select_transactions = select  # type: ignore[assignment,method-assign]  # noqa: SLF001
