"""When something has to happen, and how long the engine waits for it.

A chain without work has no views, no blocks and no timers (but a slow beacon). Work is:
transactions or a change of the set that wait, a block that is notarized and does not become final,
a state root that no final header carries yet, or other validators that have work. Waiting never
decides anything that is signed into the chain: a late timer costs time, never safety. Normative
text: ``docs/protocol.md``, Idle policy and Timers.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from typing import Final

from consensus.rules import is_boundary
from ledger.block import Header
from ledger.values import Height, View

BACKOFF_MIN: Final = 1000
"""Factor on ``lead_ms`` and ``view_ms`` in thousandths: none."""

BACKOFF_MAX: Final = 8000
"""Cap of the factor: no view waits longer than 16 s, however long a halt was."""

JITTER_PERCENT: Final = 10
"""Retries are spread by this much, so that nodes do not all repeat at the same moment."""


class Backoff:
    """Factor by which waiting grows after own timeouts: x 1.5 each, x 0.9 per finalised block.

    A slow decay instead of a reset: on a slow network a reset would fail every second view.
    """

    def __init__(self) -> None:
        self.factor = BACKOFF_MIN
        """In thousandths."""

    def grow(self) -> None:
        """Record an own timeout."""
        self.factor = min(BACKOFF_MAX, self.factor * 3 // 2)

    def decay(self) -> None:
        """Record a finalised block."""
        self.factor = max(BACKOFF_MIN, self.factor * 9 // 10)

    def scaled(self, period_ms: int) -> int:
        """Return the period times the factor."""
        return period_ms * self.factor // BACKOFF_MIN


def jittered(period_ms: int, who: int, attempt: int) -> int:
    """Return the period plus or minus ten percent, by a digest of who waits and how often."""
    span = period_ms * JITTER_PERCENT // 100
    draw = int.from_bytes(sha256(b"%d/%d" % (who, attempt)).digest()[:8], "big")
    return period_ms - span + draw % (2 * span + 1)


def _is_full(header: Header) -> bool:
    """Tell whether a block changes the state by itself: transactions, or another validator set."""
    return header.transaction_count > 0 or is_boundary(header)


class Activity:
    """What this node knows about work; the engine adds what it sees of others in the view."""

    def __init__(self, head: Header) -> None:
        self.pending = False
        """(a), (b) Transactions wait, or a change of the validator set."""
        self.abandoned = View(0)
        """(a) Highest nullified view whose block had transactions, which now wait for another."""
        self.unfinalized_ms: int | None = None
        """(c) Since when a notarized block has been above the finalised one."""
        self.is_seal_due = False
        """(d) The sealing block has been waited for long enough."""
        self.sealed = head.executed_height
        """Height whose state root is in the finalised header."""
        # An empty head says nothing about its parent. The others know; whoever wants a seal block
        # alone waits for it in vain. If all have just started, the beacon's block is the seal.
        self._last_full = head.height if _is_full(head) else Height(0)

    @property
    def needs_seal(self) -> bool:
        """Whether the root of the last block that is not empty is in no finalised header yet."""
        return self._last_full > self.sealed

    def is_sealable(self, executed: Height) -> bool:
        """Tell whether that block is executed here, so that a header can carry its root."""
        return self.needs_seal and executed >= self._last_full

    def finalized(self, headers: Iterable[Header]) -> None:
        """Record newly finalised blocks, oldest first."""
        for header in headers:
            self.sealed = header.executed_height
            if _is_full(header):
                self._last_full = header.height
        if not self.needs_seal:
            self.is_seal_due = False

    def has_transactions(self, final_view: View) -> bool:
        """Tell whether transactions wait as far as this node knows: reason (a)."""
        return self.pending or self.abandoned > final_view

    def needs_block(self, final_view: View, now_ms: int, patience_ms: int) -> bool:
        """Tell whether the view needs a block, empty if need be: reasons (c), (d)."""
        return (
            self.is_seal_due
            or self.abandoned > final_view
            or (self.unfinalized_ms is not None and now_ms - self.unfinalized_ms >= patience_ms)
        )
