"""Small networks on loopback for tests: real sockets, real TLS, frequent retries."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, AsyncExitStack, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

import pytest

from consensus.ports import PeerId
from ledger.values import Digest, PublicKey
from p2p.identity import load_identity
from p2p.messages import Goodbye, Hello, Message, Ping, decode_message
from p2p.network import Network
from p2p.peers import Peer, PeerConfig
from p2p.protocol import FRAME_BYTES_MAX, FrameParser, Limits, frame_of
from tests.unit.p2p.certificates import Authority, Files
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
    backoff_refused_s=0.2,
    silent_heartbeats=10_000,
)
"""Limits under which no connection times out. A test of a timeout shortens only that one."""


class Recorder:
    """A handler that writes down what happened."""

    def __init__(self) -> None:
        self.connected: list[PeerId] = []
        self.disconnected: list[PeerId] = []
        self.messages: list[tuple[PeerId, Message]] = []
        self.answer: Callable[[PeerId, Message], None] = lambda _peer, _message: None

    def on_connected(self, peer: PeerId) -> None:
        self.connected.append(peer)

    def on_disconnected(self, peer: PeerId) -> None:
        self.disconnected.append(peer)

    def on_message(self, peer: PeerId, message: Message) -> None:
        self.messages.append((peer, message))
        self.answer(peer, message)


@dataclass
class Node:
    """A running network with what it has seen."""

    files: Files
    network: Network
    seen: Recorder
    task: asyncio.Task[None]

    @property
    def id(self) -> PeerId:
        return self.files.node_id

    async def stop(self) -> None:
        await asyncio.sleep(0)  # a task that has not begun would not close its port
        self.task.cancel()
        with suppress(asyncio.CancelledError):
            await self.task

    async def end(self) -> None:
        if not self.task.done():
            await self.stop()

    def refused(self, code: str) -> int:
        """Return how many connections ended for this reason before they were up."""
        return self.network.refusals[f"{code} from 127.0.0.1"]

    def info(self, peer: PeerId) -> Peer:
        return next(info for info in self.network.peers() if info.peer_id == peer)


class Lab:
    """A CA, its nodes and the connections between them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.limits = FAST
        """Of the nodes that start from now on."""
        self.measure: Callable[[], AbstractContextManager[None]] = nullcontext
        self.authority = Authority()
        self.ca_path = self.authority.write(directory)
        self.ends = AsyncExitStack()
        """Closes connections and stops nodes."""

    def issue(self, name: str) -> Files:
        return self.authority.issue(self.directory, name)

    def start(self, files: Files, peers: list[PeerConfig], *, port: int = 0) -> Node:
        seen = Recorder()
        identity = load_identity(files.key_path, files.certificate_path, self.ca_path)
        network = Network(identity, GENESIS, "127.0.0.1", port, seen, self.limits, self.measure)
        network.update_peers(peers)
        network.bind()
        node = Node(files, network, seen, asyncio.create_task(network.run()))
        self.ends.push_async_callback(node.end)
        return node

    def limit(self, **changes: Any) -> None:
        self.limits = replace(FAST, **changes)

    async def pair(self) -> tuple[Node, Node]:
        """Run two connected nodes; the second dials the first."""
        two = self.issue("two")
        first = self.start(self.issue("one"), [listed(two)])
        second = self.start(two, [at(first)])
        await until(lambda: bool(first.seen.connected and second.seen.connected))
        return first, second

    async def connect(self, node: Node, files: Files, tls: ssl.SSLContext | None = None) -> RawPeer:
        """Connect to a node with these files and no further behaviour."""
        streams = await asyncio.open_connection(
            "127.0.0.1",
            node.network.port,
            ssl=tls or self.client_context(files),
            ssl_shutdown_timeout=0.5,
        )
        peer = RawPeer(files.node_id, *streams)
        self.ends.push_async_callback(peer.close)
        return peer

    async def by_hand(self, node: Node | None = None) -> tuple[Node, RawPeer]:
        """Give a node, or a new one, a peer that is up and whose side a test plays from then on."""
        node, files = node or self.start(self.issue("one"), []), self.issue("hand")
        node.network.update_peers([*(peer.config for peer in node.network.peers()), listed(files)])
        peer = await self.connect(node, files)
        peer.send(hello_of(files))
        assert isinstance(await peer.receive(), Hello)
        await until(lambda: peer.id in node.network.connected())
        return node, peer

    def client_context(self, files: Files | None) -> ssl.SSLContext:
        """Return a TLS client's context, with the certificate if one is given."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if files is not None:
            context.load_cert_chain(files.certificate_path, files.key_path)
        return context


def listed(files: Files, name: str = "peer") -> PeerConfig:
    """Return the entry of a node that dials us."""
    return PeerConfig(name, files.node_id, "127.0.0.1", None)


def at(node: Node, name: str = "peer") -> PeerConfig:
    """Return the entry of a node that we dial."""
    return PeerConfig(name, node.id, "127.0.0.1", node.network.port)


def hello_of(files: Files) -> Hello:
    """Return a hello that fits the lab."""
    return Hello(1, 1, GENESIS, PublicKey(files.node_id), 0, "test")


class RawPeer:
    """The other side by hand: TLS, then any bytes."""

    def __init__(
        self, node_id: PeerId, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.id = node_id
        self.reader = reader
        self.writer = writer
        self.transport = cast("asyncio.Transport", writer.transport)
        self._parser = FrameParser(FRAME_BYTES_MAX)

    def send(self, *messages: Message) -> None:
        self.writer.write(b"".join(map(frame_of, messages)))

    async def receive(self) -> Message | None:
        """Return the next message, None at the end of the stream."""
        async with asyncio.timeout(DEADLINE_S):
            while (payload := self._parser.next_payload()) is None:
                try:
                    data = await self.reader.read(65536)
                except (ConnectionError, ssl.SSLError):
                    return None
                if not data:
                    return None
                self._parser.feed(data)
        return decode_message(payload)

    async def receive_next(self) -> Message:
        """Return the next message; the end of the stream is a failure."""
        message = await self.receive()
        assert message is not None, "the stream ended"
        return message

    async def receive_all(self) -> list[Message]:
        """Return every message until the end of the stream, without heartbeats."""
        messages: list[Message] = []
        async with asyncio.timeout(DEADLINE_S):
            while (message := await self.receive()) is not None:
                if not isinstance(message, Ping):
                    messages.append(message)
        return messages

    async def farewell(self) -> str:
        """Read to the end; return the reason of the Goodbye that must be the last message."""
        last = (await self.receive_all())[-1]
        assert isinstance(last, Goodbye)
        return last.reason

    async def close(self) -> None:
        self.writer.close()
        with suppress(ConnectionError, ssl.SSLError, TimeoutError):
            await self.writer.wait_closed()


@pytest.fixture
async def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lab]:
    """A lab in which nothing runs yet, nor after the test."""
    monkeypatch.setattr("p2p.network.GRACE_S", 0.0)  # only one side dials here
    made = Lab(tmp_path)
    async with made.ends:
        yield made
