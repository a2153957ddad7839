"""Chooses the node for each HTTP request, and repeats the request if that node fails.

A client uses one node until that node fails, and then the next one. Before it uses a node, and
every few seconds afterwards, the client checks that the node serves the right chain and is *ready*.
A node is ready if it is up to date and its network can finalize transactions. If too few validators
are online, the network is *paused*: a node can then be up to date, but is not ready.

Nodes can be at different heights. Every request therefore names the greatest height that the client
has seen as ``min_height``, and a node responds only when it has reached that height. A client thus
reads its own writes, even behind a load balancer.

Functions that return ``Steps`` are generators that leave all I/O to the client
(:mod:`mbi.sdk.steps`). Read their ``yield from`` as ``await``.
"""

from __future__ import annotations

import re
import secrets
import ssl
import time
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from numbers import Real
from typing import Any, Final

import msgspec

from ledger.errors import PicklableError, quote_input
from mbi.errors import ApiProblem, MbiError, NotReady, Unreachable, UsageError
from mbi.results import Json
from mbi.sdk.decimals import parse_stated_decimals
from mbi.sdk.responses import is_nodes_error, is_nodes_result
from mbi.sdk.steps import (
    JSON,
    RESPONSE_BYTES_MAX,
    STREAMED_TYPES,
    Body,
    Exchange,
    NoResponse,
    Response,
    ResponseTooLarge,
    Sleep,
    Steps,
)
from mbi.sdk.urls import NodeUrl, Query, parse_node_url, plain_text, request_target

TIMEOUT_S: Final = 30.0
"""Default time after which a call gives up if it has made no progress."""
TIMEOUT_S_MAX: Final = 30 * 24 * 3600
"""Largest accepted timeout. More than 30 days is certainly a mistake."""
RESPONSE_TIMEOUT_S: Final = 10.0
"""Longest wait for one node before the next is tried. A busy node responds within 8 seconds."""
STATUS_TIMEOUT_S: Final = 2.0
"""Longest wait for a node's status when a call first tries that node, if there are other nodes."""
CHECK_INTERVAL_S: Final = 5.0
"""Time after which a node's status is checked again. A node that has lost its peers still serves
requests, so only this check reveals that it is no longer ready."""
BACKOFF_FIRST_S: Final = 0.05
"""Pause before a node that has failed is tried again. It doubles with each failure."""
BACKOFF_S_MAX: Final = 2.0
_NODES_PER_TIMEOUT: Final = 3
"""The number of unresponsive nodes that a call must be able to try within its timeout."""

NOT_FOUND: Final = "not_found"
"""The error for a missing record. The status 404 alone may also mean that the URL is wrong."""
NODE_SPECIFIC_CODES: Final = frozenset({"pruned", "cursor_ahead", "forbidden_origin"})
"""The errors for which a retry is pointless at the same node, but may succeed at another node."""
RATE_LIMIT_CODES: Final = frozenset({"rate_limited", "too_many_connections"})
"""The errors with which a node asks a client to slow down, without processing its request."""
NOT_FORWARDED_STATUSES: Final = frozenset({401, 407, 413})
"""The statuses with which a proxy refuses a request before passing it on: it lacks credentials, or
is too large. Any other status may be that of a page that replaces a node's lost response."""
PROXY_RATE_LIMIT_STATUSES: Final = frozenset({429, 503})
"""The statuses with which a proxy limits the rate of requests. nginx uses 503 by default."""


