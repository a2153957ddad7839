"""Two and more nodes on loopback: connecting, messages, requests, restarts, changes of the list."""

from __future__ import annotations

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
from p2p.peers import BAN_S
from p2p.protocol import encode_frame, frame_of
from tests.unit.p2p.conftest import Lab, Node, RawPeer, at, hello_of, listed
from tests.unit.waiting import DEADLINE_S, NEVER_S, POLL_S, until

STATUS_REQUEST = StatusRequest(bytes(16))
CHAIN = GetChain(0, 1, 1)
LARGEST_CERTIFICATE = Certificate(
    VoteKind.FINALIZE, Epoch(0), View(1), NULL_VALUE, b"\xff" * 16, bytes(64 * 128)
)


async def test_what_the_network_does_is_measured(lab: Lab) -> None:
    """Callbacks of the loop are where its work begins; the node's handler is within one."""
    depth = 0
    seen: list[int] = []

    @contextmanager
    def measure() -> Iterator[None]:
        nonlocal depth
        depth += 1
        yield
        depth -= 1

    lab.measure = measure
    first, second = await lab.pair()
    first.seen.answer = lambda _peer, _message: seen.append(depth)
    second.network.gossip([b"wire"])
    await until(lambda: seen == [1])
    assert depth == 0


async def test_gossip_is_batched_and_crosses_each_link_once(lab: Lab) -> None:
    first, second = await lab.pair()
    wires = [i.to_bytes(160, "big") for i in range(5000)]
    for wire in wires:
        first.network.gossip([wire])

    def batches() -> list[TransactionBatch]:
        return [m for _, m in second.seen.messages if isinstance(m, TransactionBatch)]

    await until(lambda: sum(len(b.wires) for b in batches()) >= 5000)
    assert [w for b in batches() for w in b.wires] == wires
    assert len(batches()) < 30


async def test_a_request_is_answered_by_the_message_with_its_id(lab: Lab) -> None:
    """The largest block with the largest certificate fits into an answer."""
    first, second = await lab.pair()

    def answer(peer: PeerId, message: Message) -> None:
        assert isinstance(message, GetChain)
        block = bytes([message.first]) * BLOCK_WIRE_BYTES_MAX
        reply = ChainResponse(message.request_id, (block,), LARGEST_CERTIFICATE, 9)
        second.network.send(peer, reply, priority=Priority.FETCH)

    second.seen.answer = answer
    asked = [first.network.request(second.id, GetChain(0, i, 64), DEADLINE_S) for i in range(1, 4)]
    answers = await asyncio.gather(*asked)
    blocks = [cast("ChainResponse", answer).blocks[0] for answer in answers]
    assert [block[0] for block in blocks] == [1, 2, 3]
    assert first.seen.messages == []


async def test_a_request_ends_with_the_connection(lab: Lab) -> None:
    """And to a peer that is down it fails at once."""
    first, second = await lab.pair()
    asked = asyncio.create_task(first.network.request(second.id, CHAIN, NEVER_S))
    await until(lambda: bool(second.seen.messages))
    await second.stop()
    with pytest.raises(RequestError):
        await asked
    with pytest.raises(RequestError):
        await first.network.request(second.id, CHAIN, NEVER_S)
    assert not first.network.send(second.id, STATUS_REQUEST, priority=Priority.CONSENSUS)


async def test_waiting_requests_are_bounded(lab: Lab) -> None:
    """Our own side of it; a peer that never answers holds a bounded number of waiters."""
    lab.limit(requests_max=3)
    first, second = await lab.pair()
    waiting = [
        asyncio.create_task(first.network.request(second.id, CHAIN, NEVER_S)) for _ in range(3)
    ]
    await until(lambda: len(second.seen.messages) == 3)
    with pytest.raises(RequestError):
        await first.network.request(second.id, CHAIN, NEVER_S)
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
    with pytest.raises(RequestError):  # the places are free again
        await first.network.request(second.id, CHAIN, 0.05)


