"""The engine's record of its connected peers.

The engine uses this record for three optimizations, none of which affects safety:

* It relays a certificate only to the peers that may not have it (RE1, RE3).
* It limits the rate of responses to each peer (AN1).
* It does not wait for a leader that is unreachable or has announced that it cannot vote.

Labels such as RE1 name the rules in section 8 of ``docs/protocol.md``.
"""

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from consensus.messages import Certificate
from consensus.ports import PeerId
from ledger.validators import ValidatorSet, Vote, VoteKind, members_of
from ledger.values import View

RESPONSES_MAX: Final = 16
"""Maximum number of responses to one peer per rate-limit window. It leaves room for one response of
every kind and for responses to several outdated votes."""

NO_VIEW: Final = View(0)
"""A placeholder that is lower than every real view."""


class ResponseKind(Enum):
    """The reason for a response. A peer gets one response per kind and view in each window."""

    OUTDATED_MESSAGE = auto()
    """The peer sent a vote or proposal for a view that has ended, and gets certificates."""
    PEER_AHEAD = auto()
    """The peer appears to be far ahead. It gets this node's status, and replies with the
    certificates that this node lacks."""
    PEER_BEHIND = auto()
    """The peer's status shows that it is behind, and it gets the certificates that it lacks."""
    STATUS_REQUEST = auto()
    CERTIFICATE_REQUEST = auto()
    PROPOSAL_REQUEST = auto()


@dataclass(slots=True)
class _PeerProgress:
    """The progress that a peer has shown on its current connection."""

    index: int | None
    """The peer's index in the validator set, or None for an observer."""
    voted_view: View = NO_VIEW
    """The highest view in which the peer has voted NOTARIZE or NULLIFY. The peer needs no
    certificates of lower views."""
    notarized_view: View = NO_VIEW
    """The highest view whose notarization the peer is known to have."""
    finalization_view: View = NO_VIEW
    """The highest view whose finalization the peer is known to have."""
    first_voting_view: View | None = NO_VIEW
    """The first view in which the peer claims that it may vote, or None if it cannot vote."""


@dataclass(slots=True)
class _ResponseWindow:
    """The recent responses to one peer. Reconnecting does not reset them."""

    start_ms: int = 0
    """The monotonic time at which the current window began."""
    sent: set[tuple[ResponseKind, View]] = field(default_factory=set)
    """The responses sent in the current window, at most ``RESPONSES_MAX``."""


