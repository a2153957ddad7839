"""Client of a node's HTTP API, for scripts and for the command line.

    client = Client("http://127.0.0.1:26101")
    print(client.status()["height"])

Answers are the API's JSON documents as they are (``/openapi.json`` on every node); errors are those
of :mod:`mbi.errors`. Each call blocks, and opens its own connection, so a client can be shared by
threads and never holds one open. It never waits longer than ``timeout`` seconds beyond the
time that it asked the node to wait. If the node rejects a request because this client is over its
limits, the request is sent again after ``Retry-After``, up to :data:`RATE_LIMIT_RETRIES` times.
"""

from __future__ import annotations

import http.client
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from mbi.errors import ApiProblem, OutcomeUnknown, Unreachable, UsageError
from mbi.errors import NotReady as NotReady

Tell = Callable[[str], None]

TIMEOUT_S: Final = 10.0
"""How long a client waits for an answer unless told otherwise."""
POLL_FIRST_S: Final = 0.05
"""First interval between status requests for a transaction; it doubles each time. A node
long-polls only in the submitting request, so later callers have to poll."""
POLL_MAX_S: Final = 1.0
"""Longest interval between two status requests."""
FINAL_STATES: Final = frozenset({"finalized", "failed", "rejected", "expired"})
"""Once a transaction is in one of these states, it stays there."""
PAGE_MAX: Final = 100
SERVER_WAIT_S: Final = 30.0
"""Longest wait that a node grants to one request."""
LATE_S: Final = 2.0
"""Time after which the user is told why a transaction is still pending."""
RATE_LIMIT_CODES: Final = frozenset({"rate_limited", "too_many_connections"})
"""The errors with which a node rejects a request of any kind without processing it."""
RATE_LIMIT_RETRIES: Final = 3
RETRY_AFTER_S_MAX: Final = 10
"""Longest ``Retry-After`` that is honoured. A node never asks for more with its default limits."""

JSON: Final = "application/json"
MSGPACK: Final = "application/msgpack"
ANSWER_BYTES_MAX: Final = 64 * 1024 * 1024
"""A node's largest answer is a page of whole blocks; more is no answer of a node."""

Json = dict[str, Any]
"""A JSON object: its shape is the API's, described in ``/openapi.json``."""


@dataclass(frozen=True, slots=True)
class SubmitAnswer:
    """The status of a submitted transaction, as reported by a node."""

    id: str
    """The transaction id in hex; empty if the bytes could not be decoded."""
    status: str
    """pending, finalized, failed, rejected, expired or unknown."""
    document: Json
    """The whole answer."""


