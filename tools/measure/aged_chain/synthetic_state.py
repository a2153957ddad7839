"""Measures the memory for loading a state that is too large to build from real transactions."""

from __future__ import annotations

import resource
import sys
import time
from collections.abc import Iterator
from hashlib import sha256
from typing import Final

import psutil

from ledger.merkle import History
from ledger.records import Account
from ledger.state import State, StateRecord
from ledger.values import ADDRESS_BYTES, ZERO_DIGEST
from node.process.tuning import tune_process
from storage.kv import MemoryStore
from storage.state import StateStore
from tools.measure.aged_chain.measurements import MIB, Row

VALUE: Final = bytes(60)
"""It has the size of an encoded account with one key."""
STRIDE: Final = 2_147_483_647
"""A prime. Its multiples visit every leaf index once, in an order that is as scattered as that of a
real database, which lists the records by key and not by index."""


def measure_state_memory(count: int) -> Iterator[Row]:
    """Load synthetic account records as a node does at start-up, and report this process's memory.

    The records are generated instead of being read from LevelDB.
    """
    tune_process()
    store = StateStore(MemoryStore())
    history = History.load(count=0, read_page=store.history_page)
    started_s = time.monotonic()
    state = State(ZERO_DIGEST, store, _records(count), history)
    load_s = time.monotonic() - started_s
    memory_bytes = psutil.Process().memory_info().rss
    unit_bytes = 1 if sys.platform == "darwin" else 1024
    peak_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit_bytes
    yield {
        "records": count,
        "state_root": state.root.hex(),
        "load_s": round(load_s, 1),
        "peak_memory_mib": peak_bytes // MIB,
        "memory_mib": memory_bytes // MIB,
        "ratio": round(peak_bytes / memory_bytes, 2),
    }


def _records(count: int) -> Iterator[tuple[bytes, StateRecord]]:
    for number in range(count):
        key = Account.prefix + sha256(b"%d" % number).digest()[:ADDRESS_BYTES]
        yield key, StateRecord(index=number * STRIDE % count, next_key=key, value=VALUE)
