"""Movements: the changes that a transaction makes to available balances.

A movement is one debit or one credit of one account. A transfer therefore has two movements, and a
transaction that pays three accounts has six.

A settlement (an atomic exchange) or a court order can *lock* an amount, which is then no longer
available. Locking debits the amount from its owner, the *giver*. Later, the amount is either
*delivered* to another account or *released* back to the giver, and that is a credit.

Movements are not part of the protocol's data. They follow from the events in a receipt, and each
line of an account's statement is one movement.
"""

from collections.abc import Iterable
from typing import Literal, NamedTuple

from ledger.instruments.assets import Burned, Minted
from ledger.instruments.settlements import Delivered, Locked
from ledger.instruments.transfers import Transferred
from ledger.operation import Event
from ledger.values import Address, Digest

MovementKind = Literal["transfer", "mint", "burn", "lock", "delivery", "release"]


class Movement(NamedTuple):
    """A change to one account's available balance of one asset."""

    kind: MovementKind
    """The cause. A ``delivery`` pays a locked amount to the receiver, and a ``release`` returns a
    locked amount to the giver."""
    account: Address
    asset: str
    amount: int
    """The change in minor units. It is negative for a debit."""
    counterparty: Address | None = None
    """The other account involved, which depends on ``kind``:

    - ``transfer``: the recipient for the debit, and the sender for the credit.
    - ``mint``: the issuer.
    - ``lock``: the intended receiver.
    - ``delivery``: the giver.
    - ``burn`` and ``release``: None.
    """
    settlement: Digest | None = None
    """The id of the settlement or court order, if the movement is a lock, delivery or release."""


def movements(events: Iterable[Event]) -> list[Movement]:
    """Return the movements in these events, in the order in which the balances changed."""
    return [movement for event in events for movement in _event_movements(event)]


def _event_movements(event: Event) -> list[Movement]:
    match event:
        case Transferred(asset=asset, source=source, to=to, amount=amount):
            debit = Movement("transfer", source, asset, -amount, counterparty=to)
            credit = Movement("transfer", to, asset, amount, counterparty=source)
            return [debit, credit]
        case Minted(asset=asset, issuer=issuer, to=to, amount=amount):
            return [Movement("mint", to, asset, amount, counterparty=issuer)]
        case Burned(asset=asset, issuer=issuer, amount=amount):
            return [Movement("burn", issuer, asset, -amount)]
        case Locked(settlement=settlement, giver=giver, receiver=to, asset=asset, amount=amount):
            return [Movement("lock", giver, asset, -amount, to, settlement)]
        case Delivered(settlement=settlement, giver=giver, to=to, asset=asset, amount=amount):
            if to == giver:  # A release has no event of its own. It is a delivery to the giver.
                return [Movement("release", giver, asset, amount, settlement=settlement)]
            return [Movement("delivery", to, asset, amount, giver, settlement)]
    return []