class Call(msgspec.Struct, kw_only=True):
    """An HTTP request that any node can serve."""

    path: str
    query: Query = msgspec.field(default_factory=dict)
    body: Body = None
    """The body of a POST request, or None for a GET request."""
    content_type: str = JSON
    accept: str = JSON
    wait_s: float = 0.0
    """The time for which the node may delay its response on purpose, as in long polling."""
    deadline: float | None = None
    """The ``time.monotonic()`` at which to give up. By default, the pool's timeout applies."""
    needs_ready_node: bool = False
    """Whether only a ready node may be used. If False, any node that is up to date will do."""
    is_repeatable: bool = True
    """Whether the request may be sent again if a node may already have processed it."""
    was_unanswered: bool = False
    """Set by the pool if a node may have processed the request, but its response was lost."""
    proxy_error: str = ""
    """Set by the pool to describe the last response that may have replaced that of a node."""

    @property
    def method(self) -> str:
        """The HTTP method."""
        return "GET" if self.body is None else "POST"


class _NodeFailure(PicklableError):
    """One node did not serve a request."""

    def __init__(
        self,
        error: MbiError,
        *,
        is_permanent: bool = False,
        retry_after_s: float = 0,
        keeps_check: bool = False,
    ) -> None:
        self.error = error
        self.is_permanent = is_permanent
        """Whether it is pointless to send the request to the same node again."""
        self.retry_after_s = retry_after_s
        self.keeps_check = keeps_check
        """Whether the last check of the node's status stays valid. Under a proxy's rate limit,
        a new check before each retry would use up the one request that is allowed."""


def require_real_timeout(timeout_s: object) -> None:
    """Raise :class:`UsageError` unless a timeout is a ``numbers.Real``."""
    if not isinstance(timeout_s, Real):
        raise UsageError(
            f"timeout must be an int or a float, in seconds, got {quote_input(timeout_s)}"
        )


