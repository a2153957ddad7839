"""The event stream: resuming without gaps, heartbeats, limits, and clients that fall behind."""

import asyncio
import http.client
import json
import re
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any
from unittest.mock import patch
from urllib.parse import quote

import pytest
from aiohttp.test_utils import make_mocked_request

from ledger.values import Height, format_address
from mbi.sdk.client import Client
from node.health.readiness import Readiness
from node.http import routing
from node.http.event_ids import END_INDEX, Position
from node.http.routes import events
from node.http.routing import NODE
from node.http.transaction_models import final_transactions
from node.node import Node
from tests.support.chain import Chain
from tests.support.genesis import address, make_network
from tests.support.node import make_observer
from tests.support.wallet import operation
from tests.unit.node.http.conftest import Served
from tests.unit.waiting import DEADLINE_S, wait_until

Event = dict[str, Any]


@contextmanager
def stream(served: Served, query: str, **headers: str) -> Iterator[Iterator[Event]]:
    """Open a stream, and yield an iterator over its messages other than heartbeats."""
    with raw_stream(served, query, **headers) as messages:
        yield (message for message in messages if message["event"] != "alive")


@contextmanager
def raw_stream(served: Served, query: str, **headers: str) -> Iterator[Iterator[Event]]:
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
    with stream(served, f"{topics}&after_height=0") as messages:
        seen: list[Event] = []
        while not seen or f":{last['height']}-0-0:" not in seen[-1]["id"]:
            seen.append(next(messages))
    assert [event["event"] for event in seen[:3]] == ["block", "transaction", "transferred"]
    assert len({event["id"] for event in seen}) == len(seen)
    for index, event in enumerate(seen[:-1]):
        with stream(served, f"{topics}&cursor={event['id']}") as resumed:
            assert next(resumed) == seen[index + 1]
        with stream(
            served, f"{topics}&after_height=0", **{"Last-Event-ID": event["id"]}
        ) as resumed:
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
        assert (event["data"]["amount"], event["data"]["height"]) == ("12", paid["height"])


def start_id(served: Served, query: str = "") -> str:
    """Return the id of the first message of a new stream."""
    with raw_stream(served, query) as messages:
        first = next(messages)
    assert first["event"] == "alive"
    return str(first["id"])


def test_payment_during_a_break_is_delivered_after_the_first_id(served: Served) -> None:
    topics = f"topics=account:{served.bob}"
    cursor = start_id(served, topics)
    paid = served.pay(16)
    with stream(served, topics, **{"Last-Event-ID": cursor}) as messages:
        assert next(messages)["data"]["transaction"] == paid["id"]


def test_the_parameter_of_polyfills_works_like_the_header(served: Served) -> None:
    first = start_id(served, "after_height=1")
    second = start_id(served, "after_height=2")
    for start in ("topics=blocks", "after_height=1", f"cursor={first}"):
        assert start_id(served, f"{start}&lastEventId={second}") == second
    for start in ("after_height=1", f"cursor={first}"):
        assert start_id(served, f"{start}&lastEventId=") == first
    with raw_stream(served, f"lastEventId={first}", **{"Last-Event-ID": second}) as messages:
        assert next(messages)["id"] == second
    refusal = served.api.request("GET", "/v1/events?lastEventId=nonsense")
    assert refusal.document["code"] == "invalid_cursor"


def test_the_stream_names_its_encoding_and_forbids_compression(served: Served) -> None:
    headers = served.api.request("HEAD", "/v1/events").headers
    assert headers["Content-Type"] == "text/event-stream; charset=utf-8"
    assert headers["Cache-Control"] == "no-store, no-transform"


def test_idle_stream_sends_heartbeats(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "HEARTBEAT_INTERVAL_S", 0.01)
    with raw_stream(served, "topics=event:burned") as messages:
        assert [next(messages)["event"] for _ in range(3)] == 3 * ["alive"]


