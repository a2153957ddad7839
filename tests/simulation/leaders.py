"""Lasting faults that make one validator a bad leader although it stays connected.

A crashed validator is cheap, because the others do not wait for it. The validators here are up and
send messages, but their views fail or take long. They run the real engine and sign nothing that an
honest validator would not sign, so the checker holds them to all its invariants.
"""

from collections.abc import Callable
from typing import Final

from consensus.messages import Proposal
from p2p.messages import BlockResponse, Message, TransactionBatch, Transactions
from tests.simulation.process import PAUSE_PERIOD_MS
from tests.simulation.world import World

SLOW_RUNNING_MS: Final = PAUSE_PERIOD_MS // 20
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
        self._node = world.nodes[index]
        self._has_recovered = False
        world.count(f"faulty leader: {fault}")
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
        node = self._node
        node.running_ms = PAUSE_PERIOD_MS
        node.execution_ms = 0
        node.clock_offset_ms = 0
        node.filter = None
        if self._fault == "distant":
            self._add_distance(-DISTANCE_MS)

    def _pause(self) -> None:
        self._node.running_ms = SLOW_RUNNING_MS

    def _add_distance(self, delay_ms: int) -> None:
        for pair, link in self._world.net.links.items():
            if self._node.index in pair:
                link.delay_min_ms += delay_ms

    def _slow_execution(self) -> None:
        self._node.execution_ms = LAGGING_EXECUTION_MS

    def _set_clock(self, offset_ms: int) -> None:
        self._node.clock_offset_ms = offset_ms

    def _promise_private_transactions(self) -> None:
        """Propose transactions that the node neither gossips nor serves."""
        withheld = TransactionBatch | Transactions | BlockResponse
        self._node.filter = lambda _, message: None if isinstance(message, withheld) else message
        self._add_private_transaction()

    def _add_private_transaction(self) -> None:
        if self._has_recovered:
            return
        world = self._world
        process = self._node.process
        if process is not None:
            wire = world.universe.transfer(world.random, world.wall_ms())
            process.guarded(process.add_transactions, (wire,), False)
        world.timeline.after(PRIVATE_TRANSACTION_EVERY_MS, self._add_private_transaction)

    def _filter_proposals(self, send: Callable[[int, Proposal], Proposal | None]) -> None:
        def apply(target: int, message: Message) -> Message | None:
            return send(target, message) if isinstance(message, Proposal) else message

        self._node.filter = apply

    def _send_late(self, target: int, proposal: Proposal) -> None:
        world = self._world
        world.timeline.after(LATE_PROPOSAL_MS, world.net.send, self._node.index, target, proposal)

    def _send_to_one_node(self, target: int, proposal: Proposal) -> Proposal | None:
        recipient = (self._node.index + 1) % len(self._world.node_indexes)
        return proposal if target == recipient else None

    def _send_in_every_second_turn(self, target: int, proposal: Proposal) -> Proposal | None:
        rotation = proposal.view // self._world.checker.sets[proposal.epoch].size
        return proposal if rotation % 2 else None
