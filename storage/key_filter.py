"""A Bloom filter in memory, which spares most new idempotency keys a search of the index.

Every validator runs this code, so one false "unused" would finalize a payment twice. The filter
therefore answers only after a complete *fill*, and a used key reaches it in one of two ways:

* A key that is stored before the fill begins is read from the index, whether it came from the
  genesis, a snapshot or a block. The fill must find as many such keys as the state has counted.
* Any later key is added when the ledger state stops serving its block from memory. Until then, and
  after a failed write, the state finds the key without asking the filter (``State.mark_stored``).

The filter is never stored, and only a running node fills it (ADR 0049).
"""

import logging
from collections.abc import Iterable, Iterator
from itertools import combinations, cycle, islice
from mmap import MAP_PRIVATE, mmap
from typing import TYPE_CHECKING, Final

from storage.errors import StorageError, StoreCorrupt
from storage.idempotency import stored_idempotency_log
from storage.kv import prefix_end
from storage.schema import IDEMPOTENCY_INDEX_PREFIX, encode_height

if TYPE_CHECKING:
    from storage.kv import KeyValueStore

FILTER_BYTES_MAX: Final = 64 * 1024 * 1024
"""The size of the largest filter. The size of a smaller one is proportional to its capacity."""

CAPACITY_MAX: Final = 100_000_000
"""The number of keys for which the largest filter is made. An eighth of all new keys pass a full
filter, and that share then grows quickly. A chain with more keys has no filter."""

CAPACITY_MIN: Final = 1_000_000
"""The capacity of the smallest filter, which spares a young chain a series of small fills."""

GROWTH_FACTOR: Final = 4
"""A new filter has room for this many times the used keys. A full one is replaced by a new fill."""

STEP_KEYS: Final = 1_000
"""The number of keys that a fill reads between yields (under 1 ms)."""

_BIT_PAIRS: Final = [1 << low | 1 << high for low, high in combinations(range(8), 2)]
_MASKS: Final = bytes(islice(cycle(_BIT_PAIRS), 256))
"""Two bits for each value of a byte. Both bits of a key are in one byte, to save a memory read."""

log = logging.getLogger("storage")


class KeyFilter:
    """Recognizes most unused idempotency keys by their hashes. Use it from one thread only."""

    def __init__(self, store: KeyValueStore) -> None:
        """Create a filter that takes no memory and rules out no key until it is filled."""
        self._store = store
        self._bits: mmap | None = None
        self._capacity = 0
        self._is_complete = False
        """Whether ``_bits`` has every key that the ledger state no longer serves from memory."""
        self._has_failed = False

    def rules_out(self, key_hash: bytes) -> bool:
        """Return True if a key is certainly unused, and False if the index must be searched."""
        bits = self._bits
        if bits is None or not self._is_complete:
            return False
        offset, mask = _position(key_hash, len(bits))
        return bits[offset] & mask != mask

    def add(self, key_hashes: Iterable[bytes]) -> None:
        """Add keys that are stored. If no fill has begun, the fill will find them in the index."""
        bits = self._bits
        if bits is None:
            return
        size_bytes = len(bits)
        for key_hash in key_hashes:
            offset, mask = _position(key_hash, size_bytes)
            bits[offset] |= mask

    def fill_steps(self, key_count: int) -> Iterator[None]:
        """Fill a larger filter if the keys exceed the capacity of this one, yielding regularly.

        Blocks may be stored between the steps, but two fills must not overlap. After a failure, the
        filter stays unused. Only corruption is raised, and any other failure is logged.

        Args:
            key_count: The number of keys that the chain has used.

        Raises:
            StoreCorrupt: The index is damaged, so a search of it could call a used key unused too.
        """
        if key_count <= self._capacity or self._has_failed:
            return
        # This frees the old filter first, so that the two never take memory together.
        self._bits = None
        self._is_complete = False
        if key_count > CAPACITY_MAX:
            return
        self._capacity = min(max(key_count * GROWTH_FACTOR, CAPACITY_MIN), CAPACITY_MAX)
        size_bytes = FILTER_BYTES_MAX * self._capacity // CAPACITY_MAX
        try:
            # A `bytearray` would block the caller while it is zeroed. A mapping is zeroed on use.
            self._bits = mmap(-1, size_bytes, flags=MAP_PRIVATE)
            yield from self._read_index_steps()
        except (StorageError, OSError) as error:
            self._bits = None
            self._has_failed = True
            if isinstance(error, StoreCorrupt):
                raise
            log.error("key_filter_failed", extra={"reason": str(error)})
            return
        self._is_complete = True
        log.info("key_filter_filled", extra={"keys": key_count, "bytes": size_bytes})

    def _read_index_steps(self) -> Iterator[None]:
        """Add all keys of the index, and raise ``StoreCorrupt`` if their number is wrong."""
        expected = stored_idempotency_log(self._store).count
        # The index gives each key's place in the log. Keys that are stored during the fill are not
        # counted, because they could make up for a missing one.
        log_end = encode_height(expected)
        found = 0
        start = IDEMPOTENCY_INDEX_PREFIX
        stop = prefix_end(IDEMPOTENCY_INDEX_PREFIX)
        # Each step has its own iterator, because an open one keeps LevelDB from deleting files.
        while entries := list(self._store.iterate(start, stop, limit=STEP_KEYS)):
            self.add(key.removeprefix(IDEMPOTENCY_INDEX_PREFIX) for key, _ in entries)
            found += sum(chunk_key < log_end for _, chunk_key in entries)
            last_key, _ = entries[-1]
            start = last_key + b"\0"
            yield
        if found != expected:
            reason = f"the index has {found} keys, but the state counts {expected}"
            raise StoreCorrupt(self._store.path, "the idempotency keys", reason)


def _position(key_hash: bytes, size_bytes: int) -> tuple[int, int]:
    """Return the offset of a key's byte in a filter, and the mask of its bits in that byte.

    The offset rises with the hash, so a fill passes through the memory once, in order.
    """
    return int.from_bytes(key_hash[:4]) * size_bytes >> 32, _MASKS[key_hash[-1]]
