"""A network of engines in which one validator runs twice, and rounds of partitioned delivery.

Of the engine the public surface is used: start, step, effects; but a twin is kept from noticing the
other, and the enumeration sets the leaders.
"""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Collection, Sequence
from enum import Enum
from hashlib import sha256
from io import BytesIO
from types import FunctionType
from typing import Any, Final, NamedTuple
from unittest.mock import patch

import msgspec

from consensus import engine as engine_module
from consensus import epochs, ports
from consensus.messages import Certificate, certificate_hash
from consensus.ports import Effect, Input, TimerKind, Timing, Verdict
from ledger.block import block_hash
from ledger.validators import Chamber, ValidatorSet, are_conflicting, mask_of
from ledger.values import Digest, Height, TimeMs
from tests.world.engine import CHAIN_ID, Driven, Net

ROUND_MS: Final = 5_000
"""Virtual time of a round: longer than every timer that fires in it."""

TIMEOUT_MS: Final = 4_000
"""When views time out within a round."""

SOON_MS: Final = 60
"""Virtual time from quiet to the next RELAY or PROPOSE."""

RETRY: Final = frozenset({TimerKind.RETRY})
SOON: Final = frozenset({TimerKind.RELAY, TimerKind.PROPOSE})
TIMEOUTS: Final = frozenset({TimerKind.LEAD, TimerKind.VIEW})

DELIVERIES_MAX: Final = 20_000
"""Far more than any round needs: beyond it engines chatter without end."""

VIEWS_MAX: Final = 64
"""Length of the schedule of leaders: more views than a scenario has."""

Group = tuple[int, ...]
"""Places of the instances that hear each other."""


class Config(NamedTuple):
    """A network with one validator that runs twice."""

    government: int
    commercial: int
    twin_chamber: int
    """1 or 2: chamber of the twin, of which it is the first member."""

    def __str__(self) -> str:
        chamber = "government" if self.twin_chamber == 1 else "commercial"
        return f"{self.government}+{self.commercial} with a {chamber} twin"


class Violation(Exception):
    """An invariant does not hold."""


class Schedule(list[int]):
    """The leader of each view, which the enumeration sets."""


class Instance(Driven):
    """One engine of a scenario, its application, and what must hold of both."""

    def __init__(self, net: Net, me: int, twin: int, half: int) -> None:
        self.views = 0
        """Highest view that is worked on; a block for a later one waits to be built."""
        self.half = half
        """0, or 1 for the second process of the twin, which builds other blocks."""
        self.twin = twin
        self.held: ports.RequestProposal | None = None
        self.blocks: dict[Digest, ports.BlockReceived] = {}
        """Those at hand, as others receive them."""
        self.final: list[Digest] = []
        """Hashes of the finalised blocks, from height 1."""
        self.peer = net.peer(me)
        with patch.object(epochs, "Engine", Twin if me == twin else engine_module.Engine):
            super().__init__(net, me)
        self.work()

    def answer(self, effect: Effect) -> Input | None:
        """Do the application's part, and look at what the engine says."""
        match effect:
            case ports.RequestVerification():
                if effect.payload is not None:
                    block = ports.BlockReceived(effect.header, effect.parent_certificate)
                    self.blocks.setdefault(effect.block_hash, block)
                return ports.Verified(effect.block_hash, Verdict.VALID)
            case ports.RequestProposal():
                if effect.view <= self.views:
                    return self.build(effect)
                self.held = effect
            case ports.Finalize():
                self.final += effect.blocks
            case ports.Persist() if self.me != self.twin:
                votes = self.disk.votes
                for vote in effect.votes:
                    if any(are_conflicting(vote, v) for v in votes if v.view == vote.view):
                        raise Violation(f"I3: validator {self.me} signed a conflicting pair")
            case ports.Halt() if self.me != self.twin:
                raise Violation(f"I1: validator {self.me} halted: {effect.reason}")
            case ports.ReportEvidence() if self.me != self.twin and effect.first.voter != self.twin:
                raise Violation(f"I9: evidence against honest validator {effect.first.voter}")
            case ports.Penalize() if self.me != self.twin and effect.peer != self.net.peer(
                self.twin
            ):
                raise Violation(f"I9: an honest peer is penalised for {effect.reason}")
        return None

    def build(self, request: ports.RequestProposal) -> ports.Built:
        """Return an empty block; the twins build different ones."""
        parent = request.parent
        content = b"half %d of %d view %d" % (self.half, request.proposer, request.view)
        header = msgspec.structs.replace(
            parent,
            height=Height(parent.height + 1),
            view=request.view,
            parent_hash=block_hash(CHAIN_ID, parent),
            proposer=request.proposer,
            time_ms=TimeMs(parent.time_ms + 100),
            transactions_root=Digest(sha256(content).digest()),
            parent_certificate_hash=certificate_hash(request.parent_certificate),
            previous_boundary_hash=self.net.base.hash,
        )
        block = ports.BlockReceived(header, request.parent_certificate)
        self.blocks[block_hash(CHAIN_ID, header)] = block
        return ports.Built(request.view, header, b"")


Delivery = tuple[Instance, Input]
"""To whom, and what."""


class Twin(engine_module.Engine):
    """Goes on when it sees votes of the other: a traitor does not stop."""

    def contains_unknown_own_vote(self, certificate: Certificate) -> bool:
        return False