class PeerBook:
    """The connected peers of one engine. In a bit mask, bit i stands for validator i."""

    def __init__(self, validators: ValidatorSet, own_index: int | None) -> None:
        self._validators = validators
        self._own_mask = 0 if own_index is None else 1 << own_index
        self._peers: dict[PeerId, _PeerProgress] = {}
        self._response_windows: dict[PeerId, _ResponseWindow] = {}

    @property
    def all(self) -> tuple[PeerId, ...]:
        """The connected peers, in the order in which they connected."""
        return tuple(self._peers)

    @property
    def validators(self) -> set[PeerId]:
        """The connected peers that are validators."""
        return {peer for peer, state in self._peers.items() if state.index is not None}

    @property
    def connected(self) -> int:
        """The connected validators, including this node, as a bit mask."""
        mask = self._own_mask
        for state in self._peers.values():
            if state.index is not None:
                mask |= 1 << state.index
        return mask

    def silent(self, view: View) -> int:
        """Return the connected validators that claim to be unable to vote in a view, as a mask.

        Such a validator may still send messages, unlike one that is :meth:`unreachable`.
        """
        mask = 0
        for state in self._peers.values():
            cannot_vote = state.first_voting_view is None or state.first_voting_view > view
            if cannot_vote and state.index is not None:
                mask |= 1 << state.index
        return mask

    def has_waiting_validator(self, view: View) -> bool:
        """Return whether a connected validator has to wait for a later view before it may vote."""
        return any(
            state.index is not None
            and state.first_voting_view is not None
            and state.first_voting_view > view
            for state in self._peers.values()
        )

    def connect(self, peer: PeerId) -> None:
        """Record a new connection. The peer may have restarted, so its progress is reset."""
        self._peers[peer] = _PeerProgress(index=self._validators.index_of_node(peer))

    def disconnect(self, peer: PeerId) -> None:
        """Record that the connection to a peer has closed."""
        self._peers.pop(peer, None)

    def select(self, mask: int) -> tuple[PeerId, ...]:
        """Return the validators in a mask that are connected.

        If none of them is connected, return all connected peers instead.
        """
        candidates = (PeerId(self._validators[index].node_key) for index in members_of(mask))
        connected = tuple(peer for peer in candidates if peer in self._peers)
        return connected or self.all

    def unreachable(self) -> int:
        """Return the validators that are disconnected, as a bit mask.

        They count only if a quorum is connected. Without a quorum, the fault may be in this node's
        network.
        """
        connected = self.connected
        if not self._validators.has_quorum(connected):
            return 0
        all_validators = (1 << self._validators.size) - 1
        return all_validators & ~connected

    def record_vote(self, peer: PeerId, vote: Vote) -> None:
        """Record the progress that a peer shows by sending its own vote."""
        state = self._peers.get(peer)
        if state is None:
            return
        if state.first_voting_view is None or state.first_voting_view > vote.view:
            state.first_voting_view = vote.view
        if vote.kind is VoteKind.FINALIZE:
            # A validator votes FINALIZE only after it has seen the view's notarization.
            state.notarized_view = max(state.notarized_view, vote.view)
        else:
            state.voted_view = max(state.voted_view, vote.view)

    def record_first_voting_view(self, peer: PeerId, first_voting_view: View | None) -> None:
        """Record the first view in which a peer claims that it may vote."""
        state = self._peers.get(peer)
        if state is not None:
            state.first_voting_view = first_voting_view

    def record_certificate(self, peer: PeerId, certificate: Certificate) -> None:
        """Record that a peer has a certificate."""
        state = self._peers.get(peer)
        if state is None:
            return
        if certificate.kind is VoteKind.FINALIZE:
            state.finalization_view = max(state.finalization_view, certificate.view)
        elif certificate.kind is VoteKind.NOTARIZE:
            state.notarized_view = max(state.notarized_view, certificate.view)

    def has_voted_since(self, peer: PeerId, view: View) -> bool:
        """Return whether a connected peer has voted NOTARIZE or NULLIFY in this or a later view."""
        return self._peers[peer].voted_view >= view

    def may_need(self, peer: PeerId, certificate: Certificate) -> bool:
        """Return whether a connected peer may still need a certificate.

        The peer does not need it once the peer has shown that it has the certificate, or that it
        has moved past the certificate's view.
        """
        state = self._peers[peer]
        # A peer that has voted in view v has left view v - 1, but may still be in view v.
        completed_view = max(state.voted_view - 1, state.finalization_view)
        if certificate.kind is VoteKind.NOTARIZE:
            completed_view = max(completed_view, state.notarized_view)
        return certificate.view > completed_view

    def reserve_response(
        self, peer: PeerId, kind: ResponseKind, view: View, now_ms: int, window_ms: int
    ) -> bool:
        """Count a response against a peer's rate limit, if the limit allows it (AN1).

        Args:
            peer: The recipient of the response.
            kind: The reason for the response.
            view: The view that the response concerns.
            now_ms: The monotonic time.
            window_ms: The length of a rate-limit window.

        Returns:
            True if the response may be sent. False if the peer is not connected, or if it has
            already had this response or ``RESPONSES_MAX`` responses in the current window.
        """
        if peer not in self._peers:
            return False
        window = self._response_windows.setdefault(peer, _ResponseWindow())
        if now_ms - window.start_ms >= window_ms:
            window.start_ms = now_ms
            window.sent.clear()
        response = (kind, view)
        if response in window.sent or len(window.sent) >= RESPONSES_MAX:
            return False
        window.sent.add(response)
        return True
