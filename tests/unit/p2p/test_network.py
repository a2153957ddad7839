"""Nodes on the loopback interface: messages, requests, restarts and changes of the peer list."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import cast

import msgspec
import pytest

from consensus.messages import Certificate, StatusRequest
from consensus.ports import PeerId
from ledger.validators import NULL_VALUE, VoteKind
from ledger.values import Digest, Epoch, View
from p2p.errors import RequestError
from p2p.messages import (
    BLOCK_WIRE_BYTES_MAX,
    BlockResponse,
    ChainResponse,
    GetBlock,
    GetChain,
    Message,
    Ping,
    Pong,
    Priority,
    TransactionBatch,
    Transactions,
)
from p2p.peers import BAN_S, PeerConfig
from p2p.protocol import QueueLimit, encode_frame, frame_message
from tests.unit.p2p.conftest import Lab, Node, RawPeer, inbound_config, make_hello, outbound_config
from tests.unit.waiting import DEADLINE_S, NEVER_S, POLL_S, until

STATUS_REQUEST = StatusRequest(bytes(16))
CHAIN_REQUEST = GetChain(0, 1, 1)
LARGEST_CERTIFICATE = Certificate(
    VoteKind.FINALIZE, Epoch(0), View(1), NULL_VALUE, b"\xff" * 16, bytes(64 * 128)
)


async def test_the_handler_runs_inside_the_measuring_context(lab: Lab) -> None:
    depth = 0
    depths: list[int] = []

    @contextmanager
    def measure() -> Iterator[None]:
        nonlocal depth
        depth += 1
        yield
        depth -= 1

    lab.measure = measure
    first, second = await lab.start_pair()
    first.recorder.respond = lambda _peer, _message: depths.append(depth)
    second.network.gossip([b"wire"])
    await until(lambda: depths == [1])
    assert depth == 0


async def test_peers_connect_on_a_python_build_without_tcp_notsent_lowat(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("socket.TCP_NOTSENT_LOWAT", raising=False)
    first, second = await lab.start_pair()
    first.network.gossip([b"wire"])
    await until(lambda: bool(second.recorder.messages))


async def test_gossip_is_batched_and_crosses_each_link_once(lab: Lab) -> None:
    first, second = await lab.start_pair()
    wires = [i.to_bytes(160, "big") for i in range(5000)]
    for wire in wires:
        first.network.gossip([wire])

    def batches() -> list[TransactionBatch]:
        return [m for _, m in second.recorder.messages if isinstance(m, TransactionBatch)]

    await until(lambda: sum(len(b.wires) for b in batches()) >= 5000)
    assert [w for b in batches() for w in b.wires] == wires
    assert len(batches()) < 30


async def test_concurrent_requests_are_matched_to_their_responses(lab: Lab) -> None:
    """Each response carries the largest block and the largest certificate."""
    first, second = await lab.start_pair()

    def respond(peer: PeerId, message: Message) -> None:
        assert isinstance(message, GetChain)
        block = bytes([message.first]) * BLOCK_WIRE_BYTES_MAX
        reply = ChainResponse(message.request_id, (block,), LARGEST_CERTIFICATE, 9)
        second.network.send(peer, reply, priority=Priority.FETCH)

    second.recorder.respond = respond
    pending = [
        first.network.request(second.id, GetChain(0, i, 64), DEADLINE_S) for i in range(1, 4)
    ]
    responses = await asyncio.gather(*pending)
    blocks = [cast("ChainResponse", response).blocks[0] for response in responses]
    assert [block[0] for block in blocks] == [1, 2, 3]
    assert first.recorder.messages == []


async def test_a_request_fails_when_the_connection_closes(lab: Lab) -> None:
    """A request to a disconnected peer fails immediately."""
    first, second = await lab.start_pair()
    pending = asyncio.create_task(first.network.request(second.id, CHAIN_REQUEST, NEVER_S))
    await until(lambda: bool(second.recorder.messages))
    await second.stop()
    with pytest.raises(RequestError):
        await pending
    with pytest.raises(RequestError):
        await first.network.request(second.id, CHAIN_REQUEST, NEVER_S)
    assert not first.network.send(second.id, STATUS_REQUEST, priority=Priority.CONSENSUS)


async def test_pending_requests_are_limited_per_peer(lab: Lab) -> None:
    lab.set_limits(requests_max=3)
    first, second = await lab.start_pair()
    waiting = [
        asyncio.create_task(first.network.request(second.id, CHAIN_REQUEST, NEVER_S))
        for _ in range(3)
    ]
    await until(lambda: len(second.recorder.messages) == 3)
    with pytest.raises(RequestError):
        await first.network.request(second.id, CHAIN_REQUEST, NEVER_S)
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
    # The cancelled requests no longer count, so this one times out.
    with pytest.raises(RequestError):
        await first.network.request(second.id, CHAIN_REQUEST, 0.05)


async def test_a_late_response_is_logged_but_not_penalized(
    lab: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    """The peer cannot know when its response will be read, or that another peer was faster."""
    first, second = await lab.start_pair()
    with pytest.raises(RequestError):
        await first.network.request(second.id, CHAIN_REQUEST, 0.01)
    assert "request_timed_out" in caplog.messages
    second.network.send(first.id, ChainResponse(1, (), None, 0), priority=Priority.FETCH)
    second.network.gossip([b"later"])
    await until(lambda: bool(first.recorder.messages))
    assert not first.peer(second.id).traffic.dropped


@pytest.mark.parametrize("response", [BlockResponse(4_000_000, None), Transactions(1, ())])
async def test_an_unsolicited_response_is_rejected(lab: Lab, response: Message) -> None:
    """A response with an unknown id, or of the wrong type, does not complete the request."""
    first, second = await lab.start_pair()
    pending = asyncio.create_task(first.network.request(second.id, CHAIN_REQUEST, NEVER_S))
    await until(lambda: bool(second.recorder.messages))
    second.network.send(first.id, response, priority=Priority.FETCH)
    dropped = first.peer(second.id).traffic.dropped
    await until(lambda: dropped["unsolicited_response"] == 1)
    assert not pending.done()
    assert first.recorder.messages == []
    pending.cancel()
    await asyncio.gather(pending, return_exceptions=True)


async def test_a_broadcast_reaches_all_peers_that_are_not_excluded(lab: Lab) -> None:
    credentials = [lab.issue(name) for name in ("two", "three", "four")]
    node = lab.start(
        lab.issue("one"), [inbound_config(f, f"n{i}") for i, f in enumerate(credentials)]
    )
    others = [lab.start(f, [outbound_config(node)]) for f in credentials]
    await until(lambda: len(node.network.connected()) == 3)
    node.network.broadcast(STATUS_REQUEST, priority=Priority.CONSENSUS, exclude=(others[0].id,))
    node.network.broadcast(StatusRequest(b"2" * 16), priority=Priority.CONSENSUS)
    for other in others:
        await until(lambda o=other: (node.id, StatusRequest(b"2" * 16)) in o.recorder.messages)  # type: ignore[misc]
    assert [len(other.recorder.messages) for other in others] == [1, 2, 2]


async def test_a_peer_is_banned_when_its_penalty_points_reach_the_limit(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.monotonic", lambda: 1000.0)  # Points and bans do not expire.
    first, second = await lab.start_pair()
    first.network.penalize(second.id, "wrong_block", 60)
    assert first.peer(second.id).points == 60
    assert first.peer(second.id).is_connected
    first.network.penalize(second.id, "wrong_block", 60)
    assert not first.peer(second.id).is_connected
    assert first.peer(second.id).traffic.dropped["wrong_block"] == 2
    assert first.peer(second.id).banned_for_s == BAN_S
    await until(lambda: second.peer(first.id).last_error == "peer_banned")


async def test_an_exception_in_the_handler_stops_the_network(lab: Lab) -> None:
    first, second = await lab.start_pair()

    def fail(_peer: PeerId, _message: Message) -> None:
        raise ZeroDivisionError("a bug")

    first.recorder.respond = fail
    second.network.send(first.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    with pytest.RaisesGroup(ZeroDivisionError):
        async with asyncio.timeout(DEADLINE_S):
            await first.task
    await until(lambda: second.recorder.disconnected == [first.id])


async def test_stopping_sends_a_goodbye_and_leaks_no_tasks(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peer learns the reason, and reconnects after the restart."""
    first, second = await lab.start_pair()
    # The next failed dial overwrites the reason, so it is recorded when the connection ends.
    reasons: list[str] = []
    monkeypatch.setattr(
        second.recorder,
        "on_disconnected",
        lambda peer: reasons.append(second.peer(peer).last_error),
    )
    await first.stop()
    assert first.task.cancelled()
    assert first.recorder.disconnected == [second.id]
    await until(lambda: reasons == ["shutting_down"])
    restarted = lab.start(
        first.credentials, [inbound_config(second.credentials)], port=first.network.port
    )
    await until(lambda: len(second.recorder.connected) == 2)
    await restarted.stop()
    await second.stop()
    await until(lambda: len(asyncio.all_tasks()) == 1)