class NodePool:
    """The nodes of one client. :class:`mbi.Client` explains the arguments."""

    def __init__(
        self,
        urls: Sequence[str],
        *,
        chain_id: str | None,
        timeout_s: float,
        retry: bool,
        headers: Mapping[str, str] | None,
        decimals: Mapping[str, int] | None,
    ) -> None:
        if not urls:
            raise UsageError("a client needs at least one node URL, such as http://127.0.0.1:26101")
        require_real_timeout(timeout_s)
        if not 0 < timeout_s <= TIMEOUT_S_MAX:
            raise UsageError(f"timeout must be above 0 and at most 30 days, got {timeout_s} s")
        if chain_id is not None:
            parse_chain_id(chain_id)
        self.nodes = [parse_node_url(url, headers) for url in urls]
        """The nodes, in the order in which they are tried."""
        self.chain_id = plain_text(chain_id)
        """The expected chain id. If none was given, the first node that is checked sets it."""
        self.timeout_s = float(timeout_s)
        self.min_height = 0
        """The greatest height that this client has seen."""
        self.decimals: dict[str, int] = {}
        """Cache of the decimal places of assets, which never change, as a node has claimed them."""
        self.stated_decimals = {} if decimals is None else parse_stated_decimals(decimals)
        """The decimal places that the application has stated, by asset id."""
        self.signing_decimals: dict[str, int] = {}
        """The entries of ``decimals`` that have been accepted for converting amounts to sign."""
        self.is_development_chain = False
        """Whether the genesis has been verified to describe a development network."""
        self.retry = retry
        """Whether to retry a node that has failed. If False, a node is used even if it is not
        ready, and a request is sent to it again only after a rate limit error."""
        self._checked_until: dict[NodeUrl, float] = {}
        """The monotonic time until which each node is used without another check of its status."""

    def get(self, path: str, **query: str | int | None) -> Steps[Any]:
        """Return the JSON document at a path. Raises the same errors as :meth:`send`."""
        return (yield from self.send(Call(path=path, query=query)))

    def send(self, call: Call) -> Steps[Any]:
        """Send a request to one node after another, until one serves it.

        Returns:
            The decoded JSON, the msgpack bytes or the open stream, according to ``call.accept``.

        Raises:
            ApiProblem: A node rejected the request.
            Unreachable: No node served the request before the deadline.
            UsageError: The nodes serve another chain.
        """
        deadline = call.deadline or time.monotonic() + self.timeout_s
        # The nodes that are still worth trying, each with the earliest time of its next attempt.
        next_try_s = dict.fromkeys(self.nodes, 0.0)
        backoff_s = dict.fromkeys(self.nodes, BACKOFF_FIRST_S)
        errors: dict[NodeUrl, MbiError] = {}
        while next_try_s:
            node = min(next_try_s, key=next_try_s.__getitem__)
            now = time.monotonic()
            is_too_late = now >= deadline or next_try_s[node] > deadline
            if is_too_late and errors:  # The first attempt is made even after the deadline.
                break
            if next_try_s[node] > now:
                yield Sleep(next_try_s[node] - now)
            try:
                yield from self._check(node, call, is_first_try=node not in errors)
                return (yield from self._exchange(node, call))
            except _NodeFailure as failure:
                errors[node] = failure.error
                self.avoid(node, keeps_check=failure.keeps_check)
                if failure.is_permanent or not self._may_repeat(failure.error):
                    del next_try_s[node]
                else:
                    # The backoff ends at the deadline, so that a call uses its whole timeout.
                    now = time.monotonic()
                    backoff_end_s = min(now + _with_jitter(backoff_s[node]), deadline)
                    next_try_s[node] = max(now + failure.retry_after_s, backoff_end_s)
                    backoff_s[node] = min(2 * backoff_s[node], BACKOFF_S_MAX)
            if call.was_unanswered and not call.is_repeatable:
                break
        raise _combine(list(errors.values()))

    def avoid(self, node: NodeUrl, *, keeps_check: bool = False) -> None:
        """Move a node to the end of the order, and forget its last check unless ``keeps_check``."""
        if not keeps_check:
            self._checked_until.pop(node, None)
        self.nodes = [*(other for other in self.nodes if other is not node), node]

    def observe_height(self, height: int) -> None:
        """Make all later requests see the state after this block, or a later state."""
        self.min_height = max(self.min_height, height)

    def _may_repeat(self, error: MbiError) -> bool:
        is_rate_limit = isinstance(error, ApiProblem) and error.problem_code in RATE_LIMIT_CODES
        return self.retry or is_rate_limit

    def _check(self, node: NodeUrl, call: Call, *, is_first_try: bool) -> Steps[None]:
        """Raise _NodeFailure unless the node serves the right chain and is fit for the call."""
        # The status could not change anything if readiness is ignored (no retries), there is no
        # chain id to compare, and there is no other node to choose.
        has_nothing_to_check = not self.retry and self.chain_id is None and len(self.nodes) == 1
        if has_nothing_to_check or time.monotonic() < self._checked_until.get(node, 0.0):
            return
        status_call = Call(path="/v1/status")
        timeout_s = self._response_timeout_s()
        can_try_others_first = is_first_try and len(self.nodes) > 1
        if can_try_others_first:
            timeout_s = min(timeout_s, STATUS_TIMEOUT_S)
        result = yield _to_exchange(node, status_call, extra_query={}, timeout_s=timeout_s)
        status = _decode(node, status_call, result)
        self.chain_id = self.chain_id or status["chain_id"]
        if status["chain_id"] != self.chain_id:
            message = f"node {node} serves the chain {status['chain_id']}, not {self.chain_id}"
            raise _NodeFailure(UsageError(f"{message}; check the URL"), is_permanent=True)
        if status["ready"] or not self.retry:
            self._checked_until[node] = time.monotonic() + CHECK_INTERVAL_S
            return
        # The node is not ready. Even a call that does not need a ready node prefers one. Such a
        # call skips this node on the first try, and may return to it after trying the others.
        if call.needs_ready_node or can_try_others_first:
            raise _NodeFailure(NotReady(f"node {node} is not ready: {status['reason']}"))
        # This raises _NodeFailure unless the node is up to date. It accepts a paused network.
        yield from self._exchange(node, Call(path="/readyz/reads"))

    def _exchange(self, node: NodeUrl, call: Call) -> Steps[Any]:
        """Send a call to one node, with ``min_height`` added, and return the decoded response."""
        query: Query = {}
        has_own_min_height = "min_height" in call.query or "min_height=" in call.path
        if self.min_height and call.path.startswith("/v1/") and not has_own_min_height:
            query = {"min_height": self.min_height}
        exchange = _to_exchange(node, call, query, self._response_timeout_s() + call.wait_s)
        try:
            result = yield exchange
        except Exception:  # For example, the signal handler of a task's time limit has raised it.
            call.was_unanswered = True
            raise
        if isinstance(result, Response):
            self.observe_height(_integer_header(result, "mbi-height"))
        return _decode(node, call, result)

    def _response_timeout_s(self) -> float:
        """Return the timeout for one response: a share of the timeout for the whole call."""
        share_s = self.timeout_s / min(len(self.nodes), _NODES_PER_TIMEOUT)
        return min(share_s, RESPONSE_TIMEOUT_S) if self.retry else share_s


