"""The replica, which runs consensus across epochs with one engine per epoch.

An :class:`~consensus.engine.Engine` works with a single validator set. The :class:`Replica` holds
the engine of the current epoch, routes each message according to its epoch, and replaces the engine
when the epoch's last block, its *boundary block*, has been executed and stored. The *driver*, which
is the node's code that runs the replica and performs its I/O, reports this with the input
``EpochOpened``.

The replica implements these rules of protocol sections 8.12 and 8.13:

* EP5  On ``EpochOpened``, cancel the old engine's timers and start an engine for the new validator
       set. Pass it the connected peers, the last ``WorkChanged`` (the driver's report of pending
       work) and the buffered messages.
* EP6  Respond to a message of an earlier epoch with that epoch's *closing certificate*, which is
       the finalization of its boundary block. The lagging peer can verify it with its own validator
       set. Never respond to a certificate, because it may itself be such a response, and two nodes
       could then respond to each other forever.
* EP7  A message of a later epoch cannot be verified, because the validator set is not known yet.
       Tell the engine that the peer is ahead. If the message belongs to the next epoch, also buffer
       it, up to a limit per peer.
* EP8  A node that may have lost votes is in *quarantine* and does not vote (rule RS2). If it has
       not learned its sign floor, the quarantine continues in the next epoch.

An engine that has halted because it detected a safety violation (rule HA1) is never replaced.
"""

from collections import deque
from dataclasses import dataclass, field, replace
from typing import Final

from consensus.engine import Engine
from consensus.messages import (
    Certificate,
    CertificateMessage,
    ConsensusMessage,
    GetCertificates,
    GetProposal,
    Proposal,
    Status,
)
from consensus.ports import (
    CancelTimer,
    Effect,
    EngineConfig,
    EngineStatus,
    EpochOpened,
    Input,
    PeerAhead,
    PeerConnected,
    PeerDisconnected,
    PeerId,
    Received,
    Restored,
    Send,
    WorkChanged,
)
from ledger.block import block_hash
from ledger.errors import InvariantViolation
from ledger.validators import Vote, VoteKind
from ledger.values import Digest, Epoch, Height, View

CLOSING_CERTIFICATES_KEPT: Final = 64
"""Number of recent epochs whose closing certificates are kept in memory for lagging peers. A peer
that is further behind fetches chain segments instead."""

BUFFERED_MESSAGES_MAX: Final = 32
"""Number of messages of the next epoch that are buffered per peer, not counting the proposal. It
covers the votes and statuses of several views."""

BUFFERED_CERTIFICATES_MAX: Final = 8
"""Maximum number of certificates in a buffered message. Only a response to ``GetCertificates``
contains more certificates, and this node never requests certificates of the next epoch. Without
this limit, the buffer could grow to 17 MB per peer."""


@dataclass(slots=True)
class _PeerState:
    """The state of a connected peer that outlasts a single engine."""

    claimed_epoch: Epoch
    """The highest epoch that the peer's messages have named. It starts as this node's epoch at the
    time when the peer connected."""
    last_response_ms: int | None = None
    """The monotonic time at which the peer was last sent a closing certificate."""
    buffered_proposal: Proposal | None = None
    """The peer's latest proposal of the next epoch. Proposals are large, so only one is kept."""
    buffered_messages: deque[ConsensusMessage] = field(
        default_factory=lambda: deque(maxlen=BUFFERED_MESSAGES_MAX)
    )
    """The peer's other messages of the next epoch, in order of arrival."""

    def buffer(self, message: ConsensusMessage) -> None:
        """Buffer a message of the next epoch. If the buffer is full, drop its oldest message."""
        if isinstance(message, Proposal):
            self.buffered_proposal = message
        elif not _has_too_many_certificates(message):
            self.buffered_messages.append(message)

    def drain(self) -> list[ConsensusMessage]:
        """Remove and return the buffered messages, starting with the proposal."""
        messages = list(self.buffered_messages)
        if self.buffered_proposal is not None:
            messages.insert(0, self.buffered_proposal)
        self.buffered_proposal = None
        self.buffered_messages.clear()
        return messages


def _has_too_many_certificates(message: ConsensusMessage) -> bool:
    return (
        isinstance(message, CertificateMessage)
        and len(message.certificates) > BUFFERED_CERTIFICATES_MAX
    )


