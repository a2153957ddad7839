"""Runs the consensus engine: queues its inputs, persists its votes, and handles its block effects.

The engine performs no I/O. It returns *effects*, which are instructions such as "send this vote".
Like the engine, the driver has no event loop, timer or socket. Its caller, ``node.runner``, runs
the engine in *turns*, each of which has three steps. The order of these steps makes a crash at any
point safe (see the persistence rules P1 to P4 in ``docs/protocol.md``):

1. :meth:`Driver.turn` passes the queued inputs to the engine and returns its effects.
2. :meth:`Driver.prepare_write` returns the batch that must be durable before any of these effects
   is performed, and the caller writes it.
3. The caller performs the effects in order. It passes the effects that build or finalize blocks
   back to the driver.
"""

import logging
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from consensus import ports
from consensus.epochs import Replica
from consensus.messages import Certificate
from ledger.block import Block, block_hash
from ledger.execution import BlockOutcome
from ledger.validators import ValidatorSet
from ledger.values import Digest, View
from node.blocks.builder import BlockBuilder
from node.blocks.pool import BLOCKS_MAX, BlockPool, PoolBlock
from node.core.clock import without_clock_moves
from node.core.shared import Charging, Core
from node.home.directory import ValidatorIdentity
from storage.kv import Batch

INBOX_MAX: Final = 8_192
"""Once this many inputs are queued, further peer messages are dropped. Peers retransmit them."""
PEER_BACKLOG_MAX: Final = 16
"""Once this many messages of one peer are queued, the node stops reading from that peer. A flood of
messages thus stays in the socket, and neither fills the inbox nor delays the votes of other
peers."""
TURN_INPUTS_MAX: Final = 64
"""Limit on the inputs of one turn. It bounds the turn's duration and the size of its write."""
DEFERRED_STORES_MAX: Final = 64
"""Limit on deferred ``Store`` effects. They are normally written together with the next vote, but
are written at once when this many have accumulated."""

log = logging.getLogger("node")


class VoteSigner(Protocol):
    """Provides this node's consensus keys, and detects a database that has lost votes."""

    def identity_in(self, validators: ValidatorSet) -> ValidatorIdentity | None:
        """Return this node's index and signing function in a set, or None if it is an observer."""

    def count_signing_write(self, batch: Batch) -> Callable[[], None] | None:
        """Add a write that increments the counter of vote writes (see :mod:`storage.signer`).

        Returns:
            A function to call after the batch is written, or None if no call is needed.
        """


class PendingWrite(NamedTuple):
    """A batch that must be durable before the effects of a turn are performed."""

    batch: Batch
    after_write: Callable[[], None] | None
    """A function to call after the write and before any message is sent."""


