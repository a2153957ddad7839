"""One HTTP request to one node, and what its response or its failure means."""

import re
import ssl
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any, Final

import msgspec

from mbi.errors import ApiProblem, NotReady, Unreachable
from mbi.results import Json
from mbi.sdk.steps import (
    JSON,
    RESPONSE_BYTES_MAX,
    STREAMED_TYPES,
    Deadline,
    Exchange,
    NoResponse,
    Response,
    ResponseTooLarge,
)
from mbi.sdk.transport.responses import is_nodes_error, is_nodes_result
from mbi.sdk.transport.retries import BACKOFF_S_MAX, NodeFailure
from mbi.sdk.urls import NodeUrl, Query, plain_text, request_target

NOT_FOUND: Final = "not_found"
"""The error for a missing record. The status 404 alone may also mean that the URL is wrong."""
NODE_SPECIFIC_CODES: Final = frozenset({"pruned", "cursor_ahead", "forbidden_origin"})
"""The errors for which a retry is pointless at the same node, but may succeed at another node."""
NOT_FORWARDED_STATUSES: Final = frozenset({401, 407, 413})
"""The statuses with which a proxy refuses a request before passing it on: it lacks credentials, or
is too large. Any other status may be that of a page that replaces a node's lost response."""


class HttpRequest(msgspec.Struct, kw_only=True):
    """An HTTP request that any node can serve."""

    path: str
    query: Query = msgspec.field(default_factory=dict)
    body: bytes | None = None
    """The body of a POST request, or None for a GET request."""
    content_type: str = JSON
    accept: str = JSON
    wait_s: float = 0.0
    """The time for which the node may delay its response on purpose, as in long polling."""
    deadline: Deadline | None = None
    """The time at which to give up. :meth:`NodePool.send` sets it from the pool's timeout."""
    last_resorts: Sequence[NodeUrl] = ()
    """The nodes to try only after all others."""
    needs_ready_node: bool = False
    """Whether only a ready node may be used. If False, any node that is up to date will do."""
    is_repeatable: bool = True
    """Whether the request may be sent again if a node may already have processed it."""
    node: NodeUrl | None = None
    """Set by the pool to the node that was asked last, which is the one that gave the result."""
    was_unanswered: bool = False
    """Set by the pool if a node may have processed the request, but its response was lost."""
    proxy_error: str = ""
    """Set by the pool to describe the last response that may have replaced that of a node."""
    proxy_status: int | None = None
    """Set by the pool to the status of the last response that did not come from a node."""

    @property
    def method(self) -> str:
        """The HTTP method."""
        return "GET" if self.body is None else "POST"


def to_exchange(
    node: NodeUrl, request: HttpRequest, extra_query: Query, timeout_s: float
) -> Exchange:
    """Return the step that sends a request to one node."""
    headers = {**node.headers, "Accept": request.accept}
    if request.body is not None:
        headers["Content-Type"] = request.content_type
    return Exchange(
        method=request.method,
        url=node.base + request_target(request.path, {**request.query, **extra_query}),
        headers=headers,
        body=request.body,
        timeout_s=timeout_s,
        deadline=request.deadline,
    )


def decode(node: NodeUrl, request: HttpRequest, result: Response | NoResponse) -> Any:
    """Return the content of a successful response, or raise ApiProblem or NodeFailure.

    This also sets ``request.was_unanswered`` if the node may have processed a failed request.
    """
    if isinstance(result, NoResponse):
        request.was_unanswered |= result.was_connected
        raise _connection_failure(node, request, result)
    is_success = HTTPStatus.OK <= result.status < HTTPStatus.MULTIPLE_CHOICES
    path = plain_text(request.path).partition("?")[0]
    if is_success and _media_type(result) == request.accept:
        if request.accept in STREAMED_TYPES:
            return result.stream
        if request.accept != JSON:
            return result.body
        document = _parse_json(result.body)
        if is_nodes_result(request.method, path, request.query, document):
            return document
    if not is_success:
        problem = _parse_json(result.body)
        if is_nodes_error(request.method, path, result.status, problem):
            # An internal error may have occurred after the node had acted on the request.
            request.was_unanswered |= result.status == HTTPStatus.INTERNAL_SERVER_ERROR
            raise _problem_error(node, request, result, problem)
    # No node sends a response like this one, so it probably comes from a proxy.
    failure = _foreign_response(node, request, result)
    request.proxy_status = result.status
    if result.status not in NOT_FORWARDED_STATUSES:
        request.was_unanswered = True
        request.proxy_error = str(failure.error)
    raise failure