class Client:
    """Talks to one node."""

    def __init__(self, url: str, timeout: float = TIMEOUT_S) -> None:
        self.url = parse_node_url(url)
        self._timeout = timeout

    def get(self, path: str, **query: str | int | None) -> Any:
        """Return the answer to any GET route; query values that are None are left out."""
        return self._ask("GET", _target(path, query))

    def post(self, path: str, document: Json) -> Any:
        """Return the answer to a JSON document."""
        return self._ask("POST", path, msgspec.json.encode(document), kind=JSON)

    def file(self, path: str, **query: str | int | None) -> bytes:
        """Return a file in msgpack, for which the node may wait until it can be made."""
        return bytes(
            self._ask("GET", _target(path, query), accept=MSGPACK, patience_s=SERVER_WAIT_S)
        )

    def status(self) -> Json:
        """Return the node's summary: chain id, height, state."""
        return dict(self.get("/v1/status"))

    def consensus(self) -> Json:
        """Return view, votes, validators, missing validators and the halt reason."""
        return dict(self.get("/v1/consensus"))

    def items(self, path: str, **query: str | int | None) -> Iterator[Json]:
        """Yield every item of a paged list, page by page; ``limit`` bounds the total."""
        limit = query.pop("limit", None)
        left = None if limit is None else int(limit)
        cursor: str | None = None
        while left is None or left > 0:
            size = PAGE_MAX if left is None else min(PAGE_MAX, left)
            page = self.get(path, limit=size, cursor=cursor, **query)
            yield from page["items"]
            left = None if left is None else left - len(page["items"])
            cursor = page["next_cursor"]
            if cursor is None:
                return

    def simulate(self, wire: bytes) -> Json:
        """Return the outcome that a transaction would have now, without submitting it."""
        return dict(self._ask("POST", "/v1/transactions/simulate", wire))

    def submit(self, wire: bytes, wait_s: float | None = None) -> SubmitAnswer:
        """Post a signed transaction; with ``wait_s`` return when it is final or time is over.

        Raises :class:`mbi.errors.OutcomeUnknown` if no answer came: it may still take effect.
        """
        path = "/v1/transactions"
        if wait_s is not None:
            path += f"?wait=finalized&timeout={wait_s:g}"
        try:
            return _submit_answer(self._ask("POST", path, wire, patience_s=wait_s or 0.0))
        except Unreachable as error:
            if not error.may_have_arrived:
                raise
            raise OutcomeUnknown(
                f"{error}; the outcome is unknown: check it with `mbi tx status ID`; "
                "sending the same bytes again is safe"
            ) from error

    def submit_and_wait(
        self, wire: bytes, timeout: float, tell: Tell | None = None
    ) -> SubmitAnswer:
        """Post a signed transaction and wait until it is final in any way.

        ``tell`` hears once why it takes long, from :data:`LATE_S` on, if the node knows.

        Raises :class:`mbi.errors.OutcomeUnknown` when the time is over or the node is lost; the
        node itself waits for :data:`SERVER_WAIT_S` at most, so longer waits go on by asking.
        """
        started = time.monotonic()
        answer = self.submit(wire, min(timeout, LATE_S if tell else SERVER_WAIT_S))
        if answer.status in FINAL_STATES:
            return answer
        try:
            return self.wait_final(answer.id, timeout, tell, since=started)
        except Unreachable as error:
            raise OutcomeUnknown(
                f"transaction {answer.id} was submitted and its outcome is unknown: {error}; "
                f"keep waiting with: mbi tx wait {answer.id}"
            ) from error

    def transaction(self, transaction_id: str) -> SubmitAnswer:
        """Return the status of a transaction; ``unknown`` if the node has not heard of it."""
        return _submit_answer(self.get(f"/v1/transactions/{quote(transaction_id, safe='')}"))

    def wait_final(
        self,
        transaction_id: str,
        timeout: float,
        tell: Tell | None = None,
        *,
        since: float | None = None,
    ) -> SubmitAnswer:
        """Wait until a transaction is final in any way.

        Raises :class:`mbi.errors.OutcomeUnknown` after ``timeout`` seconds. ``since``
        is a reading of ``time.monotonic``: when the waiting began, if not now. ``tell`` hears once
        why it takes long, if the node knows.
        """
        deadline = (time.monotonic() if since is None else since) + timeout
        pause = POLL_FIRST_S
        while True:
            answer = self.transaction(transaction_id)
            if answer.status in FINAL_STATES:
                return answer
            reason = answer.document.get("detail")
            if tell is not None and reason:
                tell(reason)
                tell = None
            if time.monotonic() + pause > deadline:
                raise OutcomeUnknown(
                    f"transaction {answer.id} is {answer.status} after {timeout:g} s"
                    f"{f' ({reason})' if reason else ''}; "
                    f"keep waiting with: mbi tx wait {answer.id}"
                )
            time.sleep(pause)
            pause = min(2 * pause, POLL_MAX_S)

    def _ask(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        *,
        kind: str = MSGPACK,
        accept: str = JSON,
        patience_s: float = 0.0,
    ) -> Any:
        """Return the answer to one request: bytes if msgpack was asked for, else the document."""
        headers = {"Accept": accept} | ({"Content-Type": kind} if body else {})
        retries_left = RATE_LIMIT_RETRIES
        while True:
            answer, content = self._exchange(method, target, body, headers, patience_s)
            if accept == MSGPACK and answer.status < HTTPStatus.BAD_REQUEST:
                return content
            try:
                media_type = answer.headers.get_content_type()
                return self._interpret(
                    _describe(method, target), answer.status, media_type, content
                )
            except ApiProblem as problem:
                if problem.problem_code not in RATE_LIMIT_CODES or retries_left == 0:
                    raise
            retries_left -= 1
            time.sleep(_retry_after_s(answer))

    def _exchange(
        self, method: str, target: str, body: bytes, headers: dict[str, str], patience_s: float
    ) -> tuple[http.client.HTTPResponse, bytes]:
        """Send one request on a new connection, and return the response with its body."""
        place = urlsplit(self.url)
        patience = self._timeout + patience_s
        is_tls = place.scheme == "https"
        opened = http.client.HTTPSConnection if is_tls else http.client.HTTPConnection
        connection = opened(place.hostname or "", place.port, timeout=patience)
        request = _describe(method, target)
        try:
            try:
                connection.connect()
            except OSError as error:
                raise Unreachable(
                    f"node {self.url} cannot be reached ({error}); start a local network with "
                    "`mbi dev`, or choose another node with --node URL"
                ) from error
            connection.request(method, place.path + target, body or None, headers)
            answer = connection.getresponse()
            content = answer.read(ANSWER_BYTES_MAX)
        except TimeoutError as error:
            raise Unreachable(
                f"node {self.url} did not respond to {request} within {patience:g} s; "
                "try again or increase --timeout",
                may_have_arrived=True,
            ) from error
        except (http.client.HTTPException, OSError) as error:
            raise Unreachable(
                f"node {self.url} closed the connection before responding to {request} ({error}); "
                "check that it is running and try again",
                may_have_arrived=True,
            ) from error
        finally:
            connection.close()
        return answer, content

    def _interpret(self, request: str, status: int, kind: str, body: bytes) -> Any:
        """Return the decoded answer, or raise the error for its HTTP status.

        Raises:
            NotReady: the node answers 503.
            ApiProblem: any other problem document.
            Unreachable: the answer is not one that a node gives.
        """
        if kind == JSON or kind.endswith("+json"):
            try:
                document = msgspec.json.decode(body)
            except msgspec.DecodeError as error:
                raise Unreachable(
                    f"{self.url} sent a response that cannot be decoded: {error}; try again",
                    may_have_arrived=True,
                ) from error
            if status < HTTPStatus.BAD_REQUEST:
                return document
            if isinstance(document, dict):
                code = str(document.get("code", "error"))
                detail = str(document.get("detail") or document.get("title") or "no detail given")
                if status == HTTPStatus.SERVICE_UNAVAILABLE:
                    raise NotReady(f"node {self.url} is not ready: {detail}")
                raise ApiProblem(status, code, detail, str(document.get("request_id", "")))
        raise Unreachable(
            f"{self.url} responded to {request} with HTTP {status} and {kind}, "
            "which is not a node's response; check the URL and any proxy",
            # A proxy answers so (502, 504) when it lost the node, perhaps after passing bytes on.
            may_have_arrived=status >= HTTPStatus.INTERNAL_SERVER_ERROR,
        )


