"""Connections without sockets: ordered and reliable like TCP, with a delay and a bandwidth."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, lru_cache
from itertools import count
from ssl import PEM_cert_to_DER_cert
from typing import TYPE_CHECKING, Any, Final

from p2p.channel import Channel
from p2p.errors import ChannelError
from p2p.identity import Identity
from p2p.messages import Message, decode_message
from p2p.network import Network
from p2p.peers import Peer
from p2p.protocol import FRAME_BYTES_MAX, FrameParser, encode_frame, frame_message
from p2p.transport import UNSENT_BYTES_MAX
from tests.testbed.loop import Process

if TYPE_CHECKING:
    from tests.testbed.host import Host

CHUNK_BYTES: Final = 4_096
"""The connections that share a link take turns in sending this much."""
HANDSHAKE_DELAYS: Final = 4
"""TCP and TLS need a round trip each."""

type Sent = list[tuple[float, Message | bytes]]
"""Messages or raw payloads, each with the seconds by which it is delayed."""
type Tamper = Callable[[Host, Message], Sent]
"""Takes a recipient and a message, and returns what to send instead."""

_decode = lru_cache(maxsize=64)(decode_message)  # A broadcast is decoded only once.


@dataclass(slots=True)
class Link:
    """One direction of a machine's line, which all its connections share."""

    bits_per_s: float | None = None
    """The bandwidth, or None for no limit."""
    _free_s: float = 0.0

    def carry(self, size_bytes: int, now_s: float) -> float:
        """Queue some bytes, and return the time at which they have passed."""
        if self.bits_per_s is None:
            return now_s
        self._free_s = max(now_s, self._free_s) + 8 * size_bytes / self.bits_per_s
        return self._free_s


class _Tls:
    """The part of a TLS session that a channel uses."""

    def __init__(self, node_seed: bytes) -> None:
        self._node_seed = node_seed

    def getpeercert(self, binary_form: bool) -> bytes:
        return _certificate(self._node_seed)


@cache
def _certificate(node_seed: bytes) -> bytes:
    return PEM_cert_to_DER_cert(Identity(node_seed)._own_certificate().decode())  # noqa: SLF001


class _OrderedChannel(Channel):
    """A channel whose place in a set does not depend on its address in memory."""

    def __init__(self, owner: PipeNetwork, address: str, dialed: Peer | None) -> None:
        self._number = next(owner.channel_numbers)
        super().__init__(owner, address, dialed)

    def __hash__(self) -> int:
        return self._number


