"""Validators that break the rules, as named actors.

Those here run the real engine and lie about what it says: :class:`Twins`, :class:`Withholder`,
:class:`Liar`, :class:`FalseServer`. Those in :mod:`tests.simulation.puppets` keep no promise at
all, and work together: they share what they hear in one
:class:`~tests.simulation.puppets.Conspiracy`. Who is silent, slow or away is no actor: links and
machines of honest nodes do that.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.messages import CertificateMessage, Proposal
from ledger.block import Block
from ledger.validators import Vote
from ledger.values import encode
from p2p.messages import (
    BlockResponse,
    ChainResponse,
    Message,
    TransactionBatch,
    Transactions,
)
from tests.simulation.process import Node
from tests.simulation.puppets import Equivocator, Flooder, Forger, Puppet

if TYPE_CHECKING:
    from tests.simulation.world import World


class EngineActor:
    """Runs the real engine and changes what it says."""

    def __init__(self, world: World, index: int) -> None:
        self.world = world
        self.random: Random = world.random
        self.node: Node = world.create_node(index)
        self.node.filter = self.filter
        self.on_packet = self.node.on_packet

    def start(self) -> None:
        self.world.boot(self.node)

    def filter(self, target: int, message: Message) -> Message | None:
        """Return what is sent instead, or None for nothing."""
        return message


class Withholder(EngineActor):
    """Sends proposals, votes and answers to some nodes only, others in each view."""

    def filter(self, target: int, message: Message) -> Message | None:
        if isinstance(message, BlockResponse | TransactionBatch | CertificateMessage):
            return self._some(message, 0.3)
        if isinstance(message, Proposal | Vote):
            return self._some(message, 0.5)
        return message

    def _some(self, message: Message, share: float) -> Message | None:
        if self.random.random() < share:
            return message
        self.world.count("withheld message")
        return None


class Liar(EngineActor):
    """Distorts a part of what it sends: status, certificates, blocks served, votes, bytes."""

    def filter(self, target: int, message: Message) -> Message | None:
        if self.random.random() < 0.6:
            return message
        self.world.count("distorted message")
        if self.random.random() < 0.3:
            data = bytearray(encode(message))
            for _ in range(self.random.randint(1, 3)):
                data[self.random.randrange(len(data))] = self.random.randrange(256)
            self.world.net.send_packet(self.node.index, target, bytes(data))
            return None
        lie: Message = distort(message, self.random)
        return lie


class FalseServer(EngineActor):
    """Votes by the rules, but serves blocks, chains and transactions falsely or not at all."""

    def filter(self, target: int, message: Message) -> Message | None:
        if not isinstance(message, BlockResponse | ChainResponse | Transactions):
            return message
        self.world.count("false answer")
        return distort(message, self.random) if self.random.random() < 0.8 else None


class Twins:
    """Two honest engines with one key and separate disks; a peer sees one, both or none per view.

    The scenario of the Twins paper (Bano et al., OPODIS 2021): everything a Byzantine validator can
    do by pretending different things to different peers, without writing an attack.
    """

    def __init__(self, world: World, index: int) -> None:
        self.world = world
        self._masks: dict[tuple[int, int, int], int] = {}
        self._nodes = [world.create_node(index), world.create_node(index)]
        for bit, node in enumerate(self._nodes):
            node.filter = partial(self._filter, 1 << bit)

    def start(self) -> None:
        for node in self._nodes:
            self.world.boot(node)

    def on_packet(self, source: int, packet: bytes) -> None:
        message = self.world.net.unpack(packet)
        if message is None:
            return
        mask = self._mask(source, message)
        for bit, node in enumerate(self._nodes):
            if mask >> bit & 1:
                node.on_packet(source, packet)

    def _filter(self, bit: int, target: int, message: Message) -> Message | None:
        return message if self._mask(target, message) & bit else None

    def _mask(self, peer: int, message: Message) -> int:
        view: int | None = getattr(message, "view", None)
        if view is None:
            view = self.world.timeline.now_ms // 1_000
        key = (peer, getattr(message, "epoch", 0), view)
        if key not in self._masks:
            self._masks[key] = self.world.random.choice((1, 1, 2, 2, 3, 0))
            self.world.count("twin mask")
        return self._masks[key]


Actor = EngineActor | Twins | Puppet

ACTORS: Final[dict[str, Callable[[World, int], Actor]]] = {
    "equivocator": Equivocator,
    "twins": Twins,
    "withholder": Withholder,
    "liar": Liar,
    "false server": FalseServer,
    "forger": Forger,
    "flooder": Flooder,
}


# --- well-formed messages that lie ----------------------------------------------------------------

_decode_block = msgspec.msgpack.Decoder(Block).decode


def distort(thing: Any, random: Random) -> Any:
    """Return something of the same form, with one field in it changed."""
    match thing:
        case Struct():
            name = random.choice(thing.__struct_fields__)
            return replace(thing, **{name: distort(getattr(thing, name), random)})
        case Enum():
            return random.choice(tuple(type(thing)))
        case int():
            return random.choice((0, thing + 1, thing + 127, thing + 10**6, 2**60))
        case bytes():
            return distort_bytes(thing, random)
        case list() | tuple() if thing:
            place = random.randrange(len(thing))
            changed = random.choice(([], [distort(thing[place], random)]))
            return type(thing)([*thing[:place], *changed, *thing[place + 1 :]])
    return thing


def distort_bytes(data: bytes, random: Random) -> bytes:
    """Return other bytes: another block if they are one, or as many random ones, or fewer."""
    try:
        return encode(distort(_decode_block(data), random))
    except msgspec.MsgspecError:
        return random.choice((random.randbytes(len(data)), data[:-1], data[64:] + data[:64]))
