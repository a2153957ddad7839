"""Decides when, and at which node, one call makes its next attempt, and when it gives up.

Calls can share an attempt, but each has its own :class:`Retries`.
"""

import math
import secrets
import time
from collections.abc import Sequence
from typing import Final

from ledger.errors import PicklableError
from mbi.errors import MbiError, Unreachable, copy_for_caller
from mbi.sdk.steps import Deadline, Sleep, Steps
from mbi.sdk.urls import NodeUrl

BACKOFF_FIRST_S: Final = 0.05
"""Pause before a node that has failed is tried again. It doubles with each failure."""
BACKOFF_S_MAX: Final = 2.0
_JITTER_S: Final = secrets.SystemRandom().uniform(0, BACKOFF_S_MAX)


class NodeFailure(PicklableError):
    """One node did not serve one attempt."""

    def __init__(
        self,
        error: MbiError,
        *,
        is_permanent: bool = False,
        is_rate_limit: bool = False,
        is_timeout: bool = False,
        retry_after_s: float = 0,
        proxy_status: int | None = None,
    ) -> None:
        self.error = error
        self.is_permanent = is_permanent
        """Whether it is pointless to send the request to the same node again."""
        self.is_rate_limit = is_rate_limit
        """Whether the client was told to slow down. It then never tries again any sooner."""
        self.is_timeout = is_timeout
        self.retry_after_s = retry_after_s
        self.proxy_status = proxy_status
        """The HTTP status, if the response did not come from a node."""


class Retries:
    """The failures of one call, and the attempts that remain."""

    def __init__(self, deadline: Deadline) -> None:
        self.errors: dict[NodeUrl, MbiError] = {}
        """The last error of each node that has not served the call since."""
        self.is_patient = False
        """Whether an attempt has timed out. The node may only be slow, so the next waits longer."""
        self._deadline = deadline
        self._next_s: dict[NodeUrl, float] = {}
        """The monotonic time from which each of those nodes may be tried again."""
        self._backoff_s: dict[NodeUrl, float] = {}

    def choose(self, nodes: Sequence[NodeUrl]) -> NodeUrl:
        """Return the first node that has not failed, or else the one whose pause ends first."""
        return min(nodes, key=lambda node: self._next_s.get(node, 0.0))

    def on_success(self, node: NodeUrl) -> None:
        """Forget the failures of a node, for a call that needs further requests."""
        if self.errors.pop(node, None):
            del self._next_s[node], self._backoff_s[node]

    def on_failure(self, node: NodeUrl, failure: NodeFailure, *, may_repeat: bool) -> None:
        """Record a failed attempt. Without ``may_repeat``, the node is not tried again."""
        self.errors[node] = failure.error
        self.is_patient |= failure.is_timeout
        backoff_s = self._backoff_s.get(node, BACKOFF_FIRST_S)
        self._backoff_s[node] = min(2 * backoff_s, BACKOFF_S_MAX)
        asked_s = time.monotonic() + failure.retry_after_s
        # The pause ends at the deadline, so that a call uses its whole timeout.
        next_s = min(max(asked_s, pause_end_s(backoff_s)), self._deadline.end_s)
        if failure.is_rate_limit:
            next_s = max(next_s, asked_s)
        self._next_s[node] = next_s if may_repeat else math.inf

    def wait(self, nodes: Sequence[NodeUrl]) -> Steps[None]:
        """Pause after a failure until the next attempt is due, or raise the call's error."""
        next_s = self._next_s.get(self.choose(nodes), 0.0)
        if self._deadline.has_passed or next_s > self._deadline.end_s:
            raise self.error()
        if (pause_s := next_s - time.monotonic()) > 0:
            yield Sleep(pause_s)

    def error(self) -> Exception:
        """Return the error for a call that no node has served."""
        errors = list(self.errors.values())
        has_same_cause = len({type(error) for error in errors}) == 1
        if len(errors) == 1 or (has_same_cause and not isinstance(errors[0], Unreachable)):
            return copy_for_caller(errors[0])
        lines = "".join(f"\n  {error}" for error in errors)
        return Unreachable(f"no node served the request:{lines}")


def pause_end_s(pause_s: float) -> float:
    """Return the monotonic time at which a pause that starts now ends, up to half of it early.

    The pauses of one process end on a common grid, so that its calls can share their next attempt.
    The grid has a random offset, so that clients do not all retry at the same moment.
    """
    now_s = time.monotonic()
    return now_s + pause_s - (now_s + _JITTER_S) % (pause_s / 2)
