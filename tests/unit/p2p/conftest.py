"""Fixtures that run small networks on the loopback interface, with real sockets and TLS."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, AsyncExitStack, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from consensus.ports import PeerId
from ledger.values import Digest, PublicKey
from p2p.identity import Identity
from p2p.messages import Goodbye, Hello, Message, Ping, decode_message
from p2p.network import Network
from p2p.peers import Peer, PeerConfig
from p2p.protocol import FRAME_BYTES_MAX, FrameParser, Limits, frame_message
from tests.unit.p2p.certificates import Credentials, write_certificate
from tests.unit.waiting import DEADLINE_S, NEVER_S, until

GENESIS = Digest(b"\x11" * 32)
FAST = Limits(
    dial_s=NEVER_S,
    tls_handshake_s=NEVER_S,
    hello_s=NEVER_S,
    write_stall_s=NEVER_S,
    tls_close_s=0.5,
    heartbeat_s=0.1,
    backoff_first_s=0.02,
    backoff_max_s=0.1,
    backoff_rejected_s=0.2,
    silent_heartbeats=10_000,
    source_handshakes_burst=10_000,
    handshakes_burst=10_000,
)
"""Limits under which no connection times out. A test of a timeout shortens only that one."""


class Recorder:
    """A network handler that records every event."""

    def __init__(self) -> None:
        self.connected: list[PeerId] = []
        self.disconnected: list[PeerId] = []
        self.messages: list[tuple[PeerId, Message]] = []
        self.backlogged: set[PeerId] = set()
        self.respond: Callable[[PeerId, Message], None] = lambda _peer, _message: None

    def on_connected(self, peer: PeerId) -> None:
        self.connected.append(peer)

    def on_disconnected(self, peer: PeerId) -> None:
        self.disconnected.append(peer)

    def on_message(self, peer: PeerId, message: Message) -> None:
        self.messages.append((peer, message))
        self.respond(peer, message)

    def has_backlog(self, peer: PeerId) -> bool:
        return peer in self.backlogged


@dataclass
class Node:
    """A running network and the events that it has reported."""

    credentials: Credentials
    network: Network
    recorder: Recorder
    task: asyncio.Task[None]

    @property
    def id(self) -> PeerId:
        return self.credentials.node_id

    async def stop(self) -> None:
        await asyncio.sleep(0)  # A task that is cancelled before it starts never closes its port.
        self.task.cancel()
        with suppress(asyncio.CancelledError):
            await self.task

    async def stop_if_running(self) -> None:
        if not self.task.done():
            await self.stop()

    def rejection_count(self, code: str) -> int:
        """Return how many connections failed with this code before they were established."""
        return self.network.rejections[f"{code} from 127.0.0.1"]

    def peer(self, peer_id: PeerId) -> Peer:
        return next(peer for peer in self.network.peers() if peer.peer_id == peer_id)


class Lab:
    """The nodes that a test starts, and their credentials."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.host = "127.0.0.1"
        self.limits = FAST
        """Limits for nodes that are started from now on."""
        self.measure: Callable[[], AbstractContextManager[None]] = nullcontext
        self.cleanup = AsyncExitStack()
        """Callbacks that close the connections and stop the nodes after the test."""

    def issue(self, name: str) -> Credentials:
        credentials = Credentials(Ed25519PrivateKey.generate(), self.directory / f"{name}.pem")
        write_certificate(credentials)
        return credentials

    def start(self, credentials: Credentials, peers: list[PeerConfig], *, port: int = 0) -> Node:
        recorder = Recorder()
        identity = Identity(credentials.key.private_bytes_raw())
        network = Network(identity, GENESIS, self.host, port, recorder, self.limits, self.measure)
        network.update_peers(peers)
        network.bind()
        node = Node(credentials, network, recorder, asyncio.create_task(network.run()))
        self.cleanup.push_async_callback(node.stop_if_running)
        return node

    def set_limits(self, **changes: Any) -> None:
        self.limits = replace(FAST, **changes)

    async def start_pair(self) -> tuple[Node, Node]:
        """Start two nodes and wait until they are connected. The second dials the first."""
        two = self.issue("two")
        first = self.start(self.issue("one"), [inbound_config(two)])
        second = self.start(two, [outbound_config(first)])
        await until(lambda: bool(first.recorder.connected and second.recorder.connected))
        return first, second

    async def connect(
        self, node: Node, credentials: Credentials, tls: ssl.SSLContext | None = None
    ) -> RawPeer:
        """Open a TLS connection to a node, without sending a Hello."""
        streams = await asyncio.open_connection(
            "127.0.0.1",
            node.network.port,
            ssl=tls or self.client_context(credentials),
            ssl_shutdown_timeout=0.5,
        )
        peer = RawPeer(credentials.node_id, *streams)
        self.cleanup.push_async_callback(peer.close)
        return peer

    async def attach_raw_peer(self, node: Node | None = None) -> tuple[Node, RawPeer]:
        """Connect a manually driven peer to ``node``, or to a new node, and exchange Hellos."""
        node = node or self.start(self.issue("one"), [])
        credentials = self.issue("raw")
        node.network.update_peers(
            [*(peer.config for peer in node.network.peers()), inbound_config(credentials)]
        )
        peer = await self.connect(node, credentials)
        peer.send(make_hello(credentials))
        assert isinstance(await peer.receive(), Hello)
        await until(lambda: peer.id in node.network.connected())
        return node, peer

    def client_context(self, credentials: Credentials | None) -> ssl.SSLContext:
        """Return a TLS client context that presents the given certificate, if any."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if credentials is not None:
            context.load_cert_chain(credentials.path)
        return context


def inbound_config(credentials: Credentials, name: str = "peer") -> PeerConfig:
    """Return a peer list entry without a port, for a peer that has to dial in."""
    return PeerConfig(name, credentials.node_id, "127.0.0.1", None)


def outbound_config(node: Node, name: str = "peer") -> PeerConfig:
    """Return a peer list entry that makes its owner dial ``node``."""
    return PeerConfig(name, node.id, "127.0.0.1", node.network.port)


def make_hello(credentials: Credentials) -> Hello:
    """Return a Hello that the lab's nodes accept."""
    return Hello(1, 1, GENESIS, PublicKey(credentials.node_id), 0, "test")


