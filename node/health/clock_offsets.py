"""Compares this node's wall clock with the clocks of its peers (ADR 0046).

Every heartbeat measures the offset of a peer's clock. A peer can report any time that it likes, so
the offsets never adjust a clock and never affect consensus. They have two uses: they tell operators
which clock is wrong, and they make this node's readiness check fail if its own clock disagrees with
the validators' clocks.
"""

import logging
from collections.abc import Sequence
from statistics import median_high, median_low
from typing import Final

from consensus.ports import PeerId
from ledger.validators import ValidatorSet, quorum_size
from node.blocks.validation import TIME_AHEAD_MS_MAX
from p2p.network import Network

OFFSET_MS_MAX: Final = TIME_AHEAD_MS_MAX
"""Largest acceptable offset between two clocks. A validator delays its vote for a block whose
timestamp is further ahead of its own clock than this (rule V2 of the protocol)."""

log = logging.getLogger("node")


class ClockOffsetMonitor:
    """Evaluates the clock offsets that the network has measured."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._differing: set[PeerId] = set()
        """The peers whose clock offset has been logged as too large and has not recovered since."""

    def own_offset_ms(self, validators: ValidatorSet) -> int:
        """Return how far this node's clock is ahead of the validators' median clock.

        The result is negative if the clock is behind. It excludes the part of the difference that
        network delays could explain.
        """
        offsets_ms = [
            peer.clock_offset.certain_ms
            for peer in self._network.peers()
            if peer.clock_offset is not None and validators.index_of_node(peer.peer_id) is not None
        ]
        if validators.index_of_node(self._network.node_id) is not None:
            offsets_ms.append(0)  # This node is a validator too, and agrees with its own clock.
        # The offsets say how far the peers are ahead of this node, so the sign is reversed.
        return -median_offset_ms(offsets_ms, validators)

    def log_changes(self) -> None:
        """Log each peer whose clock offset has crossed ``OFFSET_MS_MAX``. Call it every second."""
        for peer in self._network.peers():
            offset = peer.clock_offset
            if offset is None:
                continue
            fields = {"peer": peer.name, "offset_ms": offset.estimate_ms}
            was_different = peer.peer_id in self._differing
            if not was_different and abs(offset.certain_ms) > OFFSET_MS_MAX:
                self._differing.add(peer.peer_id)
                log.warning("peer_clock_differs", extra=fields)
            elif was_different and abs(offset.estimate_ms) + offset.error_ms <= OFFSET_MS_MAX:
                self._differing.remove(peer.peer_id)
                log.info("peer_clock_agrees", extra=fields)


def median_offset_ms(offsets_ms: Sequence[int], validators: ValidatorSet) -> int:
    """Return the median of the validators' offsets, in a way that resists false reports.

    If there are too few measurements for the honest validators to be a majority, the list is padded
    with zeros. If there are two middle values, the one closer to zero is used, or zero if their
    signs differ. A nonzero result therefore means that at least two validators, including an honest
    one, have an offset at least that large in the same direction.
    """
    faulty_max = validators.size - quorum_size(validators.size)
    count_min = 2 * max(1, faulty_max) + 1
    padded = [*offsets_ms, *[0] * (count_min - len(offsets_ms))]
    low = median_low(padded)
    high = median_high(padded)
    if low > 0:
        return low
    if high < 0:
        return high
    return 0
