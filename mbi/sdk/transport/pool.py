"""Chooses the node for each HTTP request, and repeats the request if that node fails.

A client uses one node until that node fails, and then the next one. Before it uses a node, and
every few seconds afterwards, the client checks that the node serves the right chain and is *ready*.
A node is ready if it is up to date and its network can finalize transactions. If too few validators
are online, the network is *paused*: a node can then be up to date, but is not ready.

Nodes can be at different heights. Every request therefore names the greatest height that the client
has seen as ``min_height``, and a node responds only when it has reached that height. A client thus
reads its own writes, even behind a load balancer.
"""

import re
import time
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from numbers import Real
from typing import Any, Final

from ledger.errors import quote_input
from mbi.errors import ApiProblem, NotReady, UsageError
from mbi.results import Json
from mbi.sdk.decimals import parse_stated_decimals
from mbi.sdk.steps import Deadline, NoResponse, Response, Steps
from mbi.sdk.transport.http_requests import HttpRequest, decode, integer_header, to_exchange
from mbi.sdk.transport.request_size import TOO_LARGE_STATUSES, RequestSize
from mbi.sdk.transport.retries import NodeFailure, Retries
from mbi.sdk.urls import NodeUrl, Query, parse_node_url, plain_text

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
ATTEMPTS_PER_TIMEOUT: Final = 3
"""The number of attempts without a response that a call must be able to make within its timeout."""

