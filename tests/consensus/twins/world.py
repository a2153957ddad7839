"""A network of replicas in which one validator runs twice, with a new partition in every round.

The replicas are used through their public interface, with two exceptions: the scenario replaces the
leader order, and a twin does not halt when it sees the other twin's vote in a certificate.
"""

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
from tests.support.engine import CHAIN_ID, DrivenReplica, Net

ROUND_MS: Final = 5_000
"""The virtual duration of a round. It is longer than every timer that fires in the round."""

TIMEOUT_MS: Final = 4_000
"""The time within a round at which the LEAD and VIEW timers fire."""

SHORT_DELAY_MS: Final = 60
"""The virtual delay between the last delivery and the RELAY and PROPOSE timers."""

RETRY: Final = frozenset({TimerKind.RETRY})
SHORT_TIMERS: Final = frozenset({TimerKind.RELAY, TimerKind.PROPOSE})
TIMEOUTS: Final = frozenset({TimerKind.LEAD, TimerKind.VIEW})

DELIVERIES_MAX: Final = 20_000
"""Limit on deliveries that detects an endless message loop. It is far above any normal round."""

VIEWS_MAX: Final = 64
"""The length of the leader schedule, which exceeds the number of views in any scenario."""

Group = tuple[int, ...]
"""The indices of instances that can exchange messages with each other."""


class Config(NamedTuple):
    """The chamber sizes of a network, and the chamber of the validator that runs twice."""

    government: int
    commercial: int
    twin_chamber: int
    """1 for government or 2 for commercial. The first validator of that chamber runs twice."""

    def __str__(self) -> str:
        chamber = "government" if self.twin_chamber == 1 else "commercial"
        return f"{self.government}+{self.commercial} with a {chamber} twin"


class Violation(Exception):
    """An invariant does not hold."""


class Schedule(list[int]):
    """The leader of each view, as chosen by the scenario."""


class Instance(DrivenReplica):
    """One replica with a minimal application, which also checks the replica's effects."""

    def __init__(self, net: Net, own_index: int, twin: int, twin_number: int) -> None:
        self.view_limit = 0
        """The highest view for which a block may be built. Later requests are deferred."""
        self.twin_number = twin_number
        """1 for the second twin and 0 otherwise. It makes the twins build different blocks."""
        self.twin = twin
        """The index of the validator that runs twice."""
        self.deferred_request: ports.RequestProposal | None = None
        self.blocks: dict[Digest, ports.BlockReceived] = {}
        """The full blocks that this instance can serve to others."""
        self.final: list[Digest] = []
        """The hashes of the finalized blocks, starting at height 1."""
        self.peer = net.peer(own_index)
        with patch.object(epochs, "Engine", Twin if own_index == twin else engine_module.Engine):
            super().__init__(net, own_index)
        self.work()

    def respond(self, effect: Effect) -> Input | None:
        """Respond as the application would, and check the effect against the invariants."""
        is_honest = self.own_index != self.twin
        match effect:
            case ports.RequestValidation():
                if effect.payload is not None:
                    block = ports.BlockReceived(effect.header, effect.parent_certificate)
                    self.blocks.setdefault(effect.block_hash, block)
                return ports.Validated(effect.block_hash, Verdict.VALID)
            case ports.RequestProposal():
                if effect.view <= self.view_limit:
                    return self.build(effect)
                self.deferred_request = effect
            case ports.Finalize():
                self.final += effect.blocks
            case ports.Persist() if is_honest:
                votes = self.disk.votes
                for vote in effect.votes:
                    if any(are_conflicting(vote, v) for v in votes if v.view == vote.view):
                        raise Violation(
                            f"I3: validator {self.own_index} signed two conflicting votes"
                        )
            case ports.Halt() if is_honest:
                raise Violation(f"I1: validator {self.own_index} halted: {effect.reason}")
            case ports.ReportEvidence() if is_honest and effect.first.voter != self.twin:
                raise Violation(f"I9: evidence against honest validator {effect.first.voter}")
            case ports.Penalize() if is_honest and effect.peer != self.net.peer(self.twin):
                raise Violation(f"I9: an honest peer is penalized for {effect.reason}")
        return None

    def build(self, request: ports.RequestProposal) -> ports.Built:
        """Build an empty block. The two twins build different blocks."""
        parent = request.parent
        content = b"half %d of %d view %d" % (self.twin_number, request.proposer, request.view)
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
"""A recipient and the input to deliver to it."""


class Twin(engine_module.Engine):
    """An engine that keeps voting when a certificate contains the other twin's vote."""

    def _contains_unknown_own_vote(self, certificate: Certificate) -> bool:
        return False