class World:
    """All instances of one network, by place; the last is the second process of the twin."""

    def __init__(self, config: Config, leaders: Sequence[int]) -> None:
        """Begin; ``leaders`` are those of the views from 1 on."""
        net = Net(config.government, config.commercial)
        self.n = net.n
        self.schedule = Schedule([0, *leaders, *(VIEWS_MAX - 1 - len(leaders)) * [0]])
        chambers = [member.chamber for member in net.validators]
        twin = chambers.index(Chamber(config.twin_chamber))
        self.honest = tuple(i for i in range(net.n) if i != twin)
        self.can_recover = net.validators.has_quorum(mask_of(self.honest))
        """Whether the honest are a quorum, so that they must finalise when all is healed."""
        with patch.object(engine_module, "leader_order", lambda *_: self.schedule):
            self.nodes = [Instance(net, me, twin, 0) for me in range(net.n)]
            self.nodes.append(Instance(net, twin, twin, 1))

    def play_round(self, views: int, groups: Sequence[Group], *, timeout: bool = True) -> None:
        """Let one round pass, in which only instances of one group hear each other.

        ``views`` is the number of the round: the highest view that is worked on in it. With
        ``timeout`` those still in such a view give up.

        Raises:
            Violation: an instance broke an invariant, or saw one broken.
        """
        for group in groups:
            play_group([self.nodes[place] for place in group], views, timeout=timeout)
        check_agreement([self.nodes[place].final for place in self.honest])


def check_agreement(chains: Sequence[Sequence[Digest]]) -> None:
    """I1: the finalised chains of the honest are one."""
    longest = max(chains, key=len)
    if any(longest[: len(chain)] != chain for chain in chains):
        raise Violation("I1: two honest validators finalised different blocks")


def play_group(nodes: Sequence[Instance], views: int, *, timeout: bool) -> None:
    """Let these instances hear each other for a round."""
    before = [node.view for node in nodes]
    for node in nodes:
        node.views = views
    settle(nodes, views * ROUND_MS, RETRY)
    if timeout:
        settle(nodes, views * ROUND_MS + TIMEOUT_MS, TIMEOUTS)
    if any(node.view < view for node, view in zip(nodes, before, strict=True)):
        raise Violation("I8: a view became lower")


def settle(nodes: Sequence[Instance], now_ms: int, kinds: Collection[TimerKind]) -> None:
    """Fire timers of these kinds, then deliver and fire the short ones until all is quiet."""
    queue: deque[Delivery] = deque()
    for node in nodes:
        if node.held is not None and node.held.view <= node.views:
            queue.append((node, node.build(node.held)))
            node.held = None
    delivered = 0
    while True:
        for node in nodes:
            node.now_ms = now_ms
            for timer in node.timers:
                if timer.kind in kinds and (kinds is not TIMEOUTS or timer.view <= node.views):
                    queue.append((node, ports.TimerFired(timer)))
        if not queue:
            return
        while queue:
            node, event = queue.popleft()
            if isinstance(event, ports.TimerFired) and node.timers.pop(event.timer, None) is None:
                continue  # cancelled meanwhile
            for effect in node.feed(event):
                queue += carry(nodes, node, effect)
            delivered += 1
            if delivered > DELIVERIES_MAX:
                raise Violation("I10: the network does not become quiet")
        now_ms, kinds = now_ms + SOON_MS, SOON


def carry(nodes: Sequence[Instance], node: Instance, effect: Effect) -> list[Delivery]:
    """Return who hears what an instance says, or the answer to what it asks."""
    others = [other for other in nodes if other.me != node.me]
    match effect:
        case ports.FetchBlock():
            held = [o.blocks[effect.block_hash] for o in others if effect.block_hash in o.blocks]
            return [(node, block) for block in held[:1]]
        case ports.Broadcast():
            return [(other, ports.Received(node.peer, effect.message)) for other in others]
        case ports.Send():
            heard = ports.Received(node.peer, effect.message)
            return [(other, heard) for other in others if other.peer == effect.peer]
    return []


# --- copies of an instance ------------------------------------------------------------------------

SHARED: Final = (msgspec.Struct, Enum, FunctionType, Net, ValidatorSet, Timing, Schedule)
"""What copies of an instance have in common, since it never changes, or for all at once."""


class Frozen:
    """An instance as it was, from which it can go on again and again."""

    def __init__(self, node: Instance) -> None:
        self._shared: dict[int, Any] = {}
        node.history.clear()
        node.times.clear()
        node.effects.clear()
        buffer = BytesIO()
        pickler = pickle.Pickler(buffer, protocol=5)
        pickler.persistent_id = self._keep  # type: ignore[method-assign]
        pickler.dump(node)
        self._data = buffer.getvalue()

    def _keep(self, thing: object) -> int | None:
        if not isinstance(thing, SHARED):
            return None
        self._shared[id(thing)] = thing
        return id(thing)

    def thaw(self) -> Instance:
        """Return a fresh copy."""
        unpickler = pickle.Unpickler(BytesIO(self._data))
        unpickler.persistent_load = self._shared.__getitem__  # type: ignore[method-assign]
        thawed: Instance = unpickler.load()
        return thawed
