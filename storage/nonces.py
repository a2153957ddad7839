"""Keeps the nonce keys of the finalized chain in memory, more compactly than ``UsedNonces`` does.

A *nonce key* is a transaction's sender and nonce. A node must remember every nonce key until its
transaction expires, for up to eleven minutes. No key can be evicted earlier, because that would
allow a replay. Keys are grouped by *period*: the interval of ``NONCE_PERIOD_MS`` in which their
transaction expires.

In a Python set, a key takes about 110 bytes. When the sets hold more than ``UNPACKED_KEYS_MAX``
keys, the excess moves into a *packed* hash table, whose buckets are byte strings. There a key takes
about 50 bytes, but is slower to find. The keys are rebuilt from the stored blocks at startup.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.block_rules import NONCE_PERIOD_MS, NonceKeys, UsedNonces

if TYPE_CHECKING:
    from collections.abc import Iterable

    from ledger.values import TimeMs

UNPACKED_KEYS_MAX: Final = 300_000
"""Number of keys that stay in sets, where they take about 35 MB."""
BUCKETS: Final = 2**18
"""Number of buckets in the packed table. With five million keys, a bucket has 600 bytes."""

KEY_BYTES: Final = 28
PERIOD_BYTES: Final = 4
ENTRY_BYTES: Final = KEY_BYTES + PERIOD_BYTES
"""An entry is a nonce key followed by the period of its expiry. A bucket is a run of entries."""


class _PackedKeys(NamedTuple):
    """The keys in a packed table that expire in ``first_period`` or later."""

    buckets: list[bytes]
    first_period: bytes

    def __contains__(self, nonce_key: object) -> bool:
        return isinstance(nonce_key, bytes) and not self.isdisjoint((nonce_key,))

    def isdisjoint(self, nonce_keys: Iterable[bytes]) -> bool:
        buckets = self.buckets
        for nonce_key in nonce_keys:
            # The built-in hash is seeded per process, so an attacker cannot fill one bucket.
            bucket = buckets[hash(nonce_key) % BUCKETS]
            offset = bucket.find(nonce_key)
            while offset >= 0:
                period = bucket[offset + KEY_BYTES : offset + ENTRY_BYTES]
                # A match counts only if it starts at an entry boundary and has not expired.
                if offset % ENTRY_BYTES == 0 and period >= self.first_period:
                    return False
                offset = bucket.find(nonce_key, offset + 1)
        return True


class FinalNonces(UsedNonces):
    """The nonce keys of the finalized chain, with the same lookup results as ``UsedNonces``.

    At most ``UNPACKED_KEYS_MAX`` keys stay in sets. The others move into the packed table.
    """

    __slots__ = ("_buckets", "_current_period", "_last_packed_period")

    def __init__(self) -> None:
        super().__init__()
        self._buckets: list[bytes] = []
        """The packed table. It is created on first use, and emptied once all its keys expire."""
        self._current_period = 0
        self._last_packed_period = 0
        """The latest period of any packed key. Once it has passed, the whole table is dropped."""

    def merge_block(self, time_ms: TimeMs, block_nonces: UsedNonces) -> None:
        """Add the next block's nonce keys, and prune the keys that have expired by ``time_ms``."""
        super().merge_block(time_ms, block_nonces)
        self._current_period = time_ms // NONCE_PERIOD_MS
        if self._last_packed_period < self._current_period:
            self._buckets = []
        self.pack_excess()

    def pack_excess(self) -> None:
        """Move keys from the sets into the packed table until the sets are within their limit."""
        excess = sum(map(len, self._keys_by_period.values())) - UNPACKED_KEYS_MAX
        while excess > 0:
            period = min(self._keys_by_period)
            keys = self._keys_by_period[period]
            count = min(excess, len(keys))
            self._pack([keys.pop() for _ in range(count)], period)
            if not keys:
                del self._keys_by_period[period]
            excess -= count

    def _pack(self, nonce_keys: list[bytes], period: int) -> None:
        if not self._buckets:
            self._buckets = [b""] * BUCKETS
        self._last_packed_period = max(self._last_packed_period, period)
        buckets = self._buckets
        suffix = _encode_period(period)
        current_period = _encode_period(self._current_period)
        for nonce_key in nonce_keys:
            index = hash(nonce_key) % BUCKETS
            bucket = buckets[index]
            # Drop the expired entries at the front of the bucket, where the oldest ones are. Doing
            # this on insertion avoids a scan of the whole table.
            while bucket and bucket[KEY_BYTES:ENTRY_BYTES] < current_period:
                bucket = bucket[ENTRY_BYTES:]
            buckets[index] = b"".join((bucket, nonce_key, suffix))

    def conflicting(self, time_ms: TimeMs) -> list[NonceKeys]:
        """Return the collections of nonce keys that a block at ``time_ms`` must not contain."""
        collections = super().conflicting(time_ms)
        if self._buckets:
            first_period = max(self._current_period, time_ms // NONCE_PERIOD_MS)
            collections.append(_PackedKeys(self._buckets, _encode_period(first_period)))
        return collections


def _encode_period(period: int) -> bytes:
    """Encode a period so that byte order is numeric order. Four bytes suffice past year 9999."""
    return period.to_bytes(PERIOD_BYTES, "big")
