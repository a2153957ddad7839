"""Refusals as problem documents (RFC 9457), and what each of their codes means.

A document has ``type`` (a page at ``/problems/CODE``), ``title``, ``status``, ``code`` (stable),
``detail`` (what happened and what to do) and ``request_id``. The page of a code is the docstring of
its class, here and in the ledger, so that a new one cannot be forgotten.
"""

from __future__ import annotations

import inspect
import secrets
from collections.abc import Iterator
from functools import cache
from typing import Any, ClassVar, Final

import msgspec
from aiohttp import web
from msgspec import Struct
from msgspec.structs import asdict

from ledger.errors import EncodingError, InvalidValueError, LedgerError
from ledger.values import name_of

DATA_HEADERS: Final = {
    "Server": "mbi",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}
"""On every answer but files: what it says is stale at once."""


class ProblemKind(Struct, frozen=True):
    """What one code means."""

    code: str
    status: int
    """HTTP status of its documents."""
    title: str
    advice: str
    """What a caller does about it."""


class ProblemDocument(Struct):
    """Why a request was refused (RFC 9457)."""

    type: str
    """Page that explains the code, on this node."""
    title: str
    status: int
    code: str
    """Stable."""
    detail: str
    """What happened, and what to do."""
    request_id: str
    """Also in the log, if the node is at fault."""


class Problem(Exception):
    """Ends a request with a problem document."""

    status: ClassVar[int] = 400

    def __init__(
        self, detail: str, code: str | None = None, retry_after_s: int | None = None, **extra: Any
    ) -> None:
        """Say what happened; ``code`` is another part's word for it, ``extra`` more members."""
        super().__init__(detail)
        self.code, self.extra = code or name_of(type(self)), extra
        self.headers = {} if retry_after_s is None else {"Retry-After": str(retry_after_s)}

    def response(self, **headers: str) -> web.Response:
        """Return the document, with an id that also stands in the log of a server error."""
        kind = problem_kinds().get(self.code) or problem_kinds()["bad_request"]
        document = ProblemDocument(
            type=f"/problems/{self.code}",
            title=kind.title,
            status=kind.status,
            code=self.code,
            detail=str(self),
            request_id=secrets.token_hex(8),
        )
        return web.Response(
            body=msgspec.json.encode({**asdict(document), **self.extra}),
            status=kind.status,
            content_type="application/problem+json",
            headers={
                **DATA_HEADERS,
                **self.headers,
                **headers,
                "X-Request-Id": document.request_id,
            },
        )


@cache
def problem_kinds() -> dict[str, ProblemKind]:
    """Return every documented code; read when first asked, when all modules are loaded."""
    kinds = {}
    for error in _leaves(LedgerError):
        if "code" in vars(error):
            title, _ = _page(error)
            is_malformed = issubclass(error, EncodingError | InvalidValueError)
            advice = (
                "The same transaction can never be accepted; make a new one."
                if error.permanent
                else "The same transaction may be accepted later."
            )
            kinds[error.code] = ProblemKind(error.code, 400 if is_malformed else 422, title, advice)
    for problem in Problem.__subclasses__():
        title, advice = _page(problem)
        kinds[name_of(problem)] = ProblemKind(name_of(problem), problem.status, title, advice)
    return dict(sorted(kinds.items()))


def _leaves(base: type[LedgerError]) -> Iterator[type[LedgerError]]:
    for child in base.__subclasses__():
        yield child
        yield from _leaves(child)


def _page(error: type[Exception]) -> tuple[str, str]:
    """Return the first sentence of a docstring, and what follows after an empty line."""
    text = (inspect.getdoc(error) or error.__name__).replace("``", "")
    title, _, advice = text.partition("\n\n")
    return title.split("\n")[0].rstrip("."), " ".join(advice.split())


# --- Codes of the interface itself ----------------------------------------------------------------


class BadRequest(Problem):
    """Malformed request.

    Send well-formed HTTP/1.1.
    """


class InvalidParameter(Problem):
    """Invalid parameter.

    Correct the parameter that the detail names. Hashes are 64 lower-case hex digits, amounts
    decimal strings without leading zeros, heights integers.
    """


class InvalidCursor(Problem):
    """Invalid cursor.

    Use next_cursor of the previous page, with the same path and parameters, unchanged.
    """


class InvalidBody(Problem):
    """Invalid body.

    Send the document that /openapi.json shows.
    """


class ForbiddenOrigin(Problem):
    """Origin or host not allowed.

    Reach the node by its address or a name in http.allowed_hosts; its operator can list another
    site in http.allowed_origins.
    """

    status = 403


class NotFound(Problem):
    """Not found.

    Check the path and the identifier.
    """

    status = 404


class TooLongAgo(Problem):
    """Too much has happened since.

    Ask for a later height, or add up the statement.
    """

    status = 422


class NotProvableYet(Problem):
    """No proof yet.

    What was asked for is final, but no certified header covers it yet. Ask again after the next
    block; on an idle network one follows within seconds.
    """

    status = 404


class MethodNotAllowed(Problem):
    """Method not allowed.

    Use a method of the Allow header.
    """

    status = 405


class BodyTimeout(Problem):
    """Body too slow.

    Send the whole body without long pauses.
    """

    status = 408


class LengthRequired(Problem):
    """Length required.

    Send a Content-Length header.
    """

    status = 411


class BodyTooLarge(Problem):
    """Body too large.

    Split the batch: a body has at most 1 MiB and a batch at most 1,000 transactions.
    """

    status = 413


class UnsupportedMediaType(Problem):
    """Unsupported media type.

    Send application/json or application/msgpack, without Content-Encoding.
    """

    status = 415


class SenderQuota(Problem):
    """Sender has too many pending transactions.

    Wait until some are final, then send the same bytes again.
    """

    status = 429


class NonceReserved(Problem):
    """Nonce used by a pending transaction.

    At most one of the two can be included. Sign again with another nonce, or send the same bytes
    again once the other one has expired.
    """

    status = 429


class MempoolFull(Problem):
    """Mempool full.

    Send the same bytes again after Retry-After; that is always safe.
    """

    status = 503


class TooManyStreams(Problem):
    """Too many event streams.

    Close some, or use another node.
    """

    status = 503


class NotReady(Problem):
    """Not ready.

    Wait: the checks say what is missing. Another node may be ready.
    """

    status = 503


class TooManyConnections(Problem):
    """Too many connections.

    Keep connections alive and close those you do not need.
    """

    status = 503


class InternalError(Problem):
    """Internal error.

    Give the node's operator the request_id.
    """

    status = 500
