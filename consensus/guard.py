"""The signing guard, which is the only code that signs votes, and the quarantine after data loss.

Safety depends on each validator remembering its own votes. :meth:`Guard.cast` signs a vote only if
it is consistent with the earlier ones, and the engine writes each new vote to disk before sending
it. The *sign floor* is the round (epoch and view) at or below which the guard signs nothing, so
votes up to the floor no longer have to be remembered. A key in hardware signs whatever it is given,
so it needs this guard too.

A vote's *value* is its subject: a block's hash and the view of that block's parent. A NULLIFY vote
is not about a block, and always has ``NULL_VALUE``.

A validator that may have lost votes starts in :class:`Quarantine`. It follows the chain without
voting until a quorum of other validators have reported their current views, each proven by a
certificate of the preceding view. It then sets its sign floor to the highest reported view plus
one. This is safe for the following reason. Suppose that the validator voted in view v before it
lost its data. It could enter view v only after a quorum had signed a certificate of view v - 1. Any
two quorums share an honest validator, so one of those signers is honest and is among the validators
that reported. That signer had reached view v - 1, and never reports a lower view than it has
reached. The highest reported view is therefore at least v - 1, and the new floor is at least v.

See protocol sections 8.5 (signing guard) and 8.12 (restart).

The labels RS2 (quarantine) and P5 (pruning of votes) name rules in section 8 of
``docs/protocol.md``.
"""

from collections.abc import Iterable
from typing import Final

from consensus.messages import VOTE_KIND_ORDER
from ledger.validators import (
    NULL_VALUE,
    RoundNumber,
    Sign,
    ValidatorSet,
    Value,
    Vote,
    VoteKind,
    vote_signing_bytes,
)
from ledger.values import Digest, Epoch, View


