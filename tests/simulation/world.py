"""Assembles one simulated network: its nodes, links, checker and random number generator.

The :class:`World` identifies nodes by index and tracks their connections. It provides the actions
that boot and crash nodes. :mod:`tests.simulation.faults` decides when those actions
happen, and :mod:`tests.simulation.simulation` drives the phases of a run.
"""

from collections import Counter
from collections.abc import Callable
from functools import cache
from random import Random
from struct import Struct
from typing import Final

from consensus import ports
from consensus.messages import Certificate
from consensus.ports import EngineConfig, PeerId
from consensus.rules import leader_order
from ledger.block import Block
from ledger.validators import Value, VoteKind
from ledger.values import Digest, Epoch, Signature, View
from storage.schema import QUARANTINE_KEY
from tests.simulation.byzantine import ACTORS, Actor
from tests.simulation.checker import Checker, Violation
from tests.simulation.hardware import Disk, Image, Link, Network, Timeline
from tests.simulation.options import Options
from tests.simulation.process import Node, Process
from tests.simulation.puppets import Conspiracy
from tests.simulation.universe import GENESIS_TIME_MS, Universe

CLOCK_START_MS: Final = 60_000
"""Time from the genesis block to the start of a run. It exceeds the clock skew of any node."""

_VOTE_LAYOUT: Final = Struct(">48xQQBQ32s")
"""Layout of a vote's signed bytes after tag and chain id: epoch, view, kind, parent view, hash."""