async def test_a_peer_that_is_removed_from_the_list_is_disconnected(lab: Lab) -> None:
    """The connection closes immediately, and later attempts are rejected."""
    first, second = await lab.start_pair()
    first.network.update_peers([])
    assert first.recorder.disconnected == [second.id]
    assert first.network.peers() == []
    await until(lambda: first.rejection_count("unknown_peer") > 0)
    assert first.network.connected() == []


async def test_an_unchanged_peer_list_keeps_connections_and_counters(lab: Lab) -> None:
    first, second = await lab.start_pair()
    peer = second.network.peers()[0]
    second.network.update_peers([outbound_config(first)])
    assert second.network.connected() == [first.id]
    assert second.network.peers()[0].traffic is peer.traffic
    assert not second.recorder.disconnected


async def test_removing_a_peer_closes_its_half_open_connection(lab: Lab) -> None:
    """The peer is removed after the TLS handshake and before its Hello."""
    one = lab.issue("one")
    two = lab.issue("two")
    first = lab.start(one, [inbound_config(two)])
    peer = await lab.connect(first, two)
    await peer.receive_next()  # The node's Hello shows that it has authorized the peer.
    first.network.update_peers([])
    peer.send(make_hello(two), Ping(1, 0))
    assert await peer.receive_goodbye_reason() == "unknown_peer"
    assert not first.recorder.connected
    assert not first.task.done()


