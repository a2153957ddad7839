"""The client against a server in the shape of a node."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

from mbi.client import Client, NotReady, parse_node_url
from mbi.errors import ApiProblem, MbiError, OutcomeUnknown, Unreachable, UsageError
from tests.unit.mbi.fake_node import CHAIN_ID, FakeNode

ID = "ab" * 32
FINAL = {"id": ID, "status": "finalized", "height": 3}
POST = "/v1/transactions"
SAFE = "sending the same bytes again is safe"
Call = Callable[[Client], object]


@pytest.fixture
def client(node: FakeNode) -> Client:
    return Client(node.url, 5.0)


def submit(client: Client) -> object:
    return client.submit(b"x")


def finish(client: Client) -> object:
    return client.submit_and_wait(b"x", 0.2)


def test_lists_are_followed_to_their_end_or_their_limit(client: Client, node: FakeNode) -> None:
    node.height = 250
    assert [item["height"] for item in client.items("/v1/blocks")] == list(range(251))
    assert len(list(client.items("/v1/blocks", limit=130))) == 130


def test_documents_and_submitted_bytes_are_as_they_are(client: Client, node: FakeNode) -> None:
    assert client.status()["chain_id"] == CHAIN_ID
    answer = client.submit(b"\x97wire")
    assert (answer.id, answer.status, node.submitted) == (ID, "pending", [b"\x97wire"])


def test_waiting_asks_the_node_to_wait_and_goes_on_when_it_gives_up(
    client: Client, node: FakeNode
) -> None:
    node.statuses[ID] = FINAL
    assert client.submit_and_wait(b"x", 3.0).status == "finalized"
    assert node.queries == ["wait=finalized&timeout=3"]


def test_a_problem_keeps_its_code(client: Client, node: FakeNode) -> None:
    node.on_submit = lambda _: (409, {"code": "nonce_used"})
    with pytest.raises(ApiProblem, match=r"nonce_used: refused by the test \(request r-1\)") as e:
        client.submit(b"x")
    assert (e.value.status, e.value.problem_code) == (409, "nonce_used")


@pytest.mark.parametrize(
    ("changes", "call", "error", "words"),
    [
        ({"ready": False}, lambda c: c.get("/readyz"), NotReady, "is not ready: peers: 1"),
        ({"proxied": {"/v1/status": 200}}, Client.status, Unreachable, "as no node does; check"),
        # A question changes nothing, a dry run neither: there is no outcome to be unknown.
        ({"cuts": {"/v1/status": b""}}, Client.status, Unreachable, "broke off"),
        ({"cuts": {f"{POST}/simulate": b""}}, lambda c: c.simulate(b"x"), Unreachable, "broke off"),
        # A submission may have arrived although its answer did not.
        ({"cuts": {POST: b""}}, submit, OutcomeUnknown, SAFE),
        ({"cuts": {POST: b'{"id":'}}, submit, OutcomeUnknown, SAFE),
        ({"proxied": {POST: 502}}, submit, OutcomeUnknown, f"HTTP 502.*{SAFE}"),
        ({"proxied": {POST: 404}}, submit, Unreachable, "as no node does"),
        ({"cuts": {f"{POST}/{ID}": b""}}, finish, OutcomeUnknown, f"mbi tx wait {ID}"),
        ({"statuses": {ID: {"id": ID, "status": "pending"}}}, finish, OutcomeUnknown, "is pending"),
    ],
)
def test_what_an_error_means(
    client: Client,
    node: FakeNode,
    changes: dict[str, Any],
    call: Call,
    error: type[MbiError],
    words: str,
) -> None:
    for name, value in changes.items():
        setattr(node, name, value)
    with pytest.raises(error, match=words):
        call(client)


@pytest.mark.parametrize(
    ("listens", "call", "error", "words"),
    [
        (True, Client.status, Unreachable, "did not answer GET /v1/status within 0.2 s"),
        (True, submit, OutcomeUnknown, SAFE),
        (False, Client.status, Unreachable, "cannot be reached.*mbi dev"),
        (False, submit, Unreachable, "cannot be reached.*mbi dev"),
    ],
)
def test_what_silence_means(listens: bool, call: Call, error: type[MbiError], words: str) -> None:
    """Who listens and never answers may have acted; where nobody listens, nothing was sent."""
    with closing(socket.socket()) as deaf:
        deaf.bind(("127.0.0.1", 0))
        if listens:
            deaf.listen()
        with pytest.raises(error, match=words):
            call(Client(f"http://127.0.0.1:{deaf.getsockname()[1]}", 0.2))


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("http://127.0.0.1:26101/", "http://127.0.0.1:26101"),
        ("localhost:26101", "http://localhost:26101"),
        ("https://node.example/api/", "https://node.example/api"),
        ("http://[::1]:26101", "http://[::1]:26101"),
    ],
)
def test_node_urls_are_normalised(text: str, url: str) -> None:
    assert parse_node_url(text) == url


@pytest.mark.parametrize(
    "text", ["", "ftp://x", "http://", "http://h:99999", "http://h:x", "http://u:p@h", "http://h?q"]
)
def test_unusable_urls_are_refused(text: str) -> None:
    """A wrong URL is a usage error, not a failed connection."""
    with pytest.raises(UsageError, match="must look like"):
        parse_node_url(text)


def test_every_error_has_an_exit_code_and_a_code_of_its_own() -> None:
    def leaves(kind: type[MbiError]) -> list[type[MbiError]]:
        return [kind, *(leaf for child in kind.__subclasses__() for leaf in leaves(child))]

    kinds = leaves(MbiError)
    assert len({kind.code for kind in kinds}) == len(kinds)
    assert {int(kind.exit_code) for kind in kinds} == {1, 2, 3, 4, 5}