def test_busy_stream_sends_heartbeats_from_which_it_resumes_exactly(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A replay never waits for a block. Its heartbeats also fall in the middle of blocks."""
    monkeypatch.setattr(events, "HEARTBEAT_INTERVAL_S", 0.0)
    monkeypatch.setattr(events, "SLICE_BYTES", 100)
    height = served.api.height()
    anchors = [
        operation("anchor_record", {"reference": f"busy-{number}", "document": 64 * "d"})
        for number in range(6)
    ]
    wires = [served.wallet("bob").sign(anchors[index : index + 2]).wire for index in (0, 2, 4)]
    served.api.submit_batch(wires)
    last_height = max(served.submit(wire)["height"] for wire in wires)

    def read_all(start: str) -> list[Event]:
        seen = []
        with raw_stream(served, f"topics=account:{served.bob}&{start}") as messages:
            for message in messages:
                if message["event"] == "alive" and message["data"]["height"] >= last_height:
                    break
                seen.append(message)
        return seen

    def anchored(messages: list[Event]) -> list[Event]:
        return [message for message in messages if message["event"] == "anchored"]

    complete = read_all(f"after_height={height}")
    assert len(anchored(complete)) == 6
    assert any("-0-end:" in message["id"] for message in complete)
    for index, message in enumerate(complete):
        assert anchored(read_all(f"cursor={message['id']}")) == anchored(complete[index + 1 :])


def test_cursor_of_another_chain_or_history_is_rejected(served: Served) -> None:
    chain, position, block = start_id(served, "after_height=1").split(":")
    assert served.node.chain_id.hex().startswith(chain)
    for cursor, expected_detail in (
        (f"00000000:{position}:{block}", "chain whose id starts with 00000000"),
        (f"{chain}:{position}:00000000", "may have been reset"),
        (f"{chain}:1-500:{block}", "no transaction 500"),
    ):
        response = served.api.request("GET", "/v1/events", Last_Event_ID=cursor)
        assert response.document["code"] == "invalid_cursor"
        assert expected_detail in response.document["detail"]


def test_cursor_above_the_node_is_retryable_only_if_the_node_is_behind(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(routing, "HEIGHT_WAIT_S", 0.01)
    path = f"/v1/events?cursor={served.node.chain_id.hex()[:8]}:999999-end:00000000"
    wait_until(lambda: served.api.request("GET", path).document["code"] == "cursor_ahead")
    monkeypatch.setattr(Readiness, "_proven_height", lambda *_: served.node.progress.height + 1)
    assert served.api.request("GET", path).document["code"] == "height_not_reached"


def test_stream_waits_for_a_start_block_that_the_node_lacks(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Behind a load balancer, the previous node may have been a few blocks ahead."""
    monkeypatch.setattr(routing, "HEIGHT_WAIT_S", DEADLINE_S)
    height = served.api.height() + 3
    with ThreadPoolExecutor(1) as pool:
        first_id = pool.submit(start_id, served, f"after_height={height}")
        while served.pay(1)["height"] < height:
            pass
    assert f":{height}-end:" in first_id.result()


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
        lagged = next(event for event in messages if event["event"] == "lagged")
        assert lagged["data"] == {"resume_from": lagged["id"]}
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
        ("topics=blocks,", "invalid_parameter"),
        ("topics=blocks:1", "invalid_parameter"),
        ("topics=account", "invalid_parameter"),
        ("topics=account:bob", "invalid_parameter"),
        ("topics=account:ADDRESS", "invalid_parameter"),
        ("topics=asset:MYR", "invalid_parameter"),
        ("topics=asset:issuer/LAND:lot1", "invalid_parameter"),
        ("topics=event:transfer", "invalid_parameter"),
        ("topics=organisation:Bank", "invalid_parameter"),
        ("topics=settlement:1", "invalid_parameter"),
        ("topics=transaction:" + 64 * "A", "invalid_parameter"),
        ("cursor=x&after_height=0", "invalid_parameter"),
        ("cursor=1", "invalid_cursor"),
        ("cursor=x", "invalid_cursor"),
    ],
)
def test_invalid_topics_or_cursor_are_rejected(served: Served, query: str, code: str) -> None:
    assert served.api.request("GET", f"/v1/events?{query}").document["code"] == code