# --- Peers that send too much, stop reading, or send invalid messages -----------------------------


GOSSIP = TransactionBatch((bytes(60_000),))
SMALL_QUEUES = {
    Priority.CONSENSUS: QueueLimit(frames_max=1000, bytes_max=256 * 1024),
    Priority.FETCH: QueueLimit(frames_max=16, bytes_max=1024 * 1024),
    Priority.TRANSACTIONS: QueueLimit(frames_max=16, bytes_max=1024 * 1024),
}


async def attach_stalled_peer(lab: Lab, node: Node | None = None) -> tuple[Node, RawPeer]:
    """Attach a peer that does not read, and send it gossip until its queue overflows."""
    node, slow = await lab.attach_raw_peer(node)
    slow.transport.pause_reading()
    while not node.peer(slow.id).traffic.dropped["transactions_queue_full"]:
        for _ in range(8):
            node.network.send(slow.id, GOSSIP, priority=Priority.TRANSACTIONS)
        await asyncio.sleep(0)
    return node, slow


async def test_consensus_messages_overtake_gossip_queued_for_a_slow_peer(lab: Lab) -> None:
    """The slow peer loses old gossip and does not delay other peers."""
    lab.set_limits(queue_limits=SMALL_QUEUES)
    node, other = await lab.start_pair()
    _, slow = await attach_stalled_peer(lab, node)
    node.network.broadcast(STATUS_REQUEST, priority=Priority.CONSENSUS)
    # The other peer receives the message while the slow peer is still not reading.
    await until(lambda: (node.id, STATUS_REQUEST) in other.recorder.messages)
    slow.transport.resume_reading()
    async with asyncio.timeout(DEADLINE_S):
        # The gossip that was still queued arrives after the consensus message.
        for expected in (STATUS_REQUEST, *[GOSSIP] * SMALL_QUEUES[Priority.TRANSACTIONS][0]):
            while await slow.receive_next() != expected:
                pass


async def test_a_link_is_congested_until_the_peer_has_read_the_waiting_data(lab: Lab) -> None:
    lab.set_limits(queue_limits=SMALL_QUEUES)
    node, _ = await lab.start_pair()
    _, slow = await attach_stalled_peer(lab, node)
    assert node.network.congested() == [slow.id]
    slow.transport.resume_reading()
    async with asyncio.timeout(DEADLINE_S):
        while node.network.congested():
            await slow.receive_next()
    assert slow.id in node.network.connected()


