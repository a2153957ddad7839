"""The SDK presents no part of a history as the whole, and does not replay one by mistake."""

from itertools import chain, islice, repeat
from typing import Any

import pytest

from mbi import ApiProblem, Client, Key, UsageError
from mbi.sdk.queries import to_receipt
from tests.unit.mbi.fake_node import ID, FakeNode, serving

ADDRESS = Key(bytes(32)).address
LINES = [{"line": number} for number in range(150)]


@pytest.fixture(params=["statement", "transactions"])
def path(node: FakeNode, request: pytest.FixtureRequest) -> str:
    """The path of a list of which the node has pruned the start."""
    path = f"/v1/accounts/{ADDRESS}/{request.param}"
    node.documents[path] = LINES
    node.first_heights = repeat(5)
    return path


@pytest.mark.parametrize(
    ("suffix", "query", "count"),
    [
        ("", {}, 150),
        ("", {"limit": 151, "from": None}, 150),
        ("", {"order": "asc", "limit": 1}, 0),
        ("?order=asc", {}, 0),
    ],
)
def test_items_raises_where_history_is_missing(
    node: FakeNode, path: str, suffix: str, query: dict[str, Any], count: int
) -> None:
    with Client(node.url) as client:
        items = client.items(path + suffix, **query)
        assert list(islice(items, count)) == LINES[:count]
        with pytest.raises(ApiProblem, match=r"^pruned: .* block 5.* archive .* start"):
            next(items)


@pytest.mark.parametrize(
    "query", [{"limit": 150}, {"from": "2027-01-01"}, {"order": "asc", "cursor": "0"}]
)
def test_items_ends_at_a_limit_or_a_start(node: FakeNode, path: str, query: dict[str, Any]) -> None:
    with Client(node.url) as client:
        assert list(client.items(path, **query)) == LINES


@pytest.mark.parametrize(("order", "first_heights"), [("asc", [0, 5]), ("desc", [5, 0])])
def test_only_the_oldest_page_tells_what_is_missing(
    node: FakeNode, path: str, order: str, first_heights: list[int]
) -> None:
    node.first_heights = chain(first_heights)
    with Client(node.url) as client:
        assert list(client.items(path, order=order)) == LINES


@pytest.mark.parametrize("order", ["asc", "desc"])
def test_items_turns_to_an_archive(node: FakeNode, path: str, order: str) -> None:
    with serving(FakeNode()) as archive, Client(node.url, archive.url) as client:
        archive.documents[path] = LINES
        assert list(client.items(path, order=order)) == LINES


def test_event_of_a_receipt_cannot_resume_a_stream(node: FakeNode) -> None:
    (event,) = to_receipt({"id": ID, "height": 4, "events": [{"type": "transferred"}]}).events
    with Client(node.url) as client:
        streams = client.deposits(ADDRESS, after=event.cursor), client.events(after=event.cursor)
        for stream in streams:
            with pytest.raises(UsageError, match="has no position"):
                next(stream)
