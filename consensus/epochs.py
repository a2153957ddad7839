"""One node's consensus over all epochs: an engine per epoch, and the way from one to the next.

An :class:`~consensus.engine.Engine` knows one validator set and nothing after it. A replica holds
the engine of the present epoch, gives it what concerns it, and replaces it when the driver says
that the boundary block is executed and durable. Messages are sorted by epoch.

* EP5  On ``EpochOpened``: cancel the timers of the old engine, start one over the new set, tell it
       the connected peers, whether work waits and what was held back for it (EP7).
* EP6  A peer of an earlier epoch is a straggler: answer it with the finalization that closed that
       epoch, which its own set can check. Certificates are not answered: they may be such answers.
* EP7  A message of a later epoch proves nothing here, for its set is not known. If it is of the
       next epoch, hold it back, a bounded number per peer; tell the engine that the peer is ahead.
* EP8  A quarantine (RS2) does not end with its epoch: the engine of the next one starts in it.

A halted engine (HA1) is never replaced. Normative text: ``docs/protocol.md``, Epochs.
"""

from __future__ import annotations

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
    EpochInput,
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
"""Closing finalizations kept for stragglers; who is further behind follows the chain by heights."""

HELD_BACK_MAX: Final = 32
"""Messages of the next epoch kept per peer, the newest: some views of votes, and statuses."""

HELD_BACK_CERTIFICATES_MAX: Final = 8
"""Certificates in a message that is kept: more than a relay or a helpful answer has. A page of them
answers a request, and nobody asks for those of the next epoch; 32 pages would be 17 MB per peer."""


@dataclass(slots=True)
class _PeerEpochs:
    """A connected peer, as far as it concerns more than one epoch."""

    claim: Epoch
    """Latest epoch of which it has sent anything."""
    answered_ms: int | None = None
    """Monotonic time of the last answer to it as a straggler."""
    proposal: Proposal | None = None
    """Of the next epoch, the newest only: proposals are large."""
    others: deque[ConsensusMessage] = field(default_factory=lambda: deque(maxlen=HELD_BACK_MAX))
    """Of the next epoch, in the order in which they came."""

    def hold_back(self, message: ConsensusMessage) -> None:
        """Keep a message of the next epoch, forgetting the oldest if there are too many."""
        if isinstance(message, Proposal):
            self.proposal = message
        elif not _is_page(message):
            self.others.append(message)

    def release(self) -> list[ConsensusMessage]:
        """Hand out what was held back."""
        proposals = [] if self.proposal is None else [self.proposal]
        messages = [*proposals, *self.others]
        self.proposal = None
        self.others.clear()
        return messages


def _is_page(message: ConsensusMessage) -> bool:
    """Tell whether a message carries more certificates than anyone sends unasked."""
    return (
        isinstance(message, CertificateMessage)
        and len(message.certificates) > HELD_BACK_CERTIFICATES_MAX
    )


