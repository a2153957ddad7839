"""Byzantine validators that run the real consensus engine, and the registry of all actors.

The actors here tamper with the messages that a correct engine sends. Those in
:mod:`tests.simulation.puppets` are scripted instead. Slow or crashed validators need no
actor, because faults on honest nodes cover those cases.
"""

from collections import Counter
from collections.abc import Callable
from enum import Enum
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.messages import CertificateMessage, Proposal
from ledger.block import Block
from ledger.validators import Vote, VoteKind
from ledger.values import encode
from node.sync.fetches import REQUEST_TIMEOUT_MS
from p2p.messages import (
    CHAIN_BLOCKS_MAX,
    BlockResponse,
    ChainResponse,
    Message,
    Response,
    TransactionBatch,
    Transactions,
)
from tests.simulation.process import Node
from tests.simulation.puppets import Equivocator, Flooder, Forger, Puppet

if TYPE_CHECKING:
    from tests.simulation.world import World


class EngineActor:
    """Base class of the actors that run the real engine and filter its outgoing messages."""

    def __init__(self, world: World, index: int) -> None:
        self.world = world
        self.random: Random = world.random
        self.node: Node = world.create_node(index)
        self.node.filter = self.filter
        self.on_packet = self.node.on_packet

    def start(self) -> None:
        self.world.boot(self.node)

    def filter(self, target: int, message: Message) -> Message | None:
        """Return the message to send in place of ``message``, or None to drop it."""
        return message


class Withholder(EngineActor):
    """Randomly drops proposals, votes, certificates, gossip and block responses."""

    def filter(self, target: int, message: Message) -> Message | None:
        if isinstance(message, BlockResponse | TransactionBatch | CertificateMessage):
            return self._keep_with_probability(message, 0.3)
        if isinstance(message, Proposal | Vote):
            return self._keep_with_probability(message, 0.5)
        return message

    def _keep_with_probability(self, message: Message, probability: float) -> Message | None:
        if self.random.random() < probability:
            return message
        self.world.count("withheld message")
        return None


class Abstainer(EngineActor):
    """Withholds its votes of one kind while ``withheld`` is set, and is otherwise honest."""

    def __init__(self, world: World, index: int) -> None:
        super().__init__(world, index)
        self.withheld: VoteKind | None = None
        self.on_packet = self._receive

    def filter(self, target: int, message: Message) -> Message | None:
        return None if self._is_withheld(message) else message

    def _receive(self, source: int, packet: bytes) -> None:
        # With the others' votes, the engine would relay certificates that contain its own vote.
        if not self._is_withheld(self.world.net.decode_packet(packet)):
            self.node.on_packet(source, packet)

    def _is_withheld(self, message: Message | None) -> bool:
        return isinstance(message, Vote) and message.kind is self.withheld


class Liar(EngineActor):
    """Corrupts some outgoing messages, by changing either one field or a few raw bytes."""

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
        distorted: Message = distort(message, self.random)
        return distorted


class FalseServer(EngineActor):
    """Votes correctly, but corrupts or drops its responses to block and transaction requests.

    It also sends pages of the chain that are well-formed but invented, and have no certificate.
    """

    def filter(self, target: int, message: Message) -> Message | None:
        if not isinstance(message, BlockResponse | ChainResponse | Transactions):
            return message
        self.world.count("false response")
        if isinstance(message, ChainResponse) and message.blocks and self.random.random() < 0.5:
            self.world.count("false page")
            return invent_page(message)
        return distort(message, self.random) if self.random.random() < 0.8 else None


class Tactic(NamedTuple):
    """The way in which a :class:`Staller` stalls. The defaults serve blocks honestly."""

    delay_ms: int = 0
    """Time by which each response is late."""
    page_blocks: int = CHAIN_BLOCKS_MAX
    """Maximum number of blocks in a page."""
    uncertified_blocks: int = 0
    """Number of blocks that a peer must receive before it gets a certificate."""
    voting_ms: int = 0
    """Time from the start of the attack until the validator stops voting."""


