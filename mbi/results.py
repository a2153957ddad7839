"""The values that the SDK returns: receipts, used keys, events, deposits and settlements."""

from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from mbi import ops

Json = dict[str, Any]
"""A JSON object of the HTTP API. ``/openapi.json`` on any node describes its fields."""

KeyUse = Literal["carried_out", "given_up", "conflict"]

OPENING_EVENTS = ("leg_proposed", "hold_ordered")
"""The types of event that only the transaction that creates a settlement or a hold has."""


@dataclass(frozen=True, kw_only=True)
class Event:
    """One message of a node's event stream, or one event in a receipt.

    A *ledger event* is an effect of a final transaction, such as a transfer. The stream can also
    report a new block, the outcome of a transaction, or the state of consensus.
    """

    cursor: str
    """The position of this event. Pass it as ``after`` to ``Client.events`` to resume the stream,
    on any node. The events of a receipt and the type ``consensus`` have no position. Their cursor
    is ``""``, which ``after`` refuses."""
    type: str
    """The type of a ledger event, such as ``transferred``, or else ``block``, ``transaction`` or
    ``consensus``."""
    transaction_id: str | None
    """The id of the transaction, or None for the types ``block`` and ``consensus``."""
    data: Json
    """The fields as the HTTP API gives them. Amounts are strings that count the asset's smallest
    unit, such as ``"1250"`` for 12.50."""


@dataclass(frozen=True, kw_only=True)
class Receipt:
    """The record of a request that has taken effect and is final."""

    id: str
    """The transaction id in hex."""
    height: int | None
    """The height of the transaction's block. It is None if the node knows the transaction only by
    its idempotency key: the node has pruned that block, or the key came with the genesis. It is
    also None for a replay whose original the node has not supplied."""
    replayed: bool = False
    """Whether an earlier request with the same idempotency key had already taken effect. The other
    fields then describe that earlier transaction."""
    events: tuple[Event, ...] = field(default=(), repr=False)
    """The effects of the operations, in order. The tuple is empty if ``height`` is None."""

    @property
    def settlement_id(self) -> str:
        """The id of the settlement or hold that the transaction created, in hex.

        Raises:
            ValueError: The receipt's events show no new settlement or hold, or several.
        """
        ids: set[str] = {
            event.data["settlement"] for event in self.events if event.type in OPENING_EVENTS
        }
        if self.height is None:
            raise ValueError(f"this receipt has no events; fetch them with receipt({self.id!r})")
        if len(ids) != 1:
            raise ValueError(
                f"expected a receipt with one new settlement or hold, got {len(ids)}; look for "
                f"the types {' and '.join(OPENING_EVENTS)} in its events"
            )
        return ids.pop()


@dataclass(frozen=True, kw_only=True)
class UsedKey:
    """The one transaction that has succeeded with the idempotency key of a request."""

    use: KeyUse
    """Only ``carried_out`` means that the request has taken effect. Otherwise it never will: the
    key was ``given_up``, or is in ``conflict`` because the transaction had other operations or
    another memo. Inspect such a transaction, because it may be the same payment or its refund."""
    transaction_id: str
    """The transaction id in hex."""
    time: datetime
    """The time of the transaction's block."""


@dataclass(frozen=True, kw_only=True)
class Deposit:
    """An amount that an account received by a transfer, a mint or a settlement."""

    cursor: str
    """The unique position of this deposit. Store it together with your own record of the deposit,
    and pass it as ``after`` to ``Client.deposits`` to resume with the next one."""
    transaction_id: str
    """The transaction id in hex. One transaction can make several deposits."""
    asset: str
    amount: Decimal
    """The amount as a decimal number, such as ``Decimal("12.50")``."""
    sender: str | None
    """The address of the account that gave the amount, or None if it was minted."""
    settlement_id: str | None
    """The id of the settlement or hold that delivered the amount. None for a transfer or a mint."""
    memo: str | None
    """The memo of the transaction, which may be empty. None for every delivery of a settlement or
    hold, because its proposer chooses the memo, and the other parties are not shown it."""


@dataclass(frozen=True, kw_only=True)
class Settlement:
    """A settlement or hold. The id vouches for all fields except ``outcome`` and ``waiting``."""

    id: str
    """The id in hex, which is the hash of the terms."""
    outcome: Literal["open", "expired", "delivered", "cancelled"]
    """This is only the node's word. An expired settlement keeps its amounts locked until any
    account cancels it. Only ``delivered`` and ``cancelled`` are final."""
    proposer: str
    """The address of the account that proposed the settlement or ordered the hold."""
    legs: "tuple[ops.Leg, ...]"  # noqa: UP037 - quoted for inspect.signature
    """The movements, with their amounts as ``MinorUnits``. A hold has one leg, and moves at most
    its amount, because the owner may have had less."""
    witnesses: tuple[str, ...]
    """The addresses of the accounts that must affirm besides the givers. Delivery removes the
    charges that they hold on the titles in the legs. A hold has none."""
    lock: bytes | None
    """The SHA-256 hash of the secret that delivery needs, or None."""
    until: datetime
    """The last block time at which the settlement can be delivered. It may have passed."""
    order_document: bytes | None
    """For a hold, the SHA-256 hash of the written order. None for any other settlement."""
    waiting: tuple[str, ...]
    """The addresses of the accounts that have not affirmed yet. This is only the node's word."""