@pytest.mark.parametrize("votes", [0, 1001])
async def test_a_peer_that_stops_reading_is_disconnected(lab: Lab, votes: int) -> None:
    """This happens after a timeout, or as soon as its consensus queue overflows."""
    lab.set_limits(queue_limits=SMALL_QUEUES)
    node, slow = await attach_stalled_peer(lab)
    if not votes:
        node.network.limits = replace(lab.limits, write_stall_s=0.1)
    for _ in range(votes):
        node.network.send(slow.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    await until(lambda: node.recorder.disconnected == [slow.id])
    assert node.peer(slow.id).last_error == "slow_peer"


async def test_a_peer_that_stops_reading_does_not_block_shutdown(lab: Lab) -> None:
    lab.set_limits(queue_limits=SMALL_QUEUES, tls_close_s=0.1)
    node, _ = await attach_stalled_peer(lab)
    async with asyncio.timeout(DEADLINE_S):
        await node.stop()


async def test_heartbeats_keep_an_idle_connection_open_and_measure_the_round_trip(lab: Lab) -> None:
    lab.set_limits(heartbeat_s=0.02, silent_heartbeats=4)
    first, second = await lab.start_pair()
    first.network.height = 7
    traffic = first.peer(second.id).traffic
    before = traffic.bytes_in
    heartbeat_bytes = len(frame_message(Ping(1, 0)) + frame_message(Pong(1)))
    await until(lambda: traffic.bytes_in > before + 10 * heartbeat_bytes)
    await until(lambda: (first.peer(second.id).round_trip_s or 0) > 0)
    await until(lambda: second.peer(first.id).height == 7)
    assert first.peer(second.id).clock_offset is not None
    assert (first.recorder.disconnected, second.recorder.disconnected) == ([], [])


async def test_a_flood_is_read_at_the_rate_limit(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """No message is dropped, no task is created per message, and other peers are still served."""
    rate = 400.0
    burst = 50.0
    elapsed_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: 1000.0 + elapsed_s)
    flood = GetBlock(1, Digest(bytes(32)))
    lab.set_limits(
        messages_per_s=rate,
        messages_burst=burst,
        request_cost=1.0,
        connection_cost=1.0,
        heartbeat_s=NEVER_S,
    )
    node, other = await lab.start_pair()
    _, attacker = await lab.attach_raw_peer(node)
    tasks = len(asyncio.all_tasks())
    attacker.send(*[flood] * 250)
    other.network.send(node.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    await until(lambda: (other.id, STATUS_REQUEST) in node.recorder.messages)
    async with asyncio.timeout(DEADLINE_S):
        delivered = 0
        while delivered < 250:
            elapsed_s += 0.05
            await asyncio.sleep(POLL_S)
            delivered = node.recorder.messages.count((attacker.id, flood))
            # The last message may overdraw the token bucket.
            assert delivered <= burst + rate * elapsed_s + 1
    assert len(asyncio.all_tasks()) <= tasks
    assert node.recorder.disconnected == []


async def test_send_returns_false_when_the_fetch_queue_is_full(lab: Lab) -> None:
    lab.set_limits(queue_limits=SMALL_QUEUES)
    node, slow = await lab.attach_raw_peer()
    slow.transport.pause_reading()
    response = BlockResponse(1, bytes(1_000_000))
    accepted = 0
    while node.network.send(slow.id, response, priority=Priority.FETCH):
        accepted += 1
        await asyncio.sleep(0)
    assert 0 < accepted < 100
    assert node.peer(slow.id).traffic.dropped["fetch_queue_full"] == 1


async def test_the_send_queues_of_many_peers_share_one_limit(lab: Lab) -> None:
    node = lab.start(lab.issue("one"), [])
    others = [PeerConfig("other", PeerId(bytes([n]) * 32), "", None) for n in range(63)]
    node.network.update_peers(others)
    _, slow = await lab.attach_raw_peer(node)
    response = BlockResponse(1, bytes(100_000))
    queued_bytes = 0
    while node.network.send(slow.id, response, priority=Priority.FETCH):
        queued_bytes += len(frame_message(response))
    assert queued_bytes == pytest.approx(1024 * 1024, abs=100_000)


async def test_malformed_messages_are_counted_and_lead_to_a_ban(lab: Lab) -> None:
    """Until the ban, valid messages between the malformed ones are delivered."""
    node, peer = await lab.attach_raw_peer()
    malformed = encode_frame(msgspec.msgpack.encode([34, "one", 0]))
    peer.writer.write(malformed * 4)
    peer.send(STATUS_REQUEST)
    await until(lambda: node.recorder.messages == [(peer.id, STATUS_REQUEST)])
    # Points decay, so five messages give slightly less than 100 points. The sixth causes the ban.
    peer.writer.write(malformed * 2)
    assert await peer.receive_goodbye_reason() == "misbehaved"
    assert node.peer(peer.id).traffic.dropped["malformed_message"] == 6
    assert node.peer(peer.id).banned_for_s > 0


async def test_unknown_message_types_are_tolerated_longer(lab: Lab) -> None:
    """A newer peer that sends a few unknown messages keeps its connection."""
    node, peer = await lab.attach_raw_peer()
    peer.writer.write(encode_frame(msgspec.msgpack.encode([99, 1])) * 10)
    peer.send(STATUS_REQUEST)
    await until(lambda: node.recorder.messages == [(peer.id, STATUS_REQUEST)])
    assert node.peer(peer.id).traffic.dropped["unknown_message"] == 10
