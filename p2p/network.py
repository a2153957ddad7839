"""The network as the node sees it: peers come and go, messages arrive, messages are sent.

:class:`Network` knows every listed peer and owns the tasks: one accepts, one per configured address
dials, one beats. Nothing here waits for a peer: sending queues, and everything received is handed
to the handler on the loop at once. The handler's callbacks must be quick; a node posts into its own
queues.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from contextlib import nullcontext
from secrets import SystemRandom
from time import monotonic
from typing import TYPE_CHECKING, Final, Protocol, TypeVarTuple, cast

from ledger.values import PublicKey
from p2p.errors import ChannelError, PeerLeft, RequestError
from p2p.messages import (
    PROTOCOL_VERSION,
    Hello,
    Message,
    Priority,
    Request,
    Response,
    TransactionBatch,
)
from p2p.peers import REFUSED_FOR_GOOD, Peer, PeerConfig
from p2p.protocol import Limits, frame_of
from p2p.transport import Channel, accept, dial

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence
    from contextlib import AbstractContextManager

    from consensus.ports import PeerId
    from ledger.values import Digest
    from p2p.identity import Identity

AGENT: Final = "mbi"
BACKLOG: Final = 128

STABLE_S: Final = 5.0
"""A connection that lasted this long resets the back-off; a shorter one was no success."""
GRACE_S: Final = 0.25
"""Head start of the smaller node id, whose connection would be kept anyway."""

REFUSALS_MAX: Final = 256
"""Kinds of refused connections that are counted one by one, so that the table cannot grow."""

BATCH_BYTES: Final = 64 * 1024
"""A batch leaves at this size; with the last transaction it stays below 128 KiB plus framing."""
BATCH_WIRES: Final = 1024
"""A batch leaves at this count: decoding one must not hold the event loop for more than a
millisecond."""
BATCH_SPACING_S: Final = 0.04
"""Under load batches grow instead of multiplying: each wakes every peer, and is a group of
signatures there. Less than blocks are apart; on an idle link nothing waits."""

Arguments = TypeVarTuple("Arguments")

log = logging.getLogger("p2p")


class Handler(Protocol):
    """What the node does about network events; synchronous and quick, called on the loop."""

    def on_connected(self, peer: PeerId) -> None:
        """Take note that the peer is up: its hello was accepted."""

    def on_disconnected(self, peer: PeerId) -> None:
        """Take note that the peer is down; follows every ``on_connected``."""

    def on_message(self, peer: PeerId, message: Message) -> None:
        """Take a decoded consensus message, transaction batch or request of the peer."""


class Network:
    """Authenticated channels to all listed peers.

    ``bind`` opens the port; ``run`` serves until it is cancelled, or the handler raises.
    """

    def __init__(
        self,
        identity: Identity,
        chain_id: Digest,
        host: str,
        port: int,
        handler: Handler,
        limits: Limits | None = None,
        measure: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        """Prepare, with nobody on the list of peers yet.

        ``port`` 0 takes a free one; ``measure`` makes a context in which the network's work on the
        loop is done.
        """
        self.height = 0
        """Own executed height, told to peers for display; kept up to date by the node."""
        self.limits = limits or Limits()
        self.refusals: Counter[str] = Counter()
        """Connections that never came up, by reason and host."""
        self.channels: set[Channel] = set()
        """All with an open socket."""
        self._handler = handler
        self._measure = measure
        self.identity = identity
        self.node_id = identity.node_id
        self._chain_id = chain_id
        self._host = host
        self.port = port
        """Where this node listens, once :meth:`bind` has taken a free port for 0."""
        self._peers: dict[PeerId, Peer] = {}
        self._socket: socket.socket | None = None
        self._group: asyncio.TaskGroup | None = None
        """Of the tasks; None unless the network runs."""
        self._defects: asyncio.Queue[Exception] = asyncio.Queue()
        """Raised in callbacks; the first one ends the network."""
        self._batches: dict[tuple[Peer, ...], tuple[list[bytes], int]] = {}
        """Transactions that wait for company, and their size, by who shall get them."""
        self._batch_timer: asyncio.TimerHandle | None = None
        self._batched_s = 0.0

    # --- life -------------------------------------------------------------------------------------

    def bind(self) -> None:
        """Open the port, so that a wrong address is known before anything else starts.

        Raises:
            OSError: the address is in use or not ours.
        """
        family = socket.AF_INET6 if ":" in self._host else socket.AF_INET
        address = self._host, self.port
        self._socket = socket.create_server(address, family=family, backlog=BACKLOG)
        self._socket.setblocking(False)
        self.port = self._socket.getsockname()[1]

    async def run(self) -> None:
        """Serve until cancelled, then say Goodbye and close everything."""
        listening = cast("socket.socket", self._socket)
        try:
            async with asyncio.TaskGroup() as group:
                server = accept(self, listening, self.identity.server_context)
                group.create_task(server, name="p2p listener")
                group.create_task(self._beat(), name="p2p heartbeat")
                self._group = group
                for peer in self._peers.values():
                    self._start_dialling(peer)
                try:
                    raise await self._defects.get()
                finally:
                    self._group = None
        finally:
            listening.close()
            channels = list(self.channels)
            for channel in channels:
                channel.close(ChannelError("shutting_down", "the node is stopping"))
            for channel in channels:
                await channel.gone.wait()

    def guard(self, callback: Callable[[*Arguments], None], *arguments: *Arguments) -> None:
        """Run a callback of the event loop: that would go on after a defect, a node must stop."""
        try:
            with self._measure():
                callback(*arguments)
        except Exception as error:
            self._defects.put_nowait(error)

    def update_peers(self, configs: Iterable[PeerConfig]) -> None:
        """Take a new list of peers: dial who is new, refuse and disconnect who is not on it."""
        wanted = {config.node_id: config for config in configs if config.node_id != self.node_id}
        for peer in [peer for peer in self._peers.values() if peer.peer_id not in wanted]:
            del self._peers[peer.peer_id]
            if peer.dialling is not None:
                peer.dialling.cancel()
            for channel in [channel for channel in self.channels if channel.peer is peer]:
                channel.close(ChannelError("unknown_peer", "this node is not listed any more"))
            log.info("peer unlisted", extra={"peer": peer.name})
        for node_id, config in wanted.items():
            known = self._peers.get(node_id)
            if known is None:
                self._start_dialling(self._peers.setdefault(node_id, Peer(config, self.limits)))
            elif known.config != config:
                known.config = config
                self._start_dialling(known)

    # --- sending ----------------------------------------------------------------------------------

    def send(self, peer_id: PeerId, message: Message, *, priority: Priority) -> bool:
        """Queue a message for one peer; return False if it is not connected or its queue refuses.

        Raises:
            ChannelError: no peer would accept so large a message.
        """
        peer = self._peers.get(peer_id)
        if peer is None or peer.channel is None:
            return False
        return peer.channel.send(frame_of(message), priority)

    def broadcast(
        self, message: Message, *, priority: Priority, exclude: Collection[PeerId] = ()
    ) -> None:
        """Queue a message, encoded once, for every connected peer except some."""
        self._send_to(self._up(exclude), message, priority)

    def gossip(self, wires: Sequence[bytes], *, exclude: Collection[PeerId] = ()) -> None:
        """Send transactions to every connected peer except some, batched with others."""
        peers = self._up(exclude)
        if not peers:
            return
        waiting, size = self._batches.get(peers, ([], 0))
        for wire in wires:
            waiting.append(wire)
            size += len(wire)
            if size >= BATCH_BYTES or len(waiting) >= BATCH_WIRES:
                self._send_to(peers, TransactionBatch(tuple(waiting)), Priority.TRANSACTIONS)
                waiting, size = [], 0
        self._batches[peers] = waiting, size
        if waiting and self._batch_timer is None:
            now_s = monotonic()
            delay_s = max(0, self._batched_s + BATCH_SPACING_S - now_s)
            loop = asyncio.get_running_loop()
            self._batch_timer = loop.call_later(delay_s, self.guard, self.flush_gossip)

    async def request(self, peer_id: PeerId, message: Request, timeout_s: float) -> Response:
        """Send a request under a fresh id and return its answer; the id in ``message`` is ignored.

        Raises:
            RequestError: there is none.
        """
        peer = self._peers.get(peer_id)
        if peer is None or peer.channel is None:
            raise RequestError(f"{peer_id.hex()} is not connected")
        return await peer.ask(message, timeout_s)

    def penalize(self, peer_id: PeerId, reason: str, points: int) -> None:
        """Charge a peer for a fault; at the limit it is banned for a while."""
        peer = self._peers.get(peer_id)
        if peer is None:
            return
        if peer.charge(reason, points):
            log.warning("peer banned", extra={"peer": peer.name, "reason": reason})
            if peer.channel is not None:
                peer.channel.close(ChannelError("misbehaved", f"too many faults, last {reason}"))

    def peers(self) -> list[Peer]:
        """Return every listed peer, connected or not, in the order of the list."""
        return list(self._peers.values())

    def connected(self) -> list[PeerId]:
        """Return the ids of the peers that are up."""
        return [peer.peer_id for peer in self._up()]

    # --- from the channels ------------------------------------------------------------------------

    def hello(self) -> Hello:
        """Return how this node introduces itself."""
        own_id = PublicKey(self.node_id)
        return Hello(PROTOCOL_VERSION, PROTOCOL_VERSION, self._chain_id, own_id, self.height, AGENT)

    def admit(self, channel: Channel, node_id: PeerId) -> Peer:
        """Return the peer whose key TLS has proven, and make the channel its own.

        Raises:
            ChannelError: it is not welcome.
        """
        if channel.peer is not None and channel.peer.peer_id != node_id:
            detail = f"another node is at {channel.address}, with the id {node_id.hex()}"
            raise ChannelError("identity_mismatch", detail)
        peer = channel.peer = self._peers.get(node_id)
        if peer is None:
            raise ChannelError("unknown_peer", f"{node_id.hex()} is not on its list of peers")
        if peer.banned_for_s > 0:
            raise ChannelError("peer_banned", f"refused for another {peer.banned_for_s:.0f} s")
        return peer

    def welcome(self, channel: Channel, hello: Hello) -> None:
        """Make this the connection of a peer that has said hello, unless another one is preferred.

        Two nodes that dial each other at the same moment make two connections, of which both keep
        the one that the smaller node id has dialled. Of two in the same direction the older stays:
        a second process with a copied key cannot push out the first, and a connection whose other
        end died ends by silence within seconds.
        """
        peer = cast("Peer", channel.peer)
        if peer.channel is not None:
            if peer.channel.is_inbound == channel.is_inbound:
                raise ChannelError("duplicate_connection", "this node is connected already")
            if (self.node_id < peer.peer_id) == channel.is_inbound:
                detail = "the connection dialled by the smaller node id is kept"
                raise ChannelError("duplicate_connection", detail)
            peer.channel.close(ChannelError("duplicate_connection", "the other one is kept"))
        peer.meet(channel)
        channel.decided.set()
        said = {"peer": peer.name, "inbound": channel.is_inbound, "agent": hello.agent}
        log.info("peer connected", extra=said)
        self._handler.on_connected(peer.peer_id)

    def deliver(self, channel: Channel, message: Message) -> None:
        """Pass answers to who asked, everything else to the node.

        Raises:
            MessageError: nobody ever asked for this answer. One that is late is no fault.
        """
        peer = cast("Peer", channel.peer)
        if isinstance(message, Response):
            peer.take_answer(message)
        else:
            self._handler.on_message(peer.peer_id, message)

    def refuse(self, channel: Channel, error: ChannelError) -> None:
        """Charge a peer for what it sent."""
        if channel.peer is not None and error.points:
            self.penalize(channel.peer.peer_id, error.code, error.points)

    def forget(self, channel: Channel, error: ChannelError) -> None:
        """Take note that a channel is closed, and tell the node if it was the one that counted."""
        peer = channel.peer
        if peer is not None and peer.channel is channel:
            peer.part(error)
            said = {"peer": peer.name, "reason": error.code, "detail": str(error)}
            log.info("peer disconnected", extra=said)
            self._handler.on_disconnected(peer.peer_id)
        else:
            # A peer's own words never become the key of a counter.
            code = "peer_left" if isinstance(error, PeerLeft) else error.code
            self.count_refusal(code, channel.address)
            if peer is not None and peer.channel is None:
                peer.fail(error)
        self.refuse(channel, error)

    def count_refusal(self, code: str, address: str) -> None:
        """Count a connection that never came up."""
        entry = f"{code} from {address.rpartition(':')[0] or address}"
        if entry not in self.refusals and len(self.refusals) >= REFUSALS_MAX:
            entry = "others"
        self.refusals[entry] += 1

    # --- inside -----------------------------------------------------------------------------------

    def _up(self, exclude: Collection[PeerId] = ()) -> tuple[Peer, ...]:
        peers = self._peers.values()
        return tuple(p for p in peers if p.channel is not None and p.peer_id not in exclude)

    def _send_to(self, peers: Iterable[Peer], message: Message, priority: Priority) -> None:
        frame = frame_of(message)
        for peer in peers:
            if peer.channel is not None:
                peer.channel.send(frame, priority)

    def flush_gossip(self) -> None:
        """Send now what waits for company."""
        if self._batch_timer is None:
            return
        self._batch_timer.cancel()
        waiting, self._batches = self._batches, {}
        self._batch_timer = None
        self._batched_s = monotonic()
        for peers, (wires, _) in waiting.items():
            if wires:
                self._send_to(peers, TransactionBatch(tuple(wires)), Priority.TRANSACTIONS)

    def _start_dialling(self, peer: Peer) -> None:
        """Begin, or begin anew, to keep a peer connected."""
        if self._group is None:
            return
        if peer.dialling is not None:
            peer.dialling.cancel()
        if peer.config.port is not None:
            name = f"p2p dialler {peer.name}"
            peer.dialling = self._group.create_task(self._keep_connected(peer), name=name)

    async def _keep_connected(self, peer: Peer) -> None:
        """Dial whenever the peer is down, until cancelled.

        The delay doubles up to a limit and is drawn from its upper half, so that nodes that lost
        each other at the same moment do not return at the same moment.
        """
        limits, draw = self.limits, SystemRandom().random
        delay_s = limits.backoff_first_s
        if self.node_id > peer.peer_id:
            await asyncio.sleep(GRACE_S)
        while True:
            if peer.channel is None:
                try:
                    channel = await dial(self, peer, self.identity.client_context)
                    await channel.decided.wait()
                except ChannelError as error:
                    peer.fail(error)
            since_s = monotonic()
            await peer.down.wait()
            if monotonic() - since_s >= STABLE_S:
                delay_s = limits.backoff_first_s
            refused_s = limits.backoff_refused_s if peer.last_error in REFUSED_FOR_GOOD else 0.0
            await asyncio.sleep(max(delay_s * (1 + draw()) / 2, refused_s, peer.banned_for_s))
            delay_s = min(limits.backoff_max_s, delay_s * 2)

    async def _beat(self) -> None:
        """Ping every peer, find the silent ones, and sum up refusals in one line."""
        logged = 0
        while True:
            await asyncio.sleep(self.limits.heartbeat_s)
            for peer in self._up():
                if peer.channel is not None:
                    peer.channel.heartbeat(self.height)
            if self.refusals.total() != logged:
                logged = self.refusals.total()
                log.warning("connections refused", extra=self.refusals)