@pytest.mark.parametrize("topics", [frozenset({"blocks"}), frozenset({"events"})])
async def test_stream_yields_to_the_event_loop_after_each_step(
    topics: frozenset[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, scanning a long chain with no matching events would block consensus."""
    monkeypatch.setattr(events, "SLICE_BYTES", 1)
    monkeypatch.setattr(events, "SKIPPED_BLOCKS_MAX", 2)
    chain = Chain()
    chain.blocks(9)
    node = make_observer(chain)
    request = make_mocked_request("GET", "/v1/events")
    request.app[NODE] = node
    feed = request.app[events.FEED] = events.Feed(node)
    method = "read" if "events" in topics else "read_matches"
    with patch.object(feed, method, wraps=getattr(feed, method)) as read:
        reading = asyncio.ensure_future(
            events.events(node, request, topics, after_height=Height(0))
        )
        for _ in range(3):
            await asyncio.sleep(0)
        reading.cancel()
    assert read.call_count == 2


async def replay(node: Node, after: Position, topics: Iterable[str]) -> tuple[bytes, int]:
    """Return the messages up to the latest block, and the number of encoded transactions."""
    received = b""
    messages = events._stream_messages(node, events.Feed(node), after, frozenset(topics))  # noqa: SLF001
    encode = events._transaction_items  # noqa: SLF001
    with (
        patch.object(events, "_transaction_items", wraps=encode) as encoded,
        patch.object(events, "_wait_for_block", side_effect=EOFError),
        suppress(EOFError),
    ):
        async for message in messages:
            is_status = b"event: alive" in message or b"event: consensus" in message
            received += b"" if is_status else message
    return received, encoded.call_count


@pytest.mark.parametrize("slice_bytes", [100, events.SLICE_BYTES])
@pytest.mark.parametrize(
    ("names", "matches"),
    [
        ("account asset:ab/C", 4),
        ("account event:anchored", 8),
        ("account blocks consensus", 4),
        ("first last unknown", 2),
        ("first last account blocks", 5),
        ("consensus", 0),
    ],
)
async def test_filtered_stream_encodes_only_the_transactions_that_match(
    names: str, matches: int, slice_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From every kind of position, it sends the same as a stream that reads every transaction."""
    monkeypatch.setattr(events, "SLICE_BYTES", slice_bytes)
    monkeypatch.setattr(events, "SKIPPED_BLOCKS_MAX", 2)
    chain = Chain(make_network())
    for senders in (["com-1", "gov-1", "com-1", "gov-1"], ["com-1"], ["gov-1", "com-1", "gov-1"]):
        chain.blocks(3)
        chain.block(*map(chain.anchor, senders))
    chain.blocks(1)
    node = make_observer(chain)
    aliases = {
        "account": f"account:{format_address(address('gov-1'))}",
        "first": f"transaction:{node.chain.receipts(4)[0].transaction_id.hex()}",
        "last": f"transaction:{node.chain.receipts(12)[2].transaction_id.hex()}",
        "unknown": f"transaction:{'0' * 64}",
    }
    topics = [aliases.get(name, name) for name in names.split()]

    received, encoded_count = await replay(node, Position(0, END_INDEX), topics)
    assert encoded_count == matches
    assert len(re.findall(rb"event: (anchored|transaction)\n", received)) >= matches
    for indices in [(), (0,), (0, 0), (1,), (1, END_INDEX), (3, END_INDEX), (END_INDEX,)]:
        indexed, _ = await replay(node, Position(4, *indices), topics)
        with patch.object(events, "UNFILTERED_TOPICS", topics):
            scanned, _ = await replay(node, Position(4, *indices), topics)
        assert indexed == scanned


async def test_feed_limits_its_work_and_its_cache_by_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """With limits on item counts, large transactions could block the loop and exhaust memory."""
    monkeypatch.setattr(events, "SLICE_BYTES", 100)
    chain = Chain(make_network())
    chain.block(*(chain.anchor() for _ in range(5)))
    feed = events.Feed(make_observer(chain))

    def read(index: int) -> int:
        """Read one slice, and return 1 if it had to be encoded, or 0 if it was cached."""
        with patch.object(events, "final_transactions", wraps=final_transactions) as encode:
            after = Position(1, index - 1, END_INDEX) if index else Position(1)
            messages, end = feed.read(after, frozenset({"transactions"}))
        assert messages.count(b"event: transaction") == 1
        assert end == Position(1, index, END_INDEX)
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
