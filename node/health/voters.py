"""Tracks which validators really vote, and passes that knowledge on to observers.

An open connection does not prove that a validator votes: it may be catching up, lack its key, or be
in quarantine after losing the record of its votes. Every node therefore sends its peers a
``HealthReport``, and a validator counts as voting only if it says so itself and its votes do
arrive. To detect missing votes, a node divides time into *voting periods*, and counts the periods
in which a validator has sent no vote.

An observer may be connected to few validators or none, so it cannot check this itself. It adopts
the report of one of its *sources*, which are the peers with the fewest *hops* (network links) to a
validator (protocol section 9.6 and ADR 0046).

Reports are unverified. They affect only the health signals, and never consensus.
"""

import time
from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from consensus.epochs import Replica
from consensus.ports import EngineStatus, PeerId
from ledger.validators import (
    Chamber,
    ValidatorSet,
    chamber_quorum_size,
    mask_of,
    members_of,
    quorum_size,
)
from ledger.values import PublicKey
from p2p.messages import HOPS_MAX, HealthReport, Priority
from p2p.network import Network
from p2p.peers import Peer

VOTING_PERIOD_S_MIN: Final = 4.0
"""Minimum length of a voting period. A period also does not end before a quorum has voted in it, so
on an idle chain it lasts until the next empty block."""
MISSED_PERIODS_MAX: Final = 2
"""Number of voting periods in a row that a validator may miss and still count as voting. A distant
validator misses a block now and then, because the others finalize it before that validator can
vote."""


class Voters(NamedTuple):
    """The state of the validators as one node knows it. In a mask, bit i stands for validator i."""

    validators: ValidatorSet
    own_index: int | None
    """This node's index in the set, even if it lacks the consensus key. None on an observer."""
    connected: int
    """The validators that this node can reach, as a mask. An observer may reach them indirectly."""
    voting: int
    """The validators in ``connected`` that vote, as a mask."""
    hops: int | None
    """The number of links to the nearest validator. It is 0 on a validator, and None on an observer
    that has no path to one."""

    @property
    def has_quorum(self) -> bool:
        """Whether the voting validators form a quorum."""
        return self.validators.has_quorum(self.voting)

    @property
    def is_cut_off(self) -> bool:
        """Whether this node needs other validators to follow the chain, and reaches none."""
        if self.own_index is None:
            return self.hops is None
        own_mask = 1 << self.own_index
        return self.connected == own_mask and not self.validators.has_quorum(own_mask)

    @property
    def missing(self) -> int:
        """The validators that this node cannot reach, as a mask."""
        return ((1 << self.validators.size) - 1) & ~self.connected

    def is_voting(self, index: int) -> bool:
        """Return whether the validator with this index votes."""
        return bool(self.voting & (1 << index))

    def has_quorum_without(self, index: int) -> bool:
        """Return whether the voting validators other than this one form a quorum."""
        return self.validators.has_quorum(self.voting & ~(1 << index))

    def names(self, mask: int) -> tuple[str, ...]:
        """Return the sorted names of the validators in a mask."""
        return tuple(sorted(self.validators[index].name for index in members_of(mask)))

    def node_keys(self, mask: int) -> tuple[PublicKey, ...]:
        """Return the node keys of the validators in a mask."""
        return tuple(self.validators[index].node_key for index in members_of(mask))


class Source(NamedTuple):
    """A connected peer that is a validator or has a path to one, with its latest report."""

    peer: Peer
    report: HealthReport
    hops: int
    """The number of links from this node to a validator, by way of this peer."""


