"""Sends pending transactions to peers.

A transaction from a client or an observer is relayed to every peer except its sender. A transaction
from a validator is not relayed, because the first validator that received it has already sent it to
all of its peers. A transaction therefore normally crosses each link only once.

Gossip can be lost while a connection is down. The oldest pending transactions are therefore sent
again periodically, and to each peer that connects.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from consensus.ports import PeerId
from ledger.values import TimeMs
from node.core.mempool import Mempool
from node.core.shared import Core
from p2p.network import Network

RESEND_AFTER_MS: Final = 1_000
"""Age at which a pending transaction is sent again."""
RESEND_TRANSACTIONS: Final = 20
"""Maximum number of transactions in one resend. A few are enough to make the next leader propose a
block, so consensus does not go idle while transactions are pending."""
RECONNECT_TRANSACTIONS: Final = 1_000
"""Number of pending transactions that are sent to a newly connected peer."""
RECONNECT_BYTES: Final = 256 * 1024
"""Limit on the total size of those transactions, because a peer could reconnect repeatedly."""


class Gossip:
    """Decides which transactions are sent to which peers."""

    def __init__(
        self, core: Core, network: Network, is_validator: Callable[[PeerId], bool]
    ) -> None:
        """Create the gossip component.

        Args:
            core: The shared state, for the mempool.
            network: Batches and sends the transactions.
            is_validator: Returns whether a peer is in the current validator set.
        """
        self._core = core
        self._network = network
        self._is_validator = is_validator

    def publish(self, wires: Sequence[bytes], source: PeerId | None) -> None:
        """Relay admitted transactions. ``source`` is the sending peer, or None for a client."""
        with self._core.cpu_timers.measure("gossip"):
            if source is None:
                self._network.gossip(wires)
            elif not self._is_validator(source):
                self._network.gossip(wires, exclude=(source,))

    def resend_overdue(self, now_ms: TimeMs) -> None:
        """Send the oldest overdue transactions to all peers again."""
        wires = overdue_transactions(self._core.mempool, now_ms)
        if wires:
            self._network.gossip(wires)

    def on_connected(self, peer: PeerId) -> None:
        """Send the oldest pending transactions to a newly connected peer."""
        wires = []
        total_bytes = 0
        for entry in self._core.mempool.oldest(RECONNECT_TRANSACTIONS):
            total_bytes += len(entry.transaction.wire)
            if total_bytes > RECONNECT_BYTES:
                break
            wires.append(entry.transaction.wire)
        if wires:
            # Gossip has no recipient argument, so every other peer is excluded instead.
            others = [other for other in self._network.connected() if other != peer]
            self._network.gossip(wires, exclude=others)


def overdue_transactions(mempool: Mempool, now_ms: TimeMs) -> list[bytes]:
    """Return the encoded transactions that should be sent again.

    A transaction is overdue when it has been pending for ``RESEND_AFTER_MS``. It also counts as
    overdue if its arrival time is later than ``now_ms``. In that case the clock has been set back,
    and could take hours to reach the arrival time again.
    """
    return [
        entry.transaction.wire
        for entry in mempool.oldest(RESEND_TRANSACTIONS)
        if now_ms < entry.received_ms or now_ms >= entry.received_ms + RESEND_AFTER_MS
    ]