class Replica:
    """State machine of one node; a driver holds exactly one."""

    def __init__(self, config: EngineConfig, restored: Restored) -> None:
        """Begin in the epoch of ``config``: of the epoch that the executed head is in or opens."""
        self._config = config
        self._engine = Engine(config, restored)
        self._nonce = restored.nonce
        self._is_in_doubt = restored.quarantined
        """Own votes may have been forgotten when the present engine began."""
        self._channels: Final[dict[PeerId, _PeerEpochs]] = {}
        self._work: WorkChanged | None = None
        self._closings: Final[dict[Epoch, Certificate]] = {}
        for closing in restored.closing_certificates:
            self._keep_closing(closing)

    def start(self, now_ms: int) -> list[Effect]:
        """Return the effects of a start or restart; call once, before the first :meth:`step`."""
        return self._engine.start(now_ms)

    def step(self, now_ms: int, event: Input) -> list[Effect]:
        """Handle one input at monotonic time ``now_ms`` and return the effects, in order.

        Raises:
            InvariantViolation: ``EpochOpened`` opens no later epoch or names another closing.
        """
        if isinstance(event, Received):
            return self._receive(now_ms, event)
        if isinstance(event, WorkChanged):
            self._work = event
        elif isinstance(event, PeerConnected):
            self._channels[event.peer] = _PeerEpochs(self.epoch)
        elif isinstance(event, PeerDisconnected):
            self._channels.pop(event.peer, None)
        elif isinstance(event, EpochOpened):
            return self._open_epoch(now_ms, event)
        return self._engine.step(now_ms, event)

    @property
    def config(self) -> EngineConfig:
        """The present epoch: its set, the own index in it, its base."""
        return self._config

    @property
    def epoch(self) -> Epoch:
        """Present epoch."""
        return self._config.epoch

    @property
    def view(self) -> View:
        """Present view of the present epoch."""
        return self._engine.view

    @property
    def tip(self) -> Digest:
        """Highest notarized block, or the finalised one: what the next block likely extends."""
        return self._engine.tip

    def must_retain(self, block_hash: Digest, height: Height) -> bool:
        """Tell whether the driver must keep a block: known here, or final and not executed."""
        return self._engine.must_retain(block_hash, height)

    def status(self) -> EngineStatus:
        """Return a snapshot for operators."""
        return self._engine.status()

    # --- messages ---------------------------------------------------------------------------------

    def _epoch_of(self, message: ConsensusMessage) -> Epoch:
        """Return the epoch that a message is of; what names none is of the present one."""
        if isinstance(message, (Vote, Proposal, Status, GetCertificates, GetProposal)):
            return message.epoch
        if isinstance(message, CertificateMessage):
            return message.certificates[0].epoch
        return self.epoch

    def _receive(self, now_ms: int, event: Received) -> list[Effect]:
        epoch, here = self._epoch_of(event.message), self.epoch
        if epoch == here:
            return self._engine.step(now_ms, event)
        if epoch < here:
            return self._on_earlier_epoch(now_ms, event, epoch)
        return self._look_ahead(now_ms, event, epoch)

    def _on_earlier_epoch(self, now_ms: int, event: Received, epoch: Epoch) -> list[Effect]:
        """EP6: let a peer of an earlier epoch see how that epoch ended, not too often."""
        channel, closing = self._channels.get(event.peer), self._closings.get(epoch)
        if channel is None or closing is None or isinstance(event.message, CertificateMessage):
            return []
        window_ms = self._config.timing.retry_ms // 4
        if channel.answered_ms is not None and now_ms - channel.answered_ms < window_ms:
            return []
        channel.answered_ms = now_ms
        return [Send(event.peer, CertificateMessage((closing,)))]

    def _look_ahead(self, now_ms: int, event: Received, epoch: Epoch) -> list[Effect]:
        """EP7: keep what the next engine may need, and take the rest for a hint only."""
        channel = self._channels.get(event.peer)
        if channel is None:
            return []
        channel.claim = max(channel.claim, epoch)
        if epoch == self.epoch + 1:
            channel.hold_back(event.message)
        return self._engine.step(now_ms, PeerAhead(event.peer))

    # --- epochs -----------------------------------------------------------------------------------

    def _open_epoch(self, now_ms: int, event: EpochOpened) -> list[Effect]:
        """EP5, EP8: replace the engine."""
        config, before = event.config, self._engine.status()
        self._check_opening(event)
        if before.halted is not None:
            return []
        effects: list[Effect] = [CancelTimer(timer) for timer in before.timers]
        # An observer is not quarantined; if it has become a member, its doubt is as old as it is.
        is_still_in_doubt = self._engine.quarantine is not None or (
            self._config.me is None and self._is_in_doubt
        )
        self._is_in_doubt = event.restored.quarantined or is_still_in_doubt
        self._config = config
        restored = replace(event.restored, quarantined=self._is_in_doubt, nonce=self._nonce)
        self._engine = Engine(config, restored)
        self._keep_closing(event.closing_certificate)
        effects += self._engine.start(now_ms)
        inputs: list[EpochInput] = [PeerConnected(peer) for peer in self._channels]
        if self._work is not None:
            inputs.append(self._work)
        for each in inputs:
            effects += self._engine.step(now_ms, each)
        for peer, channel in self._channels.items():
            for message in channel.release():
                effects += self._receive(now_ms, Received(peer, message))
            if channel.claim > self.epoch:
                effects += self._engine.step(now_ms, PeerAhead(peer))
        return effects

    def _check_opening(self, event: EpochOpened) -> None:
        config, closing = event.config, event.closing_certificate
        opened = config.epoch
        if opened <= self.epoch:
            raise InvariantViolation(
                "later_epoch", f"expected an epoch after {self.epoch}, received {opened}"
            )
        base = block_hash(config.chain_id, config.base)
        if closing.kind is not VoteKind.FINALIZE or closing.value.block_hash != base:
            raise InvariantViolation(
                "closing_of_base",
                f"expected a finalization of {base.hex()}, received {closing.kind.name} of "
                f"{closing.value.block_hash.hex()}",
            )

    def _keep_closing(self, closing: Certificate) -> None:
        self._closings[closing.epoch] = closing
        if len(self._closings) > CLOSING_CERTIFICATES_KEPT:
            del self._closings[min(self._closings)]
