"""The idle policy, which decides when the chain needs a block, and the jitter of retries.

An idle chain changes no views, produces no blocks and runs only the timer for the *beacon*, an
occasional empty block that shows that the chain is live. The chain becomes active for one of these
reasons, which are labeled as in protocol section 8.9:

(a) Transactions are waiting.
(b) A change of the validator set is waiting.
(c) A block that a quorum has notarized (voted valid) has not become final in time.
(d) The latest state root is not in any finalized header. A header carries the state root of an
    earlier height, so the last transactions need a further, empty *seal block* that publishes the
    state root after them.

:class:`Activity` tracks these four reasons. The engine adds the remaining ones, (e) to (h): the
beacon, and messages which show that other validators are active or wait for a proposal.

Timing affects only liveness. A timer that fires early or late never endangers safety.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Final

from consensus.rules import is_boundary
from ledger.block import Header
from ledger.values import Height, View

JITTER_PERCENT: Final = 10
"""Maximum deviation of a retry interval. It keeps the nodes from all retrying at the same time."""


def jittered(period_ms: int, seed: int, attempt: int) -> int:
    """Vary a period pseudo-randomly. The variation comes from a hash, so it is deterministic.

    Args:
        period_ms: The nominal period.
        seed: A number that differs between validators, such as the validator index.
        attempt: The number of retries so far.

    Returns:
        A period in milliseconds within ``JITTER_PERCENT`` of the nominal period.
    """
    deviation_max_ms = period_ms * JITTER_PERCENT // 100
    digest = sha256(b"%d/%d" % (seed, attempt)).digest()
    offset_ms = int.from_bytes(digest[:8], "big") % (2 * deviation_max_ms + 1)
    return period_ms - deviation_max_ms + offset_ms


def changes_state(header: Header) -> bool:
    """Return whether a block has transactions or changes the validator set."""
    return header.transaction_count > 0 or is_boundary(header)


class Activity:
    """Tracks the reasons (a) to (d) for which the chain needs another block."""

    def __init__(self, head: Header) -> None:
        self.has_pending_work = False
        """Whether the application has reported transactions (a) or a validator set change (b)."""
        self.abandoned_view = View(0)
        """The highest skipped (nullified) view whose proposal had transactions. Those transactions
        count as waiting (a) while ``abandoned_view > final_block_view``, the view of the highest
        finalized block."""
        self.unfinalized_since_ms: int | None = None
        """The monotonic time since which a notarized block has been waiting to become final (c), or
        None if there is no such block."""
        self.is_seal_due = False
        """Whether a seal block is needed (d) and the engine's delay before it (the SEAL timer) has
        passed."""
        self._sealed_height = head.executed_height
        """The height whose state root is in the highest finalized header."""
        # At startup, only the header of the head (the latest block) is known. If the head is empty,
        # the height of the last change is unknown, and Height(0) means that no seal is needed.
        # Assuming the opposite could keep this node active while all other nodes are idle. If a
        # seal is in fact needed, the other validators produce it. If they have all restarted too,
        # the next beacon block serves as the seal block.
        self._last_change_height = head.height if changes_state(head) else Height(0)
        """The height of the last finalized block that is known to have changed the state."""

    @property
    def needs_seal(self) -> bool:
        """Whether the state root after the last state change is not in a finalized header yet."""
        return self._last_change_height > self._sealed_height

    def is_sealable(self, executed_height: Height) -> bool:
        """Return whether a seal block is needed and this node has computed the root for it."""
        return self.needs_seal and executed_height >= self._last_change_height

    def on_finalized(self, headers: Iterable[Header]) -> None:
        """Record newly finalized blocks, given in order of height."""
        for header in headers:
            self._sealed_height = header.executed_height
            if changes_state(header):
                self._last_change_height = header.height
            # Every block restarts the delay. A node whose timer fired just before this block would
            # otherwise time out in a view in which the others are idle.
            self.is_seal_due = False

    def has_work(self, final_block_view: View) -> bool:
        """Return whether transactions (a) or a validator set change (b) are waiting."""
        return self.has_pending_work or self.abandoned_view > final_block_view

    def needs_block(self, final_block_view: View, now_ms: int, finality_timeout_ms: int) -> bool:
        """Return whether the chain needs a block even if the leader has no transactions for it.

        Args:
            final_block_view: The view of the highest finalized block.
            now_ms: The monotonic time.
            finality_timeout_ms: The time that a notarized block may take to become final (c).
        """
        is_finality_overdue = (
            self.unfinalized_since_ms is not None
            and now_ms - self.unfinalized_since_ms >= finality_timeout_ms
        )
        return self.is_seal_due or self.abandoned_view > final_block_view or is_finality_overdue
