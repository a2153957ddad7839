"""How large a block this node proposes, and how long it lets it grow: quick, and worth its cost.

A block is agreed on only after every validator of a quorum has checked its transactions. Where that
takes longer than a view may last, views are given up and the work is done again, just when there is
most of it. So the size follows the time that recent blocks took: halved when they took too long,
raised by a quarter while they are quick (as TCP does with its window, RFC 5681). Small blocks say
nothing about large ones, so only those that use the present size raise it (RFC 7661).

A block also costs every validator as much as 50 to 60 transactions, however few it has. With time
to spare that does not matter. Otherwise blocks are slow to execute, and the leader lets the next
one grow accordingly before it builds it (ADR 0022). All of this is a leader's own choice within the
limits of the network and no rule of the protocol.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict, deque
from statistics import fmean
from typing import TYPE_CHECKING, Final

from consensus.messages import Proposal
from consensus.ports import Broadcast, Effect, Finalize, RequestVerification
from ledger.block import Header
from ledger.values import View

if TYPE_CHECKING:
    from node.node import Node

QUICK_SECONDS: Final = 0.2
"""From proposal to notarization: below it blocks may grow."""
SLOW_SECONDS: Final = 0.4
"""Above it blocks shrink: a validator twice as slow still has judged a block, and proposes the
next one, before the others stop waiting for it (0.8 s)."""
TRANSACTIONS_FIRST: Final = 1024
"""Size of the first blocks; a small machine agrees on such a block within ``SLOW_SECONDS``."""
TRANSACTIONS_MIN: Final = 64
"""Smaller blocks would cost more than their transactions."""
VIEWS_MAX: Final = 64
"""Proposals whose end is still awaited; older ones are given up."""

EXECUTIONS_KEPT: Final = 4
"""Few, so that blocks are prompt again as soon as a busy moment has passed."""
GROWTH_PER_EXECUTION: Final = 2
"""A block grows twice as long as those took: half of the time is left for what comes in."""
GROWTH_S_MAX: Final = 0.45
"""The others wait 800 ms for a proposal, from when they have agreed on the block before."""
QUIET_S: Final = 0.05
"""If nothing has come for so long, more than gossip gathers, clients wait for this very block."""


class Pacing:
    """Watches the engine's effects and how long blocks take to execute."""

    def __init__(self, node: Node) -> None:
        """Begin with blocks of a size that any machine can do."""
        self._node = node
        self._limit = TRANSACTIONS_FIRST
        self._view = View(0)
        self._proposed: OrderedDict[View, tuple[float, int]] = OrderedDict()
        """When each view's block was proposed, and how many transactions it has."""
        self._latest_s = -math.inf
        self._executions_s = deque([0.0], maxlen=EXECUTIONS_KEPT)

    @property
    def transactions_max(self) -> int:
        """Largest number of transactions to propose now."""
        return min(self._limit, self._node.state.parameters.block_transactions_max)

    def wait_s(self) -> float:
        """Return how long the next block, unless full, grows at least; negative if not."""
        waited_s = time.monotonic() - self._latest_s
        least_s = self._node.home.config.consensus.min_block_interval_ms / 1000 - waited_s
        # Alone, there are no votes to save, and waiting would leave the loop without work.
        if self._node.validators.size == 1:
            return least_s
        growth_s = min(GROWTH_S_MAX, GROWTH_PER_EXECUTION * fmean(self._executions_s))
        return max(least_s, min(growth_s - waited_s, QUIET_S - self._node.intake.quiet_s))

    # ------------------------------------------------------------------ how long blocks take

    def executed(self, seconds: float) -> None:
        """Note how long a block took to be executed and written, with all that came between."""
        self._executions_s.append(seconds)

    def watch(self, effects: list[Effect], view: View) -> None:
        """Note what a turn of the engine asked for, and the view in which it ended.

        The clock of a view starts with its proposal, own or received: an idle view may have been
        open for hours before.
        """
        if not effects and view == self._view:
            return
        now_s = time.monotonic()
        if view < self._view:  # the views of a new epoch
            self._proposed.clear()
            self._view = view
        for effect in effects:
            if isinstance(effect, Broadcast) and isinstance(effect.message, Proposal):
                self._start(effect.message.view, effect.message.header, now_s)
            elif isinstance(effect, RequestVerification):
                self._start(effect.header.view, effect.header, now_s)
            elif isinstance(effect, Finalize):
                self._observe("finalization", effect.certificate.view, now_s)
        if view != self._view:
            left, self._view = self._view, view
            taken = self._observe("notarization", left, now_s)
            if taken is not None:
                self._adapt(*taken)

    def _start(self, view: View, header: Header, now_s: float) -> None:
        if view not in self._proposed:
            self._latest_s = now_s
            self._proposed[view] = now_s, header.transaction_count
            if len(self._proposed) > VIEWS_MAX:
                self._proposed.popitem(last=False)

    def _observe(self, stage: str, view: View, now_s: float) -> tuple[float, int] | None:
        if view not in self._proposed:
            return None
        started_s, transactions = self._proposed[view]
        self._node.metrics.stage_seconds.labels(stage).observe(now_s - started_s)
        return now_s - started_s, transactions

    def _adapt(self, seconds: float, transactions: int) -> None:
        """Change the size after a block that took so long from its proposal to the next view."""
        limit, most = self.transactions_max, self._node.state.parameters.block_transactions_max
        if seconds > SLOW_SECONDS:
            self._limit = max(min(TRANSACTIONS_MIN, most), limit // 2)
        elif seconds < QUICK_SECONDS and transactions > limit // 2:
            self._limit = min(most, limit + limit // 4 + 1)