def parse_chain_id(text: str) -> bytes:
    """Return the bytes of a chain id, or raise :class:`UsageError`."""
    if not isinstance(text, str) or not re.fullmatch(r"[0-9a-f]{64}", text):
        raise UsageError(
            f"expected a chain id of 64 lower-case hex digits, got {quote_input(text)}"
        )
    return bytes.fromhex(text)


def _with_jitter(pause_s: float) -> float:
    """Shorten a pause by up to half, so that clients do not all retry at the same moment."""
    return pause_s * secrets.SystemRandom().uniform(0.5, 1.0)


def _combine(errors: Sequence[MbiError]) -> MbiError:
    """Return the error for a request that no node has served, given each node's last error."""
    has_same_cause = len({type(error) for error in errors}) == 1
    if len(errors) == 1 or (has_same_cause and not isinstance(errors[0], Unreachable)):
        return errors[0]
    return Unreachable("no node served the request:" + "".join(f"\n  {error}" for error in errors))


# --- One exchange with one node -------------------------------------------------------------------


def _to_exchange(node: NodeUrl, call: Call, extra_query: Query, timeout_s: float) -> Exchange:
    headers = {**node.headers, "Accept": call.accept}
    if call.body is not None:
        headers["Content-Type"] = call.content_type
    return Exchange(
        method=call.method,
        url=node.base + request_target(call.path, {**call.query, **extra_query}),
        headers=headers,
        body=call.body,
        timeout_s=timeout_s,
    )


def _decode(node: NodeUrl, call: Call, result: Response | NoResponse) -> Any:
    """Return the content of a successful response, or raise ApiProblem or _NodeFailure.

    This also sets ``call.was_unanswered`` if the node may have processed a failed request.
    """
    if isinstance(result, NoResponse):
        call.was_unanswered |= result.was_connected
        raise _connection_failure(node, call, result)
    is_success = HTTPStatus.OK <= result.status < HTTPStatus.MULTIPLE_CHOICES
    path = plain_text(call.path).partition("?")[0]
    if is_success and _media_type(result) == call.accept:
        if call.accept in STREAMED_TYPES:
            return result.stream
        if call.accept != JSON:
            return result.body
        document = _parse_json(result.body)
        if is_nodes_result(call.method, path, call.query, document):
            return document
    if not is_success:
        problem = _parse_json(result.body)
        if is_nodes_error(call.method, path, result.status, problem):
            # An internal error may have occurred after the node had acted on the request.
            call.was_unanswered |= result.status == HTTPStatus.INTERNAL_SERVER_ERROR
            raise _problem_error(node, call, result, problem)
    # No node sends a response like this one, so it probably comes from a proxy.
    failure = _foreign_response(node, call, result)
    if result.status not in NOT_FORWARDED_STATUSES:
        call.was_unanswered = True
        call.proxy_error = str(failure.error)
    raise failure


