"""The non-consensus components of one boot of a simulated node.

Storage, execution and block handling are production code, built as ``node.node`` builds them but
without threads and sockets. Only the disk is simulated. When the validation of a block needs
transactions that are not pending, it is suspended on :class:`GossipWait`.
"""

from collections import deque
from collections.abc import Generator, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from consensus.messages import Certificate
from ledger.block import Block
from ledger.errors import LedgerError
from ledger.execution import AdmissionRules, BlockExecution, BlockOutcome
from ledger.transaction import DecodedTransaction
from ledger.validators import ValidatorSet
from ledger.values import Digest
from node.blocks.block_size import BlockSizer
from node.blocks.builder import BlockBuilder
from node.blocks.driver import Driver
from node.blocks.pool import BlockPool, PoolBlock
from node.blocks.validation import BlockValidator
from node.core.clock import CpuTimers, Stage
from node.core.shared import Core
from node.home.directory import Database, ValidatorIdentity
from node.sync.fetches import FetchContext
from node.sync.server import SyncServer
from storage.chain import ChainStore
from storage.kv import Batch
from storage.schema import HEAD_KEY

if TYPE_CHECKING:
    from tests.simulation.process import Process

NONCE_BYTES = 16

_NO_MEASUREMENT = nullcontext()


class DisabledCpuTimers(CpuTimers):
    """Timers that measure nothing. Real ones would take a tenth of a simulation's run time."""

    def measure(self, stage: Stage) -> AbstractContextManager[None]:
        """Return a context manager that does nothing."""
        return _NO_MEASUREMENT


class GossipWait:
    """An awaitable that suspends a validation while gossip may bring its missing transactions."""

    def __init__(self, _wire_hashes: Iterable[Digest], pause_s: float, _limit_s: float) -> None:
        self.pause_ms = round(pause_s * 1000)

    def __await__(self) -> Generator[GossipWait]:
        yield self


class Home(Database):
    """The database of a simulated node."""

    def __init__(self, process: Process) -> None:
        """Open the database, or create it if the disk is empty.

        Raises:
            StoreCorrupt: A record that is needed at startup is corrupt.
        """
        self._process = process
        universe = process.world.universe
        disk = process.node.disk
        if disk.get(HEAD_KEY) is None:
            batch = disk.batch()
            chain = ChainStore(disk, universe.chain_id)
            chain.add_genesis(batch, universe.header, universe.outcome)
            disk.write(batch)
        super().__init__(disk, universe.chain_id)

    def decode_transactions(self, block: Block) -> list[DecodedTransaction]:
        """Decode a stored block's transactions through the simulator's cache."""
        return [self._process.world.universe.decode(wire) for wire in block.transactions]

    def identity_in(self, validators: ValidatorSet) -> ValidatorIdentity | None:
        """Return this node's identity in a validator set, or None if it is not a member."""
        node = self._process.node
        member_index = None if node.key is None else validators.index_of_key(node.key.public_key)
        if member_index is None:
            return None
        return ValidatorIdentity(
            member_index=member_index, sign=self._process.world.signer(node.index)
        )

    def count_signing_write(self, batch: Batch) -> None:
        """Do nothing, because a simulated node has no signer marker file."""


class NodeComponents:
    """The components of a node for one boot."""

    def __init__(self, process: Process) -> None:
        """Build the components. Raises StoreCorrupt if a record that they load is corrupt."""
        world = process.world
        self.universe = world.universe
        home = Home(process)
        core = Core(home, now_ms=process.wall_ms, verify=world.universe.verify, post=process.feed)
        core.cpu_timers = DisabledCpuTimers()
        self.core = core
        self.chain = core.chain
        self.state = core.state
        self.mempool = core.mempool
        self.progress = core.progress
        self.pool = BlockPool(
            lambda digest, height: self.driver.replica.must_retain(digest, height)
        )
        self.fetch_context = FetchContext(core=core, pool=self.pool, peers=process.fetcher)
        self.block_validator = BlockValidator(core, self.pool, wait_for_gossip=GossipWait)
        self.sync_server = SyncServer(core, self.pool)
        self.final_blocks: deque[tuple[PoolBlock, Certificate | None]] = deque()
        """Finalized blocks that are queued for execution, with their certificates."""
        self.driver: Driver = Driver(
            core,
            self.pool,
            BlockBuilder(
                core, self.pool, BlockSizer(core, self.pool, world.timing.min_block_interval_ms)
            ),
            signer=home,
            timing=world.timing,
            execute=lambda block, certificate: self.final_blocks.append((block, certificate)),
            new_nonce=lambda: world.random.randbytes(NONCE_BYTES),
        )

    def admit(self, wires: Sequence[bytes]) -> list[bytes]:
        """Add the valid, new transactions to the mempool, and return them."""
        added = []
        now_ms = self.core.now_ms()
        head_time_ms = self.chain.head().header.time_ms
        for wire in wires:
            try:
                decoded = self.universe.decode(wire)
                is_pending = self.mempool.get_by_id(decoded.id) is not None
                if is_pending or decoded.id in self.core.used_ids:
                    continue
                AdmissionRules(self.state, now_ms, head_time_ms).validate(decoded)
            except LedgerError:
                continue
            self.mempool.add(decoded, "", now_ms)
            added.append(wire)
        return added

    def has_executed(self, transaction_id: Digest) -> bool:
        """Return whether a transaction is in an executed block."""
        return self.chain.locate_transaction(transaction_id) is not None

    def execute(self, block: PoolBlock) -> BlockOutcome:
        """Execute the next finalized block."""
        execution = BlockExecution(
            self.state, block.header, block.wire_block.next_validators or None
        )
        for transaction in block.transactions:
            execution.apply(transaction)
        return execution.finish()