def parse_node_url(text: str) -> str:
    """Return a node's base URL without trailing slash; raises :class:`UsageError`."""
    problem = UsageError(f"node URL {text!r} must look like http://127.0.0.1:26101")
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        host = (parts.hostname or "").encode("idna")  # This rejects empty and overlong labels.
        is_usable = parts.scheme in ("http", "https") and host and parts.port != 0
    except ValueError as error:
        raise problem from error
    is_plain_text = text.isprintable() and " " not in text and parts.path.isascii()
    has_extras = parts.query or parts.fragment or parts.username is not None
    if not is_usable or not is_plain_text or has_extras:
        raise problem
    return f"{parts.scheme}://{parts.netloc}{parts.path.rstrip('/')}"


def _describe(method: str, target: str) -> str:
    """Name a request in an error message."""
    return f"{method} {target.partition('?')[0]}"


def _retry_after_s(response: http.client.HTTPResponse) -> int:
    text = response.headers.get("Retry-After", "")
    return min(int(text), RETRY_AFTER_S_MAX) if text.isdecimal() else 1


def _target(path: str, query: dict[str, str | int | None]) -> str:
    given = {name: value for name, value in query.items() if value is not None}
    return f"{quote(path, safe='/:')}?{urlencode(given)}" if given else quote(path, safe="/:")


def _submit_answer(document: Json) -> SubmitAnswer:
    return SubmitAnswer(str(document.get("id") or ""), str(document.get("status", "")), document)
