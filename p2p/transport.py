"""Connections: made, accepted, and carried between a socket and its conversation.

A :class:`Channel` takes bytes from its transport to a :class:`p2p.protocol.Connection` and acts on
the events, and takes frames from a :class:`SendQueue` to the transport: everything queued in one
turn of the loop leaves in one write, and nothing is written while the transport is full, so that
the queue, which knows priorities, is the only place where much can wait. Who may connect and what a
message means is decided by :class:`p2p.network.Network`.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections import deque
from contextlib import suppress
from threading import Thread
from time import monotonic
from typing import TYPE_CHECKING, Final, cast

from p2p.errors import ChannelError, MessageError
from p2p.identity import node_id_of
from p2p.messages import Hello, Priority
from p2p.protocol import ChannelEvent, Connection, Limits, Traffic, farewell, frame_of

if TYPE_CHECKING:
    from p2p.network import Network
    from p2p.peers import Peer

WRITE_BYTES: Final = 128 * 1024
"""Size of one coalesced write: eight full TLS records, below a millisecond of encryption."""

TRANSPORT_BUFFER_BYTES: Final = 128 * 1024
"""The transport reports itself full beyond this. What it holds can no longer be overtaken by a
vote."""

UNSENT_BYTES_MAX: Final = 128 * 1024
"""The same for the kernel (TCP_NOTSENT_LOWAT); what is in flight is not counted, so far links stay
fast."""

ACCEPT_PAUSE_S: Final = 0.1
"""After the process has run out of file descriptors or memory for sockets."""
_EXHAUSTED: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class SendQueue:
    """What waits to be sent to one peer: three bounded classes, consensus first."""

    def __init__(self, limits: Limits, traffic: Traffic) -> None:
        self._bounds = limits.queue_bounds
        self._traffic = traffic
        self._queues: dict[Priority, deque[bytes]] = {p: deque() for p in Priority}
        self._bytes = dict.fromkeys(Priority, 0)

    def __bool__(self) -> bool:
        return any(self._queues.values())

    def put(self, frame: bytes, priority: Priority) -> bool:
        """Add a frame; return whether it was accepted.

        Raises:
            ChannelError: the peer has not read for so long that it is of no use; once it is back,
                the engine repeats what matters.
        """
        queue = self._queues[priority]
        frames_max, bytes_max = self._bounds[priority]
        while queue and (
            len(queue) >= frames_max or self._bytes[priority] + len(frame) > bytes_max
        ):
            self._traffic.dropped[f"{priority.name.lower()}_queue_full"] += 1
            if priority is Priority.CONSENSUS:
                raise ChannelError("slow_peer", f"{len(queue)} messages wait, and are not read")
            if priority is Priority.FETCH:
                return False  # the peer asks someone else
            # The newest transactions are the likeliest to be still wanted.
            self._bytes[priority] -= len(queue.popleft())
        queue.append(frame)
        self._bytes[priority] += len(frame)
        return True

    def take(self, bytes_target: int) -> bytes:
        """Remove the next frames, most urgent first, up to about a size; return them joined.

        Whole frames are taken, so the result may exceed the size by one.
        """
        taken: list[bytes] = []
        size = 0
        for priority, queue in self._queues.items():
            while queue and size < bytes_target:
                frame = queue.popleft()
                taken.append(frame)
                size += len(frame)
                self._bytes[priority] -= len(frame)
        self._traffic.bytes_out += size
        return taken[0] if len(taken) == 1 else b"".join(taken)


class Channel(asyncio.Protocol):
    """One connection over TLS."""

    connection: Connection
    """The conversation; there is one as soon as the peer is admitted."""
    _transport: asyncio.Transport
    _traffic: Traffic
    _queue: SendQueue

    def __init__(self, network: Network, address: str, dialled: Peer | None = None) -> None:
        self.address = address
        self.is_inbound = dialled is None
        self.peer = dialled
        """The peer that we meant to reach; then the one whose key TLS has proven."""
        self.is_closed = False
        self.decided = asyncio.Event()
        """Set once the connection is up or over."""
        self.gone = asyncio.Event()
        """Set once the socket is closed."""
        self._network = network
        self._loop = asyncio.get_running_loop()
        self._is_flush_scheduled = False
        self._full_since_s: float | None = None

    # --- from the transport -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """TLS is up: learn who it is and introduce ourselves."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=TRANSPORT_BUFFER_BYTES)
        self._network.channels.add(self)
        self._network.guard(self._introduce)

    def data_received(self, data: bytes) -> None:
        """Pass bytes to the conversation."""
        if not self.is_closed:
            self._traffic.bytes_in += len(data)
            self._network.guard(self._converse, data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Take note that the socket is gone."""
        reason = "closed by the other side" if exc is None else type(exc).__name__
        self._network.guard(self._end, ChannelError("connection_lost", reason))
        self._network.channels.discard(self)
        self.gone.set()

    def pause_writing(self) -> None:
        """Hold frames back in the queue, where they still have priorities."""
        self._full_since_s = monotonic()

    def resume_writing(self) -> None:
        """Go on sending."""
        self._full_since_s = None
        self._network.guard(self._flush)

    # --- from the network -------------------------------------------------------------------------

    def send(self, frame: bytes, priority: Priority) -> bool:
        """Queue a frame; return False if it was refused.

        Ends the channel if consensus messages pile up, because then the peer does not read.
        """
        if self.is_closed:
            return False
        try:
            accepted = self._queue.put(frame, priority)
        except ChannelError as error:
            self._abort(error)
            return False
        if not self._is_flush_scheduled and self._full_since_s is None:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._network.guard, self._flush)
        return accepted

    def heartbeat(self, height: int) -> None:
        """Send a Ping; end the channel if the peer is silent or does not read."""
        now_s = monotonic()
        stall_s = self._network.limits.write_stall_s
        if self._full_since_s is not None and now_s - self._full_since_s > stall_s:
            self._abort(ChannelError("slow_peer", f"nothing read for {stall_s:g} s"))
        else:
            self._act(self.connection.heartbeat(now_s, height))

    def close(self, error: ChannelError) -> None:
        """Say Goodbye and close."""
        self._act(farewell(error))

    # --- inside -----------------------------------------------------------------------------------

    def _introduce(self) -> None:
        tls = cast("ssl.SSLObject", self._transport.get_extra_info("ssl_object"))
        try:
            node_id = node_id_of(tls.getpeercert(binary_form=True) or b"")
            peer = self._network.admit(self, node_id)
        except ChannelError as error:
            self._transport.write(cast("bytes", farewell(error)[0]))
            self._end(error)
            return
        own = self._network.hello()
        self._traffic = peer.traffic
        self._queue = SendQueue(self._network.limits, peer.traffic)
        self.connection = Connection(own, node_id, self._network.limits, peer.traffic)
        self.send(frame_of(own), Priority.CONSENSUS)
        self._loop.call_later(self._network.limits.hello_s, self._network.guard, self._expect_hello)

    def _expect_hello(self) -> None:
        if not self.connection.is_up:
            limit = self._network.limits.hello_s
            self.close(ChannelError("hello_timeout", f"no complete hello within {limit:g} s"))

    def _converse(self, data: bytes) -> None:
        now_s = monotonic()
        self._act(self.connection.receive(data, now_s))
        pause_s = self._traffic.pause_s(now_s)
        if pause_s > 0 and not self.is_closed:
            self._transport.pause_reading()
            self._loop.call_later(pause_s, self._network.guard, self._resume_reading)

    def _resume_reading(self) -> None:
        if not self.is_closed:
            self._transport.resume_reading()
            self._converse(b"")

    def _act(self, events: list[ChannelEvent]) -> None:
        for event in events:
            if self.is_closed:
                return
            match event:
                case bytes():
                    self.send(event, Priority.CONSENSUS)
                case MessageError():
                    self._network.refuse(self, event)
                case ChannelError():
                    self._flush()
                    self._end(event)
                case Hello():
                    try:
                        self._network.welcome(self, event)
                    except ChannelError as error:
                        self.close(error)
                case _:
                    try:
                        self._network.deliver(self, event)
                    except MessageError as error:
                        self._network.refuse(self, error)

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        while self._full_since_s is None and not self.is_closed and self._queue:
            self._transport.write(self._queue.take(WRITE_BYTES))

    def _abort(self, error: ChannelError) -> None:
        """Close without waiting for anything: the peer would not read a Goodbye."""
        self._transport.abort()
        self._end(error)

    def _end(self, error: ChannelError) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._transport.close()
            self._network.forget(self, error)
            self.decided.set()


# --- connections to us ----------------------------------------------------------------------------


async def accept(network: Network, listening: socket.socket, context: ssl.SSLContext) -> None:
    """Accept connections and carry each through its TLS handshake, until cancelled.

    Handshakes are cheap to start and can be left hanging, so their number is bounded and the
    *oldest* one makes room: an honest handshake is over in milliseconds and is never the oldest of
    many. Nothing of the node runs before TLS has accepted the certificate.
    """
    loop = asyncio.get_running_loop()
    handshakes: dict[asyncio.Task[None], None] = {}
    async with asyncio.TaskGroup() as group:
        while True:
            try:
                sock, remote = await loop.sock_accept(listening)
            except OSError as error:
                # A client that was gone before we looked is nothing; want of resources needs a
                # pause.
                if error.errno in _EXHAUSTED:
                    network.count_refusal("out_of_resources", "here")
                    await asyncio.sleep(ACCEPT_PAUSE_S)
                continue
            if len(handshakes) >= network.limits.handshakes_max:
                next(iter(handshakes)).cancel()
            address = f"{remote[0]}:{remote[1]}"
            task = group.create_task(_shake_hands(network, sock, address, context))
            handshakes[task] = None
            task.add_done_callback(handshakes.pop)


async def _shake_hands(
    network: Network, sock: socket.socket, address: str, context: ssl.SSLContext
) -> None:
    try:
        _tune(sock)
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: Channel(network, address),
            sock,
            ssl=context,
            ssl_handshake_timeout=network.limits.tls_handshake_s,
            ssl_shutdown_timeout=network.limits.tls_close_s,
        )
    except OSError as error:
        sock.close()
        reason = "timeout" if _is_late(error) else "failed"
        network.count_refusal(f"tls_handshake_{reason}", address)
    except asyncio.CancelledError:
        network.count_refusal("tls_handshake_evicted", address)
        raise


# --- connections to others ------------------------------------------------------------------------


async def dial(network: Network, peer: Peer, context: ssl.SSLContext) -> Channel:
    """Return a channel to a peer whose TLS handshake is done.

    Raises:
        ChannelError: says what a person can do about it.
    """
    address = f"{peer.config.host}:{peer.config.port}"
    limits = network.limits
    try:
        _, channel = await asyncio.get_running_loop().create_connection(
            lambda: Channel(network, address, peer),
            sock=await _connect(peer, limits.dial_s),
            ssl=context,
            server_hostname="",
            ssl_handshake_timeout=limits.tls_handshake_s,
            ssl_shutdown_timeout=limits.tls_close_s,
        )
    except OSError as error:
        raise ChannelError("dial_failed", _explain(error, peer.config.host, address)) from error
    return channel


async def _connect(peer: Peer, patience_s: float) -> socket.socket:
    """Return a TCP connection to the first address of a peer's host that answers.

    Looking up a name cannot be taken back and may take half a minute. In a thread of the event
    loop's own it would keep the process from ending for as long; this one ends with the process.
    """
    host, port = peer.config.host, peer.config.port
    loop = asyncio.get_running_loop()
    future: asyncio.Future[socket.socket] = loop.create_future()

    def settle(outcome: socket.socket | OSError) -> None:
        if isinstance(outcome, OSError):
            if not future.cancelled():
                future.set_exception(outcome)
        elif future.cancelled():
            outcome.close()
        else:
            future.set_result(outcome)

    def connect() -> None:
        outcome: socket.socket | OSError
        try:
            outcome = socket.create_connection((host, port), timeout=patience_s)
            _tune(outcome)
        except OSError as error:
            outcome = error
        with suppress(RuntimeError):  # the loop is closed: nobody waits any more
            loop.call_soon_threadsafe(settle, outcome)

    Thread(target=connect, name=f"dialler of {host}", daemon=True).start()
    silence = f"no answer yet to what the address of {host} is: does the name server run?"
    complaint = loop.call_later(2 * patience_s, peer.fail, ChannelError("dial_failed", silence))
    try:
        return await future
    finally:
        complaint.cancel()


def _explain(error: OSError, host: str, address: str) -> str:
    match error:
        case socket.gaierror():
            return f"{host} has no address ({error.strerror}): correct p2p.peers or the name server"
        case ConnectionRefusedError():
            return f"{address} refuses connections: does the node run, and on this port?"
        case TimeoutError():
            return f"no answer from {address}: is the machine up, and no firewall between?"
        case ssl.SSLCertVerificationError(verify_message=reason):
            return f"the certificate of {address} is not valid for this network: {reason}"
        case ssl.SSLError() | ConnectionError():
            reason = "no answer in time" if _is_late(error) else error.strerror or str(error)
            return f"{address} does not speak as a node does ({reason}): is it the right port?"
        case _:
            return f"no way to {address}: {error.strerror or error}"


def _tune(sock: socket.socket) -> None:
    """Set what every connection wants from the kernel: no delay, and little unsent data."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if hasattr(socket, "TCP_NOTSENT_LOWAT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)


def _is_late(error: OSError) -> bool:
    # asyncio reports a handshake that ran out of time as ConnectionAbortedError.
    return isinstance(error, ConnectionAbortedError | TimeoutError)