class Pipe(asyncio.Transport):
    """One end of a connection. Among its chunks of data, None stands for the end of the stream."""

    far: Pipe

    def __init__(self, network: PipeNetwork, target: Host, dialed: Peer | None) -> None:
        super().__init__({"ssl_object": _Tls(target.node_seed)})
        self.host = network.host
        self.target = target
        self.process = network.process
        self.channel = _OrderedChannel(network, f"{target.name}:1", dialed)
        self._bed = self.host.bed
        self._loop = self._bed.loop
        self._unsent = bytearray()
        self._flying: deque[bytes | None] = deque()
        self._unread: deque[bytes | None] = deque()
        self._buffer_bytes_max = 0
        self._is_full = False
        self._is_reading = True
        self._is_closed = False

    # --- Sending ----------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        tamper = self.host.tamper
        if tamper is None:
            self._queue(bytes(data))
            return
        parser = FrameParser(FRAME_BYTES_MAX)
        parser.feed(bytes(data))  # A channel writes only whole frames.
        while (payload := parser.next_payload()) is not None:
            self.send(tamper(self.target, _decode(bytes(payload))))

    def send(self, messages: Sent) -> None:
        """Send whole messages. A delayed one is lost if the connection closes first."""
        for delay_s, message in messages:
            frame = encode_frame(message) if isinstance(message, bytes) else frame_message(message)
            if delay_s > 0:
                self._loop.call_later(delay_s, self._queue, frame)
            else:
                self._queue(frame)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._buffer_bytes_max = high or 0

    def get_write_buffer_size(self) -> int:
        return max(0, len(self._unsent) - UNSENT_BYTES_MAX)  # The kernel holds the rest.

    def _queue(self, data: bytes) -> None:
        if self._is_closed or not self.process.is_alive:
            return
        is_unlimited = self.host.uplink.bits_per_s is self.target.downlink.bits_per_s is None
        if is_unlimited and not self._unsent:
            self._launch(data)
            return
        was_idle = not self._unsent
        self._unsent += data
        if was_idle:
            self._start_chunk()
        if not self._is_full and self.get_write_buffer_size() > self._buffer_bytes_max:
            self._is_full = True
            self.channel.pause_writing()

    def _start_chunk(self) -> None:
        size_bytes = min(CHUNK_BYTES, len(self._unsent))
        now_s = self._loop.time()
        links = (self.host.uplink, self.target.downlink)
        end_s = max(link.carry(size_bytes, now_s) for link in links)
        self._loop.call_at(end_s, self._finish_chunk, size_bytes)

    def _finish_chunk(self, size_bytes: int) -> None:
        if self._is_closed or not self.process.is_alive:
            return
        self._launch(bytes(self._unsent[:size_bytes]))
        del self._unsent[:size_bytes]
        if self._unsent:
            self._start_chunk()
        if self._is_full and self.get_write_buffer_size() <= self._buffer_bytes_max // 4:
            self._is_full = False
            self.channel.resume_writing()

    def _launch(self, chunk: bytes | None) -> None:
        self._flying.append(chunk)
        delay_s = self._bed.delay_s(self.host, self.target) * self._bed.random.uniform(1, 1.1)
        self._loop.call_later(delay_s, self._land, context=self.far.process.context)

    def _land(self) -> None:
        self.far.on_chunk(self._flying.popleft())  # The oldest, whichever timer has fired.

    # --- Receiving --------------------------------------------------------------------------------

    def on_chunk(self, chunk: bytes | None) -> None:
        """Receive data from the other end."""
        if self.process.is_alive:
            self._unread.append(chunk)
            self._read()
        elif chunk is not None and self.host.has_power:
            self._launch(None)  # The kernel resets a connection that it does not know.

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._loop.call_soon(self._read)

    def _read(self) -> None:
        while self._unread and self._is_reading and not self._is_closed:
            chunk = self._unread.popleft()
            if chunk is None:
                self.close()
            else:
                self.host.received_bytes += len(chunk)
                self._bed.trace.update(b"%.6f" % self._loop.time() + chunk)
                self.channel.data_received(chunk)

    # --- Closing ----------------------------------------------------------------------------------

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self.host.pipes.remove(self)
        if self.host.has_power:
            self._launch(None)
        self._loop.call_soon(self.channel.connection_lost, None, context=self.process.context)

    def abort(self) -> None:
        self.close()


class PipeNetwork(Network):
    """The production network layer, with pipes in place of sockets."""

    def __init__(self, host: Host, process: Process, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.host = host
        self.process = process
        self.channel_numbers = count()
        self.is_listening = False

    def bind(self) -> None:
        pass

    async def _accept(self) -> None:
        self.is_listening = True

    async def _dial(self, peer: Peer) -> Channel:
        bed = self.host.bed
        target = bed.host_of(peer.peer_id)
        await asyncio.sleep(HANDSHAKE_DELAYS * bed.delay_s(self.host, target))
        if not (target.is_up and target.network.is_listening) or bed.is_cut(self.host, target):
            raise ChannelError("dial_failed", f"connection refused by {target.name}")
        far = target.network
        ours = Pipe(self, target, dialed=peer)
        theirs = Pipe(far, self.host, dialed=None)
        ours.far, theirs.far = theirs, ours
        self.host.pipes.append(ours)
        target.pipes.append(theirs)
        far.process.context.run(theirs.channel.connection_made, theirs)
        ours.channel.connection_made(ours)
        return ours.channel
