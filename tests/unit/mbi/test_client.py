"""The client against a server in the shape of a node."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import closing

import pytest

from mbi.client import Client, NotReady, parse_node_url
from mbi.errors import ApiProblem, MbiError, OutcomeUnknown, Unreachable, UsageError
from tests.unit.mbi.fake_node import (
    HALF,
    ID,
    NOT_READY,
    NOTHING,
    SIMULATE,
    SUBMIT,
    FakeNode,
    problem,
    raw,
)

FINAL = {"id": ID, "status": "finalized", "height": 3}
SAFE = "sending the same bytes again is safe"
Call = Callable[[Client], object]


def submit(client: Client) -> object:
    return client.submit(b"x")


def finish(client: Client) -> object:
    return client.submit_and_wait(b"x", 0.2)


def test_lists_are_followed_to_their_end_or_their_limit(node: FakeNode) -> None:
    node.documents["/v1/blocks"] = [{"height": height} for height in range(251)]
    assert [item["height"] for item in Client(node.url).items("/v1/blocks")] == list(range(251))
    assert len(list(Client(node.url).items("/v1/blocks", limit=130))) == 130


def test_waiting_asks_the_node_to_wait_and_goes_on_when_it_gives_up(node: FakeNode) -> None:
    node.documents[f"{SUBMIT}/{ID}"] = FINAL
    assert Client(node.url).submit_and_wait(b"x", 3.0).status == "finalized"
    assert node.last_query == "wait=finalized&timeout=3"


def test_a_problem_keeps_its_code(node: FakeNode) -> None:
    node.documents[SUBMIT] = problem(409, "nonce_used")
    with pytest.raises(ApiProblem, match=r"nonce_used: refused by the test \(request r-1\)") as e:
        Client(node.url).submit(b"x")
    assert (e.value.status, e.value.problem_code) == (409, "nonce_used")


@pytest.mark.parametrize(
    ("path", "answer", "call", "error", "words"),
    [
        ("/v1/status", NOT_READY, Client.status, NotReady, "is not ready: peers: 1"),
        ("/v1/status", raw(200, "text/html", b""), Client.status, Unreachable, "node does; check"),
        # A question changes nothing, a dry run neither: there is no outcome to be unknown.
        ("/v1/status", NOTHING, Client.status, Unreachable, "broke off"),
        (SIMULATE, NOTHING, lambda client: client.simulate(b"x"), Unreachable, "broke off"),
        # A submission may have arrived although its answer did not.
        (SUBMIT, NOTHING, submit, OutcomeUnknown, SAFE),
        (SUBMIT, HALF, submit, OutcomeUnknown, SAFE),
        (SUBMIT, raw(502, "text/html", b""), submit, OutcomeUnknown, f"HTTP 502.*{SAFE}"),
        (SUBMIT, raw(404, "text/html", b""), submit, Unreachable, "as no node does"),
        (f"{SUBMIT}/{ID}", NOTHING, finish, OutcomeUnknown, f"mbi tx wait {ID}"),
        (SUBMIT, {"id": ID, "status": "pending"}, finish, OutcomeUnknown, "is pending"),
    ],
)
def test_what_an_error_means(
    node: FakeNode, path: str, answer: object, call: Call, error: type[MbiError], words: str
) -> None:
    node.documents[path] = answer
    with pytest.raises(error, match=words):
        call(Client(node.url))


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
