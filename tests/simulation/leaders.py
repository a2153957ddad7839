"""Lasting faults that make one validator a bad leader although it stays connected.

A crashed validator is cheap, because the others do not wait for it. The validators here are up and
send messages, but their views fail or take long. They run a real node and sign nothing that an
honest validator would not sign, so the checker holds them to all its invariants.
"""

from collections.abc import Callable
from typing import Final

from consensus.messages import Proposal
from p2p.messages import BlockResponse, Message, TransactionBatch, Transactions
from tests.simulation.workload import Workload
from tests.simulation.world import World
from tests.testbed.links import Sent

SLOW_RUNNING_S: Final = 0.05
"""A slow validator runs 5% of the time."""

DISTANCE_MS: Final = 250
"""Extra one-way delay of a distant validator. Its views would succeed with the normal timeouts."""

LAGGING_EXECUTION_MS: Final = 500
"""Time in which a lagging validator executes a block. A busy chain produces ten in that time."""

WRONG_CLOCK_MS: Final = 5_000

SLIGHTLY_AHEAD_MS: Final = 500
"""The clock error at which some nodes accept a block's time at once (rule V2) and others do not."""

LATE_PROPOSAL_MS: Final = 700
"""Delay of a late proposal. It arrives just before the normal LEAD timeout."""

PRIVATE_TRANSACTION_EVERY_MS: Final = 2_000
"""Interval at which an empty promise gets a new transaction, because a crash loses the old ones."""


class FaultyLeader:
    """Gives an honest node one of the faults in ``LEADER_FAULTS``, until :meth:`recover`."""

    def __init__(self, world: World, index: int, fault: str) -> None:
        self._world = world
        self._machine = world.honest[index]
        self._has_recovered = False
        world.count(f"faulty leader: {fault}", index)
        inject: dict[str, Callable[[], None]] = {
            "slow": self._pause,
            "distant": lambda: self._add_distance(DISTANCE_MS),
            "lagging": self._slow_execution,
            "clock ahead": lambda: self._set_clock(WRONG_CLOCK_MS),
            "clock slightly ahead": lambda: self._set_clock(SLIGHTLY_AHEAD_MS),
            "clock behind": lambda: self._set_clock(-WRONG_CLOCK_MS),
            "empty promise": self._promise_private_transactions,
            "late proposal": lambda: self._filter_proposals(self._send_late),
            "partial proposal": lambda: self._filter_proposals(self._send_to_one_node),
            "alternating": lambda: self._filter_proposals(self._send_in_every_second_turn),
        }
        self._fault = fault
        inject[fault]()

    def recover(self) -> None:
        """End the fault."""
        self._has_recovered = True
        machine = self._machine
        machine.hardware.running_s = 1.0
        machine.execution_ms = 0
        machine.filter = None
        self._set_clock(0)
        if self._fault == "distant":
            self._add_distance(-DISTANCE_MS)

    def _pause(self) -> None:
        self._machine.hardware.running_s = SLOW_RUNNING_S

    def _add_distance(self, delay_ms: int) -> None:
        for pair, route in self._world.edge.routes.items():
            if self._machine.index in pair:
                route.delay_min_ms += delay_ms

    def _slow_execution(self) -> None:
        self._machine.execution_ms = LAGGING_EXECUTION_MS

    def _set_clock(self, offset_ms: int) -> None:
        self._machine.hardware.clock_offset_s = offset_ms / 1000

    def _promise_private_transactions(self) -> None:
        """Propose transactions that the node neither gossips nor serves."""
        withheld = TransactionBatch | Transactions | BlockResponse
        self._machine.filter = lambda _, message: None if isinstance(message, withheld) else message
        self._add_private_transaction()

    def _add_private_transaction(self) -> None:
        if self._has_recovered:
            return
        world = self._world
        Workload(world).submit(self._machine.index)
        world.after(PRIVATE_TRANSACTION_EVERY_MS, self._add_private_transaction)

    def _filter_proposals(self, send: Callable[[int, Proposal], Proposal | Sent | None]) -> None:
        def apply(target: int, message: Message) -> Message | Sent | None:
            return send(target, message) if isinstance(message, Proposal) else message

        self._machine.filter = apply

    def _send_late(self, target: int, proposal: Proposal) -> Sent:
        return [(LATE_PROPOSAL_MS / 1000, proposal)]

    def _send_to_one_node(self, target: int, proposal: Proposal) -> Proposal | None:
        recipient = (self._machine.index + 1) % len(self._world.node_indexes)
        return proposal if target == recipient else None

    def _send_in_every_second_turn(self, target: int, proposal: Proposal) -> Proposal | None:
        rotation = proposal.view // self._world.checker.sets[proposal.epoch].size
        return proposal if rotation % 2 else None