def _problem_error(
    node: NodeUrl, request: HttpRequest, response: Response, document: Json
) -> ApiProblem | NodeFailure:
    """Return the exception for a node's error response.

    The exception is a NodeFailure if another attempt may succeed. Otherwise it is an ApiProblem,
    which ends the call.
    """
    detail = document.get("detail", "no detail was given")
    may_be_wrong_url = response.status in (HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED)
    if may_be_wrong_url and document["code"] != NOT_FOUND:
        detail = f"{node}{plain_text(request.path)}: {detail}"
    problem = ApiProblem(
        status=response.status,
        problem_code=document["code"],
        detail=detail,
        request_id=document.get("request_id", ""),
    )
    retry_after_s = integer_header(response, "retry-after")
    if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
        error = NotReady(f"node {node} is not ready: {problem.detail}")
        return NodeFailure(error, retry_after_s=retry_after_s)
    if _is_temporary(response.status):
        is_rate_limit = response.status == HTTPStatus.TOO_MANY_REQUESTS
        return NodeFailure(problem, is_rate_limit=is_rate_limit, retry_after_s=retry_after_s)
    if problem.problem_code in NODE_SPECIFIC_CODES:
        return NodeFailure(problem, is_permanent=True)
    return problem


def _connection_failure(node: NodeUrl, request: HttpRequest, result: NoResponse) -> NodeFailure:
    # No message suggests another attempt. Even a failed read can follow a payment's submission.
    error = result.error
    if isinstance(error, ssl.SSLCertVerificationError):
        message = (
            f"the certificate of {node} is not trusted ({error.verify_message}); check the URL, or "
            "name the file of its certificate authority in the environment variable SSL_CERT_FILE"
        )
        return NodeFailure(Unreachable(message), is_permanent=True)
    if isinstance(error, ResponseTooLarge):
        message = (
            f"the response of {node} to {_describe(request)} exceeds {RESPONSE_BYTES_MAX >> 20} MiB"
        )
        if "/statement" in request.path:
            message += "; ask for a shorter period"
        return NodeFailure(Unreachable(message), is_permanent=True)
    if reason := _tls_reason(error):
        message = (
            f"the TLS connection to {node} failed ({reason}); check the URL and the proxy's TLS "
            "settings; only the SDK can present a client certificate, with `ssl_context`"
        )
    elif not result.was_connected:
        message = (
            f"node {node} cannot be reached ({error}); check the URL, or start a local network "
            "with `mbi dev`"
        )
    elif isinstance(error, TimeoutError):
        message = f"node {node} did not respond to {_describe(request)} within the timeout"
    else:
        # The text of the error is left out, because it can quote the headers of the request.
        message = (
            f"node {node} closed the connection before responding to {_describe(request)} "
            f"({type(error).__name__}); check the node, and any proxy or firewall"
        )
    return NodeFailure(Unreachable(message), is_timeout=isinstance(error, TimeoutError))


def _tls_reason(error: BaseException | None) -> str | None:
    """Return OpenSSL's reason for an error that an HTTP library may have wrapped, if any."""
    while error is not None and not isinstance(error, ssl.SSLError):
        error = error.__cause__
    # A connection that merely ends says nothing about the TLS settings.
    if isinstance(error, ssl.SSLEOFError):
        return None
    reason: str | None = getattr(error, "reason", None)  # Only OpenSSL's own errors have one.
    return reason and reason.replace("_", " ").lower()


def _foreign_response(node: NodeUrl, request: HttpRequest, response: Response) -> NodeFailure:
    """Return the failure for a response that no node would send, such as a proxy's error page."""
    advice = "check the URL and any proxy"
    if response.status == HTTPStatus.FORBIDDEN and request.body is not None:
        advice = "check any firewall's rules for request bodies, and the credentials for the proxy"
    elif response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        advice = "check the credentials for the proxy"
    elif response.status == HTTPStatus.TOO_MANY_REQUESTS:
        advice = "try again later, or raise the rate limit of any proxy"
    elif response.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        advice = (
            "the request is too large for the proxy, so raise its limit to the node's 1 MiB "
            "(client_max_body_size in nginx)"
        )
    message = (
        f"{node} responded to {_describe(request)} with HTTP {response.status} and "
        f"{_media_type(response) or 'no content type'}, which is not a node's response; {advice}"
    )
    is_rate_limit = response.status == HTTPStatus.TOO_MANY_REQUESTS
    asked_s = integer_header(response, "retry-after")
    return NodeFailure(
        Unreachable(message),
        is_permanent=not _is_temporary(response.status),
        is_rate_limit=is_rate_limit,
        # A proxy cannot know how long an outage lasts. Cloudflare asks for a minute with each 502.
        retry_after_s=asked_s if is_rate_limit else min(asked_s, BACKOFF_S_MAX),
        proxy_status=response.status,
    )


def _is_temporary(status: int) -> bool:
    is_server_error = status >= HTTPStatus.INTERNAL_SERVER_ERROR
    return is_server_error or status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)


def _describe(request: HttpRequest) -> str:
    return f"{request.method} {plain_text(request.path)}"


def _media_type(response: Response) -> str:
    return response.headers.get("content-type", "").partition(";")[0].strip()


def integer_header(response: Response, name: str) -> int:
    """Return the value of a header, or 0 if it is missing or is not a number."""
    text = response.headers.get(name, "")
    return int(text) if re.fullmatch(r"[0-9]{1,18}", text) else 0


def _parse_json(body: bytes) -> Any:
    try:
        return msgspec.json.decode(body)
    except ValueError, RecursionError:
        return None