class Guard:
    """Records this node's votes in one epoch and decides whether it may sign another.

    The guard maintains these invariants for every view:

    * The NOTARIZE vote and the FINALIZE vote have the same value, so they are for the same block.
    * There is never both a NULLIFY vote and a FINALIZE vote.
    * No vote is signed at or below ``floor``.
    * A vote is signed only once. Casting it again returns the same bytes.

    Args:
        chain_id: The id of the chain, which is part of the signed bytes.
        epoch: The epoch in which the guard signs.
        own_index: This node's index in the validator set, or None for an observer.
        sign: The function that signs with the consensus key, or None for an observer.
        floor: The sign floor that was loaded from disk.
        votes: The votes that were loaded from disk. Votes of other validators or other epochs are
            ignored.
    """

    def __init__(
        self,
        chain_id: Digest,
        epoch: Epoch,
        own_index: int | None,
        sign: Sign | None,
        floor: RoundNumber,
        votes: Iterable[Vote],
    ) -> None:
        self._chain_id: Final = chain_id
        self._epoch: Final = epoch
        self._sign: Final = sign
        self.own_index: Final = own_index
        self.floor = floor
        """The sign floor. It never decreases."""
        self.is_disabled = False
        """Whether all signing is suspended by a quarantine, a halt, the end of the epoch, or a
        checkpoint of a later epoch."""
        self._votes: dict[View, dict[VoteKind, Vote]] = {}
        for vote in votes:
            if vote.epoch == epoch and vote.voter == own_index:
                self._votes.setdefault(vote.view, {})[vote.kind] = vote

    @property
    def _can_sign(self) -> bool:
        return not self.is_disabled and self.own_index is not None and self._sign is not None

    def may_vote(self, view: View) -> bool:
        """Return whether this node may vote in a view, ignoring its earlier votes in that view."""
        return self._can_sign and RoundNumber(self._epoch, view) > self.floor

    @property
    def first_voting_view(self) -> View | None:
        """The first view of this epoch in which this node may vote, or None if it cannot sign."""
        if not self._can_sign:
            return None
        if self.floor.epoch == self._epoch:
            return View(self.floor.view + 1)
        return View(1)

    def permits(self, kind: VoteKind, view: View, value: Value) -> bool:
        """Return whether a vote may be signed. This is the complete rule of protocol section 8.5.

        Args:
            kind: The kind of the vote.
            view: The view of the vote, in the guard's epoch.
            value: The block to vote for and its parent's view, or ``NULL_VALUE`` for NULLIFY.
        """
        if not self.may_vote(view):
            return False
        earlier = self._votes.get(view, {})
        if kind is VoteKind.NULLIFY:
            return value == NULL_VALUE and VoteKind.FINALIZE not in earlier
        if VoteKind.NULLIFY in earlier:
            return False
        return all(vote.value == value for vote in earlier.values())

    def cast(self, kind: VoteKind, view: View, value: Value) -> Vote | None:
        """Sign and record a vote. The caller must persist the vote before sending it.

        Args:
            kind: The kind of the vote.
            view: The view of the vote, in the guard's epoch.
            value: The block to vote for and its parent's view, or ``NULL_VALUE`` for NULLIFY.

        Returns:
            The signed vote, or None if :meth:`permits` forbids it.
        """
        if not self.permits(kind, view, value):
            return None
        votes = self._votes.setdefault(view, {})
        if kind not in votes:
            assert self._sign is not None
            assert self.own_index is not None
            message = vote_signing_bytes(self._chain_id, kind, self._epoch, view, value)
            votes[kind] = Vote(
                kind=kind,
                epoch=self._epoch,
                view=view,
                value=value,
                voter=self.own_index,
                signature=self._sign(message),
            )
        return votes[kind]

    def find_vote(self, view: View, kind: VoteKind) -> Vote | None:
        """Return this node's vote of the given kind in a view, or None if there is none."""
        votes = self._votes.get(view)
        return None if votes is None else votes.get(kind)

    def votes(self, view: View) -> tuple[Vote, ...]:
        """Return this node's votes in a view, in ``VOTE_KIND_ORDER``."""
        votes = self._votes.get(view, {})
        return tuple(votes[kind] for kind in VOTE_KIND_ORDER if kind in votes)

    @property
    def views(self) -> list[View]:
        """The views for which votes are recorded, in ascending order."""
        return sorted(self._votes)

    def raise_floor(self, floor: RoundNumber) -> None:
        """Raise the sign floor to ``floor``, unless it is already higher."""
        self.floor = max(self.floor, floor)

    def prune(self, view: View) -> None:
        """Raise the sign floor to ``view`` and delete the votes up to that view (P5)."""
        self.raise_floor(RoundNumber(self._epoch, view))
        obsolete_views = [voted_view for voted_view in self._votes if voted_view <= view]
        for obsolete_view in obsolete_views:
            del self._votes[obsolete_view]

    def prune_before(self, view: int) -> None:
        """Delete the votes before ``view``, and raise the sign floor only to the last of them (P5).

        Above the floor, a certificate can still reveal a vote that this node has lost (HA1). A node
        that starts from an old copy of its files meets such certificates while it catches up.
        """
        obsolete_views = [voted_view for voted_view in self._votes if voted_view < view]
        if obsolete_views:
            self.prune(max(obsolete_views))


class Quarantine:
    """Collects the views that other validators report, until a safe sign floor is known (RS2)."""

    def __init__(self, validators: ValidatorSet, nonce: bytes) -> None:
        self._validators: Final = validators
        self.nonce: Final = nonce
        """A peer's ``Status`` message must repeat this nonce, which proves that the message is not
        stale."""
        self._reporters = 0
        """The validators that have reported a view, as a bit mask."""
        self._highest_view = View(0)

    def report(self, index: int, view: View) -> View | None:
        """Record the proven view of the validator with this index.

        Returns:
            The view for the new sign floor, which is the highest reported view plus one. None if
            the validators that have reported so far are not a quorum.
        """
        self._reporters |= 1 << index
        self._highest_view = max(self._highest_view, view)
        if not self._validators.has_quorum(self._reporters):
            return None
        return View(self._highest_view + 1)