class VoterTracker:
    """Collects the reports and votes of peers, and sends this node's own report."""

    def __init__(self, replica: Replica, network: Network) -> None:
        self._replica = replica
        self._network = network
        self._reports: dict[PeerId, HealthReport] = {}
        """The latest report of each connected peer."""
        self._own_report: HealthReport | None = None
        self._period_start_s = time.monotonic()
        self._period_voters: set[PeerId] = set()
        """The peers that have voted for a block in the current voting period."""
        self._missed_periods: Counter[PeerId] = Counter()
        """The number of consecutive periods in which each connected peer has not voted."""

    def on_connected(self, peer: PeerId) -> None:
        """Send a new peer the latest report of this node."""
        if self._own_report is not None:
            self._network.send(peer, self._own_report, priority=Priority.CONSENSUS)

    def on_disconnected(self, peer: PeerId) -> None:
        """Drop everything that is known about a peer."""
        self._reports.pop(peer, None)
        self._missed_periods.pop(peer, None)
        self._period_voters.discard(peer)

    def on_report(self, peer: PeerId, report: HealthReport) -> None:
        """Store the latest report of a peer."""
        self._reports[peer] = report

    def claims_to_vote(self, peer: PeerId) -> bool:
        """Return whether a peer reports that it can vote, or could at once as a validator."""
        report = self._reports.get(peer)
        return report is not None and PublicKey(peer) in report.voting

    def has_pruned(self, peer: PeerId, height: int) -> bool:
        """Return whether a peer reports that it no longer has the block at a height."""
        report = self._reports.get(peer)
        return report is not None and height < report.first_height

    def on_vote(self, peer: PeerId) -> None:
        """Record that a peer has voted for a block."""
        self._period_voters.add(peer)
        self._missed_periods.pop(peer, None)

    def publish(self, report: HealthReport) -> None:
        """Send this node's report to all peers if it has changed."""
        if report != self._own_report:
            self._own_report = report
            self._network.broadcast(report, priority=Priority.CONSENSUS)

    def end_period_if_due(self) -> None:
        """End the voting period once a quorum has voted, and note the validators that have not."""
        if time.monotonic() - self._period_start_s < VOTING_PERIOD_S_MIN:
            return
        validators = self._replica.config.validators
        # A node does not receive its own votes, so it assumes that it has voted.
        voted_mask = _mask(validators, [*self._period_voters, self._network.node_id])
        if not validators.has_quorum(voted_mask):
            return
        for peer in self._network.connected():
            if peer not in self._period_voters:
                self._missed_periods[peer] += 1
        self._period_voters.clear()
        self._period_start_s = time.monotonic()

    def sources(self) -> list[Source]:
        """Return the peers that are closest to the validators, or nothing if none has a path.

        More distant peers are ignored, because they may only be repeating this node's own report.
        Two observers that lose their validator do adopt each other's reports at first. Each
        exchange adds a hop, however, so they soon exceed ``HOPS_MAX`` and are left without a path.
        """
        validators = self._replica.config.validators
        sources = []
        for peer in self._network.peers():
            report = self._reports.get(peer.peer_id)
            if report is None or report.hops is None:
                continue
            is_validator = validators.index_of_node(peer.peer_id) is not None
            # The link to the peer is one hop. A peer that is not a validator needs at least one
            # more hop to reach a validator, even if it reports 0.
            hops = 1 if is_validator else 1 + max(1, report.hops)
            if hops <= HOPS_MAX:
                sources.append(Source(peer=peer, report=report, hops=hops))
        hops_min = min((source.hops for source in sources), default=None)
        return [source for source in sources if source.hops == hops_min]

    def voters(self, status: EngineStatus, sources: list[Source], *, can_vote: bool) -> Voters:
        """Return the state of the validators.

        Args:
            status: The current status of the engine.
            sources: The result of :meth:`sources`.
            can_vote: Whether this node is able to vote, if it is a validator.

        Returns:
            On a validator, its own observations. On an observer, the most favorable report of its
            sources, so that one faulty validator cannot make the observer fail its readiness check.
        """
        validators = self._replica.config.validators
        own_index = validators.index_of_node(self._network.node_id)
        if own_index is None:
            return _adopt_best_report(validators, sources)
        connected = mask_of(status.connected) | (1 << own_index)
        # The engine calls a validator "silent" if it is known to be quarantined or halted.
        not_voting = mask_of(status.silent) | _mask(validators, self._peers_not_voting())
        if not can_vote:
            not_voting |= 1 << own_index
        return Voters(
            validators=validators,
            own_index=own_index,
            connected=connected,
            voting=connected & ~not_voting,
            hops=0,
        )

    def _peers_not_voting(self) -> Iterable[PeerId]:
        """Yield the peers that have not said that they vote, or whose votes do not arrive."""
        for peer in self._network.connected():
            if not self.claims_to_vote(peer) or self._missed_periods[peer] > MISSED_PERIODS_MAX:
                yield peer


def _adopt_best_report(validators: ValidatorSet, sources: list[Source]) -> Voters:
    """Adopt a report in which a quorum votes if possible, and then the one with the most voters."""

    def rank(source: Source) -> tuple[bool, int]:
        voting = _mask(validators, source.report.voting)
        return validators.has_quorum(voting), voting.bit_count()

    if not sources:
        return Voters(validators=validators, own_index=None, connected=0, voting=0, hops=None)
    best = max(sources, key=rank)
    voting = _mask(validators, best.report.voting)
    return Voters(
        validators=validators,
        own_index=None,
        connected=voting | _mask(validators, best.report.connected),
        voting=voting,
        hops=best.hops,
    )


def _mask(validators: ValidatorSet, node_keys: Iterable[bytes]) -> int:
    """Return the validators with these node keys as a mask. Other keys are ignored."""
    indexes = (validators.index_of_node(key) for key in node_keys)
    return mask_of(index for index in indexes if index is not None)


def spare_validators(validators: ValidatorSet, voting: int) -> int:
    """Return how many of the validators in the mask ``voting`` can fail without losing the quorum.

    The result assumes the worst choice of validators. Zero means that one more failure can stop the
    chain. A negative number means that the voting validators do not form a quorum now.
    """
    # A quorum needs enough validators in total, and enough in each chamber that has members.
    margins = [voting.bit_count() - quorum_size(validators.size)]
    for chamber in Chamber:
        chamber_mask = validators.chamber_mask(chamber)
        if chamber_mask:
            needed = chamber_quorum_size(chamber_mask.bit_count())
            margins.append((voting & chamber_mask).bit_count() - needed)
    return min(margins)
