"""The consensus loop: gives the engine its inputs, performs its effects, and runs its timers.

The consensus *engine* (:mod:`consensus.engine`) does no I/O. It receives inputs and returns
*effects*, which are instructions such as "send this vote" or "set this timer". The *driver*
(:mod:`node.blocks.driver`) queues the engine's inputs and prepares its database writes, also
without I/O. The *runner* connects both to the event loop, the disk and the network.

Start reading at :meth:`ConsensusRunner.run`.
"""

import asyncio
import json
import logging
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import asdict

from consensus import ports
from consensus.epochs import Replica
from ledger.values import Epoch, View
from node.admission.pipeline import Admission
from node.blocks.block_size import BlockSizer
from node.blocks.builder import BlockBuilder
from node.blocks.driver import Driver, PendingWrite
from node.blocks.evidence import EvidencePool
from node.blocks.validation import BlockValidator
from node.core.clock import now_ms
from node.core.peers import PeerManager
from node.core.shared import Spawn
from node.core.threads import Writer
from node.home.directory import OpenHome
from node.home.files import replace_file
from node.sync.fetcher import Fetcher
from p2p.messages import (
    Priority,
)
from p2p.network import Network
from storage.chain import Evidence

_PROPOSAL_TIMER: Final = "proposal"
"""Key in ``ConsensusRunner._timers`` of the timer that delays a proposal so that more
transactions can arrive. All other entries there are timers of the engine."""

log = logging.getLogger("node")


class _PendingProposal(NamedTuple):
    """The engine's request to build a block, with the epoch and view in which it was made."""

    request: ports.RequestProposal
    epoch: Epoch
    view: View


