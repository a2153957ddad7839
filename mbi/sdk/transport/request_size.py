"""Finds out how large a request a proxy lets through.

A proxy refuses a large body with the status 413, and some firewalls do so with 403. The sender then
halves the refused request, until only an item that is refused alone fails.
"""

import time
from typing import Final

REQUEST_BYTES_MAX: Final = 512 * 1024
"""Limit on the items of one request. Nodes and most proxies accept bodies of up to 1 MiB."""
TOO_LARGE_STATUSES: Final = frozenset({403, 413})
"""The statuses with which a proxy may refuse a request for its size."""
QUIET_S: Final = 60.0
"""Time without a refusal after which large requests are tried again."""


def half_of(size: int) -> int:
    """Return the limit under which a request of this size becomes about two."""
    return (size + 1) // 2


class RequestSize:
    """The size of request that a client's proxies are known to accept. Sizes are in bytes."""

    def __init__(self) -> None:
        self._halved = REQUEST_BYTES_MAX
        self._passed = 0
        """The largest request that has passed since the refusals began."""
        self._valid_until_s = 0.0

    @property
    def bytes_max(self) -> int:
        """The limit for the next request. A request always takes at least one item."""
        if time.monotonic() >= self._valid_until_s:
            return REQUEST_BYTES_MAX
        return max(self._halved, self._passed)

    def on_passed(self, size: int) -> None:
        """Record that a request has reached a node."""
        self._passed = max(self._passed, size)

    def on_refused_alone(self) -> None:
        """Forget the refusals, because one item explains them, for example by its content."""
        self._valid_until_s = 0.0

    def on_refused(self, size: int) -> None:
        """Record that a request with several items was refused."""
        now_s = time.monotonic()
        if now_s >= self._valid_until_s:
            self._halved = REQUEST_BYTES_MAX
            self._passed = 0
        self._halved = min(self._halved, half_of(size))
        self._valid_until_s = now_s + QUIET_S
