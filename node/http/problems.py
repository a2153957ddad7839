"""Error responses, which are problem documents as defined by RFC 9457.

Every error has a stable code, which is the name of its class in snake case. The codes come from
two places: the subclasses of :class:`Problem` in this module, and the errors in ``ledger.errors``.

``/v1/problems`` and the explorer explain each code with the docstring of its class, so a new code
is documented automatically. The first line of the docstring is the title. Any later paragraphs are
the advice to the client.
"""

import secrets
from collections.abc import Iterator
from functools import cache
from typing import Any, ClassVar, Final

import msgspec
from aiohttp import web
from msgspec import Struct

from ledger.errors import EncodingError, InvalidValueError, LedgerError
from ledger.values import Height, TimeMs, name_of
from node.core.docstrings import docstring_of
from node.health.readiness import Check

COMMON_HEADERS: Final = {
    "Server": "mbi",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}
"""The headers of every API response. Caching is disabled because any block can change the data."""


class ProblemKind(Struct, frozen=True):
    """The explanation of an error code."""

    code: str
    status: int
    """The HTTP status of a response with this code."""
    title: str
    """A short description of the error."""
    advice: str
    """The action that the client should take."""


class ProblemDocument(Struct, omit_defaults=True):
    """An error response (RFC 9457). Some fields are present only for some errors."""

    type: str
    """The path of a page that explains the code. Append it to the node's base URL."""
    title: str
    """A short description that is the same for every error with this code."""
    status: int
    """The HTTP status of the response."""
    code: str
    """A stable identifier of the error. Programs should check it, not `title` or `detail`."""
    detail: str
    """An explanation of this particular error."""
    request_id: str
    """A random id. The node's log has it for an internal error, and on a development network also
    for a rejected submission, and for a refused call of `prepare` or the faucet."""
    original_id: str | None = None
    """With `idempotency_conflict`, the id of the transaction that has used the idempotency key."""
    first_height: Height | None = None
    """The height of the first block that this node retains. It is present with `pruned`, and with
    `not_found` for an unknown block, or for the proof of an unknown transaction."""
    first_time_ms: TimeMs | None = None
    """The time of the block at `first_height`."""
    ready: bool | None = None
    """False if a readiness probe has failed."""
    checks: tuple[Check, ...] | None = None
    """If a readiness probe has failed, the results of all its checks."""


PROBLEM_DOCUMENT: Final = web.ResponseKey[ProblemDocument]("problem_document")
"""The values in the body of an error response."""


class Problem(Exception):
    """An exception that ends a request with a problem document."""

    status: ClassVar[int] = 400

    def __init__(
        self, detail: str, code: str | None = None, retry_after_s: int | None = None, **extra: Any
    ) -> None:
        """Describe the error.

        Args:
            detail: An explanation of the error and, if possible, of how to correct it.
            code: The error code, which determines the status and title. The default is the code of
                this class. Pass a code to report a ledger error or a rejected transaction.
            retry_after_s: The value of the ``Retry-After`` header, if a retry can succeed.
            **extra: Values for the optional fields of :class:`ProblemDocument`.
        """
        super().__init__(detail)
        self.code = code or name_of(type(self))
        self.extra = extra
        self.headers = {} if retry_after_s is None else {"Retry-After": str(retry_after_s)}

    def response(self, **headers: str) -> web.Response:
        """Build the HTTP response, with a new request id and any additional headers."""
        kinds = problem_kinds()
        # A code that no class defines gets the status and the title of a bad request.
        kind = kinds.get(self.code) or kinds["bad_request"]
        document = ProblemDocument(
            type=f"/problems/{self.code}",
            title=kind.title,
            status=kind.status,
            code=self.code,
            detail=str(self),
            request_id=new_request_id(),
            **self.extra,
        )
        response = web.Response(
            body=msgspec.json.encode(document),
            status=kind.status,
            content_type="application/problem+json",
            headers={
                **COMMON_HEADERS,
                **self.headers,
                **headers,
                "X-Request-Id": document.request_id,
            },
        )
        response[PROBLEM_DOCUMENT] = document
        return response


def new_request_id() -> str:
    """Return a random id, by which a response can be found in the node's log."""
    return secrets.token_hex(8)


@cache
def problem_kinds() -> dict[str, ProblemKind]:
    """Return the explanation of every error code, sorted by code.

    The errors are found as subclasses, which exist only once their modules have been imported. The
    table is therefore built on first use, and not when this module is imported.
    """
    kinds = {}
    for error in _all_subclasses(LedgerError):
        # A base class that only groups other errors has no code of its own.
        has_own_code = "code" in vars(error)
        if has_own_code:
            kinds[error.code] = _describe_ledger_error(error)
    for problem in Problem.__subclasses__():
        code = name_of(problem)
        title, advice = _title_and_advice(problem)
        kinds[code] = ProblemKind(code=code, status=problem.status, title=title, advice=advice)
    return dict(sorted(kinds.items()))


def _describe_ledger_error(error: type[LedgerError]) -> ProblemKind:
    """Explain a ledger error. Its default advice depends on whether the error is permanent."""
    title, own_advice = _title_and_advice(error)
    is_malformed = issubclass(error, EncodingError | InvalidValueError)
    if own_advice:
        advice = own_advice
    elif error.permanent:
        advice = (
            "This transaction can never be accepted. Correct the cause and sign a new one, with "
            "the same idempotency key."
        )
    else:
        advice = (
            "If the transaction was rejected, the same bytes may be accepted later. If it failed "
            "in a block, correct the cause and sign a new one, with the same idempotency key."
        )
    return ProblemKind(
        code=error.code, status=400 if is_malformed else 422, title=title, advice=advice
    )