async def test_an_answer_that_is_late_is_no_fault(lab: Lab) -> None:
    """Nobody knows when an answer will be read, and of several peers asked one is the first."""
    first, second = await lab.pair()
    with pytest.raises(RequestError):
        await first.network.request(second.id, CHAIN, 0.01)
    second.network.send(first.id, ChainResponse(1, (), None, 0), priority=Priority.FETCH)
    second.network.gossip([b"later"])
    await until(lambda: bool(first.seen.messages))
    assert not first.info(second.id).traffic.dropped


@pytest.mark.parametrize("answer", [BlockResponse(4_000_000, None), Transactions(1, ())])
async def test_an_answer_nobody_waits_for_is_refused(lab: Lab, answer: Message) -> None:
    """An unknown id, or the right id with another type of answer, resolves nothing."""
    first, second = await lab.pair()
    asked = asyncio.create_task(first.network.request(second.id, CHAIN, NEVER_S))
    await until(lambda: bool(second.seen.messages))
    second.network.send(first.id, answer, priority=Priority.FETCH)
    refusals = first.info(second.id).traffic.dropped
    await until(lambda: refusals["unsolicited_response"] == 1)
    assert not asked.done()
    assert first.seen.messages == []
    asked.cancel()
    await asyncio.gather(asked, return_exceptions=True)


async def test_a_broadcast_reaches_everyone_but_the_excluded(lab: Lab) -> None:
    files = [lab.issue(name) for name in ("two", "three", "four")]
    node = lab.start(lab.issue("one"), [listed(f, f"n{i}") for i, f in enumerate(files)])
    others = [lab.start(f, [at(node)]) for f in files]
    await until(lambda: len(node.network.connected()) == 3)
    node.network.broadcast(STATUS_REQUEST, priority=Priority.CONSENSUS, exclude=(others[0].id,))
    node.network.broadcast(StatusRequest(b"2" * 16), priority=Priority.CONSENSUS)
    for other in others:
        await until(lambda o=other: (node.id, StatusRequest(b"2" * 16)) in o.seen.messages)  # type: ignore[misc]
    assert [len(other.seen.messages) for other in others] == [1, 2, 2]


