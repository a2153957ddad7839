"""Where execution stands, everyone who waits for it, and whether it goes on.

A node is *ready* when a transaction that is sent to it now becomes final. That is judged by who may
vote, by the clock and by progress, never by connections alone. Whoever asks hears the same
sentences: ``/readyz``, ``/v1/status``, the log, and a transaction that waits.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from msgspec import Struct

from ledger.values import Digest, Height, TimeMs
from node.blocks import TIME_AHEAD_MS_MAX, PoolBlock
from node.clock import now_ms
from storage.chain import ChainStore

if TYPE_CHECKING:
    from consensus.ports import EngineStatus
    from ledger.validators import ValidatorSet
    from node.node import Node

RECENT_BLOCKS: Final = 1_024
"""Heights whose times are remembered."""
STEP_MS: Final = 5_000
"""Blocks within one step are one point of a plot."""
POINTS_MAX: Final = 60

BLOCKS_BEHIND_MAX: Final = 16
"""A node further behind the highest peer is syncing, not ready."""
STANDSTILL_S_MAX: Final = 10.0
"""Without a final block although there is work. Three leaders in a row that are away cost less."""

log = logging.getLogger("node")


@dataclass(slots=True)
class BlockTimes:
    """When this node saw a block reach a stage."""

    finalized_ms: TimeMs
    executed_ms: TimeMs | None = None


@dataclass(slots=True)
class Sample:
    """What became final here in one step, for the plots that people see."""

    time_ms: TimeMs
    """When the step began."""
    blocks: int = 0
    transactions: int = 0
    waits_s: float = 0.0
    """Sum over the transactions that were pending here, from arrival to execution."""
    waited: int = 0


class Progress:
    """The executed head, as a thing one can wait for."""

    def __init__(self, chain: ChainStore) -> None:
        """``chain`` has at least the genesis block."""
        self.height = chain.head().height
        """Executed and durable."""
        self.advanced_s = 0.0
        """Monotonic time at which :attr:`height` grew for the last time."""
        self._chain = chain
        self._times: OrderedDict[Height, BlockTimes] = OrderedDict()
        self._steps: deque[Sample] = deque(maxlen=POINTS_MAX)
        self._advanced = asyncio.Event()
        """Set, and replaced, when a block is executed."""
        self._settled: WeakValueDictionary[Digest, asyncio.Event] = WeakValueDictionary()
        """By transaction, as long as somebody waits for it."""

    @property
    def waiters(self) -> int:
        """Transactions that somebody waits for."""
        return len(self._settled)

    def roots_at(self, height: Height) -> tuple[Digest, Digest] | None:
        """Return state root and history root after a height; None if it is not executed here."""
        if height > self.height:
            return None
        executed = self._chain.require_executed(height)
        return Digest(executed.state_root), Digest(executed.history_root)

    def times_of(self, height: Height) -> BlockTimes | None:
        """Return when a recent block became final and executed here."""
        return self._times.get(height)

    def finalized(self, height: Height, time_ms: TimeMs) -> None:
        """Note that a block is final and queued for execution."""
        self._times[height] = BlockTimes(time_ms)
        if len(self._times) > RECENT_BLOCKS:
            self._times.popitem(last=False)

    def executed(self, block: PoolBlock, time_ms: TimeMs, waits_s: Sequence[float]) -> None:
        """Note that a block is executed and durable, and wake whoever waits for it.

        ``waits_s``: how long its transactions had waited that were pending here.
        """
        self.height, self.advanced_s = block.header.height, monotonic()
        times = self._times.get(self.height)
        if times is not None:
            times.executed_ms = time_ms
        step = self.steps(time_ms)[-1]
        step.blocks += 1
        step.transactions += len(block.transactions)
        step.waits_s += sum(waits_s)
        step.waited += len(waits_s)
        self._advanced.set()
        self._advanced = asyncio.Event()
        self.settled(transaction.id for transaction in block.transactions)

    def settled(self, transaction_ids: Iterable[Digest]) -> None:
        """Wake whoever waits for one of these."""
        if self._settled:
            for transaction_id in transaction_ids:
                event = self._settled.get(transaction_id)
                if event is not None:
                    event.set()

    def steps(self, now_ms: TimeMs) -> Sequence[Sample]:
        """Return the last steps up to now, also those without a block, oldest first."""
        present = TimeMs(now_ms - now_ms % STEP_MS)
        oldest = present - STEP_MS * (POINTS_MAX - 1)
        time_ms = max(self._steps[-1].time_ms + STEP_MS, oldest) if self._steps else present
        for begin_ms in range(time_ms, present + 1, STEP_MS):
            self._steps.append(Sample(TimeMs(begin_ms)))
        return self._steps

    async def wait_above(self, height: Height) -> Height:
        """Wait until the executed height is greater than ``height``; return it."""
        while self.height <= height:
            await self._advanced.wait()
        return self.height

    async def wait_transaction(self, transaction_id: Digest, timeout_s: float) -> None:
        """Wait until a block with this transaction is executed, none can be, or the time is up.

        The API bounds the number of those who wait.
        """
        event = self._settled.setdefault(transaction_id, asyncio.Event())
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await event.wait()


class Check(Struct):
    """One condition under which a transaction sent now becomes final."""

    name: str
    ok: bool
    value: str | int | float
    limit: str | int | float
    detail: str
    """What is the matter, if it is not kept."""

    def __post_init__(self) -> None:
        if self.ok:
            self.detail = ""

    @property
    def is_local(self) -> bool:
        """Tell whether it concerns this node alone: the chain goes on without it."""
        return self.name in ("synced", "voting")


def reason_of(checks: Iterable[Check]) -> str | None:
    """Say in one line why these checks fail; None if none does."""
    return "; ".join(check.detail for check in checks if not check.ok) or None


class Readiness:
    """Judges one node."""

    def __init__(self, node: Node) -> None:
        """Begin as if there had been no work until now."""
        self._node = node
        self._rest_s = monotonic()
        """When there was nothing to do for the last time; as exact as :meth:`watch` is frequent."""
        self._failing: tuple[str, ...] = ()
        self.reason: str | None = None
        """Why no transaction becomes final, as of the last :meth:`watch`; None if one does."""

    def checks(self) -> list[Check]:
        """Return every condition with the value found; what fails says what is the matter."""
        engine = self._node.engine
        status = engine.status()
        return [
            _quorum(status, engine.config.validators),
            self._synced(),
            _consensus(status.halted),
            self._voting(status.quarantined),
            self._clock(),
            self._progress(),
        ]

    def watch(self) -> None:
        """Look at everything once a second; log what has changed."""
        node = self._node
        if not (len(node.mempool) or node.engine.status().active):
            self._rest_s = monotonic()
        failed = [check for check in self.checks() if not check.ok]
        self.reason = reason_of(failed)
        names = tuple(check.name for check in failed)
        if names == self._failing:
            return
        self._failing = names
        if failed:
            log.warning("not_ready", extra={"reason": self.reason})
        else:
            log.info("ready", extra={"height": node.progress.height})

    def network_height(self) -> Height:
        """Return the highest height that a connected peer or this node has executed."""
        peers = self._node.network.peers()
        heights = [peer.height or 0 for peer in peers if peer.is_connected]
        return Height(max([self._node.progress.height, *heights]))

    def _synced(self) -> Check:
        behind = self.network_height() - self._node.progress.height
        detail = f"{behind:,} blocks behind the highest peer, catching up"
        return Check("synced", behind <= BLOCKS_BEHIND_MAX, behind, BLOCKS_BEHIND_MAX, detail)

    def _voting(self, is_quarantined: bool) -> Check:
        detail = (
            "this validator may have forgotten own votes: it casts none until a quorum of "
            "others has told it from which view on it may, and that view has come"
        )
        value = "quarantined" if is_quarantined else "allowed"
        return Check("voting", not is_quarantined, value, "allowed", detail)

    def _clock(self) -> Check:
        """Compare with the latest block: the next is younger, and has no votes before its time."""
        ahead_ms = max(0, self._node.chain.head().header.time_ms - now_ms())
        is_right = ahead_ms <= TIME_AHEAD_MS_MAX
        detail = (
            f"the latest block is {-(-ahead_ms // 1000):,} s ahead of this machine's clock: set "
            "the clock, or wait until it has caught up"
        )
        return Check("clock", is_right, ahead_ms / 1000, TIME_AHEAD_MS_MAX / 1000, detail)

    def _progress(self) -> Check:
        """Notice what none of the other conditions knows."""
        waits_s = round(monotonic() - max(self._rest_s, self._node.progress.advanced_s), 1)
        detail = f"nothing has become final for {waits_s:,.0f} s"
        return Check("progress", waits_s <= STANDSTILL_S_MAX, waits_s, STANDSTILL_S_MAX, detail)


def _quorum(status: EngineStatus, validators: ValidatorSet) -> Check:
    shortfall = status.shortfall
    away = {"missing": status.missing, "connected, but not voting": status.silent}
    names = [
        f"{what}: {', '.join(sorted(validators[index].name for index in indices))}"
        for what, indices in away.items()
        if indices
    ]
    chambers = {"government": shortfall.government, "commercial": shortfall.commercial}
    of_chamber = " and ".join(f"{count} {name}" for name, count in chambers.items() if count)
    more = max(shortfall.members, *chambers.values())
    detail = (
        f"{more} more validator{'' if more == 1 else 's'} needed"
        f"{of_chamber and f' (at least {of_chamber})'}; {'; '.join(names)}"
    )
    is_there, needed = not any(shortfall), validators.missing_for_quorum(0).members
    voting = len(set(status.connected) - set(status.silent))
    return Check("quorum", is_there, voting, needed, detail)


def _consensus(halted: str | None) -> Check:
    detail = f"this node has stopped voting for good: {halted}"
    return Check("consensus", halted is None, halted or "running", "running", detail)