class ConsensusRunner:
    """Runs the consensus engine on the event loop."""

    def __init__(
        self,
        driver: Driver,
        *,
        home: OpenHome,
        writer: Writer,
        network: Network,
        peers: PeerManager,
        admission: Admission,
        builder: BlockBuilder,
        block_sizer: BlockSizer,
        block_validator: BlockValidator,
        fetcher: Fetcher,
        evidence: EvidencePool,
        spawn: Spawn,
    ) -> None:
        """Connect the driver to the components that carry out the engine's effects.

        Args:
            driver: Owns the engine and its queue of inputs.
            home: Records a halt and its evidence.
            writer: Makes votes durable before they are sent.
            network: Sends the engine's messages.
            peers: Penalizes the peers that the engine reports.
            admission: Tells whether transactions are still arriving for a proposal.
            builder: Decides when a proposal is due.
            block_sizer: Observes the effects, to measure how long blocks take to become final.
            block_validator: Validates proposed and fetched blocks.
            fetcher: Fetches the blocks that the engine lacks.
            evidence: Stores and relays conflicting votes.
            spawn: Starts the tasks that validate blocks.
        """
        self._driver = driver
        self.halt_reason: str | None = None
        """The reason why the engine has halted, or None while it has not."""
        self._home = home
        self._writer = writer
        self._network = network
        self._peers = peers
        self._admission = admission
        self._builder = builder
        self._block_sizer = block_sizer
        self._block_validator = block_validator
        self._fetcher = fetcher
        self._evidence = evidence
        self._spawn = spawn
        self._input_posted = asyncio.Event()
        self._timers: dict[ports.Timer | str, asyncio.TimerHandle] = {}
        self._pending_proposal: _PendingProposal | None = None

    @property
    def _replica(self) -> Replica:
        return self._driver.replica

    def post(self, event: ports.Input) -> None:
        """Queue an input for the engine's next turn."""
        self._driver.post(event)
        self._input_posted.set()

    async def run(self) -> None:
        """Repeatedly pass the queued inputs to the engine (one *turn*), and perform its effects."""
        inbox = self._driver.inbox
        await self.perform(self._replica.start(_loop_time_ms()))
        while True:
            await self._input_posted.wait()
            effects = self._driver.turn(_loop_time_ms())
            if not inbox:
                self._input_posted.clear()
            self._block_sizer.on_effects(effects, self._replica.view)
            await self.perform(effects)
            if inbox:
                await asyncio.sleep(0)  # Let other tasks run before the next turn.

    async def perform(self, effects: Sequence[ports.Effect]) -> None:
        """Make the votes of a turn durable, and then perform the turn's effects in order."""
        await self._write(self._driver.prepare_write(effects))
        for effect in effects:
            self._perform(effect)

    def _perform(self, effect: ports.Effect) -> None:
        match effect:
            case ports.Broadcast(message):
                self._network.broadcast(message, priority=Priority.CONSENSUS)
            case ports.Send(peer, message):
                self._network.send(peer, message, priority=Priority.CONSENSUS)
            case ports.SetTimer(timer, at_ms):
                self._set_timer(timer, at_ms)
            case ports.CancelTimer(timer):
                self._cancel_timer(timer)
            case ports.RequestProposal():
                replica = self._replica
                self._pending_proposal = _PendingProposal(effect, replica.epoch, replica.view)
                self.propose_when_due()
            case ports.RequestValidation():
                self._spawn(("validate", effect.block_hash), self._validate(effect))
            case ports.FetchBlock():
                self._fetcher.fetch_block(effect)
            case ports.CancelFetch(block_hash):
                self._fetcher.cancel(block_hash)
            case ports.FetchChain():
                self._fetcher.fetch_chain(effect)
            case ports.Finalize():
                self._driver.finalize(effect)
            case ports.ReportEvidence(first, second):
                self._evidence.add(Evidence(first, second))
            case ports.Penalize(peer, reason):
                self._peers.penalize(peer, reason)
            case ports.Halt():
                self._halt(effect)

    async def flush_deferred_writes(self) -> None:
        """Write the certificates that the driver has kept for the write of the next vote."""
        await self._write(self._driver.prepare_write(effects=(), flush=True))

    def close(self) -> None:
        """Cancel all timers. Call this after :meth:`run` ends."""
        for timer in list(self._timers):
            self._cancel_timer(timer)

    def propose_when_due(self) -> None:
        """Build the block that the engine has requested, or set a timer if it is not due yet."""
        pending = self._pending_proposal
        if pending is None:
            return
        self._cancel_timer(_PROPOSAL_TIMER)
        is_current = pending.epoch == self._replica.epoch and pending.view == self._replica.view
        if is_current:
            parent = pending.request.parent
            validator_count = self._replica.config.validators.size
            delay_s = self._builder.delay_s(parent, validator_count, self._admission.idle_s)
            if delay_s > 0:
                loop = asyncio.get_running_loop()
                # Building reads the state. The event loop would only log an error in doing so.
                self._timers[_PROPOSAL_TIMER] = loop.call_later(
                    delay_s, self._network.run_callback, self.propose_when_due
                )
                return
            # Flush the buffered gossip first, so that peers have the transactions of the proposal.
            self._network.flush_gossip()
            self._driver.build(pending.request)
        self._pending_proposal = None

    async def _validate(self, request: ports.RequestValidation) -> None:
        # If the block's time is slightly too far ahead of the local clock, wait until it is valid.
        if wait_ms := self._block_validator.clock_wait_ms(request.header):
            await asyncio.sleep(wait_ms / 1000)
        verdict = await self._block_validator.validate(request)
        self._driver.on_validated(request.block_hash, verdict)

    async def _write(self, write: PendingWrite | None) -> None:
        if write is not None:
            await self._writer.write(write.batch, after_write=write.after_write)

    def _set_timer(self, timer: ports.Timer, at_ms: int) -> None:
        self._cancel_timer(timer)
        # The extra millisecond ensures that, despite rounding, the timer never fires at a time that
        # the engine reads as earlier than `at_ms`.
        at_s = (at_ms + 1) / 1000
        self._timers[timer] = asyncio.get_running_loop().call_at(at_s, self._on_timer, timer)

    def _cancel_timer(self, timer: ports.Timer | str) -> None:
        handle = self._timers.pop(timer, None)
        if handle is not None:
            handle.cancel()

    def _on_timer(self, timer: ports.Timer) -> None:
        del self._timers[timer]
        self.post(ports.TimerFired(timer))

    def _halt(self, effect: ports.Halt) -> None:
        """Save the evidence for a halt and leave the network. HTTP then only explains the halt.

        The engine halts when it detects a safety violation, for example because a second process
        is running with this validator's keys. Peers keep one connection per node id, so if this
        process is the duplicate, it must disconnect to let the original validator connect.

        The halt is recorded in the home directory, so that a supervisor's restart cannot make the
        node vote again.
        """
        self.halt_reason = effect.reason
        path = self._home.path / f"halt-{now_ms()}.json"
        replace_file(path, json.dumps(asdict(effect), default=_to_json, indent=2).encode())
        self._home.record_halt(effect.reason, evidence=path)
        log.error("halted", extra={"reason": effect.reason, "evidence": str(path)})
        self._network.leave("halted", f"the node has halted: {effect.reason}")


def _to_json(value: Any) -> object:
    """Convert bytes to hex and a struct to a dictionary, for ``json.dumps``."""
    return value.hex() if isinstance(value, bytes) else asdict(value)


def _loop_time_ms() -> int:
    """Return the event loop's monotonic time, on which the engine's timers are based."""
    return int(asyncio.get_running_loop().time() * 1000)
