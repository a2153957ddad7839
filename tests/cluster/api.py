"""A plain HTTP client for tests that sends requests unchanged and returns any response.

It uses ``http.client`` instead of the project's own client, so the tests see the API as any other
program would. It fails a test that receives a response which the OpenAPI document does not declare.
"""

import http.client
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from email.message import Message
from typing import Any, Final
from urllib.parse import urlsplit

import msgpack

from tests.support.openapi import Exchange, check_exchange

MSGPACK: Final = "application/msgpack"
RESPONSE_TIMEOUT_S: Final = 60.0
PAGE_ITEMS: Final = 100

# A closed connection and a truncated response both mean that the node is unreachable.
TRANSPORT_ERRORS: Final = (OSError, http.client.HTTPException)


class NoResponse(OSError):
    """The node did not accept the connection, closed it, or did not respond in time."""


@dataclass(frozen=True, slots=True)
class Response:
    """The status, content type, body and headers of an HTTP response."""

    status: int
    content_type: str
    body: bytes
    headers: Message = field(default_factory=Message, compare=False)

    @property
    def document(self) -> Any:
        """The body decoded as JSON."""
        return json.loads(self.body)

    @property
    def unpacked(self) -> Any:
        """The body decoded as MessagePack."""
        return msgpack.unpackb(self.body)


class Api:
    """A keep-alive connection to one node, opened on first use and reopened after a failure."""

    def __init__(
        self,
        url: str,
        timeout_s: float = RESPONSE_TIMEOUT_S,
        on_body: Callable[[bytes], None] | None = None,
    ) -> None:
        """Create a client without connecting.

        Args:
            url: The node's base URL.
            timeout_s: Socket timeout in seconds.
            on_body: Called with every response body, for example to search it for leaked keys.
        """
        parts = urlsplit(url)
        self.host = str(parts.hostname)
        self.port = int(parts.port or 80)
        self._timeout_s = timeout_s
        self._on_body = on_body
        self._connection: http.client.HTTPConnection | None = None

    def request(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> Response:
        """Send one request and return its response.

        If the node has closed a reused connection, the request is retried once. This is safe
        because a signed transaction executes at most once.

        Args:
            method: The HTTP method.
            path: The path, including any query string.
            body: The request body.
            **headers: Request headers, with ``_`` in place of ``-`` in their names.

        Raises:
            NoResponse: The node is unreachable or did not respond in time.
        """
        is_reused = self._connection is not None
        try:
            return self._exchange(method, path, body, headers)
        except NoResponse as error:
            if not (is_reused and isinstance(error.__cause__, ConnectionError)):
                raise
        return self._exchange(method, path, body, headers)

    def _exchange(
        self, method: str, path: str, body: bytes | None, headers: dict[str, str]
    ) -> Response:
        if self._connection is None:
            self._connection = http.client.HTTPConnection(self.host, self.port, self._timeout_s)
        names = {name.replace("_", "-"): value for name, value in headers.items()}
        try:
            self._connection.request(method, path, body, names)
            raw = self._connection.getresponse()
            response = Response(raw.status, raw.headers.get_content_type(), raw.read(), raw.headers)
        except TRANSPORT_ERRORS as error:
            self.close()
            raise NoResponse(f"{method} {path} on port {self.port}: {error!r}") from error
        lower_case = {name.lower(): value for name, value in raw.headers.items()}
        check_exchange(Exchange(method, path, raw.status, lower_case, response.body))
        if self._on_body is not None:
            self._on_body(response.body)
        return response

    def get(self, path: str) -> Any:
        """Return the JSON document at ``path``, asserting status 200."""
        response = self.request("GET", path)
        assert response.status == 200, f"GET {path}: {response.status} {response.body[:300]!r}"
        return response.document

    def items(self, path: str, order: str) -> Iterator[Any]:
        """Iterate over all pages of a list; ``order`` is ``asc`` or ``desc``."""
        cursor = ""
        while True:
            page = self.get(f"{path}?order={order}&limit={PAGE_ITEMS}{cursor}")
            yield from page["items"]
            # A list that can still grow has a cursor even on its last page.
            if page["next_cursor"] is None or len(page["items"]) < PAGE_ITEMS:
                return
            cursor = f"&cursor={page['next_cursor']}"

    def status(self) -> Any:
        """Return ``/v1/status``."""
        return self.get("/v1/status")

    def height(self) -> int:
        """Return the executed height."""
        return int(self.status()["height"])

    def submit(self, wire: bytes, query: str = "") -> Response:
        """Post one signed transaction."""
        return self.request("POST", f"/v1/transactions{query}", wire, Content_Type=MSGPACK)

    def submit_batch(self, wires: list[bytes]) -> list[dict[str, Any]]:
        """Post a batch of signed transactions and return one result for each."""
        body = msgpack.packb(wires)
        response = self.request("POST", "/v1/transactions/batch", body, Content_Type=MSGPACK)
        assert response.status == 200, f"batch: {response.status} {response.body[:300]!r}"
        return list(response.document["items"])

    def transaction(self, identifier: str) -> Any:
        """Return the node's status document for a transaction."""
        return self.get(f"/v1/transactions/{identifier}")

    def block_ids(self, height: int) -> list[str]:
        """Return the transaction ids of a finalized block."""
        response = self.request("GET", f"/v1/blocks/{height}/ids", Accept=MSGPACK)
        assert response.status == 200, f"ids of block {height}: {response.status}"
        return [identifier.hex() for identifier in response.unpacked[2]]

    def close(self) -> None:
        """Close the connection; the next request opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
