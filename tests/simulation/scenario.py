"""A simulated world in which a test injects each fault explicitly."""

from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Final, Self

from ledger.instruments.governance import SetValidators
from ledger.values import Digest
from node.node import Node
from p2p.messages import Message
from tests.simulation.options import Options
from tests.simulation.workload import Workload
from tests.simulation.world import open_world

GOVERNANCE_MS: Final = 60_000
"""Time after which a scenario's governance transaction expires."""

HOUR_MS: Final = 3_600_000


class Scenario:
    """A context manager whose nodes are running and connected inside the ``with`` statement."""

    def __init__(self, options: Options | None = None) -> None:
        self._options = options or Options()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self.world = stack.enter_context(open_world(self._options))
            self.wait = self.world.wait
            self.clients = Workload(self.world)
            self.world.start()
            self.prepare()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stack.close()

    def prepare(self) -> None:
        """Do what a subclass needs before its test begins."""

    def node(self, index: int) -> Node:
        """Return the latest boot of a node."""
        return self.world.machines[index].node

    def wait_all(
        self,
        description: str,
        condition: Callable[[Node], bool],
        limit_ms: int,
        nodes: Iterable[int],
    ) -> int:
        """Run until a condition holds on all the given nodes, and return the elapsed time."""
        start_ms = self.world.now_ms
        in_time = self.wait(limit_ms, lambda: all(condition(self.node(i)) for i in nodes))
        assert in_time, f"not {description} in time"
        return self.world.now_ms - start_ms

    def wait_final(
        self, transaction_id: Digest, limit_ms: int, nodes: Iterable[int] = range(4)
    ) -> int:
        def has_executed(node: Node) -> bool:
            return self.world.machine_of(node.home.node_id).has_executed(transaction_id)

        return self.wait_all("final", has_executed, limit_ms, nodes)

    def wait_epoch(self, epoch: int, limit_ms: int, nodes: Iterable[int]) -> int:
        return self.wait_all("in the epoch", lambda n: n.replica.epoch >= epoch, limit_ms, nodes)

    def drop(self, is_dropped: Callable[[int, Message], bool] | None) -> None:
        """Drop every message for which ``is_dropped(target, message)`` is true; None drops none."""
        for machine in self.world.honest.values():
            machine.filter = (
                None
                if is_dropped is None
                else lambda target, message: None if is_dropped(target, message) else message
            )

    def remove(self, name: str) -> None:
        """Submit to node 0 a change, signed by all validators, that removes one validator."""
        world = self.world
        all_validators = world.universe.validators
        change = SetValidators(tuple(member for member in all_validators if member.name != name))
        until_ms = world.wall_ms() + GOVERNANCE_MS
        names = [member.name for member in all_validators]
        self.clients.submit_wire(0, world.universe.change(world.random, 1, until_ms, change, names))