RATE_LIMIT_CODES: Final = frozenset({"rate_limited", "too_many_connections"})
"""The errors with which a node asks a client to slow down, without processing its request."""
PROXY_RATE_LIMIT_STATUSES: Final = frozenset({429, 503})
"""The statuses with which a proxy limits the rate of requests. nginx uses 503 by default."""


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
        self.believes_decimals = False
        """Whether any decimals that a node claims are accepted, because the nodes are one's own."""
        self.is_development_chain = False
        """Whether the genesis has been verified to describe a development network."""
        self.retry = retry
        """Whether to retry a node that has failed. If False, a node is used even if it is not
        ready, and a request is sent to it again only after a rate limit error."""
        self.request_size = RequestSize()
        self._rate_limits: dict[NodeUrl, tuple[float, NodeFailure]] = {}
        """The monotonic time until which no call may use a node, and the response that said so."""
        self._checked_until: dict[NodeUrl, float] = {}
        """The monotonic time until which each node is used without another check of its status."""
        self._trusted_until: dict[NodeUrl, float] = {}
        """The same after a retry's check, which further failures do not undo. A balancer that takes
        turns could otherwise give each check to a good node, and each request to a broken one."""

    def get(self, path: str, **query: str | int | None) -> Steps[Any]:
        """Return the JSON document at a path. Raises the same errors as :meth:`send`."""
        return (yield from self.send(HttpRequest(path=path, query=query)))

    def send(self, request: HttpRequest) -> Steps[Any]:
        """Send a request to one node after another, until one serves it.

        Returns:
            The decoded JSON, the msgpack bytes or the open stream, according to ``request.accept``.

        Raises:
            ApiProblem: A node rejected the request.
            Unreachable: No node served the request before the deadline.
            UsageError: The nodes serve another chain.
        """
        request.deadline = request.deadline or Deadline(self.timeout_s)
        retries = Retries(request.deadline)
        nodes = sorted(self.nodes, key=request.last_resorts.__contains__)
        while True:
            node = retries.choose(nodes)
            try:
                yield from self.check(node, request, retries)
                return (yield from self.exchange(node, request, retries))
            except NodeFailure as failure:
                retries.on_failure(node, failure, may_repeat=self.may_repeat(failure))
            if request.was_unanswered and not request.is_repeatable:
                raise retries.error()
            yield from retries.wait(nodes)

    def get_history(
        self, path: str, query: Query, is_pruned: Callable[[Json], bool]
    ) -> Steps[Json]:
        """Return a document from the first node that has its history, or else from a pruned one."""
        pruned_nodes: list[NodeUrl] = []
        while True:
            request = HttpRequest(path=path, query=query, last_resorts=pruned_nodes)
            document: Json = yield from self.send(request)
            assert request.node is not None
            is_last_node = request.node in pruned_nodes or len(pruned_nodes) == len(self.nodes) - 1
            if is_last_node or not is_pruned(document):
                return document
            pruned_nodes.append(request.node)
            self.avoid(request.node)

    def avoid(self, node: NodeUrl, *, keeps_check: bool = False) -> None:
        """Move a node to the end of the order, and forget its last check unless ``keeps_check``."""
        if not keeps_check:
            self._checked_until.pop(node, None)
        self.nodes = [*(other for other in self.nodes if other is not node), node]

    def observe_height(self, height: int) -> None:
        """Make all later requests see the state after this block, or a later state."""
        self.min_height = max(self.min_height, height)

    def may_repeat(self, failure: NodeFailure) -> bool:
        """Return whether a request may be sent to the same node again after a failure."""
        return not failure.is_permanent and (self.retry or _is_nodes_limit(failure))

    # --- One attempt at one node ------------------------------------------------------------------

    def check(self, node: NodeUrl, request: HttpRequest, retries: Retries) -> Steps[None]:
        """Raise ``NodeFailure`` unless the node serves the right chain and suits the request."""
        # The status could not change anything if readiness is ignored (no retries), there is no
        # chain id to compare, and there is no other node to choose.
        has_nothing_to_check = not self.retry and self.chain_id is None and len(self.nodes) == 1
        until_s = max(self._checked_until.get(node, 0.0), self._trusted_until.get(node, 0.0))
        if has_nothing_to_check or time.monotonic() < until_s:
            return
        status_request = HttpRequest(path="/v1/status", deadline=request.deadline)
        timeout_s = self._response_timeout_s(status_request, retries)
        can_try_others_first = node not in retries.errors and len(self.nodes) > 1
        if can_try_others_first:
            timeout_s = min(timeout_s, STATUS_TIMEOUT_S)
        result = yield from self._request(node, status_request, {}, timeout_s)
        status = self._decode(node, status_request, result)
        self.chain_id = self.chain_id or status["chain_id"]
        if status["chain_id"] != self.chain_id:
            self.avoid(node)
            message = f"node {node} serves the chain {status['chain_id']}, not {self.chain_id}"
            raise NodeFailure(UsageError(f"{message}; check the URL"), is_permanent=True)
        if status["ready"] or not self.retry:
            self._checked_until[node] = time.monotonic() + CHECK_INTERVAL_S
            if node in retries.errors:  # The check must also outlast a request that fails slowly.
                self._trusted_until[node] = self._checked_until[node] + RESPONSE_TIMEOUT_S
            return
        # The node is not ready. Even a call that does not need a ready node prefers one. Such a
        # call skips this node on the first try, and may return to it after trying the others.
        if request.needs_ready_node or can_try_others_first:
            self.avoid(node)
            raise NodeFailure(NotReady(f"node {node} is not ready: {status['reason']}"))
        # This raises NodeFailure unless the node is up to date. It accepts a paused network.
        yield from self.exchange(
            node, HttpRequest(path="/readyz/reads", deadline=request.deadline), retries
        )

    def exchange(self, node: NodeUrl, request: HttpRequest, retries: Retries) -> Steps[Any]:
        """Send a request once, and return its content or raise ApiProblem or NodeFailure."""
        query: Query = {}
        has_own_min_height = "min_height" in request.query or "min_height=" in request.path
        if self.min_height and request.path.startswith("/v1/") and not has_own_min_height:
            query = {"min_height": self.min_height}
        timeout_s = self._response_timeout_s(request, retries) + request.wait_s
        result = yield from self._request(node, request, query, timeout_s)
        if isinstance(result, Response):
            self.observe_height(integer_header(result, "mbi-height"))
        return self._decode(node, request, result)

    def _request(
        self, node: NodeUrl, request: HttpRequest, extra_query: Query, timeout_s: float
    ) -> Steps[Response | NoResponse]:
        request.node = node
        self._require_no_rate_limit(node)
        try:
            result: Response | NoResponse = yield to_exchange(node, request, extra_query, timeout_s)
        except Exception:  # For example, the signal handler of a task's time limit has raised it.
            request.was_unanswered = True
            raise
        return result

    def _decode(self, node: NodeUrl, request: HttpRequest, result: Response | NoResponse) -> Any:
        """Return the content of a response. A failure also affects other calls to the node."""
        try:
            return decode(node, request, result)
        except NodeFailure as failure:
            # Under a proxy's rate limit, a new check would use up the one request that is allowed.
            keeps_check = failure.proxy_status in PROXY_RATE_LIMIT_STATUSES | TOO_LARGE_STATUSES
            self.avoid(node, keeps_check=keeps_check)
            is_proxys_limit = failure.proxy_status == HTTPStatus.TOO_MANY_REQUESTS
            if _is_nodes_limit(failure) or (is_proxys_limit and self.retry):
                # One response must not make the client useless for longer than one timeout.
                pause_s = min(failure.retry_after_s, self.timeout_s)
                self._rate_limits[node] = time.monotonic() + pause_s, failure
            raise

    def _require_no_rate_limit(self, node: NodeUrl) -> None:
        """While a rate limit lasts, fail as the node would, but without a request."""
        if node not in self._rate_limits:
            return
        end_s, failure = self._rate_limits[node]
        if (left_s := end_s - time.monotonic()) > 0:
            raise NodeFailure(
                failure.error,
                is_rate_limit=True,
                retry_after_s=left_s,
                proxy_status=failure.proxy_status,
            )

    def _response_timeout_s(self, request: HttpRequest, retries: Retries) -> float:
        """Return the timeout for one response: a share of the timeout for the whole call."""
        attempts = ATTEMPTS_PER_TIMEOUT
        if retries.is_patient or not (self.retry and request.is_repeatable):
            attempts = min(len(self.nodes), attempts)
        share_s = self.timeout_s / attempts
        return min(share_s, RESPONSE_TIMEOUT_S) if self.retry else share_s


def _is_nodes_limit(failure: NodeFailure) -> bool:
    return isinstance(failure.error, ApiProblem) and failure.error.problem_code in RATE_LIMIT_CODES


def parse_chain_id(text: str) -> bytes:
    """Return the bytes of a chain id, or raise :class:`UsageError`."""
    if not isinstance(text, str) or not re.fullmatch(r"[0-9a-f]{64}", text):
        raise UsageError(
            f"expected a chain id of 64 lower-case hex digits, got {quote_input(text)}"
        )
    return bytes.fromhex(text)