def _problem_error(
    node: NodeUrl, call: Call, response: Response, document: Json
) -> ApiProblem | _NodeFailure:
    """Return the exception for a node's error response.

    The exception is a _NodeFailure if another attempt may succeed. Otherwise it is an ApiProblem,
    which ends the call.
    """
    detail = document.get("detail", "no detail was given")
    may_be_wrong_url = response.status in (HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED)
    if may_be_wrong_url and document["code"] != NOT_FOUND:
        detail = f"{node}{plain_text(call.path)}: {detail}"
    problem = ApiProblem(
        status=response.status,
        problem_code=document["code"],
        detail=detail,
        request_id=document.get("request_id", ""),
    )
    retry_after_s = _integer_header(response, "retry-after")
    if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
        error = NotReady(f"node {node} is not ready: {problem.detail}")
        return _NodeFailure(error, retry_after_s=retry_after_s)
    if _is_temporary(response.status):
        return _NodeFailure(problem, retry_after_s=retry_after_s)
    if problem.problem_code in NODE_SPECIFIC_CODES:
        return _NodeFailure(problem, is_permanent=True)
    return problem


def _connection_failure(node: NodeUrl, call: Call, result: NoResponse) -> _NodeFailure:
    # No message suggests another attempt. Even a failed read can follow a payment's submission.
    error = result.error
    if isinstance(error, ssl.SSLCertVerificationError):
        message = (
            f"the certificate of {node} is not trusted ({error.verify_message}); check the URL, or "
            "name the file of its certificate authority in the environment variable SSL_CERT_FILE"
        )
        return _NodeFailure(Unreachable(message), is_permanent=True)
    if isinstance(error, ResponseTooLarge):
        message = (
            f"the response of {node} to {_describe(call)} exceeds {RESPONSE_BYTES_MAX >> 20} MiB; "
            "ask for less, such as a shorter period"
        )
        return _NodeFailure(Unreachable(message), is_permanent=True)
    if not result.was_connected:
        message = (
            f"node {node} cannot be reached ({error}); check the URL, or start a local network "
            "with `mbi dev`"
        )
    elif isinstance(error, TimeoutError):
        message = f"node {node} did not respond to {_describe(call)} within the timeout"
    else:
        # The text of the error is left out, because it can quote the headers of the request.
        message = (
            f"node {node} closed the connection before responding to {_describe(call)} "
            f"({type(error).__name__}); check that it is running"
        )
    return _NodeFailure(Unreachable(message))


def _foreign_response(node: NodeUrl, call: Call, response: Response) -> _NodeFailure:
    """Return the failure for a response that no node would send, such as a proxy's error page."""
    advice = "check the URL and any proxy"
    if response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        advice = "check the credentials for the proxy"
    elif response.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        advice = (
            "the request is too large for the proxy, so raise its limit to the node's 1 MiB "
            "(client_max_body_size in nginx), or give send_many fewer requests"
        )
    message = (
        f"{node} responded to {_describe(call)} with HTTP {response.status} and "
        f"{_media_type(response) or 'no content type'}, which is not a node's response; {advice}"
    )
    return _NodeFailure(
        Unreachable(message),
        is_permanent=not _is_temporary(response.status),
        retry_after_s=_integer_header(response, "retry-after"),
        keeps_check=response.status in PROXY_RATE_LIMIT_STATUSES,
    )


def _is_temporary(status: int) -> bool:
    is_server_error = status >= HTTPStatus.INTERNAL_SERVER_ERROR
    return is_server_error or status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)


def _describe(call: Call) -> str:
    return f"{call.method} {plain_text(call.path)}"


def _media_type(response: Response) -> str:
    return response.headers.get("content-type", "").partition(";")[0].strip()


def _integer_header(response: Response, name: str) -> int:
    """Return the value of a header, or 0 if it is missing or is not a number."""
    text = response.headers.get(name, "")
    return int(text) if re.fullmatch(r"[0-9]{1,18}", text) else 0


def _parse_json(body: bytes) -> Any:
    try:
        return msgspec.json.decode(body)
    except (ValueError, RecursionError):
        return None
