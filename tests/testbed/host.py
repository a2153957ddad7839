"""One machine of the test bed: its home, its line, and the node's process."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from consensus.ports import PeerId
from ledger.crypto import SigningKey
from ledger.values import Digest
from node.home.config import NodeConfig, P2pConfig, PeerEntry
from node.home.directory import MARKER, NODE_KEY, VALIDATOR_KEY, OpenHome, init_home
from node.home.keyfiles import write_key
from node.node import Node
from p2p.identity import Identity
from p2p.network import Handler
from p2p.peers import PeerConfig
from tests.testbed.links import Link, Pipe, PipeNetwork, Sent, Tamper
from tests.testbed.loop import Hardware, Process

if TYPE_CHECKING:
    from tests.testbed.bed import Bed


class Host:
    """A machine with a new home. Its node is not running yet.

    Args:
        bed: The network.
        name: The node's name, from which its keys are derived.
        path: The home directory, which must not exist.
        has_consensus_key: Whether the node votes while a validator set lists it.
    """

    node: Node
    """The node of the latest boot. After a crash, its database is closed."""
    network: PipeNetwork
    process: Process

    def __init__(self, bed: Bed, name: str, path: Path, *, has_consensus_key: bool) -> None:
        self.bed = bed
        self.name = name
        self.path = path
        self.node_seed = bed.keys.seed(f"node/{name}")
        self.peer_id = PeerId(SigningKey(self.node_seed).public_key)
        self.hardware = Hardware()
        self.uplink = Link()
        self.downlink = Link()
        self.tamper: Tamper | None = None
        """Replaces the messages that leave this machine. It outlasts a crash."""
        self.is_up = False
        self.has_power = True
        self.pipes: list[Pipe] = []
        """This machine's ends of its open connections."""
        self.received_bytes = 0
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._close: Callable[[], None] = lambda: None
        (path / NODE_KEY).parent.mkdir(parents=True, mode=0o700)
        (path / "genesis.json").write_bytes(bed.genesis_file)
        write_key(path / NODE_KEY, self.node_seed, passphrase=None)
        if has_consensus_key:
            write_key(path / VALIDATOR_KEY, bed.keys.seed(f"validator/{name}"), passphrase=None)
        init_home(path, rejoin=False)

    def __repr__(self) -> str:
        return self.name

    @property
    def height(self) -> int:
        """The height of the last executed block."""
        return self.node.progress.height

    def has_executed(self, transaction_id: Digest) -> bool:
        """Return whether the node is running, and has a transaction in an executed block."""
        return self.is_up and self.node.chain.locate_transaction(transaction_id) is not None

    def peer_entries(self) -> tuple[PeerEntry, ...]:
        """Return the peers of the node's configuration."""
        return tuple(
            PeerEntry(name=other.name, node_id=other.peer_id.hex(), address=f"{other.name}:1")
            for other in self.bed.hosts
            if other.name != self.name and self.bed.are_peers(self, other)
        )

    def boot(self, new_network: Callable[..., PipeNetwork] = PipeNetwork) -> None:
        """Start the node from its home."""
        assert not self.is_up
        config = NodeConfig(p2p=P2pConfig(peers=self.peer_entries()), consensus=self.bed.timing)
        self.process = Process(self.hardware)
        run = self.process.context.run
        home = run(OpenHome, self.path, config)
        with ExitStack() as on_error:
            on_error.callback(home.store.close)
            self.node = run(Node, home, partial(new_network, self, self.process))
            on_error.pop_all()
        assert isinstance(self.node.network, PipeNetwork)
        self.network = self.node.network
        self._close = self.node.close
        self.is_up = self.has_power = True
        self.start(self.node.run())

    def boot_without_node(self, handler: Handler) -> None:
        """Start only the network layer, so that a script can take the node's place."""
        self.process = Process(self.hardware)
        identity = Identity(self.node_seed)
        self.network = PipeNetwork(self, self.process, identity, self.bed.chain_id, "", 0, handler)
        self.network.update_peers(
            PeerConfig(entry.name, PeerId(bytes.fromhex(entry.node_id)), "", 1, is_validator=True)
            for entry in self.peer_entries()
        )
        self.is_up = True
        self.start(self.network.run())

    def send(self, target: Host, messages: Sent) -> None:
        """Send messages past ``tamper``, if the connection to the target is established."""
        for pipe in self.pipes:
            peer = pipe.channel.peer
            if pipe.target is target and peer is not None and peer.channel is pipe.channel:
                pipe.send(messages)

    def on_failure(self, error: BaseException) -> None:
        """End the run, because a task of the process has raised an error."""
        self.bed.loop.fail(error)

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine in the node's process."""
        process = self.process

        def on_done(task: asyncio.Task[T]) -> None:
            self._tasks.pop(task, None)
            error = None if task.cancelled() else task.exception()
            if error is not None and process.is_alive:
                self.on_failure(error)

        task = self.bed.loop.create_task(work, context=process.context.copy())
        task.add_done_callback(on_done)
        self._tasks[task] = None
        return task

    def crash(self, *, is_power_cut: bool = False) -> None:
        """Kill the node. After a power cut, nothing tells its peers that the connections are gone.

        The write in progress is lost, or is complete, or lacks only the signer marker's update.
        Later writes are lost. A torn write equals a lost one (``tests/unit/storage``).
        """
        assert self.is_up
        self.is_up = self.process.is_alive = False
        self.has_power = not is_power_cut
        self._interrupt_jobs()
        for pipe in list(self.pipes):
            pipe.close()
        for task in list(self._tasks):
            task.cancel()
        self._close()

    def _interrupt_jobs(self) -> None:
        for jobs in self.process.jobs.values():
            outcome = self.bed.random.choice(("lost", "complete", "without marker"))
            if jobs and outcome != "lost":
                marker = (self.path / MARKER).read_bytes()
                self.process.context.copy().run(jobs[0])
                if outcome == "without marker":
                    (self.path / MARKER).write_bytes(marker)
