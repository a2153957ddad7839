"""The event stream: resuming without gaps, heartbeats, limits, and clients that fall behind."""

from __future__ import annotations

import asyncio
import http.client
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch
from urllib.parse import quote

import pytest
from aiohttp.test_utils import make_mocked_request

from mbi.client import Client
from mbi.wallet import operation
from node.http.routes import events
from node.http.transaction_models import final_transactions
from tests.unit.node.http.conftest import Served
from tests.unit.waiting import DEADLINE_S, wait_until
from tests.world.chain import Chain
from tests.world.genesis import make_network
from tests.world.node import make_observer

Event = dict[str, Any]


@contextmanager
def stream(served: Served, query: str, **headers: str) -> Iterator[Iterator[Event]]:
    """Open a stream, and yield an iterator over its messages with their id, event and data."""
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


def test_stream_resumes_after_any_message(served: Served) -> None:
    """Both the cursor parameter and Last-Event-ID resume at exactly the next message."""
    topics = "topics=blocks,transactions,events"
    served.pay(11, "resume")
    last = served.api.get("/v1/transactions?limit=1")["items"][0]
    with stream(served, f"{topics}&cursor=0") as messages:
        seen: list[Event] = []
        while not seen or seen[-1]["id"] != f"{last['height']}-0-0":
            seen.append(next(messages))
    assert [event["event"] for event in seen[:3]] == ["block", "transaction", "transferred"]
    assert len({event["id"] for event in seen}) == len(seen)
    for index, event in enumerate(seen[:-1]):
        with stream(served, f"{topics}&cursor={event['id']}") as resumed:
            assert next(resumed) == seen[index + 1]
        with stream(served, f"{topics}&cursor=0", **{"Last-Event-ID": event["id"]}) as resumed:
            assert next(resumed) == seen[index + 1]


def test_a_title_with_spaces_and_slashes_works_in_topics_routes_and_search(served: Served) -> None:
    register = "issuer/PLOTS"
    title = f"{register}:H.S.(D) 4413/M1"
    issuer = served.wallet("issuer")
    settings = {"name": "Plots", "asset_class": "land", "decimals": 0, "issuer": served.bob}
    entry = {"register": register, "reference": "H.S.(D) 4413/M1", "document": "dd" * 32}
    owners = [{"owner": served.bob, "shares": "1"}]
    served.submit(issuer.sign([operation("create_asset", {"asset": register, **settings})]).wire)
    registration = operation("register_title", {**entry, "owners": owners})
    with stream(served, f"topics=asset:{quote(title)}") as messages:
        served.submit(served.wallet("bob").sign([registration]).wire)
        assert next(messages)["data"]["asset"] == title

    client = Client(served.network.nodes[0].http)
    assert client.get(f"/v1/assets/{title}")["asset"]["id"] == title
    for encoded in (quote(title), quote(title, safe="")):
        assert served.api.get(f"/v1/assets/{encoded}/holders")["items"][0]["account"] == served.bob
        assert len(served.api.get(f"/v1/history/asset/{encoded}")["items"]) == 1
    for query in (title, "h.s.(d)  4413", "(D) 44", f"{register}:h.s."):
        (result,) = client.get("/v1/search", q=query)["items"]
        assert result["page"] == f"/asset/{register}:H.S.%28D%29%204413/M1"


def test_stream_without_cursor_delivers_new_events(served: Served) -> None:
    with stream(served, f"topics=account:{served.bob}") as messages:
        paid = served.pay(12)
        event = next(messages)
        assert (event["event"], event["data"]["transaction"]) == ("transferred", paid["id"])
        assert event["data"]["amount"] == "12"


def test_idle_stream_sends_a_heartbeat(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """The heartbeat must be an event, because browsers hide SSE comments from scripts."""
    monkeypatch.setattr(events, "POLL_INTERVAL_S", 0.02)
    monkeypatch.setattr(events, "HEARTBEAT_INTERVAL_S", 0.04)
    with stream(served, "topics=event:burned") as messages:
        assert next(messages) == {"event": "alive", "data": {}}


def test_consensus_topic_starts_with_the_current_state(served: Served) -> None:
    with stream(served, "topics=consensus") as messages:
        event = next(messages)
        assert event["event"] == "consensus"
        assert event["data"]["state"] in ("ready", "finalizing")


def test_lagging_client_receives_a_cursor_and_is_disconnected(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    with stream(served, "topics=blocks") as messages:
        served.pay(13)
        seen = next(messages)
        monkeypatch.setattr(events, "LAG_BLOCKS_MAX", 0)
        served.pay(14)
        assert next(event for event in messages if event["event"] == "lagged")["data"][
            "resume_from"
        ]
        assert list(messages) == []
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
def test_invalid_topics_or_cursor_are_rejected(served: Served, query: str, code: str) -> None:
    assert served.api.request("GET", f"/v1/events?{query}").document["code"] == code


@pytest.mark.parametrize("topics", [frozenset({"blocks"}), frozenset({"account:x"})])
async def test_stream_yields_to_the_event_loop_after_each_block(topics: frozenset[str]) -> None:
    """Otherwise, scanning a long chain with no matching events would block consensus."""
    chain = Chain()
    chain.blocks(9)
    node = make_observer(chain)
    request = make_mocked_request("GET", "/v1/events")
    request.app[events.FEED] = events.Feed(node)
    with patch.object(events, "_block_messages", wraps=vars(events)["_block_messages"]) as read:
        reading = asyncio.ensure_future(events.events(node, request, topics, events.Position(0)))
        for _ in range(3):
            await asyncio.sleep(0)
        reading.cancel()
    assert read.call_count == 2


async def test_feed_limits_its_work_and_its_cache_by_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """With limits on item counts, large transactions could block the loop and exhaust memory."""
    monkeypatch.setattr(events, "SLICE_BYTES", 100)
    chain = Chain(make_network())
    chain.block(*(chain.anchor() for _ in range(5)))
    feed = events.Feed(make_observer(chain))

    def read(index: int) -> int:
        """Read one slice, and return 1 if it had to be encoded, or 0 if it was cached."""
        with patch.object(events, "final_transactions", wraps=final_transactions) as encode:
            messages, last, next_index = feed.read(
                events.Position(1, index), events.Position(0), frozenset({"transactions"})
            )
        assert messages.count(b"event: transaction") == 1
        assert (last, next_index) == (events.Position(1, index), index + 1)
        return encode.call_count

    assert [read(0), read(0)] == [1, 0]
    monkeypatch.setattr(events, "CACHE_BYTES_MAX", feed.cached_bytes * 5 // 2)
    assert [read(1), read(2), read(1), read(0)] == [1, 1, 0, 1]


def test_stream_resumes_inside_a_block_of_several_slices(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "SLICE_BYTES", 100)
    payments = [served.alice.transfer("issuer/NONE", served.bob, 1) for _ in range(4)]
    with stream(served, "topics=transactions") as messages:
        served.post("/v1/transactions/batch", [payment.wire.hex() for payment in payments])
        seen = [next(messages) for _ in payments]
    assert {event["data"]["id"] for event in seen} == {payment.id for payment in payments}
    with stream(served, f"topics=transactions&cursor={seen[1]['id']}") as resumed:
        assert [next(resumed), next(resumed)] == seen[2:]


def test_stream_without_cursor_begins_with_the_next_block(served: Served) -> None:
    wait_until(lambda: served.api.get("/v1/consensus")["state"] == "ready")
    with stream(served, "topics=blocks") as messages:
        height = served.pay(15)["height"]
        assert next(messages)["data"]["height"] <= height
