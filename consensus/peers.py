"""What is known about peers: who is connected, who was heard, and who has seen which certificates.

Nothing here influences safety. Certificates are relayed only to peers that have not shown that they
know them, answers are limited so that no peer can make this node talk without end, and a leader
that cannot be heard is not waited for.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from consensus.messages import Certificate
from consensus.ports import PeerId
from ledger.validators import ValidatorSet, VoteKind, members_of
from ledger.values import View

RESPONSES_MAX: Final = 16
"""Answers to one peer within a quarter of the retry period: a page of every kind and some votes."""


NO_VIEW: Final = View(0)
"""Below every view."""


@dataclass(slots=True)
class _PeerState:
    """A connected peer."""

    index: int | None
    """In the validator set; None for an observer."""
    spoke: View = NO_VIEW
    """Highest view of its own NOTARIZE and NULLIFY votes: it knows how the view before ended."""
    notarized: View = NO_VIEW
    """Highest view of whose notarization it knows."""
    finalized: View = NO_VIEW
    """Highest view of whose finalization it knows."""
    votes_from: View | None = NO_VIEW
    """First view in which it says that it may vote; None if in none."""


@dataclass(slots=True)
class _Answers:
    """What a peer was answered of late, over all its connections."""

    window_ms: int = 0
    """Start of the present window."""
    given: set[tuple[str, View]] = field(default_factory=set)


class PeerBook:
    """Connected peers of one engine."""

    def __init__(self, validators: ValidatorSet, me: int | None) -> None:
        self._validators = validators
        self._me = me
        self._peers: dict[PeerId, _PeerState] = {}
        self._answers: dict[PeerId, _Answers] = {}
        self._heard_ms: dict[int, int] = {}

    @property
    def all(self) -> tuple[PeerId, ...]:
        """Connected peers in the order of their connection."""
        return tuple(self._peers)

    @property
    def connected(self) -> int:
        """Connected validators, this node included, as a bit mask."""
        mask = 0 if self._me is None else 1 << self._me
        for peer in self._peers.values():
            if peer.index is not None:
                mask |= 1 << peer.index
        return mask

    def silent(self, view: View) -> int:
        """Return which connected validators say that they may not vote in this view, as a mask."""
        mask = 0
        for peer in self._peers.values():
            is_silent = peer.votes_from is None or peer.votes_from > view
            if is_silent and peer.index is not None:
                mask |= 1 << peer.index
        return mask

    def is_awaited(self, view: View) -> bool:
        """Tell whether a connected validator may vote only in a later view than this one."""
        return any(
            peer.index is not None and peer.votes_from is not None and peer.votes_from > view
            for peer in self._peers.values()
        )

    def connect(self, peer: PeerId, now_ms: int) -> None:
        """Record an open channel; what the peer had shown before may be lost to it."""
        self._peers[peer] = _PeerState(self._validators.index_of_node(peer))
        self.hear(peer, now_ms)

    def disconnect(self, peer: PeerId) -> None:
        """Record a closed channel."""
        self._peers.pop(peer, None)

    def hear(self, peer: PeerId, now_ms: int) -> None:
        """Record a sign of life."""
        index = self._validators.index_of_node(peer)
        if index is not None:
            self._heard_ms[index] = now_ms

    def of_members(self, mask: int) -> tuple[PeerId, ...]:
        """Return the connected ones of these validators, or every connected peer if none is."""
        nodes = (PeerId(self._validators[i].node_key) for i in members_of(mask))
        return tuple(node for node in nodes if node in self._peers) or self.all

    def is_inactive(self, index: int, now_ms: int, inactive_ms: int) -> bool:
        """Tell whether this validator cannot be heard although a quorum can."""
        if index == self._me:
            return False
        connected = self.connected
        if not connected >> index & 1:
            return self._validators.has_quorum(connected)
        recent = 0 if self._me is None else 1 << self._me
        for member, heard_ms in self._heard_ms.items():
            if now_ms - heard_ms < inactive_ms:
                recent |= 1 << member
        return not recent >> index & 1 and self._validators.has_quorum(recent)

    def note_vote(self, peer: PeerId, kind: VoteKind, view: View) -> None:
        """Remember what an own vote of the peer shows: it knows how it got there."""
        known = self._peers.get(peer)
        if known is None:
            return
        if known.votes_from is None or known.votes_from > view:
            known.votes_from = view
        if kind is VoteKind.FINALIZE:
            known.notarized = max(known.notarized, view)
        else:
            known.spoke = max(known.spoke, view)

    def note_silence(self, peer: PeerId, votes_from: View | None) -> None:
        """Remember from which view on the peer says that it may vote."""
        known = self._peers.get(peer)
        if known is not None:
            known.votes_from = votes_from

    def note_certificate(self, peer: PeerId, certificate: Certificate) -> None:
        """Remember that the peer has shown a certificate."""
        known = self._peers.get(peer)
        if known is None:
            return
        if certificate.kind is VoteKind.FINALIZE:
            known.finalized = max(known.finalized, certificate.view)
        elif certificate.kind is VoteKind.NOTARIZE:
            known.notarized = max(known.notarized, certificate.view)

    def knows(self, peer: PeerId, certificate: Certificate) -> bool:
        """Tell whether the peer has shown that it knows this certificate or does not need it."""
        known = self._peers[peer]
        beyond = max(known.spoke - 1, known.finalized)
        if certificate.kind is VoteKind.NOTARIZE:
            beyond = max(beyond, known.notarized)
        return beyond >= certificate.view

    def may_answer(self, peer: PeerId, what: str, view: View, now_ms: int, window_ms: int) -> bool:
        """Use up the right to one answer of this sort to this peer within the window."""
        if peer not in self._peers:
            return False
        answers = self._answers.setdefault(peer, _Answers())
        if now_ms - answers.window_ms >= window_ms:
            answers.window_ms = now_ms
            answers.given.clear()
        key = (what, view)
        if key in answers.given or len(answers.given) >= RESPONSES_MAX:
            return False
        answers.given.add(key)
        return True
