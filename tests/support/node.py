"""Builds nodes and their shared state for tests, on a test chain or in a new home directory."""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import uvloop

from consensus.ports import Input
from ledger.crypto import SignatureItem, verify, verify_many
from mbi.localnet.builder import build_network
from mbi.localnet.network import plan_nodes
from node.core.clock import CpuTimers
from node.core.shared import Core
from node.core.threads import Verifier
from node.home.config import NodeConfig, load_config
from node.home.directory import OpenHome
from node.http.collector import render_metrics
from node.http.limits.connection import ConnectionTable
from node.node import Node
from p2p.identity import Identity
from p2p.network import Network
from storage.signer import claim_database
from tests.support.chain import Chain

DEADLINE_S = 30.0
"""Longest wait for an expected event. It only ends a hung test."""


def make_core(chain: Chain, post: Callable[[Input], None] = lambda _: None) -> Core:
    """Return the shared state of a node on a test chain. Its clock shows the next block's time."""
    return Core(chain.records, now_ms=lambda: chain.next_time_ms, verify=verify, post=post)


def make_homes(path: Path, validators: int) -> list[Path]:
    """Create a network in a new directory, and return the homes of its validators."""
    network = build_network(path / "n", plan_nodes(validators, 0, 26100), seed="a node")
    return [node.home_path for node in network.nodes]


def make_node(path: Path) -> Node:
    """Return the only validator of a new network in a new directory. It is not started."""
    (home,) = make_homes(path, 1)
    return Node(OpenHome(home, load_config(home, {"MBI_P2P__PORT": "0"})))


class _ObserverHome(OpenHome):
    """The home of an observer that shares the database and the state of a test chain."""

    def __init__(self, chain: Chain, config: NodeConfig, path: Path) -> None:
        vars(self).update(vars(chain.records))
        self.path = path
        self.config = config
        self.genesis = chain.genesis
        self.identity = Identity(b"o" * 32)
        self.node_id = self.identity.node_id
        self.owns_database = claim_database(self.store, self.node_id) == self.node_id


def make_observer(
    chain: Chain,
    config: NodeConfig | None = None,
    path: Path = Path(),
    new_network: Callable[..., Network] = Network,
) -> Node:
    """Return a node that reads a test chain. It is not started, and needs no closing."""
    return Node(_ObserverHome(chain, config or NodeConfig(), path), new_network)


async def until(condition: Callable[[], bool]) -> None:
    """Yield to the event loop until the condition holds."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():  # noqa: ASYNC110 - this yields, and does not wait for time to pass
            await asyncio.sleep(0)


@contextmanager
def running(coroutine: Coroutine[Any, Any, None]) -> Iterator[None]:
    """Run a fixture's background task, and raise its error at the end.

    If the task crashes, the test is cancelled, because it would otherwise wait forever.
    """

    def on_done(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and task.exception() is not None:
            for other in asyncio.all_tasks():
                other.cancel()

    task = asyncio.create_task(coroutine)
    task.add_done_callback(on_done)
    try:
        yield
    finally:
        if task.done():
            task.result()
        task.cancel()


@cache
def metrics_page() -> str:
    """Return the ``/metrics`` page of a new node."""
    with TemporaryDirectory() as path, closing(make_node(Path(path))) as node:
        connections = ConnectionTable(node.home.config.http, node.metrics)
        return render_metrics(node, connections).decode()


@contextmanager
def in_a_thread(*coroutines: Coroutine[Any, Any, None]) -> Iterator[asyncio.AbstractEventLoop]:
    """Run coroutines on an event loop in another thread, and raise their errors at the end."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        loop = runner.get_loop()
        tasks = [loop.create_task(coroutine) for coroutine in coroutines]
        thread = threading.Thread(target=loop.run_until_complete, args=[asyncio.wait(tasks)])
        thread.start()
        try:
            yield loop
        finally:
            for task in tasks:
                loop.call_soon_threadsafe(task.cancel)
            thread.join()
        for task in tasks:
            if not task.cancelled():
                task.result()


class InlineVerifier(Verifier):
    """Verifies signatures on the event loop. A test pauses it by clearing ``gate``."""

    def __init__(self) -> None:
        super().__init__(CpuTimers())
        self.group_sizes: list[int] = []
        """The number of signatures in each call so far."""
        self.gate = asyncio.Event()
        self.gate.set()

    async def verify(self, items: Sequence[SignatureItem], *, urgent: bool = False) -> list[bool]:
        """Yield once, wait for the gate, and return whether each signature is valid."""
        self.group_sizes.append(len(items))
        await asyncio.sleep(0)
        await self.gate.wait()
        return verify_many(items)