class World:
    """One simulated network."""

    def __init__(self, options: Options, timeline: Timeline) -> None:
        self.options = options
        self.random: Random = Random(options.seed)
        self.timeline = timeline
        self.clock_ms = 0
        """Offset that is added to the wall clocks of all nodes."""
        self.timing = ports.Timing(idle_ms=options.idle_ms)
        self.faults: Counter[str] = Counter()
        self.coverage: Counter[str] = Counter()
        """How often each rare code path was taken."""
        self.universe = Universe(options)
        initial = self.universe.validators
        joiners = [self.universe.all_validators[name] for name in options.joiners]
        validators = [*initial, *joiners]
        self.names: Final = {member.name: index for index, member in enumerate(validators)}
        self.byzantine: Final = {
            self.names[name]: behaviour for name, behaviour in options.byzantine
        }
        self._keys = [self.universe.key_pair(f"consensus {member.name}") for member in validators]
        self.checker = Checker(
            self.universe, frozenset(self._keys[index].public_key for index in self.byzantine)
        )
        self.net = Network(timeline, self.random)
        self.node_indexes = tuple(range(len(validators) + options.observers))
        owners = [*self.names, *(f"of observer {i}" for i in range(options.observers))]
        self.peer_ids = [PeerId(self.universe.key_pair(f"node {o}").public_key) for o in owners]
        self.peer_indexes = {peer: index for index, peer in enumerate(self.peer_ids)}
        self._leader_order = cache(
            lambda e: leader_order(self.universe.chain_id, e, self.checker.sets[e])
        )
        self.peers_of = {
            index: tuple(other for other in self.node_indexes if self._are_peers(index, other))
            for index in self.node_indexes
        }
        """The nodes that each node is configured to connect to."""
        self._disconnected: set[tuple[int, int]] = set()
        self.conspiracy = Conspiracy(self)
        self.nodes: dict[int, Node] = {}
        """Honest nodes by index."""
        self.actors: dict[int, Actor] = {}
        """Byzantine validators by index."""
        for index in self.node_indexes:
            self._add_node(index)

    # --- Lookups ----------------------------------------------------------------------------------

    def key_of(self, index: int) -> bytes | None:
        """Return a node's public consensus key, or None for an observer."""
        return bytes(self._keys[index].public_key) if index < len(self._keys) else None

    def leader(self, epoch: Epoch, view: View) -> int:
        """Return the index of the node that leads a view."""
        members = self.checker.sets[epoch]
        order = self._leader_order(epoch)
        return self.peer_indexes[PeerId(members[order[view % len(order)]].node_key)]

    def running(self) -> dict[int, Process]:
        """Return the processes of the honest nodes that are up, by index."""
        return {i: node.process for i, node in self.nodes.items() if node.process and node.is_up}

    def most_advanced(self) -> Process | None:
        """Return the running honest process with the greatest executed height."""
        return max(
            self.running().values(), key=lambda p: p.components.progress.height, default=None
        )

    def validator_indexes(self) -> list[int]:
        """Return the indexes of the nodes in the newest validator set."""
        members = self.checker.sets[max(self.checker.sets)]
        return [self.peer_indexes[PeerId(member.node_key)] for member in members]

    def find_block(self, digest: Digest) -> Block | None:
        """Return a complete block if any running honest node has it."""
        for process in self.running().values():
            pooled = process.components.pool.get(digest)
            found = process.components.chain.block(digest) if pooled is None else pooled.wire_block
            if found is not None:
                return found
        return None

    def signer(self, index: int) -> Callable[[bytes], Signature]:
        """Return a validator's signing function.

        Byzantine votes are also reported to the checker.
        """
        key = self._keys[index]
        if index not in self.byzantine:
            return key.sign

        def sign_registered(message: bytes) -> Signature:
            if len(message) != _VOTE_LAYOUT.size or not message.startswith(b"MBI-VOTE-v1"):
                raise Violation("I3", "a consensus key signed something other than a vote")
            epoch, view, kind, parent_view, digest = _VOTE_LAYOUT.unpack(message)
            statement = VoteKind(kind), Value(parent_view, digest)
            members = self.checker.sets.get(epoch)
            member = None if members is None else members.index_of_key(key.public_key)
            if member is not None:
                self.checker.add_statement((epoch, view), member, statement)
            return key.sign(message)

        return sign_registered

    # --- Time and statistics ----------------------------------------------------------------------

    def wall_ms(self) -> int:
        """Return the shared wall clock time, to which each node adds its own offset."""
        return GENESIS_TIME_MS + CLOCK_START_MS + self.timeline.now_ms + self.clock_ms

    def count(self, fault: str) -> None:
        """Count an injected fault."""
        self.faults[fault] += 1

    def on_epoch(self, config: EngineConfig, closing: Certificate) -> None:
        """Report a node's new epoch to the checker, and move the Byzantine actors to that epoch."""
        epoch = config.epoch
        base = Digest(closing.value.block_hash)
        self.checker.on_epoch(epoch, config.validators, base)
        if epoch > self.conspiracy.epoch:
            self.conspiracy.open_epoch(epoch, config.base, base)
            self.timeline.record(f"epoch {epoch} opens with {[m.name for m in config.validators]}")

    # --- Node lifecycle ---------------------------------------------------------------------------

    def create_node(self, index: int) -> Node:
        """Return a new node with an empty disk. Twins create two nodes with the same index."""
        key = self._keys[index] if index < len(self._keys) else None
        return Node(index, key, Disk(self.timeline, self.random, self.faults))

    def start(self) -> None:
        """Boot all nodes except the joiners, which the governance workload starts later."""
        for index in self.node_indexes:
            if index in self.actors:
                self.actors[index].start()
            elif not self.universe.validators.size <= index < len(self._keys):
                self.boot(self.nodes[index])

    def add_observer(self, peer: int) -> int:
        """Start a new observer that has a reliable link to one peer, and return its index."""
        index = len(self.node_indexes)
        peer_id = PeerId(self.universe.key_pair(f"node of newcomer {index}").public_key)
        self.node_indexes += (index,)
        self.peer_ids.append(peer_id)
        self.peer_indexes[peer_id] = index
        self.peers_of[index] = (peer,)
        self.peers_of[peer] += (index,)
        self._add_node(index)
        self.net.heal((index, peer), self.options.delta_ms)
        self.boot(self.nodes[index])
        return index

    def boot(self, node: Node) -> None:
        """Start a node's process from its disk, if it is down."""
        if node.is_up:
            return
        node.boots += 1
        self.timeline.record(f"{node.index} boots (boot number {node.boots})")
        node.process = Process(self, node)
        node.process.guarded(node.process.boot)
        if node.is_up and node.index in self.nodes:
            self._notify_peers(node.index, is_up=True)

    def crash(self, node: Node, cause: str) -> None:
        """Kill a node's process. Its unsynced writes may be lost."""
        if node.process is None or not node.process.is_alive:
            return
        if self.byzantine:
            self.checker.check_memory(node)
        node.process.is_alive = False
        lost = node.disk.crash()
        self.timeline.record(f"{node.index} crashes {cause}, {lost} writes lost")
        self.count(f"crash {cause}")
        if lost:
            self.count("crash that lost writes")
        if node.index in self.nodes:
            self._notify_peers(node.index, is_up=False)

    def restore_disk(self, node: Node, image: Image) -> None:
        """Replace a node's disk content with an image, and put the node into quarantine."""
        node.disk.restore({**image, QUARANTINE_KEY: b"votes may be lost"})
        node.durable_height = 0

    def replace_disk(self, node: Node) -> None:
        """Restart a node with an empty disk, as an operator does with ``mbi node rejoin``."""
        self.crash(node, "for a disk replacement")
        self.restore_disk(node, {})
        self.boot(node)

    # --- Connections ------------------------------------------------------------------------------

    def is_connected(self, one: int, other: int) -> bool:
        """Return whether two nodes are both running and their connection is open."""
        pair = (one, other) if one < other else (other, one)
        return pair not in self._disconnected and self._is_up(one) and self._is_up(other)

    def set_connected(self, one: int, other: int, *, connected: bool) -> None:
        """Open or close the connection between two nodes, and notify both."""
        pair = (min(one, other), max(one, other))
        if other not in self.peers_of[one] or connected == (pair not in self._disconnected):
            return
        self._disconnected ^= {pair}
        if self._is_up(one) and self._is_up(other):
            self._notify(one, other, is_up=connected)
            self._notify(other, one, is_up=connected)

    def reconnect_all(self) -> None:
        """Reopen all closed connections."""
        for one, other in sorted(self._disconnected):
            self.set_connected(one, other, connected=True)

    def _is_up(self, index: int) -> bool:
        return index in self.actors or self.nodes[index].is_up

    def _notify_peers(self, index: int, *, is_up: bool) -> None:
        for peer in self.peers_of[index]:
            pair = (min(index, peer), max(index, peer))
            if pair not in self._disconnected and self._is_up(peer):
                self._notify(peer, index, is_up=is_up)

    def _notify(self, listener: int, peer_index: int, *, is_up: bool) -> None:
        node = self.nodes.get(listener)
        if node is not None and node.process is not None:
            event = ports.PeerConnected if is_up else ports.PeerDisconnected
            node.process.feed(event(self.peer_ids[peer_index]))

    # --- Construction -----------------------------------------------------------------------------

    def _are_peers(self, one: int, other: int) -> bool:
        options = self.options
        low, high = sorted((one, other))
        first_observer = len(self._keys)
        if low == high:
            return False
        if not options.gateway or high < first_observer:
            return True
        if low < first_observer:
            return (low, high) == (self.names[options.gateway], first_observer)
        are_ends = (low, high) == (first_observer, self.node_indexes[-1])
        are_adjacent = high == low + 1 or (are_ends and options.observer_layout == "ring")
        return are_adjacent or options.observer_layout == "mesh"

    def _add_node(self, index: int) -> None:
        if index in self.byzantine:
            self.actors[index] = ACTORS[self.byzantine[index]](self, index)
        else:
            self.nodes[index] = self.create_node(index)
        options = self.options
        link = Link(
            self.random.randint(1, options.delay_ms),
            self.random.randint(1, options.spread_ms),
            options.loss_percent,
            options.duplicate_percent,
        )
        self.net.attach(index, (self.actors.get(index) or self.nodes[index]).on_packet, link)
