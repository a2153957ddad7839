"""The background task that prunes a node's history to the configured retention (ADR 0045).

The *retention* is the age up to which blocks are kept. A block's age is measured by the timestamps
of the chain, not by the local clock. The task first raises the *first retained height*, and then
deletes the blocks below it. Those that are not deleted yet are the *backlog*. ``storage.pruning``
describes the steps in detail.

The task shares the event loop with consensus, so it works in short slices of time with pauses
between them.
"""

from functools import partial

from ledger.values import Height
from node.core.pacing import run_with_pauses
from node.core.shared import Core
from node.core.threads import Worker, Writer
from storage.pruning import Pruner
from storage.schema import SPAN_HEIGHTS


class Pruning:
    """Prunes the chain of one node."""

    def __init__(self, core: Core, writer: Writer, retention_s: int | None) -> None:
        """Prepare the task. Nothing is pruned until :meth:`run` is started.

        Args:
            core: The shared state of the node.
            writer: Writes the deletions.
            retention_s: The age up to which blocks are retained. With None, the task only completes
                a deletion that an earlier run of the node began.
        """
        self._core = core
        self._writer = writer
        self._retention_s = retention_s
        self._store = core.database.store
        self._pruner = Pruner(self._store, core.chain)
        # A LevelDB compaction frees the space of deleted keys. It takes seconds, so it gets its own
        # thread instead of delaying the writer, which also saves this validator's votes.
        self._compactor = Worker(core.cpu_timers, stage="write")

    async def run(self) -> None:
        """Prune at start-up, and then after every ``SPAN_HEIGHTS`` blocks, until cancelled.

        The first retained height is always a multiple of ``SPAN_HEIGHTS``, so pruning more often
        would rarely find anything to delete.
        """
        progress = self._core.progress
        while True:
            height = progress.height
            await self.prune()
            await progress.wait_above(Height(height + SPAN_HEIGHTS - 1))

    async def prune(self) -> None:
        """Delete the blocks that are now older than the retention, and free their disk space."""
        await self._advance_first_height()
        measure = partial(self._core.cpu_timers.measure, "write")
        while self._pruner.backlog:
            batch = self._store.batch()
            await run_with_pauses(self._pruner.delete_steps(batch), measure)
            await self._writer.write(batch)
            ranges = self._pruner.compaction_ranges()
            for start, stop in ranges:
                await self._compactor.run(partial(self._store.compact, start, stop))
            if ranges:
                await self._delete_replaced_files()

    def close(self) -> None:
        """Wait for a running compaction. Call this before the database is closed."""
        self._compactor.close()

    async def _delete_replaced_files(self) -> None:
        """Delete the files that a compaction has replaced, but that the state's cursor still used.

        LevelDB deletes unused files only at the end of a compaction, and a quiet node may not start
        another one for hours. The compaction of an empty range is enough.
        """
        self._core.database.state_store.refresh()
        await self._compactor.run(partial(self._store.compact, start=b"", stop=b""))

    async def _advance_first_height(self) -> None:
        """Move the first retained height up. The blocks below it become the pruner's backlog."""
        if self._retention_s is None:
            return
        chain = self._core.chain
        # The latest header contains the state root of a slightly earlier block, `certified_height`.
        # No later state can be proven yet, so a snapshot may be taken at that height. Ages are
        # measured from there, so that this node keeps all the blocks that the snapshot would need.
        certified_height = chain.head().header.executed_height
        first_height = chain.first_required_height(certified_height, self._retention_s * 1000)
        if first_height > chain.first_height:
            batch = self._store.batch()
            chain.set_first_height(batch, first_height)
            await self._writer.write(batch)
