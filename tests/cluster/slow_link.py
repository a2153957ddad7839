"""A TCP proxy that limits how fast one node receives from all its peers together."""

import socket
import threading
import time
from contextlib import ExitStack, suppress
from typing import Final

from mbi.localnet.network import LOOPBACK

PIECE_BYTES: Final = 4096
"""The connections take turns on the link in pieces of this size."""


class SlowLink(ExitStack):
    """A link that all routes share. Leaving the ``with`` block closes the routes."""

    def __init__(self, bits_per_s: int) -> None:
        super().__init__()
        self._bytes_per_s = bits_per_s / 8
        self._lock = threading.Lock()
        self._free_at_s = 0.0
        """The monotonic time at which the link has transmitted all pieces so far."""

    def route_to(self, port: int) -> str:
        """Return an address that leads to a local port, and receives from it over this link."""
        listener = self.enter_context(socket.create_server((LOOPBACK, 0)))
        threading.Thread(target=self._accept, args=(listener, port), daemon=True).start()
        return f"{LOOPBACK}:{listener.getsockname()[1]}"

    def _accept(self, listener: socket.socket, port: int) -> None:
        with suppress(OSError):
            while True:
                near = self.enter_context(listener.accept()[0])
                far = self.enter_context(socket.socket())
                # A large buffer would hide the slow link from the sender.
                far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 * 1024)
                far.connect((LOOPBACK, port))
                for direction in ((near, far, False), (far, near, True)):
                    threading.Thread(target=self._forward, args=direction, daemon=True).start()

    def _forward(self, source: socket.socket, target: socket.socket, is_limited: bool) -> None:
        with suppress(OSError):
            while piece := source.recv(PIECE_BYTES):
                if is_limited:
                    self._transmit(len(piece))
                target.sendall(piece)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def _transmit(self, size_bytes: int) -> None:
        with self._lock:
            now_s = time.monotonic()
            self._free_at_s = max(self._free_at_s, now_s) + size_bytes / self._bytes_per_s
            wait_s = self._free_at_s - now_s
        time.sleep(wait_s)
