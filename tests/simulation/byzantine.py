"""Byzantine validators that run a real node, and the registry of all actors.

The actors here tamper with the messages that a correct node sends. Those in
:mod:`tests.simulation.puppets` are scripted instead. Slow or crashed validators need no
actor, because faults on honest nodes cover those cases.
"""

from collections import Counter
from collections.abc import Callable
from enum import Enum
from random import Random
from typing import Any, Final, NamedTuple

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
from tests.simulation.machine import Machine
from tests.simulation.puppets import Equivocator, Flooder, Forger, Puppet
from tests.simulation.twins import Twins
from tests.testbed.faulty import Faulty, answer_emptily, delay, drip, withhold
from tests.testbed.links import Sent


class NodeActor:
    """Base class of the actors that run a real node and filter its outgoing messages."""

    def __init__(self, machine: Machine) -> None:
        self.world = machine.world
        self.random: Random = machine.world.random
        self.machine = machine
        machine.filter = self.filter

    def start(self) -> None:
        self.machine.boot()

    def filter(self, target: int, message: Message) -> Message | Sent | None:
        """Return what to send in place of ``message``, or None to drop it."""
        return message


class Laggard(NodeActor):
    """Has lasting habits, which differ between one victim and the other nodes."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self.faulty = Faulty()

    def choose_habits(self, victim: Machine) -> None:
        """Withhold, delay, drip or empty some kinds of message."""
        others = [machine for machine in self.world.machines if machine is not victim]
        for kind in (TransactionBatch, Proposal, Vote, Response, CertificateMessage):
            for targets, chance in (([victim], 0.5), (others, 0.3)):
                if self.random.random() < chance:
                    period_s = 10 ** self.random.uniform(-2, 0)
                    habits = [withhold, withhold, delay(period_s)]
                    habits += [drip(period_s / 10)] if kind is TransactionBatch else []
                    habits += [answer_emptily] if kind is Response else []
                    self.faulty.add(self.random.choice(habits), kind, to=targets)

    def filter(self, target: int, message: Message) -> Sent:
        return self.faulty.apply(self.world.machines[target], message)


class Withholder(NodeActor):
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


class Abstainer(NodeActor):
    """Withholds its votes of one kind while ``withheld`` is set, and is otherwise honest."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self.withheld: VoteKind | None = None
        # With the others' votes, the engine would relay certificates that contain its own vote.
        machine.ignores = self._is_withheld

    def filter(self, target: int, message: Message) -> Message | None:
        return None if self._is_withheld(message) else message

    def _is_withheld(self, message: Message) -> bool:
        return isinstance(message, Vote) and message.kind is self.withheld


class Liar(NodeActor):
    """Corrupts some outgoing messages, by changing either one field or a few raw bytes."""

    def filter(self, target: int, message: Message) -> Message | Sent:
        if self.random.random() < 0.6:
            return message
        self.world.count("distorted message")
        if self.random.random() < 0.3:
            data = bytearray(encode(message))
            for _ in range(self.random.randint(1, 3)):
                data[self.random.randrange(len(data))] = self.random.randrange(256)
            return [(0, bytes(data))]
        distorted: Message = distort(message, self.random)
        return distorted


class FalseServer(NodeActor):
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


class Staller(NodeActor):
    """Sends only true data, but late, in small pages, or without the certificate that proves it.

    It votes until it attacks, so that the chain can leave an honest validator behind.
    """

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        choice = self.random.choice
        just_in_time_ms = REQUEST_TIMEOUT_MS - 1_000
        self.tactic = Tactic(
            delay_ms=choice((0, 1_000, 4_000, just_in_time_ms, 2 * REQUEST_TIMEOUT_MS)),
            page_blocks=choice((1, 4, CHAIN_BLOCKS_MAX)),
            uncertified_blocks=choice((0, 10, 10**9)),
            voting_ms=self.random.randint(0, 4_000),
        )
        self.is_voting = True
        # With the others' votes, the engine would relay certificates that contain its own vote.
        machine.ignores = lambda message: not self.is_voting and isinstance(message, Vote)
        self._uncertified: Counter[int] = Counter()
        """Number of blocks sent to each peer since the last certificate."""

    def attack(self) -> None:
        """Stop voting after the tactic's delay."""
        self.world.after(self.tactic.voting_ms, setattr, self, "is_voting", False)

    def filter(self, target: int, message: Message) -> Message | Sent | None:
        if isinstance(message, Proposal | Vote) and not self.is_voting:
            return None
        if not isinstance(message, Response):
            return message
        if isinstance(message, ChainResponse) and message.blocks:
            self.world.count("stalled page")
            message = self._cut_page(target, message)
        return [(self.tactic.delay_ms / 1000, message)]

    def _cut_page(self, target: int, page: ChainResponse) -> ChainResponse:
        blocks = page.blocks[: self.tactic.page_blocks]
        self._uncertified[target] += len(blocks)
        if self._uncertified[target] < self.tactic.uncertified_blocks:
            return replace(page, blocks=blocks, certificate=None)
        del self._uncertified[target]
        height = decode_block(blocks[-1]).header.height
        certificate = self.machine.node.chain.certificate(height)
        return replace(page, blocks=blocks, certificate=certificate)


Actor = NodeActor | Twins | Puppet

ACTORS: Final[dict[str, Callable[[Machine], Actor]]] = {
    "equivocator": Equivocator,
    "twins": Twins,
    "withholder": Withholder,
    "abstainer": Abstainer,
    "laggard": Laggard,
    "liar": Liar,
    "false server": FalseServer,
    "staller": Staller,
    "forger": Forger,
    "flooder": Flooder,
}


# --- Corrupting messages --------------------------------------------------------------------------

decode_block = msgspec.msgpack.Decoder(Block).decode


def invent_page(response: ChainResponse) -> ChainResponse:
    """Return a page without a certificate, whose only block is well-formed but not in the chain."""
    block = decode_block(response.blocks[0])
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
        return encode(distort(decode_block(data), random))
    except msgspec.MsgspecError:
        return random.choice((random.randbytes(len(data)), data[:-1], data[64:] + data[:64]))