class RawPeer:
    """A TLS client that lets a test send arbitrary messages or bytes to a node."""

    def __init__(
        self, node_id: PeerId, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.id = node_id
        self.reader = reader
        self.writer = writer
        self.transport = cast("asyncio.Transport", writer.transport)
        self._parser = FrameParser(FRAME_BYTES_MAX)

    def send(self, *messages: Message) -> None:
        self.writer.write(b"".join(map(frame_message, messages)))

    async def receive(self) -> Message | None:
        """Return the next message, or None at the end of the stream."""
        async with asyncio.timeout(DEADLINE_S):
            while (payload := self._parser.next_payload()) is None:
                try:
                    data = await self.reader.read(65536)
                except ConnectionError, ssl.SSLError:
                    return None
                if not data:
                    return None
                self._parser.feed(data)
        return decode_message(payload)

    async def receive_next(self) -> Message:
        """Return the next message, and fail the test if the stream ends first."""
        message = await self.receive()
        assert message is not None, "the stream ended"
        return message

    async def receive_all(self) -> list[Message]:
        """Return all messages except Pings until the end of the stream."""
        messages: list[Message] = []
        async with asyncio.timeout(DEADLINE_S):
            while (message := await self.receive()) is not None:
                if not isinstance(message, Ping):
                    messages.append(message)
        return messages

    async def receive_goodbye_reason(self) -> str:
        """Read to the end of the stream and return the reason in the final Goodbye."""
        last = (await self.receive_all())[-1]
        assert isinstance(last, Goodbye)
        return last.reason

    async def close(self) -> None:
        self.writer.close()
        with suppress(ConnectionError, ssl.SSLError, TimeoutError):
            await self.writer.wait_closed()


@pytest.fixture
async def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lab]:
    """An empty lab. Its nodes are stopped after the test."""
    # In these tests only one side dials.
    monkeypatch.setattr("p2p.network.FIRST_DIAL_DELAY_S", 0.0)
    new_lab = Lab(tmp_path)
    async with new_lab.cleanup:
        yield new_lab
