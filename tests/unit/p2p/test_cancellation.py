"""A TLS handshake is cancelled in each iteration of the event loop that it lasts.

The other end is a plain socket that the test drives between two iterations. Its answer is thus
already waiting when the next iteration begins, as it is on a node that is busy with a block.
"""

import asyncio
import gc
import select
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from unittest.mock import Mock

import pytest

from p2p.identity import Identity
from p2p.peers import PeerConfig
from tests.unit.p2p.conftest import Lab, Node, inbound_config
from tests.unit.waiting import DEADLINE_S, NEVER_S, until

ITERATIONS = 10
"""More iterations of the event loop than a handshake takes."""


def change_validators(node: Node) -> None:
    configs = [peer.config for peer in node.network.peers()]
    node.network.update_peers(replace(config, is_validator=True) for config in configs)


def remove_peer(node: Node) -> None:
    node.network.update_peers([])


def halt(node: Node) -> None:
    node.network.leave("halted", "the node has halted")


def stop(node: Node) -> None:
    node.task.cancel()


async def drive_handshake(other_end: ssl.SSLSocket, iterations: int) -> None:
    for _ in range(iterations):
        await asyncio.sleep(0)
        with suppress(OSError):  # The node has sent nothing new, or has closed the connection.
            other_end.do_handshake()


async def start_dial(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, *, has_right_key: bool = True
) -> tuple[Node, ssl.SSLSocket]:
    """Start a node that is about to begin its handshake, and return it with the other end."""
    own, other = sorted(map(lab.issue, ("one", "two")), key=lambda issued: issued.node_id)
    node = lab.start(own, [])
    await asyncio.sleep(0)
    listener = lab.cleanup.enter_context(socket.create_server((lab.host, 0)))
    port = listener.getsockname()[1]
    sockets: asyncio.Queue[socket.socket] = asyncio.Queue()
    sockets.put_nowait(lab.cleanup.enter_context(socket.create_connection((lab.host, port))))
    # The real function uses a thread, which would finish in an unknown iteration.
    monkeypatch.setattr("p2p.transport._connect_tcp", lambda *_: sockets.get())
    identity = Identity(other.key.private_bytes_raw() if has_right_key else bytes(32))
    identity.allow([node.id])
    accepted, _ = listener.accept()
    other_end = identity.server_context().wrap_socket(
        accepted, server_side=True, do_handshake_on_connect=False
    )
    other_end.setblocking(False)
    node.network.update_peers([PeerConfig("peer", other.node_id, lab.host, port)])
    return node, lab.cleanup.enter_context(other_end)


async def assert_nothing_is_left(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    """Assert that the channels close, that the node stops, and that asyncio has logged nothing."""
    await until(lambda: not node.network.channels)
    await node.stop()
    assert asyncio.all_tasks() == {asyncio.current_task()}
    gc.collect(generation=1)  # An exception that nobody has retrieved is logged only now.
    assert [record.message for record in caplog.records if record.name == "asyncio"] == []


@pytest.mark.parametrize("cancel", [change_validators, remove_peer, halt, stop])
@pytest.mark.parametrize("has_right_key", [True, False])
async def test_a_cancelled_dial_leaves_no_channel_and_logs_no_error(
    lab: Lab,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    cancel: Callable[[Node], None],
    has_right_key: bool,
) -> None:
    for iterations in range(ITERATIONS):
        node, other_end = await start_dial(lab, monkeypatch, has_right_key=has_right_key)
        await drive_handshake(other_end, iterations)
        cancel(node)
        await drive_handshake(other_end, ITERATIONS)
        other_end.close()
        await assert_nothing_is_left(node, caplog)


async def test_a_stop_ends_a_silent_handshake_whose_dial_was_already_cancelled(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for iterations in range(ITERATIONS):
        node, _ = await start_dial(lab, monkeypatch)
        await asyncio.sleep(0)
        change_validators(node)
        for _ in range(iterations):
            await asyncio.sleep(0)
        stop(node)
        await until(node.task.done)
        await assert_nothing_is_left(node, caplog)


async def test_a_reset_before_the_handshake_leaves_no_descriptor_to_be_closed_twice(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server((lab.host, 0)) as listener:
        address = listener.getsockname()
        connection = socket.create_connection(address)
    select.select([connection], [], [], DEADLINE_S)  # Closing the listener resets the connection.
    sockets: asyncio.Queue[socket.socket] = asyncio.Queue()
    sockets.put_nowait(connection)
    monkeypatch.setattr("p2p.transport._connect_tcp", lambda *_: sockets.get())
    peer_id = lab.issue("two").node_id
    node = lab.start(lab.issue("one"), [PeerConfig("peer", peer_id, *address)])
    await until(lambda: node.peer(peer_id).last_error == "dial_failed")
    assert connection.fileno() == -1


async def test_a_cancelled_inbound_handshake_leaves_no_channel_and_logs_no_error(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    client = lab.issue("client")
    for iterations in range(ITERATIONS):
        node = lab.start(lab.issue("server"), [inbound_config(client)])
        server_context = Mock(wraps=node.network.identity.server_context)
        monkeypatch.setattr(node.network.identity, "server_context", server_context)
        connection = socket.create_connection((lab.host, node.network.port))
        context = lab.client_context(client)
        with context.wrap_socket(connection, do_handshake_on_connect=False) as other_end:
            other_end.setblocking(False)
            while not server_context.called:  # The node calls this when its handshake begins.
                await drive_handshake(other_end, 1)
            await drive_handshake(other_end, iterations)
            stop(node)
            await drive_handshake(other_end, ITERATIONS)
        await until(node.task.done)
        await assert_nothing_is_left(node, caplog)


@pytest.mark.parametrize("is_also_stopped", [False, True])
async def test_a_failure_is_raised_although_a_channel_never_reports_that_it_has_closed(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, is_also_stopped: bool
) -> None:
    lab.set_limits(tls_close_s=NEVER_S if is_also_stopped else 0.05)
    node, _ = await lab.attach_raw_peer()
    [channel] = node.network.channels
    monkeypatch.setattr(channel, "connection_lost", lambda _error: None)

    def fail() -> None:
        raise ValueError("the cause")

    node.network.run_callback(fail)
    if is_also_stopped:
        await until(lambda: channel.is_closed)
        stop(node)
    await until(node.task.done)
    with pytest.RaisesGroup(pytest.RaisesExc(ValueError, match="the cause")):
        await node.task