class Driver:
    """Owns the consensus engine and connects it to the node's blocks and database."""

    def __init__(
        self,
        core: Core,
        pool: BlockPool,
        builder: BlockBuilder,
        *,
        signer: VoteSigner,
        timing: ports.Timing,
        execute: Callable[[PoolBlock, Certificate | None], None],
        new_nonce: Callable[[], bytes],
        charging: Charging = nullcontext,
        has_admissible: Callable[[], bool] = lambda: True,
        on_work: Callable[[], None] = lambda: None,
    ) -> None:
        """Restore the engine and the unexecuted blocks from the database.

        Args:
            core: The shared state of the node.
            pool: Holds the bodies of the blocks that the engine refers to by hash.
            builder: Builds this node's proposals.
            signer: Provides this node's consensus key for each epoch.
            timing: The engine's timeouts.
            execute: Queues a final block for execution, with its finalization certificate. The
                certificate is None if the block became final only as an ancestor of another block.
            new_nonce: Returns random bytes by which an engine recognizes responses to its requests.
            charging: Returns a context manager that charges the enclosed CPU time to a given peer.
            has_admissible: Returns whether peers would admit any of the pending transactions.
            on_work: Called whenever the engine is told that a block is needed.

        Raises:
            StoreCorrupt: A stored vote, certificate or block is damaged.
        """
        self._core = core
        self._pool = pool
        self._builder = builder
        self._signer = signer
        self._timing = timing
        self._execute = execute
        self._new_nonce = new_nonce
        self._charging = charging
        self._has_admissible = has_admissible
        self._on_work = on_work
        self._backlogs: Counter[ports.PeerId] = Counter()
        """Number of each peer's messages in the inbox."""
        self._deferred_stores: list[ports.Store] = []
        self._has_reported_work = False
        """Whether the last report to the engine said that a block is needed."""
        self._view = View(0)
        """The engine's view after the previous turn, used to detect a change of view."""
        self.inbox: deque[ports.Input] = deque()
        """The inputs that wait for the engine's next turn."""
        self.dropped_total = 0
        """Number of peer messages that were dropped because the inbox was full."""
        self.restored = self._restore()
        """The consensus state that was read from the database at start-up."""
        self.replica = Replica(self._engine_config(), self.restored)

    def _engine_config(self) -> ports.EngineConfig:
        """Return the engine's configuration for the current epoch."""
        epoch = self._core.epochs.current
        identity = self._signer.identity_in(epoch.validators)
        return ports.EngineConfig(
            chain_id=self._core.chain_id,
            validators=epoch.validators,
            own_index=None if identity is None else identity.member_index,
            base=epoch.base,
            timing=self._timing,
            sign=None if identity is None else identity.sign,
            verify=self._core.verify,
            epoch=epoch.number,
            checkpoints=self._core.database.checkpoints,
        )

    def _restore(self) -> ports.Restored:
        """Load the stored unexecuted blocks into the pool, and return the stored engine state."""
        core = self._core
        blocks = core.database.unexecuted_blocks(core.epochs.current.number, BLOCKS_MAX)
        for block in blocks:
            digest = block_hash(core.chain_id, block.header)
            self._pool.add(PoolBlock(digest, block, core.database.decode_transactions(block)))
        return replace(
            core.database.votes.restore(nonce=self._new_nonce()),
            blocks=tuple(block.header for block in blocks),
            closing_certificates=core.epochs.closing_certificates(),
        )

    # ------------------------------------------------------------------ turns

    def post(self, event: ports.Input) -> None:
        """Queue an input. A full inbox drops peer messages, but never this node's own results."""
        if isinstance(event, ports.Received):
            if len(self.inbox) >= INBOX_MAX:
                self.dropped_total += 1
                return
            self._backlogs[event.peer] += 1
        self.inbox.append(event)

    def has_backlog(self, peer: ports.PeerId) -> bool:
        """Return whether so many of a peer's messages are queued that reading must pause."""
        return self._backlogs[peer] >= PEER_BACKLOG_MAX

    def turn(self, time_ms: int) -> list[ports.Effect]:
        """Pass queued inputs to the engine and return its effects. ``time_ms`` is monotonic."""
        replica = self.replica
        effects: list[ports.Effect] = []
        with self._core.cpu_timers.measure("consensus"):
            for _ in range(min(len(self.inbox), TURN_INPUTS_MAX)):
                event = self.inbox.popleft()
                if isinstance(event, ports.Received):
                    self._backlogs[event.peer] -= 1
                    with self._charging(event.peer):
                        effects += replica.step(time_ms, event)
                else:
                    effects += replica.step(time_ms, event)
        if replica.view != self._view:
            # Blocks of earlier views may be abandoned now, so their transactions need a new block.
            self._view = replica.view
            self.report_work()
        return effects

    def prepare_write(
        self, effects: Sequence[ports.Effect], *, flush: bool = False
    ) -> PendingWrite | None:
        """Collect the data that must be durable before any of these effects is performed.

        ``Persist`` effects hold votes and the blocks voted for. All such effects of a turn share
        one synced write. ``Store`` effects hold certificates, which can be fetched again after a
        crash. They are therefore deferred until the next write, or until ``DEFERRED_STORES_MAX`` of
        them have accumulated.

        Args:
            effects: The effects of one turn.
            flush: Whether to write deferred ``Store`` effects now in any case.

        Returns:
            The write, or None if nothing has to be written.
        """
        persists = [effect for effect in effects if isinstance(effect, ports.Persist)]
        self._deferred_stores += [effect for effect in effects if isinstance(effect, ports.Store)]
        store_threshold = 1 if flush else DEFERRED_STORES_MAX
        if not persists and len(self._deferred_stores) < store_threshold:
            return None
        stores = self._deferred_stores
        self._deferred_stores = []
        database = self._core.database
        batch = database.store.batch()
        with self._core.cpu_timers.measure("write"):
            for persist in persists:
                database.votes.persist(batch, persist, self._require_wire_block)
            for store in stores:
                database.votes.add_certificates(batch, store)
        # A sign floor alone is not counted, so that a previous database can still be put back.
        has_signed = any(persist.votes or persist.proposal is not None for persist in persists)
        after_write = self._signer.count_signing_write(batch) if has_signed else None
        return PendingWrite(batch, after_write)

    def _require_wire_block(self, digest: Digest) -> Block:
        return self._pool.require(digest).wire_block

    def report_work(self) -> None:
        """Tell the engine that another block is needed, or that it is no longer needed."""
        has_work = self._builder.has_work(self.replica.tip, self.replica.view)
        has_work = has_work and self._can_leader_have_work()
        if has_work or self._has_reported_work:
            self._has_reported_work = has_work
            self._core.post(ports.WorkChanged(has_work))
        if has_work:
            self._on_work()

    def awaited_leader(self) -> ports.PeerId | None:
        """Return the leader if this node is another validator, and needs a block from it."""
        status = self.replica.status()
        if not self._has_reported_work or status.own_index in (None, status.leader):
            return None
        return ports.PeerId(self.replica.config.validators[status.leader].node_key)

    def _can_leader_have_work(self) -> bool:
        """Return whether the current leader can be expected to propose a block for our work.

        Gossip cannot bring it an inadmissible transaction. By waiting for one, this node would time
        out an honest leader, and could no longer vote for a block in that view (rule NO2).
        """
        core = self._core
        if self._has_admissible() or core.epochs.next_set(core.progress.height) is not None:
            return True
        status = self.replica.status()
        return status.leader == status.own_index

    # ------------------------------------------------------------------ blocks

    def build(self, request: ports.RequestProposal) -> None:
        """Build the block that the engine has requested, and post the result."""
        with self._core.cpu_timers.measure("propose"):
            built = self._builder.build(request)
        self._core.post(built)
        # After a failed build, reporting work would make the engine request the block again at
        # once. Only time or the next executed block can change the result.
        if built.header is not None:
            self.report_work()

    def on_validated(self, digest: Digest, verdict: ports.Verdict) -> None:
        """Post the verdict on a proposed block."""
        self._core.post(ports.Validated(digest, verdict))
        self.report_work()

    def finalize(self, effect: ports.Finalize) -> None:
        """Queue newly final blocks for execution. Ancestors are queued without a certificate."""
        certified_hash = effect.certificate.value.block_hash
        for digest in effect.blocks:
            block = self._pool.require(digest)
            self._core.progress.on_finalized(block.header.height, self._core.now_ms())
            self._execute(block, effect.certificate if digest == certified_hash else None)

    def on_executed(
        self, block: PoolBlock, outcome: BlockOutcome, certificate: Certificate | None
    ) -> list[float]:
        """Update the shared state for a durable block, and notify the engine and waiting clients.

        Args:
            block: The block, which is executed and on disk.
            outcome: The result of executing the block.
            certificate: The block's own finalization certificate, if it has one.

        Returns:
            Seconds from arrival to execution, for the transactions that were pending on this node.
        """
        core = self._core
        header = block.header
        now_ms = core.now_ms()
        core.state.mark_stored(header.height)
        with core.cpu_timers.measure("checks"):
            core.used_ids.add_block(header.time_ms, block.transactions)
            latencies_s = core.mempool.remove_finalized(block.transactions, now_ms)
            latencies_s = without_clock_moves(latencies_s, now_ms)
            core.mempool.expire(header.time_ms)
        if block.is_boundary or outcome.schedule is not None:
            core.epochs.reload()
        self._pool.prune(header.height)
        core.progress.on_executed(
            header.height, header.time_ms, block.transactions, now_ms, latencies_s
        )
        core.post(ports.Executed(header.height))
        if block.is_boundary and certificate is not None:
            self._open_epoch(certificate)
        self.report_work()
        return latencies_s

    def _open_epoch(self, closing_certificate: Certificate) -> None:
        """Start the epoch that follows a durable boundary block."""
        core = self._core
        config = self._engine_config()
        core.mempool.apply_parameters(core.state.parameters, core.now_ms())
        log.info(
            "epoch_opened", extra={"epoch": config.epoch, "voting": config.own_index is not None}
        )
        restored = ports.Restored(
            finalized=config.base,
            sign_floor=core.database.votes.sign_floor,
            nonce=self._new_nonce(),
        )
        core.post(ports.EpochOpened(config, restored, closing_certificate))
