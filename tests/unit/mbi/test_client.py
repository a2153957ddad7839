"""The HTTP client, tested against a fake node."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import closing

import pytest

from mbi.client import Client, NotReady, parse_node_url
from mbi.errors import ApiProblem, MbiError, OutcomeUnknown, Unreachable, UsageError
from tests.unit.mbi.fake_node import (
    ID,
    NO_RESPONSE,
    NOT_READY,
    SIMULATE,
    SUBMIT,
    TRUNCATED_RESPONSE,
    FakeNode,
    http_response,
    problem,
)

FINAL = {"id": ID, "status": "finalized", "height": 3}
RETRY_IS_SAFE = "sending the same bytes again is safe"
Call = Callable[[Client], object]


def submit(client: Client) -> object:
    return client.submit(b"x")


def submit_and_wait(client: Client) -> object:
    return client.submit_and_wait(b"x", 0.2)


def test_items_follows_pagination_up_to_the_limit(node: FakeNode) -> None:
    node.documents["/v1/blocks"] = [{"height": height} for height in range(251)]
    assert [item["height"] for item in Client(node.url).items("/v1/blocks")] == list(range(251))
    assert len(list(Client(node.url).items("/v1/blocks", limit=130))) == 130


def test_submit_and_wait_polls_after_the_long_poll_times_out(node: FakeNode) -> None:
    node.documents[f"{SUBMIT}/{ID}"] = FINAL
    assert Client(node.url).submit_and_wait(b"x", 3.0).status == "finalized"
    assert node.last_query == "wait=finalized&timeout=3"


def test_problem_document_is_raised_with_its_code(node: FakeNode) -> None:
    node.documents[SUBMIT] = problem(409, "nonce_used")
    with pytest.raises(ApiProblem, match=r"nonce_used: rejected by the test \(request r-1\)") as e:
        Client(node.url).submit(b"x")
    assert (e.value.status, e.value.problem_code) == (409, "nonce_used")


def test_rate_limited_request_is_retried_a_few_times(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    rate_limited = problem(429, "rate_limited").replace(b"\r\n", b"\r\nRetry-After: 2\r\n", 1)
    pauses_s: list[float] = []
    monkeypatch.setattr("mbi.client.time.sleep", pauses_s.append)
    node.documents["/v1/status"] = rate_limited
    with pytest.raises(ApiProblem, match="rate_limited"):
        Client(node.url).status()
    assert pauses_s == [2, 2, 2]

    def recover(_seconds: float) -> None:
        node.documents["/v1/status"] = node.status

    monkeypatch.setattr("mbi.client.time.sleep", recover)
    assert Client(node.url).status() == node.status


@pytest.mark.parametrize(
    ("path", "response", "call", "error", "message"),
    [
        ("/v1/status", NOT_READY, Client.status, NotReady, "is not ready: peers: 1"),
        (
            "/v1/status",
            http_response(200, "text/html", b""),
            Client.status,
            Unreachable,
            "not a node",
        ),
        # Queries and simulations change nothing, so their outcome is never unknown.
        ("/v1/status", NO_RESPONSE, Client.status, Unreachable, "closed the connection"),
        (
            SIMULATE,
            NO_RESPONSE,
            lambda client: client.simulate(b"x"),
            Unreachable,
            "closed the connection",
        ),
        # A submission may have arrived although the response was lost.
        (SUBMIT, NO_RESPONSE, submit, OutcomeUnknown, RETRY_IS_SAFE),
        (SUBMIT, TRUNCATED_RESPONSE, submit, OutcomeUnknown, RETRY_IS_SAFE),
        (
            SUBMIT,
            http_response(502, "text/html", b""),
            submit,
            OutcomeUnknown,
            f"HTTP 502.*{RETRY_IS_SAFE}",
        ),
        (SUBMIT, http_response(404, "text/html", b""), submit, Unreachable, "not a node"),
        (f"{SUBMIT}/{ID}", NO_RESPONSE, submit_and_wait, OutcomeUnknown, f"mbi tx wait {ID}"),
        (SUBMIT, {"id": ID, "status": "pending"}, submit_and_wait, OutcomeUnknown, "is pending"),
    ],
)
def test_failed_request_raises_the_matching_error(
    node: FakeNode, path: str, response: object, call: Call, error: type[MbiError], message: str
) -> None:
    node.documents[path] = response
    with pytest.raises(error, match=message):
        call(Client(node.url))


@pytest.mark.parametrize(
    ("listens", "call", "error", "message"),
    [
        (True, Client.status, Unreachable, "did not respond to GET /v1/status within 0.2 s"),
        (True, submit, OutcomeUnknown, RETRY_IS_SAFE),
        (False, Client.status, Unreachable, "cannot be reached.*mbi dev"),
        (False, submit, Unreachable, "cannot be reached.*mbi dev"),
    ],
)
def test_silent_or_absent_node_raises_the_matching_error(
    listens: bool, call: Call, error: type[MbiError], message: str
) -> None:
    """A node that accepted the connection may have acted. Without a listener, nothing was sent."""
    with closing(socket.socket()) as server:
        server.bind(("127.0.0.1", 0))
        if listens:
            server.listen()
        with pytest.raises(error, match=message):
            call(Client(f"http://127.0.0.1:{server.getsockname()[1]}", 0.2))


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("http://127.0.0.1:26101/", "http://127.0.0.1:26101"),
        ("localhost:26101", "http://localhost:26101"),
        ("https://node.example/api/", "https://node.example/api"),
        ("http://[::1]:26101", "http://[::1]:26101"),
    ],
)
def test_node_urls_are_normalized(text: str, url: str) -> None:
    assert parse_node_url(text) == url


@pytest.mark.parametrize(
    "text", ["", "ftp://x", "http://", "http://h:99999", "http://h:x", "http://u:p@h", "http://h?q"]
)
def test_invalid_node_urls_are_rejected(text: str) -> None:
    """A wrong URL is a usage error, not a failed connection."""
    with pytest.raises(UsageError, match="must look like"):
        parse_node_url(text)


def test_every_error_has_an_exit_code_and_a_unique_code() -> None:
    def subclasses(kind: type[MbiError]) -> list[type[MbiError]]:
        return [kind, *(item for child in kind.__subclasses__() for item in subclasses(child))]

    kinds = subclasses(MbiError)
    assert len({kind.code for kind in kinds}) == len(kinds)
    assert {int(kind.exit_code) for kind in kinds} == {1, 2, 3, 4, 5}