class Staller(EngineActor):
    """Sends only true data, but late, in small pages, or without the certificate that proves it.

    It votes until it attacks, so that the chain can leave an honest validator behind.
    """

    def __init__(self, world: World, index: int) -> None:
        super().__init__(world, index)
        choice = self.random.choice
        just_in_time_ms = REQUEST_TIMEOUT_MS - 1_000
        self.tactic = Tactic(
            delay_ms=choice((0, 1_000, 4_000, just_in_time_ms, 2 * REQUEST_TIMEOUT_MS)),
            page_blocks=choice((1, 4, CHAIN_BLOCKS_MAX)),
            uncertified_blocks=choice((0, 10, 10**9)),
            voting_ms=self.random.randint(0, 4_000),
        )
        self.is_voting = True
        self.on_packet = self._receive
        self._uncertified: Counter[int] = Counter()
        """Number of blocks sent to each peer since the last certificate."""

    def attack(self) -> None:
        """Stop voting after the tactic's delay."""
        self.world.timeline.after(self.tactic.voting_ms, setattr, self, "is_voting", False)

    def filter(self, target: int, message: Message) -> Message | None:
        if isinstance(message, Proposal | Vote) and not self.is_voting:
            return None
        if not isinstance(message, Response):
            return message
        if isinstance(message, ChainResponse) and message.blocks:
            self.world.count("stalled page")
            message = self._cut_page(target, message)
        send = self.world.net.send
        self.world.timeline.after(self.tactic.delay_ms, send, self.node.index, target, message)
        return None

    def _receive(self, source: int, packet: bytes) -> None:
        # With the others' votes, the engine would relay certificates that contain its own vote.
        if self.is_voting or not isinstance(self.world.net.decode_packet(packet), Vote):
            self.node.on_packet(source, packet)

    def _cut_page(self, target: int, page: ChainResponse) -> ChainResponse:
        blocks = page.blocks[: self.tactic.page_blocks]
        self._uncertified[target] += len(blocks)
        if self._uncertified[target] < self.tactic.uncertified_blocks:
            return replace(page, blocks=blocks, certificate=None)
        del self._uncertified[target]
        assert self.node.process is not None
        height = _decode_block(blocks[-1]).header.height
        certificate = self.node.process.components.chain.certificate(height)
        return replace(page, blocks=blocks, certificate=certificate)


class Twins:
    """Two honest engines that share a key but have separate disks.

    In each view, each peer is connected to one twin, to both, or to neither. This produces
    equivocation without a scripted attack (Bano et al., "Twins: BFT Systems Made Robust", OPODIS
    2021).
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
        message = self.world.net.decode_packet(packet)
        if message is None:
            return
        mask = self._mask(source, message)
        for bit, node in enumerate(self._nodes):
            if mask >> bit & 1:
                node.on_packet(source, packet)

    def _filter(self, bit: int, target: int, message: Message) -> Message | None:
        return message if self._mask(target, message) & bit else None

    def _mask(self, peer: int, message: Message) -> int:
        """Return the twins that are connected to a peer for this message, as one bit per twin."""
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
    "abstainer": Abstainer,
    "liar": Liar,
    "false server": FalseServer,
    "staller": Staller,
    "forger": Forger,
    "flooder": Flooder,
}


# --- Corrupting messages --------------------------------------------------------------------------

_decode_block = msgspec.msgpack.Decoder(Block).decode


def invent_page(response: ChainResponse) -> ChainResponse:
    """Return a page without a certificate, whose only block is well-formed but not in the chain."""
    block = _decode_block(response.blocks[0])
    header = replace(block.header, time_ms=block.header.time_ms + 1)
    return replace(response, blocks=(encode(replace(block, header=header)),), certificate=None)


def distort(value: Any, random: Random) -> Any:
    """Return a value of the same type in which one random field or element is changed."""
    match value:
        case Struct():
            name = random.choice(value.__struct_fields__)
            return replace(value, **{name: distort(getattr(value, name), random)})
        case Enum():
            return random.choice(tuple(type(value)))
        case int():
            return random.choice((0, value + 1, value + 127, value + 10**6, 2**60))
        case bytes():
            return distort_bytes(value, random)
        case list() | tuple() if value:
            index = random.randrange(len(value))
            changed = random.choice(([], [distort(value[index], random)]))
            return type(value)([*value[:index], *changed, *value[index + 1 :]])
    return value


def distort_bytes(data: bytes, random: Random) -> bytes:
    """Corrupt bytes: distort them as a block if they encode one, and otherwise at random."""
    try:
        return encode(distort(_decode_block(data), random))
    except msgspec.MsgspecError:
        return random.choice((random.randbytes(len(data)), data[:-1], data[64:] + data[:64]))
