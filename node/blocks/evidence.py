"""Collects evidence of equivocation: two contradictory votes signed by the same validator.

Evidence is stored, counted, logged, shown at ``/v1/evidence`` and relayed to every peer. There is
no automatic punishment. The members of the network are legal entities, and they can remove the
validator through governance.
"""

import logging
from collections.abc import Callable
from typing import NamedTuple

from consensus.ports import PeerId
from ledger.errors import InvalidEvidence
from ledger.validators import Validator, verify_evidence
from node.core.shared import Core
from p2p.messages import EvidenceMessage, Priority
from p2p.network import Network
from storage.chain import Evidence
from storage.kv import Batch

log = logging.getLogger("evidence")


class Case(NamedTuple):
    """Evidence of equivocation, and the validator that it accuses."""

    evidence: Evidence
    accused: Validator


class EvidencePool:
    """The evidence that this node knows. It keeps one case per validator and epoch."""

    def __init__(
        self,
        core: Core,
        network: Network,
        *,
        penalize: Callable[[PeerId, str], None],
        save: Callable[[Batch], None],
    ) -> None:
        """Load the stored evidence.

        Args:
            core: The shared state of the node.
            network: Relays evidence to peers.
            penalize: Penalizes a peer, with a reason.
            save: Writes a batch to the database in the background.
        """
        self._core = core
        self._network = network
        self._penalize = penalize
        self._save = save
        self._cases: dict[tuple[int, int], Case] = {}
        """The cases by epoch and validator index."""
        for evidence in core.chain.evidence():
            self._open_case(evidence)  # Adds the case to self._cases.

    def cases(self) -> list[Case]:
        """Return all cases, oldest epoch first."""
        return [case for _, case in sorted(self._cases.items())]

    def add(self, evidence: Evidence, source: PeerId | None = None) -> None:
        """Store and relay verified evidence. ``source`` is the peer that sent it, if any."""
        case = self._open_case(evidence)
        if case is None:
            return
        log.error(
            "equivocation",
            extra={
                "validator": case.accused.name,
                "epoch": evidence.first.epoch,
                "view": evidence.first.view,
                "kinds": [vote.kind.name for vote in evidence],
            },
        )
        core = self._core
        core.metrics.evidence.labels(evidence.second.kind.name.lower()).inc()
        batch = core.database.store.batch()
        core.chain.add_evidence(batch, evidence)
        self._save(batch)
        message = EvidenceMessage(evidence.first, evidence.second)
        exclude = () if source is None else (source,)
        self._network.broadcast(message, priority=Priority.CONSENSUS, exclude=exclude)

    def on_message(self, peer: PeerId, message: EvidenceMessage) -> None:
        """Verify and add a peer's evidence. The peer is penalized if the evidence is invalid."""
        core = self._core
        first = message.first
        validators = core.epochs.validators_of(first.epoch)
        # An unknown epoch is not penalized, because the peer may simply be ahead of this node.
        if validators is None or (first.epoch, first.voter) in self._cases:
            return
        try:
            verify_evidence(first, message.second, core.chain_id, validators, core.verify)
        except InvalidEvidence as error:
            log.warning("evidence_rejected", extra={"peer": peer.hex(), "reason": str(error)})
            self._penalize(peer, "invalid_evidence")
        else:
            self.add(Evidence(first, message.second), source=peer)

    def on_connected(self, peer: PeerId) -> None:
        """Send the evidence against current validators to a newly connected peer."""
        validators = self._core.epochs.current.validators
        for evidence, accused in self._cases.values():
            if validators.index_of_key(accused.consensus_key) is not None:
                message = EvidenceMessage(evidence.first, evidence.second)
                self._network.send(peer, message, priority=Priority.CONSENSUS)

    def _open_case(self, evidence: Evidence) -> Case | None:
        """Record and return a new case, or return None for a duplicate or an unknown epoch."""
        vote = evidence.first
        key = (vote.epoch, vote.voter)
        validators = self._core.epochs.validators_of(vote.epoch)
        if validators is None or key in self._cases:
            return None
        case = Case(evidence=evidence, accused=validators[vote.voter])
        self._cases[key] = case
        return case