async def test_a_peer_penalised_by_the_node_is_banned_at_the_limit(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("p2p.peers.monotonic", lambda: 1000.0)  # Points and bans do not fade.
    first, second = await lab.pair()
    first.network.penalize(second.id, "wrong_block", 60)
    assert first.info(second.id).points == 60
    assert first.info(second.id).is_connected
    first.network.penalize(second.id, "wrong_block", 60)
    assert not first.info(second.id).is_connected
    assert first.info(second.id).traffic.dropped["wrong_block"] == 2
    assert first.info(second.id).banned_for_s == BAN_S
    await until(lambda: second.info(first.id).last_error == "peer_banned")


async def test_a_defect_of_the_handler_ends_the_network(lab: Lab) -> None:
    """An exception in a callback is not swallowed by the event loop."""
    first, second = await lab.pair()

    def fail(_peer: PeerId, _message: Message) -> None:
        raise ZeroDivisionError("a defect")

    first.seen.answer = fail
    second.network.send(first.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    with pytest.RaisesGroup(ZeroDivisionError):
        async with asyncio.timeout(DEADLINE_S):
            await first.task
    await until(lambda: second.seen.disconnected == [first.id])


async def test_stopping_says_goodbye_and_leaves_no_task(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other side learns why, and finds it again; at last nothing of the network is left."""
    first, second = await lab.pair()
    # The next failed dial overwrites the reason, so it is recorded when the connection ends.
    reasons: list[str] = []
    monkeypatch.setattr(
        second.seen, "on_disconnected", lambda peer: reasons.append(second.info(peer).last_error)
    )
    await first.stop()
    assert first.task.cancelled()
    assert first.seen.disconnected == [second.id]
    await until(lambda: reasons == ["shutting_down"])
    restarted = lab.start(first.files, [listed(second.files)], port=first.network.port)
    await until(lambda: len(second.seen.connected) == 2)
    await restarted.stop()
    await second.stop()
    await until(lambda: len(asyncio.all_tasks()) == 1)


async def test_a_peer_that_is_taken_off_the_list_is_dropped(lab: Lab) -> None:
    """Off the list without a restart; the live connection ends at once, and stays ended."""
    first, second = await lab.pair()
    first.network.update_peers([])
    assert first.seen.disconnected == [second.id]
    assert first.network.peers() == []
    await until(lambda: first.refused("unknown_peer") > 0)
    assert first.network.connected() == []


async def test_the_same_list_again_changes_nothing(lab: Lab) -> None:
    first, second = await lab.pair()
    info = second.network.peers()[0]
    second.network.update_peers([at(first)])
    assert second.network.connected() == [first.id]
    assert second.network.peers()[0].traffic is info.traffic
    assert not second.seen.disconnected


async def test_a_connection_in_its_handshake_ends_with_the_listing(lab: Lab) -> None:
    """TLS was accepted under the old list, the hello comes under the new one."""
    one, two = lab.issue("one"), lab.issue("two")
    first = lab.start(one, [listed(two)])
    peer = await lab.connect(first, two)
    await peer.receive_next()  # the hello: the connection was given to its peer
    first.network.update_peers([])
    peer.send(hello_of(two), Ping(1, 0))
    assert await peer.farewell() == "unknown_peer"
    assert not first.seen.connected
    assert not first.task.done()


# --- Peers that send too much, read too little, or send what is no message ------------------------


GOSSIP = TransactionBatch((bytes(60_000),))
SMALL_QUEUES = {
    Priority.CONSENSUS: (1000, 256 * 1024),
    Priority.FETCH: (16, 1024 * 1024),
    Priority.TRANSACTIONS: (16, 1024 * 1024),
}


async def stuffed(lab: Lab, node: Node | None = None) -> tuple[Node, RawPeer]:
    """Give a node a peer that reads nothing, and gossip until its queue has dropped some."""
    node, slow = await lab.by_hand(node)
    slow.transport.pause_reading()
    while not node.info(slow.id).traffic.dropped["transactions_queue_full"]:
        for _ in range(8):
            node.network.send(slow.id, GOSSIP, priority=Priority.TRANSACTIONS)
        await asyncio.sleep(0)
    return node, slow


async def test_a_slow_reader_is_bounded_and_gets_consensus_first(lab: Lab) -> None:
    """Old gossip is dropped, a vote overtakes the gossip that waits, others get everything."""
    lab.limit(queue_bounds=SMALL_QUEUES)
    node, other = await lab.pair()
    _, slow = await stuffed(lab, node)
    node.network.broadcast(STATUS_REQUEST, priority=Priority.CONSENSUS)
    # The other peer has it although the slow one has not read a byte of it.
    await until(lambda: (node.id, STATUS_REQUEST) in other.seen.messages)
    slow.transport.resume_reading()
    async with asyncio.timeout(DEADLINE_S):
        # Everything that still waited in the queue comes after the vote.
        for expected in (STATUS_REQUEST, *[GOSSIP] * SMALL_QUEUES[Priority.TRANSACTIONS][0]):
            while await slow.receive_next() != expected:
                pass


@pytest.mark.parametrize("votes", [0, 1001])
async def test_a_peer_that_reads_nothing_is_disconnected(lab: Lab, votes: int) -> None:
    """After a while, or as soon as consensus messages pile up beyond their limit."""
    lab.limit(queue_bounds=SMALL_QUEUES)
    node, slow = await stuffed(lab)
    if not votes:
        node.network.limits = replace(lab.limits, write_stall_s=0.1)
    for _ in range(votes):
        node.network.send(slow.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    await until(lambda: node.seen.disconnected == [slow.id])
    assert node.info(slow.id).last_error == "slow_peer"


async def test_a_peer_that_reads_nothing_does_not_hold_up_the_end(lab: Lab) -> None:
    """What it never took is dropped with its socket."""
    lab.limit(queue_bounds=SMALL_QUEUES, tls_close_s=0.1)
    node, _ = await stuffed(lab)
    async with asyncio.timeout(DEADLINE_S):
        await node.stop()


async def test_heartbeats_keep_an_idle_link_up_and_measure_it(lab: Lab) -> None:
    lab.limit(heartbeat_s=0.02, silent_heartbeats=4)
    first, second = await lab.pair()
    first.network.height = 7
    traffic = first.info(second.id).traffic
    before, heartbeat_bytes = traffic.bytes_in, len(frame_of(Ping(1, 0)) + frame_of(Pong(1)))
    await until(lambda: traffic.bytes_in > before + 10 * heartbeat_bytes)
    await until(lambda: (first.info(second.id).round_trip_s or 0) > 0)
    await until(lambda: second.info(first.id).height == 7)
    assert (first.seen.disconnected, second.seen.disconnected) == ([], [])


async def test_a_flood_is_read_at_the_rate_limit_and_costs_no_tasks(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reading pauses, nothing is dropped, no task is made per message, others are served."""
    rate = 400.0
    burst = 50.0
    elapsed_s = 0.0
    monkeypatch.setattr("p2p.transport.monotonic", lambda: 1000.0 + elapsed_s)
    flood = GetBlock(1, Digest(bytes(32)))
    lab.limit(
        messages_per_s=rate,
        messages_burst=burst,
        request_cost=1.0,
        connection_cost=1.0,
        heartbeat_s=NEVER_S,
    )
    node, other = await lab.pair()
    _, attacker = await lab.by_hand(node)
    tasks = len(asyncio.all_tasks())
    attacker.send(*[flood] * 250)
    other.network.send(node.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    await until(lambda: (other.id, STATUS_REQUEST) in node.seen.messages)
    async with asyncio.timeout(DEADLINE_S):
        delivered = 0
        while delivered < 250:
            elapsed_s += 0.05
            await asyncio.sleep(POLL_S)
            delivered = node.seen.messages.count((attacker.id, flood))
            # The last message may overdraw the token bucket.
            assert delivered <= burst + rate * elapsed_s + 1
    assert len(asyncio.all_tasks()) <= tasks
    assert node.seen.disconnected == []


async def test_an_answer_is_refused_when_too_many_wait_already(lab: Lab) -> None:
    """The answers to a flood of requests are bounded in bytes, the node is told."""
    lab.limit(queue_bounds=SMALL_QUEUES)
    node, slow = await lab.by_hand()
    slow.transport.pause_reading()
    answer = BlockResponse(1, bytes(1_000_000))
    accepted = 0
    while node.network.send(slow.id, answer, priority=Priority.FETCH):
        accepted += 1
        await asyncio.sleep(0)
    assert 0 < accepted < 100
    assert node.info(slow.id).traffic.dropped["fetch_queue_full"] == 1


async def test_bad_messages_are_counted_and_end_in_a_ban(lab: Lab) -> None:
    """Refused one by one, good ones between them pass, 100 points are too many."""
    node, peer = await lab.by_hand()
    malformed = encode_frame(msgspec.msgpack.encode([34, "one", 0]))
    peer.writer.write(malformed * 4)
    peer.send(STATUS_REQUEST)
    await until(lambda: node.seen.messages == [(peer.id, STATUS_REQUEST)])
    # Points fade with time, so the fifth makes a little less than 100, the sixth more.
    peer.writer.write(malformed * 2)
    assert await peer.farewell() == "misbehaved"
    assert node.info(peer.id).traffic.dropped["malformed_message"] == 6
    assert node.info(peer.id).banned_for_s > 0


async def test_unknown_message_types_are_tolerated_longer(lab: Lab) -> None:
    """A newer peer that sends a few messages we do not know keeps its connection."""
    node, peer = await lab.by_hand()
    peer.writer.write(encode_frame(msgspec.msgpack.encode([99, 1])) * 10)
    peer.send(STATUS_REQUEST)
    await until(lambda: node.seen.messages == [(peer.id, STATUS_REQUEST)])
    assert node.info(peer.id).traffic.dropped["unknown_message"] == 10
