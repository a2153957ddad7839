"""Exceptions of the peer-to-peer layer, and the penalty for each protocol violation.

::

    P2PError
    ├── RequestError      a request got no response; the caller may try another peer
    └── ChannelError      a connection was rejected or closed; ``code`` is sent in the Goodbye
        ├── MessageError  one message was rejected, and the connection stays open
        └── PeerLeft      the peer closed the connection with a Goodbye
"""

from typing import Final

from ledger.errors import PicklableError

PENALTY_POINTS: Final = {
    "frame_empty": 100,
    "frame_too_large": 100,
    "hello_expected": 100,
    "hello_repeated": 100,
    "malformed_message": 20,
    "non_canonical_encoding": 20,
    "unknown_message": 5,
    "unsolicited_response": 1,
}
"""Penalty points by error code (ADR 0039). Other codes carry no penalty."""


class P2PError(PicklableError):
    """Base class of the expected failures in this package."""


class RequestError(P2PError):
    """A request failed: the peer is disconnected, timed out, or has too many pending requests."""


class ChannelError(P2PError):
    """A connection was rejected or closed.

    Attributes:
        code: Stable identifier of the cause, such as ``wrong_genesis``.
        points: Penalty points that the peer receives for this error.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.points = PENALTY_POINTS.get(code, 0)


class MessageError(ChannelError):
    """One message was rejected. The connection stays open unless the penalty leads to a ban."""


class PeerLeft(ChannelError):
    """The peer sent a Goodbye. This error carries no penalty, whichever code the peer gave."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code, f'the peer closed the connection with "{code}: {detail}"')
        self.points = 0
