"""The steps that apply to every request: origin checks, error responses and metrics."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import lru_cache
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from aiohttp import web

from ledger.errors import InvariantViolation, LedgerError
from node.config import HttpConfig
from node.http import problems
from node.http.problems import Problem
from node.http.routing import NODE
from storage.errors import HistoryPruned, StorageError

FATAL_ERROR: Final = web.AppKey[asyncio.Future[None]]("fatal_error")
"""A future that fails when a request hits an error after which the node must stop."""
ECHOED_CHARACTERS_MAX: Final = 64
"""Maximum length of a header value that is repeated in an error message."""

log = logging.getLogger("node.http")


@web.middleware
async def handle_request(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Validate the headers, run the route, turn exceptions into responses, and count the result."""
    node = request.app[NODE]
    response: web.StreamResponse
    try:
        _validate_headers(request, node.home.config.http)
        response = await handler(request)
    except ConnectionError:
        raise  # The client has disconnected, so no response can be sent.
    except Exception as error:
        response = _error_response(request.app, error)
    resource = request.match_info.route.resource
    route = "none" if resource is None else resource.canonical
    node.metrics.http_requests[route, str(response.status)] += 1
    return response


def _error_response(app: web.Application, error: Exception) -> web.Response:
    """Return the JSON error response for an exception that a route has raised.

    An unexpected exception is logged. If it shows that the node's state or database is corrupt, it
    also stops the node through ``FATAL_ERROR``.
    """
    match error:
        case Problem():
            return error.response()
        case LedgerError():
            return Problem(str(error), code=error.code).response()
        case HistoryPruned(first_height=height, first_time_ms=time_ms):
            pruned = problems.Pruned(str(error), first_height=height, first_time_ms=time_ms)
            return pruned.response()
        case web.HTTPMethodNotAllowed():
            allowed = ", ".join(sorted(error.allowed_methods))
            problem = problems.MethodNotAllowed(f"this path accepts only {allowed}")
            return problem.response(Allow=allowed)
        case web.HTTPNotFound():
            return problems.NotFound("unknown path; /openapi.json lists all routes").response()
        case web.HTTPException():
            return problems.BadRequest(error.reason).response()
    response = problems.InternalError("the node failed to process the request").response()
    log.exception("request failed", extra={"request_id": response.headers["X-Request-Id"]})
    is_fatal = isinstance(error, InvariantViolation | StorageError)
    if is_fatal and not app[FATAL_ERROR].done():
        app[FATAL_ERROR].set_exception(error)
    return response


def _validate_headers(request: web.Request, config: HttpConfig) -> None:
    """Raise a Problem for a request from another website, or for a compressed body."""
    host = request.headers.get("Host", "")
    if host and not _is_allowed_host(host, config.allowed_hosts):
        raise problems.ForbiddenOrigin(
            f"the host name {host[:ECHOED_CHARACTERS_MAX]!a} is not allowed; use the node's IP "
            "address, or add the name to http.allowed_hosts"
        )
    origin = request.headers.get("Origin")
    if origin is not None:
        is_same_origin = origin.partition("://")[2] == host
        if not is_same_origin and origin not in config.allowed_origins:
            raise problems.ForbiddenOrigin(
                f"requests from pages of {origin[:ECHOED_CHARACTERS_MAX]!a} are not allowed; add "
                "the site to http.allowed_origins"
            )
    if "Content-Encoding" in request.headers:
        raise problems.UnsupportedMediaType(
            "compressed bodies are not supported; send the body without Content-Encoding"
        )


@lru_cache(maxsize=256)
def _is_allowed_host(host: str, allowed_names: tuple[str, ...]) -> bool:
    """Return whether a Host header is an IP address, ``localhost``, or one of the allowed names.

    This prevents DNS rebinding. A malicious website can point its own domain name at this machine,
    but the browser then sends that name in the Host header.
    """
    try:
        name = urlsplit(f"//{host}").hostname or ""
        if name != "localhost" and name not in allowed_names:
            ip_address(name)  # Raises ValueError unless the name is an IP address.
    except ValueError:
        return False
    return True
