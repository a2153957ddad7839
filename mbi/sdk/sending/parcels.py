"""The requests that one call is sending, with the deadline and the retries that it owns."""

import contextvars
from collections.abc import Callable

from mbi.results import Json
from mbi.sdk.sending.submissions import Phase, Submission
from mbi.sdk.steps import Deadline
from mbi.sdk.transport.request_size import REQUEST_BYTES_MAX
from mbi.sdk.transport.retries import NodeFailure, Retries


class Parcel:
    """Submissions of one account that share a deadline and an error.

    Args:
        submissions: The requests. The first attempt removes from the end those that do not fit.
        timeout_s: The time without progress after which the call gives up.
        waits: Whether to wait for finality. If False, the answer ``pending`` settles a request.
        waits_for_room: If False, even a temporary rejection settles a request that no node has.
        before_post: Called just before each HTTP request with the submissions leaves.
        on_delay: Called at most once, with a node's reason why a transaction is not final yet.
    """

    def __init__(
        self,
        submissions: list[Submission],
        *,
        timeout_s: float,
        waits: bool = True,
        waits_for_room: bool = True,
        before_post: Callable[[], None] | None = None,
        on_delay: Callable[[str], None] | None = None,
    ) -> None:
        self.submissions = submissions
        for submission in submissions:
            submission.is_due = True
        self.sender = submissions[0].transaction.decoded.transaction.sender
        self.waits = waits
        self.before_post = before_post
        self._waits_for_room = waits_for_room
        self._on_delay = on_delay
        self.deadline = Deadline(timeout_s)
        """The time at which to give up. The first signatures and each outcome extend it."""
        self.retries = Retries(self.deadline)
        self.context = contextvars.copy_context()
        """The call's context variables. Its signers see them, although another task runs them."""
        self.on_end: Callable[[Parcel], None] | None = None
        """Called when the call makes no further attempt, so that its room can be given away."""
        self.is_cancelled: Callable[[], bool] = lambda: False
        self.is_started = False
        """Whether its turn has come, and its transactions have been signed."""
        self.stalled_s = 0.0
        """The time for which it was queued while no call made progress."""
        self.bytes_max = REQUEST_BYTES_MAX
        """The largest batch that it joins. It is halved each time that a proxy refuses one."""
        self.has_progressed = False
        """Whether the latest attempt has settled a request."""
        self.has_looked_up = False
        """Whether transactions were looked up by their ids after the latest attempt."""
        self.failure: NodeFailure | None = None
        """The reason why the latest attempt has had no answer."""
        self.refused: Submission | None = None
        """The request that a proxy has refused alone in the latest attempt."""
        self.error: BaseException | None = None
        """The reason why some submissions will get no outcome."""
        self.proxy_error = ""
        """The last response of a proxy that left it open whether a node has a transaction."""

    def unsettled(self) -> list[Submission]:
        """Return the submissions that need more work. A call that has ended has none."""
        if self.error is not None or self.is_cancelled():
            return []
        return [item for item in self.submissions if item.phase is not Phase.SETTLED]

    def due(self) -> list[Submission]:
        """Return the submissions for the next attempt."""
        return [item for item in self.unsettled() if item.is_due]

    def on_answer(self, submission: Submission, answer: Json) -> None:
        """Apply a node's answer about one of the submissions."""
        submission.on_answer(answer, waits=self.waits, waits_for_room=self._waits_for_room)
        if submission.phase is Phase.SETTLED:
            self.has_progressed = True
            self.deadline.restart()
        elif self._on_delay is not None and (reason := reason_of(answer)):
            self._on_delay(reason)
            self._on_delay = None


def reason_of(answer: Json) -> str:
    """Return a node's explanation of a rejection or a delay, which may be empty."""
    return ": ".join(filter(None, (answer.get("code"), answer.get("detail"))))
