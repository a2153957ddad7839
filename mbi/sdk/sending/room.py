"""Counts what a client's concurrent calls have pending, so that no more is signed than fits."""

from collections import Counter

from ledger.values import Address
from mbi.sdk.sending.parcels import Parcel
from mbi.sdk.transport.responses import SERVER_ERROR_CODES


class Room:
    """The weight of the transactions that a node has to keep, by account and in total."""

    def __init__(self) -> None:
        self.accounts: Counter[Address] = Counter()
        self.total = 0
        self._held: dict[Parcel, tuple[int, int]] = {}

    def hold(self, parcel: Parcel) -> None:
        """Count a parcel's transactions, except those that would hold up others for nothing."""
        own = shared = 0
        for submission in parcel.unsettled():
            if submission.is_rejected:
                continue
            weight = submission.transaction.decoded.weight
            own += weight
            is_deferred = submission.answer.get("status") == "rejected"
            # A rejection that concerns only this account says nothing about the room for others.
            if not is_deferred or submission.answer["code"] in SERVER_ERROR_CODES:
                shared += weight
        if own:
            self._held[parcel] = own, shared
            self.accounts[parcel.sender] += own
            self.total += shared

    def release(self, parcel: Parcel) -> bool:
        """Stop counting a parcel, and return whether it was counted."""
        own, shared = self._held.pop(parcel, (0, 0))
        self.total -= shared
        self.accounts[parcel.sender] -= own
        if not self.accounts[parcel.sender]:
            del self.accounts[parcel.sender]
        return own > 0
