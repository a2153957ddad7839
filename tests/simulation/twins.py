"""A Byzantine validator that consists of two honest nodes with one key.

In each view, each peer is connected to one twin, to both, or to neither. This produces equivocation
without a scripted attack (Bano et al., "Twins: BFT Systems Made Robust", OPODIS 2021).

A peer keeps only one connection for each node id. The validator's machine therefore holds the
connections without running a node, and the twins send and receive through it.
"""

import asyncio
from collections.abc import Collection, Sequence
from functools import partial
from typing import Any

from consensus.ports import PeerId
from p2p.channel import Channel
from p2p.messages import Message, Priority, Request, Response, TransactionBatch
from p2p.peers import Peer
from tests.simulation.machine import Machine
from tests.testbed.links import PipeNetwork


class Twins:
    """The handler of the shared connections."""

    def __init__(self, machine: Machine) -> None:
        self.front = machine
        self._world = machine.world
        self._masks: dict[tuple[PeerId, int, int], int] = {}
        self._twins = [
            Machine(machine.world, machine.index, machine.name, machine.key, f"{machine.name}-{n}")
            for n in range(2)
        ]
        machine.bed.spare_hosts += self._twins

    def start(self) -> None:
        self.front.boot_without_node(self)
        for number, twin in enumerate(self._twins):
            twin.boot(partial(_TwinNetwork, self, number))

    def is_linked(self, number: int, peer: PeerId, message: Message) -> bool:
        """Return whether a twin and a peer can exchange this message."""
        view: int = getattr(message, "view", self._world.now_ms // 1_000)
        key = (peer, getattr(message, "epoch", 0), view)
        if key not in self._masks:
            self._masks[key] = self._world.random.choice((1, 1, 2, 2, 3, 0))
            self._world.count("twin mask")
        return bool(self._masks[key] >> number & 1)

    def on_connected(self, peer: PeerId) -> None:
        for twin in self._twins:
            twin.process.context.run(twin.node.on_connected, peer)

    def on_disconnected(self, peer: PeerId) -> None:
        for twin in self._twins:
            twin.process.context.run(twin.node.on_disconnected, peer)

    def on_message(self, peer: PeerId, message: Message) -> None:
        for number, twin in enumerate(self._twins):
            if self.is_linked(number, peer, message):
                twin.process.context.run(twin.node.on_message, peer, message)

    def has_backlog(self, peer: PeerId) -> bool:
        return False


class _TwinNetwork(PipeNetwork):
    """The network layer of one twin, which has no connection of its own."""

    def __init__(self, twins: Twins, number: int, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._front = twins.front.network
        self._is_linked = partial(twins.is_linked, number)

    def connected(self) -> list[PeerId]:
        return self._front.connected()

    def send(self, peer_id: PeerId, message: Message, *, priority: Priority) -> bool:
        is_linked = self._is_linked(peer_id, message)
        return is_linked and self._front.send(peer_id, message, priority=priority)

    def broadcast(
        self, message: Message, *, priority: Priority, exclude: Collection[PeerId] = ()
    ) -> None:
        for peer in self.connected():
            if peer not in exclude:
                self.send(peer, message, priority=priority)

    def gossip(self, wires: Sequence[bytes], *, exclude: Collection[PeerId] = ()) -> None:
        batch = TransactionBatch(tuple(wires))
        self.broadcast(batch, priority=Priority.TRANSACTIONS, exclude=exclude)

    async def request(self, peer_id: PeerId, message: Request, timeout_s: float) -> Response:
        return await self._front.request(peer_id, message, timeout_s)

    async def _dial(self, peer: Peer) -> Channel:
        return await asyncio.Future[Channel]()
