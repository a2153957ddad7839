"""The event stream: nothing is lost between two connections, and nobody is waited for."""

from __future__ import annotations

import asyncio
import http.client
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import pytest
from aiohttp.test_utils import make_mocked_request

from node.http.routes import events
from tests.unit.node.http.conftest import Served
from tests.unit.waiting import DEADLINE_S, wait_until
from tests.world.chain import Chain
from tests.world.genesis import make_network
from tests.world.node import make_observer

Event = dict[str, Any]


@contextmanager
def stream(served: Served, query: str, **headers: str) -> Iterator[Iterator[Event]]:
    """Open a stream and yield its events: id, event, data."""
    connection = http.client.HTTPConnection(served.api.host, served.api.port, DEADLINE_S)
    connection.request("GET", f"/v1/events?{query}", headers=headers)
    response = connection.getresponse()
    try:
        assert response.status == 200, response.read()
        yield _events(response)
    finally:
        response.close()
        connection.close()


def _events(response: http.client.HTTPResponse) -> Iterator[Event]:
    event: Event = {}
    for line in response:
        name, _, value = line.decode().rstrip("\n").partition(": ")
        if name:
            event[name] = json.loads(value) if name == "data" else value
        else:
            yield event
            event = {}


def test_stream_resumes_behind_any_event(served: Served) -> None:
    """By cursor or by Last-Event-ID, from each place: the rest, once, in order."""
    topics = "topics=blocks,transactions,events"
    served.pay(11, "resume")
    last = served.api.get("/v1/transactions?limit=1")["items"][0]
    with stream(served, f"{topics}&cursor=0") as whole:
        seen: list[Event] = []
        while not seen or seen[-1]["id"] != f"{last['height']}-0-0":
            seen.append(next(whole))
    assert [event["event"] for event in seen[:3]] == ["block", "transaction", "transferred"]
    assert len({event["id"] for event in seen}) == len(seen)
    for at, event in enumerate(seen[:-1]):
        with stream(served, f"{topics}&cursor={event['id']}") as rest:
            assert next(rest) == seen[at + 1]
        with stream(served, f"{topics}&cursor=0", **{"Last-Event-ID": event["id"]}) as rest:
            assert next(rest) == seen[at + 1]


def test_stream_without_cursor_brings_what_is_new(served: Served) -> None:
    with stream(served, f"topics=account:{served.bob}") as news:
        paid = served.pay(12)
        event = next(news)
        assert (event["event"], event["data"]["transaction"]) == ("transferred", paid["id"])
        assert event["data"]["amount"] == "12"


def test_idle_stream_shows_that_it_lives(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """With an event, since pages never hear of comments."""
    monkeypatch.setattr(events, "LOOK_S", 0.02)
    monkeypatch.setattr(events, "SILENCE_S", 0.04)
    with stream(served, "topics=event:burned") as silence:
        assert next(silence) == {"event": "alive", "data": {}}


def test_state_of_the_network_comes_first(served: Served) -> None:
    with stream(served, "topics=consensus") as news:
        event = next(news)
        assert event["event"] == "consensus"
        assert event["data"]["state"] in ("ready", "finalizing")


def test_reader_that_falls_behind_is_told_where_to_resume(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    with stream(served, "topics=blocks") as news:
        served.pay(13)
        seen = next(news)
        monkeypatch.setattr(events, "LAG_BLOCKS_MAX", 0)
        served.pay(14)
        assert next(event for event in news if event["event"] == "lagged")["data"]["resume_from"]
        assert list(news) == []
    assert seen["event"] == "block"


@pytest.mark.parametrize(
    ("query", "code"),
    [
        ("topics=everything", "invalid_parameter"),
        (
            "topics=" + ",".join(["blocks"] * 3 + [f"asset:{n}" for n in range(20)]),
            "invalid_parameter",
        ),
        ("cursor=1-2-3-4", "invalid_parameter"),
        ("cursor=x", "invalid_parameter"),
    ],
)
def test_refused_streams(served: Served, query: str, code: str) -> None:
    assert served.api.request("GET", f"/v1/events?{query}").document["code"] == code


def test_streams_have_a_limit(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "STREAMS_MAX", 0)
    assert served.api.request("GET", "/v1/events").document["code"] == "too_many_streams"
    wrong = served.api.request("GET", "/v1/events", Last_Event_ID="x")
    assert wrong.document["code"] == "too_many_streams"


@pytest.mark.parametrize("topics", [frozenset(), frozenset({"account:x"})])
async def test_stream_gives_way_after_each_block(topics: frozenset[str]) -> None:
    """A chain without anything for the client was read in one go, and no vote left meanwhile."""
    chain = Chain()
    chain.blocks(9)
    node, request = make_observer(chain), make_mocked_request("GET", "/v1/events")
    request.app[events.FEED] = events.Feed(node)
    with patch.object(events, "block_item", wraps=events.block_item) as read:
        reading = asyncio.ensure_future(events.events(node, request, topics, events.Position(0)))
        await asyncio.sleep(0)
        reading.cancel()
    assert read.call_count == 1


async def test_feed_counts_bytes(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """By number, a block of large transactions was made in one turn, and gigabytes were kept."""
    for name in ("SLICE_BYTES", "KEPT_BYTES_MAX"):
        monkeypatch.setattr(events, name, 100)
    chain = Chain(make_network())
    chain.block(*(chain.anchor() for _ in range(5)))
    feed = events.Feed(make_observer(chain, served.node.home.config))
    making, turns = asyncio.create_task(feed.items(1)), 0
    while not making.done():
        turns += await asyncio.sleep(0, 1)
    assert await feed.items(0) is await feed.items(0), "the latest is kept"
    assert await feed.items(1) is not making.result(), "it had to make room"
    assert turns > 5


def test_stream_without_cursor_begins_with_the_next_block(served: Served) -> None:
    wait_until(lambda: served.api.get("/v1/consensus")["state"] == "ready")
    with stream(served, "topics=blocks") as news:
        height = served.pay(15)["height"]
        assert next(news)["data"]["height"] <= height
