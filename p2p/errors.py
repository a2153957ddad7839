"""Errors of the network: what a peer did wrong, or what this node could not do.

::

    P2PError
    ├── IdentityError     own key, certificate or CA file unusable: the node does not start
    ├── RequestError      a request of ours got no answer; another peer may have one
    └── ChannelError      why a connection was refused or ended; its ``code`` travels in Goodbye
        ├── MessageError  one frame is refused, the conversation goes on
        └── PeerLeft      the peer said Goodbye
"""

from __future__ import annotations

from typing import ClassVar, Final

POINTS: Final = {
    "frame_empty": 100,
    "frame_too_large": 100,
    "hello_expected": 100,
    "hello_repeated": 100,
    "malformed_message": 20,
    "non_canonical_encoding": 20,
    "unknown_message": 5,
    "unsolicited_response": 1,
}
"""What a fault costs a peer, by code; others cost nothing. All are explained in
``docs/protocol.md``, Faults, scores and bans."""


class P2PError(Exception):
    """Expected failure on the network."""


class IdentityError(P2PError):
    """Own node key, certificate or CA certificate cannot be used."""

    code: ClassVar[str] = "identity_unusable"


class RequestError(P2PError):
    """Not connected, no answer in time, or too many requests wait for this peer already."""


class ChannelError(P2PError):
    """Why a connection was refused or ended."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.points = POINTS.get(code, 0)


class MessageError(ChannelError):
    """One frame is refused and counted; the connection stays until the peer's points run out."""


class PeerLeft(ChannelError):
    """The peer said Goodbye: the code is its word, and costs it nothing."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code, f'it says "{code}: {detail}"')
        self.points = 0