def _all_subclasses(base: type[LedgerError]) -> Iterator[type[LedgerError]]:
    for child in base.__subclasses__():
        yield child
        yield from _all_subclasses(child)


def _title_and_advice(error: type[Exception]) -> tuple[str, str]:
    """Split the docstring of an error class into its first line and its later paragraphs."""
    text = (docstring_of(error) or error.__name__).replace("``", "")
    first_paragraph, _, advice = text.partition("\n\n")
    title = first_paragraph.splitlines()[0].rstrip(".")
    return title, " ".join(advice.split())


# --- Errors of the HTTP API -----------------------------------------------------------------------


class BadRequest(Problem):
    """Malformed request.

    Send a well-formed HTTP/1.1 request.
    """


class InvalidParameter(Problem):
    """Invalid parameter.

    Correct the parameter that the detail field names. Write hashes as 64 lower-case hex digits, and
    numbers in decimal without leading zeros.
    """


class InvalidCursor(Problem):
    """Invalid cursor.

    Pass the next_cursor of the previous page unchanged, with the same path and parameters. For the
    event stream, pass the id of a message from the same chain.
    """


class InvalidBody(Problem):
    """Invalid request body.

    Send a body that matches the schema of this route in /openapi.json.
    """


class ForbiddenOrigin(Problem):
    """Origin or host not allowed.

    Connect to the node by its IP address, or by a name in its http.allowed_hosts setting. To allow
    requests from another website, the operator must add that site to http.allowed_origins.
    """

    status = 403


class SnapshotForbidden(Problem):
    """This client may not download snapshots.

    Ask the node's operator to add your address to the http.snapshot_clients setting.
    """

    status = 403


class NotFound(Problem):
    """Not found.

    Check the identifier.
    """

    status = 404


class UnknownPath(Problem):
    """Unknown path.

    Check the path, and the node's base URL, which does not end in /v1. This error does not mean
    that a record is missing.
    """

    status = 404


class NotProvableYet(Problem):
    """Proof not available yet.

    The data is final, but a proof needs a later block whose header includes the result. Retry after
    the next block, which follows within seconds. The first block of an idle chain takes longer.
    """

    status = 404


class MethodNotAllowed(Problem):
    """Method not allowed.

    Use one of the methods in the Allow header of the response.
    """

    status = 405


class BodyTimeout(Problem):
    """The request body did not arrive in time.

    Send the request again. On a slow connection, use smaller batches.
    """

    status = 408


class Pruned(Problem):
    """This node does not retain that part of the history.

    Ask an archive, which is a node that keeps the complete history. The fields first_height and
    first_time_ms show where this node's history begins. If you submitted a transaction, it may have
    been executed before that point. Do not sign a replacement, because both could take effect.
    """

    status = 410


class CursorAhead(Problem):
    """The cursor is ahead of the chain.

    The requested start of the event stream is above the latest block, although this node is up to
    date. If other nodes return this error too, the network has been reset or the cursor is wrong.
    """

    status = 409


class BodyTooLarge(Problem):
    """Request body too large.

    Split the batch. A request can contain at most 1 MiB and at most 1,000 transactions.
    """

    status = 413


class UnsupportedMediaType(Problem):
    """Unsupported media type.

    Send application/json or application/msgpack, without a Content-Encoding header.
    """

    status = 415


class SenderQuota(Problem):
    """The sender's pending transactions have reached the limit on their total weight.

    Weight measures the work that a transaction can cause. Wait until some of the pending
    transactions are final, then submit the same transaction again.
    """

    status = 429


class TooManyRejections(Problem):
    """This client recently submitted too many invalid transactions.

    Fix the cause of the earlier rejections, wait for the time in `Retry-After`, and submit again.
    """

    status = 429


class RateLimited(Problem):
    """This client has used up its share of the node's CPU time.

    The request was not processed. Send it again after the number of seconds in the Retry-After
    header. The operator can exempt your address with the http.trusted_clients setting.
    """

    status = 429


class TooManyConnections(Problem):
    """This client has too many requests in progress.

    The request was not processed. Send fewer requests at the same time, and close the event streams
    that you no longer need.
    """

    status = 429


class MempoolFull(Problem):
    """The node cannot accept more transactions now.

    Submit the same transaction again after the number of seconds in the Retry-After header. This is
    always safe, because a transaction is executed at most once.
    """

    status = 503


class HeightNotReached(Problem):
    """The node has not reached the requested height.

    The request was not processed. Send it to another node, or send it again after the number of
    seconds in the Retry-After header.
    """

    status = 503


class NotReady(Problem):
    """The node is not ready, or cannot give a final answer yet.

    The detail field of the response gives the cause. Retry later, or use another node.
    """

    status = 503


class Halted(Problem):
    """The node has detected a safety violation, so its copy of the ledger may be wrong.

    Use another node, and check there what this node last told you. /v1/status gives the reason.
    """

    status = 503


class SnapshotUnavailable(Problem):
    """The node cannot send a snapshot now.

    Retry after the number of seconds in the Retry-After header, or use another node.
    """

    status = 503


class InternalError(Problem):
    """Internal error.

    Report the request_id to the node's operator, who can find the cause in the log.
    """

    status = 500
