"""Controls the *send queue* of a TCP socket: the output that the kernel holds for the client.

By default, the kernel accepts megabytes for a client that does not read, and keeps them for minutes
after the socket is closed. No limit of the node would see that memory (ADR 0038).
"""

import socket
import struct
import sys
from contextlib import suppress
from typing import Final

from p2p.transport import TCP_NOTSENT_LOWAT

UNSENT_BYTES_MAX: Final = 16 * 1024
"""Unsent output at which the kernel accepts no more, once its current packet of up to 64 KiB is
full. Data in flight does not count. On macOS, only the size of the send buffer limits a write."""
_NO_LIMIT: Final = 2**31 - 1

if sys.platform == "darwin":
    _SO_NWRITE: Final = 0x1024

    def unsent_bytes(connection: socket.socket) -> int:
        """Return the size of the output that the client has not acknowledged."""
        return connection.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)

else:
    from fcntl import ioctl

    _SIOCOUTQNSD: Final = 0x894B

    def unsent_bytes(connection: socket.socket) -> int:
        """Return the size of the output that the kernel has not sent."""
        return int.from_bytes(ioctl(connection, _SIOCOUTQNSD, bytes(4)), sys.byteorder)


def limit_unsent(sock: socket.socket) -> None:
    """Apply ``UNSENT_BYTES_MAX``. The connections that a listening socket accepts inherit it."""
    with suppress(OSError):  # macOS refuses options once the client has reset the connection.
        sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)


def lift_unsent_limit(connection: socket.socket) -> None:
    """Let the kernel accept as much output as fits into the socket's send buffer."""
    with suppress(OSError):  # See above.
        connection.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, _NO_LIMIT)


def discard_on_close(connection: socket.socket) -> None:
    """Make closing the socket reset the connection, which frees its send queue at once."""
    linger_for_no_time = struct.pack("ii", 1, 0)
    with suppress(OSError):  # See above.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger_for_no_time)


def deliver_on_close(connection: socket.socket) -> None:
    """Undo :func:`discard_on_close`."""
    linger_off = struct.pack("ii", 0, 0)
    with suppress(OSError):  # See above.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger_off)
