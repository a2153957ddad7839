"""The protocol state machine of one connection. ``test_handshake`` covers real sockets."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.messages import StatusRequest
from consensus.ports import PeerId
from ledger.values import Digest, PublicKey
from p2p.budget import BudgetGroup
from p2p.errors import ChannelError, MessageError
from p2p.messages import (
    Goodbye,
    Hello,
    Message,
    Ping,
    Pong,
    TimedPong,
    TransactionBatch,
    decode_message,
)
from p2p.protocol import ChannelEvent, Connection, Limits, Traffic, encode_frame, frame_message

GENESIS = Digest(b"\x11" * 32)
OWN = PublicKey(b"o" * 32)
PEER = PublicKey(b"p" * 32)
LIMITS = Limits()
WALL_MS = 1_800_000_000_000
STATUS_REQUEST = StatusRequest(bytes(16))


def hello(
    genesis: Digest = GENESIS, node_id: PublicKey = PEER, versions: tuple[int, int] = (1, 1)
) -> Hello:
    return Hello(*versions, genesis, node_id, 5, "test")


def make_traffic(limits: Limits) -> Traffic:
    return Traffic(limits, BudgetGroup(limits.observer_cpu))


def make_connection(
    limits: Limits = LIMITS, versions: tuple[int, int] = (1, 1), traffic: Traffic | None = None
) -> Connection:
    own = hello(node_id=OWN, versions=versions)
    return Connection(own, PeerId(PEER), limits, traffic or make_traffic(limits), lambda: WALL_MS)


def make_established(limits: Limits = LIMITS) -> Connection:
    connection = make_connection(limits)
    assert connection.receive(frames(hello()), 0.0) == [hello()]
    return connection


def frames(*messages: Message) -> bytes:
    return b"".join(map(frame_message, messages))


def sent(events: list[ChannelEvent]) -> list[Message]:
    return [decode_message(event[4:]) for event in events if isinstance(event, bytes)]


def closing_code(events: list[ChannelEvent]) -> str:
    """Return the code that closed the connection, and check that the Goodbye has the same code."""
    error = events[-1]
    goodbye = sent(events)[-1]
    assert isinstance(error, ChannelError)
    assert isinstance(goodbye, Goodbye)
    assert goodbye.reason == error.code
    return error.code


@pytest.mark.parametrize(
    ("first", "code"),
    [
        (frames(hello(genesis=Digest(b"\x22" * 32))), "wrong_genesis"),
        (frames(hello(node_id=PublicKey(b"q" * 32))), "identity_mismatch"),
        (frames(hello(node_id=OWN)), "identity_mismatch"),
        (frames(hello(versions=(3, 4))), "version_unsupported"),
        (frames(hello(versions=(2, 1))), "version_unsupported"),
        (frames(Ping(1, 1), hello()), "hello_expected"),
        (frames(STATUS_REQUEST, hello()), "hello_expected"),
        (encode_frame(b"\x92\x63\x01"), "hello_expected"),
        ((2049).to_bytes(4, "big"), "frame_too_large"),
    ],
)
def test_only_a_valid_hello_establishes_a_connection(first: bytes, code: str) -> None:
    connection = make_connection()
    assert closing_code(connection.receive(first, 0.0)) == code
    assert not connection.is_established


@pytest.mark.parametrize(("ours", "theirs"), [((1, 3), (2, 5)), ((2, 2), (1, 4)), ((4, 6), (1, 4))])
def test_overlapping_version_ranges_are_accepted(
    ours: tuple[int, int], theirs: tuple[int, int]
) -> None:
    """This allows a rolling upgrade."""
    connection = make_connection(versions=ours)
    assert connection.receive(frames(hello(versions=theirs)), 0.0) == [hello(versions=theirs)]


def test_no_message_is_processed_after_a_closing_error() -> None:
    events = make_established().receive(frames(Ping(1, 1), hello(), Ping(2, 1)), 1.0)
    assert [type(m) for m in sent(events)] == [TimedPong, Goodbye]
    assert closing_code(events) == "hello_repeated"


@pytest.mark.parametrize("length", [0, 2**20 + 2**16 + 1, 2**31, 2**32 - 1])
def test_an_invalid_frame_length_closes_the_connection(length: int) -> None:
    """The length prefix is rejected before any of the payload arrives."""
    code = "frame_too_large" if length else "frame_empty"
    assert closing_code(make_established().receive(length.to_bytes(4, "big"), 1.0)) == code


def test_a_goodbye_gets_no_reply() -> None:
    [error] = make_established().receive(frames(Goodbye("shutting_down", "later")), 1.0)
    assert str(error) == 'the peer closed the connection with "shutting_down: later"'


def test_silence_closes_the_connection_and_any_byte_resets_the_count() -> None:
    """Silence is counted in heartbeats, so a long suspension of this node disconnects no peer."""
    connection = make_established()
    slow_frame = frames(TransactionBatch((bytes(50),)))
    for heartbeat_number in range(20):
        assert sent(connection.heartbeat(heartbeat_number * 1000.0, 7)) == [
            Ping(heartbeat_number + 1, 7)
        ]
        connection.receive(
            slow_frame[heartbeat_number : heartbeat_number + 1], heartbeat_number * 1000.0
        )
    for _ in range(LIMITS.silent_heartbeats):
        assert len(connection.heartbeat(20_000.0, 7)) == 1
    assert closing_code(connection.heartbeat(20_000.0, 7)) == "peer_silent"


def test_a_round_trip_is_measured_by_the_last_ping_only() -> None:
    connection = make_established()
    connection.heartbeat(10.0, 7)
    for number, now_s, measured_s in [(99, 10.2, None), (1, 10.5, 0.5), (1, 99.0, 0.5)]:
        connection.receive(frames(Pong(number)), now_s)
        assert connection.round_trip_s == measured_s


@pytest.mark.parametrize(
    ("peer_ms", "estimate_ms", "certain_ms"),
    [(-250, 0, 0), (-500, -250, 0), (0, 250, 0), (4750, 5000, 4750), (-5250, -5000, -4750)],
)
def test_the_clock_offset_is_corrected_by_the_round_trip_time(
    peer_ms: int, estimate_ms: int, certain_ms: int
) -> None:
    """A delay of 500 ms in either direction is never mistaken for a wrong clock."""
    connection = make_established()
    connection.heartbeat(10.0, 7)
    connection.receive(frames(TimedPong(1, WALL_MS + peer_ms)), 10.5)
    offset = connection.clock_offset
    assert offset is not None
    assert (offset.estimate_ms, offset.certain_ms) == (estimate_ms, certain_ms)


def test_the_rate_limit_delays_frames_without_dropping_them() -> None:
    limits = Limits(messages_per_s=10, messages_burst=5, connection_cost=1)
    traffic = make_traffic(limits)
    connection = make_connection(limits, traffic=traffic)
    received = connection.receive(frames(hello(), *[STATUS_REQUEST] * 20), 0.0)
    assert 4 <= len(received) <= 6
    assert connection.receive(b"", 0.0) == []
    now_s = 0.0
    while len(received) < 21:
        pause_s = traffic.pause_s(now_s)
        assert 0 < pause_s <= 0.1 + 1e-9
        now_s += pause_s + 1e-6
        received += connection.receive(b"", now_s)
    assert now_s == pytest.approx(1.5, abs=0.2)


def test_reconnecting_does_not_reset_the_rate_limit() -> None:
    limits = Limits(messages_per_s=10, messages_burst=5, connection_cost=4)
    traffic = make_traffic(limits)
    for _ in range(2):
        connection = make_connection(limits, traffic=traffic)
        assert connection.receive(frames(hello()), 0.0) == [hello()]
    assert traffic.pause_s(0.0) == pytest.approx(0.3)
    assert make_connection(limits, traffic=traffic).receive(frames(hello()), 0.0) == []


def test_a_message_larger_than_the_byte_burst_passes_and_causes_a_pause() -> None:
    limits = Limits(bytes_per_s=1000, bytes_burst=1000)
    traffic = make_traffic(limits)
    connection = make_connection(limits, traffic=traffic)
    batch = TransactionBatch((bytes(10_000),))
    assert connection.receive(frames(hello(), batch, batch), 0.0) == [hello(), batch]
    assert traffic.pause_s(0.0) == pytest.approx(9.1, abs=0.2)


def test_a_rate_limited_peer_is_not_treated_as_silent() -> None:
    limits = Limits(messages_per_s=0.001, messages_burst=1, connection_cost=1)
    connection = make_established(limits)
    connection.receive(frames(*[Ping(1, 1)] * 9), 0.0)
    for heartbeat_number in range(20):
        assert len(connection.heartbeat(heartbeat_number * 2.0, 0)) == 1


# --- Arbitrary byte streams, split into arbitrary chunks ------------------------------------------


# Without rate limits the outcome must not depend on time at all.
UNLIMITED = Limits(messages_per_s=1e12, messages_burst=1e12, bytes_per_s=1e12, bytes_burst=1e12)


WELL_FORMED_MESSAGES: list[Message] = [
    hello(),
    hello(Digest(bytes(32))),
    Goodbye("slow_peer", ""),
    Ping(1, 1),
    Pong(1),
    StatusRequest(bytes(16)),
    TransactionBatch((b"x" * 300,)),
]

pieces = st.one_of(
    st.sampled_from(WELL_FORMED_MESSAGES).map(frame_message),
    st.binary(min_size=1, max_size=40).map(encode_frame),
    st.binary(max_size=8),
)
streams = st.one_of(
    st.lists(pieces, max_size=10),
    st.lists(pieces, max_size=10).map(lambda rest: [frame_message(hello()), *rest]),
).map(b"".join)
cuts = st.lists(st.integers(0, 10_000), max_size=40)


def split_stream(stream: bytes, offsets: list[int]) -> list[bytes]:
    edges = [0, *sorted(offset % (len(stream) + 1) for offset in offsets), len(stream)]
    return [stream[a:b] for a, b in pairwise(edges)]


def receive_chunks(chunks: list[bytes]) -> list[ChannelEvent]:
    connection = make_connection(UNLIMITED)
    events: list[ChannelEvent] = []
    for number, chunk in enumerate(chunks):
        events += connection.receive(chunk, number * 1.0)
        if events and is_closing_event(events[-1]):
            break
    return events


def is_closing_event(event: ChannelEvent) -> bool:
    return isinstance(event, ChannelError) and not isinstance(event, MessageError)


@given(streams, cuts)
def test_events_do_not_depend_on_how_the_stream_is_split(stream: bytes, offsets: list[int]) -> None:
    """In addition, the Hello is the first message, and a closing error is the last event."""
    events = receive_chunks([stream])
    # Exceptions compare by identity, so their reprs are compared instead.
    assert repr(receive_chunks(split_stream(stream, offsets))) == repr(events)
    assert repr(receive_chunks([bytes([byte]) for byte in stream])) == repr(events)
    assert not any(map(is_closing_event, events[:-1]))
    messages = [event for event in events if not isinstance(event, bytes | ChannelError)]
    hellos = [message for message in messages if isinstance(message, Hello)]
    assert hellos == messages[:1]
    assert hellos in ([], [hello()])
