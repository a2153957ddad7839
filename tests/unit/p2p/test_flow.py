"""Peers that send too much, read too little, or send what is no message."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from consensus.messages import StatusRequest
from consensus.ports import PeerId
from ledger.values import Digest
from p2p.messages import BlockAnswer, GetBlock, Message, Ping, Pong, Priority, TransactionBatch
from p2p.protocol import encode_frame, frame_of
from tests.unit.p2p.conftest import Lab, Node
from tests.unit.waiting import DEADLINE_S, until

STATUS_REQUEST = StatusRequest(bytes(16))
GOSSIP = TransactionBatch((bytes(60_000),))
SMALL_QUEUES = {
    Priority.CONSENSUS: (1000, 256 * 1024),
    Priority.FETCH: (16, 1024 * 1024),
    Priority.TRANSACTIONS: (16, 1024 * 1024),
}


async def stuff(node: Node, peer_id: PeerId) -> None:
    """Send gossip until the node's queue for this peer has dropped some."""
    drops = node.info(peer_id).traffic.dropped
    while not drops["transactions_queue_full"]:
        for _ in range(8):
            node.network.send(peer_id, GOSSIP, priority=Priority.TRANSACTIONS)
        await asyncio.sleep(0)


async def test_a_slow_reader_is_bounded_and_gets_consensus_first(lab: Lab) -> None:
    """Old gossip is dropped, a vote overtakes the gossip that waits, others get everything."""
    lab.limit(silent_heartbeats=10_000, queue_bounds=SMALL_QUEUES)
    node, other = await lab.pair()
    _, slow = await lab.by_hand(node)
    slow.stop_reading()
    await stuff(node, slow.id)
    node.network.broadcast(STATUS_REQUEST, priority=Priority.CONSENSUS)
    # The other peer has it although the slow one has not read a byte of it.
    await until(lambda: (node.id, STATUS_REQUEST) in other.seen.messages)
    queued_batches = SMALL_QUEUES[Priority.TRANSACTIONS][0]
    slow.go_on_reading()
    received: list[Message] = []
    after: list[Message] = []
    async with asyncio.timeout(DEADLINE_S):
        while STATUS_REQUEST not in received:
            received.append(await slow.receive_next())
        while len(after) < queued_batches:
            message = await slow.receive_next()
            after += [message] if isinstance(message, TransactionBatch) else []
    # Everything that still waited in the queue came after the vote.
    assert len(after) == queued_batches


@pytest.mark.parametrize("votes", [0, 1001])
async def test_a_peer_that_reads_nothing_is_disconnected(lab: Lab, votes: int) -> None:
    """After a while, or as soon as consensus messages pile up beyond their limit."""
    stall_s = 30.0 if votes else 0.3
    lab.limit(silent_heartbeats=10_000, write_stall_s=stall_s, queue_bounds=SMALL_QUEUES)
    node, slow = await lab.by_hand()
    slow.stop_reading()
    await stuff(node, slow.id)
    for _ in range(votes):
        node.network.send(slow.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    await until(lambda: node.seen.disconnected == [slow.id])
    assert node.info(slow.id).last_error == "slow_peer"


async def test_a_peer_that_reads_nothing_does_not_hold_up_the_end(lab: Lab) -> None:
    """What it never took is dropped with its socket."""
    lab.limit(queue_bounds=SMALL_QUEUES)
    node, slow = await lab.by_hand()
    slow.stop_reading()
    await stuff(node, slow.id)
    async with asyncio.timeout(DEADLINE_S):
        await node.stop()


async def test_heartbeats_keep_an_idle_link_up_and_measure_it(lab: Lab) -> None:
    lab.limit(heartbeat_s=0.02, silent_heartbeats=4)
    first, second = await lab.pair()
    first.network.height = 7
    traffic = first.info(second.id).traffic
    before, heartbeat_bytes = traffic.bytes_in, len(frame_of(Ping(1, 0)) + frame_of(Pong(1)))
    await until(lambda: traffic.bytes_in > before + 10 * heartbeat_bytes)
    assert (first.seen.disconnected, second.seen.disconnected) == ([], [])
    round_trip_s = first.info(second.id).round_trip_s
    assert round_trip_s is not None
    assert 0 < round_trip_s < 1
    assert second.info(first.id).height == 7


async def test_a_flood_is_read_at_the_rate_limit_and_costs_no_tasks(lab: Lab) -> None:
    """Reading pauses, nothing is dropped, no task is made per message, others are served."""
    rate, burst = 400.0, 50.0
    flood = GetBlock(1, Digest(bytes(32)))
    lab.limit(
        messages_per_s=rate,
        messages_burst=burst,
        request_cost=1.0,
        connection_cost=1.0,
        silent_heartbeats=10_000,
    )
    node, other = await lab.pair()
    _, attacker = await lab.by_hand(node)
    tasks = len(asyncio.all_tasks())
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    attacker.send(*[flood] * 600)
    other.network.send(node.id, STATUS_REQUEST, priority=Priority.CONSENSUS)
    await until(lambda: (other.id, STATUS_REQUEST) in node.seen.messages)
    assert node.seen.messages.count((attacker.id, flood)) < 600
    await until(lambda: node.seen.messages.count((attacker.id, flood)) == 600)
    assert loop.time() - started_s >= (600 - burst) / rate * 0.9
    assert len(asyncio.all_tasks()) <= tasks
    assert node.seen.disconnected == []


async def test_an_answer_is_refused_when_too_many_wait_already(lab: Lab) -> None:
    """The answers to a flood of requests are bounded in bytes, the node is told."""
    lab.limit(silent_heartbeats=10_000, queue_bounds=SMALL_QUEUES)
    node, slow = await lab.by_hand()
    slow.stop_reading()
    answer = BlockAnswer(1, bytes(1_000_000))
    accepted = 0
    while node.network.send(slow.id, answer, priority=Priority.FETCH):
        accepted += 1
        await asyncio.sleep(0)
    assert 0 < accepted < 100
    assert node.info(slow.id).traffic.dropped["fetch_queue_full"] == 1


async def test_bad_messages_are_counted_and_end_in_a_ban(lab: Lab) -> None:
    """Refused one by one, good ones between them pass, 100 points are too many."""
    lab.limit(silent_heartbeats=10_000)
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
    lab.limit(silent_heartbeats=10_000)
    node, peer = await lab.by_hand()
    peer.writer.write(encode_frame(msgspec.msgpack.encode([99, 1])) * 10)
    peer.send(STATUS_REQUEST)
    await until(lambda: node.seen.messages == [(peer.id, STATUS_REQUEST)])
    assert node.info(peer.id).traffic.dropped["unknown_message"] == 10
