"""The data of the event stream's messages, where it is not a response of another route."""

from typing import Final

from ledger.instruments.assets import Minted
from ledger.instruments.transfers import Transferred
from ledger.values import Digest, Height
from node.http.routing import ResponseModel


class AliveData(ResponseModel):
    """The data of an `alive` message."""

    height: Height
    """The last block that the stream has covered completely."""


class LaggedData(ResponseModel):
    """The data of a `lagged` message, after which the stream ends."""

    resume_from: str
    """The `cursor` with which to reconnect."""


class EventOrigin(ResponseModel):
    """The fields that the message of a ledger event has beside those of the event."""

    transaction: Digest
    """The id of the transaction that caused the event."""
    height: Height
    """The height of that transaction's block."""


class PaymentOrigin(EventOrigin):
    """The same for ``PAYMENT_EVENTS``."""

    memo: str | None
    """The transaction's memo, or null if it is empty."""


PAYMENT_EVENTS: Final = (Transferred, Minted)
"""The events whose message has the transaction's memo. Other events get none, because a stranger
can cause a delivery, and would choose its memo."""