class World:
    """All instances of a network. Instance i runs validator i, and the last is the second twin."""

    def __init__(self, config: Config, leaders: Sequence[int]) -> None:
        """Start the instances. ``leaders`` lists the leader of each view, starting with view 1."""
        net = Net(config.government, config.commercial)
        self.n = net.n
        self.schedule = Schedule([0, *leaders, *(VIEWS_MAX - 1 - len(leaders)) * [0]])
        chambers = [member.chamber for member in net.validators]
        twin = chambers.index(Chamber(config.twin_chamber))
        self.honest = tuple(i for i in range(net.n) if i != twin)
        self.can_recover = net.validators.has_quorum(mask_of(self.honest))
        """Whether the honest validators form a quorum, and so must finalize after healing."""
        with patch.object(engine_module, "leader_order", lambda *_: self.schedule):
            self.nodes = [Instance(net, own_index, twin, 0) for own_index in range(net.n)]
            self.nodes.append(Instance(net, twin, twin, 1))

    def play_round(
        self, round_number: int, groups: Sequence[Group], *, timeout: bool = True
    ) -> None:
        """Run one round, in which messages are delivered only within each group.

        Blocks are built only for views up to ``round_number``. With ``timeout``, the instances that
        are still in such a view time out.

        Raises:
            Violation: An invariant is violated.
        """
        for group in groups:
            play_group([self.nodes[index] for index in group], round_number, timeout=timeout)
        check_agreement([self.nodes[index].final for index in self.honest])


def check_agreement(chains: Sequence[Sequence[Digest]]) -> None:
    """I1: check that every honest validator's chain is a prefix of the longest one."""
    longest = max(chains, key=len)
    if any(longest[: len(chain)] != chain for chain in chains):
        raise Violation("I1: two honest validators finalized different blocks")


def play_group(nodes: Sequence[Instance], round_number: int, *, timeout: bool) -> None:
    """Run one round for a group of instances that can exchange messages."""
    before = [node.view for node in nodes]
    for node in nodes:
        node.view_limit = round_number
    run_until_idle(nodes, round_number * ROUND_MS, RETRY)
    if timeout:
        run_until_idle(nodes, round_number * ROUND_MS + TIMEOUT_MS, TIMEOUTS)
    if any(node.view < view for node, view in zip(nodes, before, strict=True)):
        raise Violation("I8: the view of an instance decreased")


def run_until_idle(nodes: Sequence[Instance], now_ms: int, kinds: Collection[TimerKind]) -> None:
    """Fire these timers, then deliver messages and fire short timers until none are left."""
    queue: deque[Delivery] = deque()
    for node in nodes:
        if node.deferred_request is not None and node.deferred_request.view <= node.view_limit:
            queue.append((node, node.build(node.deferred_request)))
            node.deferred_request = None
    delivered = 0
    while True:
        for node in nodes:
            node.now_ms = now_ms
            for timer in node.timers:
                if timer.kind in kinds and (kinds is not TIMEOUTS or timer.view <= node.view_limit):
                    queue.append((node, ports.TimerFired(timer)))
        if not queue:
            return
        while queue:
            node, event = queue.popleft()
            if isinstance(event, ports.TimerFired) and node.timers.pop(event.timer, None) is None:
                continue  # The timer was canceled after it was queued.
            for effect in node.feed(event):
                queue += route(nodes, node, effect)
            delivered += 1
            if delivered > DELIVERIES_MAX:
                raise Violation("I10: the instances keep sending messages without end")
        now_ms += SHORT_DELAY_MS
        kinds = SHORT_TIMERS


def route(nodes: Sequence[Instance], node: Instance, effect: Effect) -> list[Delivery]:
    """Return the deliveries that an effect causes within a group."""
    others = [other for other in nodes if other.own_index != node.own_index]
    match effect:
        case ports.FetchBlock():
            copies = [o.blocks[effect.block_hash] for o in others if effect.block_hash in o.blocks]
            return [(node, block) for block in copies[:1]]
        case ports.Broadcast():
            return [(other, ports.Received(node.peer, effect.message)) for other in others]
        case ports.Send():
            received = ports.Received(node.peer, effect.message)
            return [(other, received) for other in others if other.peer == effect.peer]
    return []


# --- Snapshots ------------------------------------------------------------------------------------

SHARED_TYPES: Final = (msgspec.Struct, Enum, FunctionType, Net, ValidatorSet, Timing, Schedule)
"""The types that snapshots share instead of copying. Their objects are immutable, or are meant to
change for all copies at once."""


class _SharingPickler(pickle.Pickler):
    """Stores objects of ``SHARED_TYPES`` in a dictionary instead of copying them."""

    def __init__(self, buffer: BytesIO, shared: dict[int, Any]) -> None:
        super().__init__(buffer, protocol=5)
        self._shared = shared

    def persistent_id(self, item: object) -> int | None:
        if not isinstance(item, SHARED_TYPES):
            return None
        self._shared[id(item)] = item
        return id(item)


class _SharingUnpickler(pickle.Unpickler):
    """Takes shared objects from the dictionary that a ``_SharingPickler`` filled."""

    def __init__(self, buffer: BytesIO, shared: dict[int, Any]) -> None:
        super().__init__(buffer)
        self._shared = shared

    def persistent_load(self, key: int) -> Any:
        return self._shared[key]


class Snapshot:
    """The saved state of an instance, which can be restored any number of times."""

    def __init__(self, node: Instance) -> None:
        self._shared: dict[int, Any] = {}
        node.history.clear()
        node.times.clear()
        node.effects.clear()
        buffer = BytesIO()
        _SharingPickler(buffer, self._shared).dump(node)
        self._data = buffer.getvalue()

    def restore(self) -> Instance:
        """Return a fresh copy."""
        instance: Instance = _SharingUnpickler(BytesIO(self._data), self._shared).load()
        return instance