class Replica:
    """The consensus state machine of one node, and the entry point of this package.

    Args:
        config: The configuration of the epoch to start in. This is the epoch of the executed head,
            or the following epoch if the head is a boundary block.
        restored: The consensus state that was loaded from disk.
    """

    def __init__(self, config: EngineConfig, restored: Restored) -> None:
        self._config = config
        self._engine = Engine(config, restored)
        self._nonce = restored.nonce
        """The value of ``Restored.nonce`` at startup, which every later engine reuses."""
        self._peers: Final[dict[PeerId, _PeerState]] = {}
        self._last_work_report: WorkChanged | None = None
        self._closing_certificates: Final[dict[Epoch, Certificate]] = {}
        for certificate in restored.closing_certificates:
            self._add_closing_certificate(certificate)

    def start(self, now_ms: int) -> list[Effect]:
        """Resume from the restored state. Call this exactly once, before the first :meth:`step`.

        Args:
            now_ms: The time of a monotonic clock, in milliseconds.

        Returns:
            The effects that the driver must perform, in order.

        Raises:
            InvariantViolation: The replica has already been started.
        """
        return self._engine.start(now_ms)

    def step(self, now_ms: int, event: Input) -> list[Effect]:
        """Handle one input.

        An invalid message from a peer never raises an error. It is ignored or causes ``Penalize``.

        Args:
            now_ms: The time of a monotonic clock, in milliseconds.
            event: The input.

        Returns:
            The effects that the driver must perform, in order.

        Raises:
            InvariantViolation: The driver has a bug. Either ``Built`` contains an invalid header,
                or ``EpochOpened`` has an old epoch number or the wrong closing certificate.
        """
        if isinstance(event, Received):
            return self._on_received(now_ms, event)
        if isinstance(event, EpochOpened):
            return self._open_epoch(now_ms, event)
        if isinstance(event, WorkChanged):
            self._last_work_report = event
        elif isinstance(event, PeerConnected):
            self._peers[event.peer] = _PeerState(claimed_epoch=self.epoch)
        elif isinstance(event, PeerDisconnected):
            self._peers.pop(event.peer, None)
        return self._engine.step(now_ms, event)

    @property
    def config(self) -> EngineConfig:
        """The configuration of the current epoch."""
        return self._config

    @property
    def epoch(self) -> Epoch:
        """The current epoch."""
        return self._config.epoch

    @property
    def view(self) -> View:
        """The current view."""
        return self._engine.view

    @property
    def is_sign_floor_known(self) -> bool:
        """Whether this node could vote in the next epoch without first asking a quorum (EP8)."""
        return self._engine.quarantine is None

    @property
    def tip(self) -> Digest:
        """The hash of the highest notarized or finalized block, which is the likely next parent."""
        return self._engine.tip

    def must_retain(self, block_hash: Digest, height: Height) -> bool:
        """Return whether the driver must keep the body of a block that it has not executed yet."""
        return self._engine.must_retain(block_hash, height)

    def status(self) -> EngineStatus:
        """Return a snapshot of the current engine for monitoring."""
        return self._engine.status()

    # --- Routing messages by epoch ----------------------------------------------------------------

    def _epoch_of(self, message: ConsensusMessage) -> Epoch:
        """Return a message's epoch. A ``StatusRequest`` has none and counts as current."""
        if isinstance(message, (Vote, Proposal, Status, GetCertificates, GetProposal)):
            return message.epoch
        if isinstance(message, CertificateMessage):
            return message.certificates[0].epoch
        return self.epoch

    def _on_received(self, now_ms: int, event: Received) -> list[Effect]:
        epoch = self._epoch_of(event.message)
        if epoch == self.epoch:
            return self._engine.step(now_ms, event)
        if epoch < self.epoch:
            return self._on_earlier_epoch(now_ms, event, epoch)
        return self._on_later_epoch(now_ms, event, epoch)

    def _on_earlier_epoch(self, now_ms: int, event: Received, epoch: Epoch) -> list[Effect]:
        """Send a lagging peer the closing certificate of its epoch, at a limited rate (EP6)."""
        peer = self._peers.get(event.peer)
        certificate = self._closing_certificates.get(epoch)
        if peer is None or certificate is None or isinstance(event.message, CertificateMessage):
            return []
        window_ms = self._config.timing.response_window_ms
        if peer.last_response_ms is not None and now_ms - peer.last_response_ms < window_ms:
            return []
        peer.last_response_ms = now_ms
        return [Send(event.peer, CertificateMessage((certificate,)))]

    def _on_later_epoch(self, now_ms: int, event: Received, epoch: Epoch) -> list[Effect]:
        """Buffer a message for the next epoch, and tell the engine that the peer is ahead (EP7)."""
        peer = self._peers.get(event.peer)
        if peer is None:
            return []
        peer.claimed_epoch = max(peer.claimed_epoch, epoch)
        if epoch == self.epoch + 1:
            peer.buffer(event.message)
        return self._engine.step(now_ms, PeerAhead(event.peer))

    # --- Changing epochs --------------------------------------------------------------------------

    def _open_epoch(self, now_ms: int, event: EpochOpened) -> list[Effect]:
        """Replace the engine with one for the new epoch (EP5, EP8)."""
        self._validate_epoch_opened(event)
        old_status = self._engine.status()
        if old_status.halted is not None:
            return []
        effects: list[Effect] = [CancelTimer(timer) for timer in old_status.timers]

        is_quarantined = event.restored.quarantined or not self.is_sign_floor_known
        restored = replace(event.restored, quarantined=is_quarantined, nonce=self._nonce)
        self._config = event.config
        self._engine = Engine(event.config, restored)
        self._add_closing_certificate(event.closing_certificate)

        effects += self._engine.start(now_ms)
        for peer_id in self._peers:
            effects += self._engine.step(now_ms, PeerConnected(peer_id))
        if self._last_work_report is not None:
            effects += self._engine.step(now_ms, self._last_work_report)
        for peer_id, peer in self._peers.items():
            for message in peer.drain():
                effects += self._on_received(now_ms, Received(peer_id, message))
            if peer.claimed_epoch > self.epoch:
                effects += self._engine.step(now_ms, PeerAhead(peer_id))
        return effects

    def _validate_epoch_opened(self, event: EpochOpened) -> None:
        config = event.config
        if config.epoch <= self.epoch:
            raise InvariantViolation(
                "later_epoch", f"expected an epoch after {self.epoch}, received {config.epoch}"
            )
        certificate = event.closing_certificate
        base_hash = block_hash(config.chain_id, config.base)
        if certificate.kind is not VoteKind.FINALIZE or certificate.value.block_hash != base_hash:
            raise InvariantViolation(
                "closing_of_base",
                f"expected a finalization of the boundary block {base_hash.hex()}, received a "
                f"{certificate.kind.name} certificate of {certificate.value.block_hash.hex()}",
            )

    def _add_closing_certificate(self, certificate: Certificate) -> None:
        self._closing_certificates[certificate.epoch] = certificate
        if len(self._closing_certificates) > CLOSING_CERTIFICATES_KEPT:
            oldest_epoch = min(self._closing_certificates)
            del self._closing_certificates[oldest_epoch]
