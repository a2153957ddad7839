"""Reads a snapshot from the database of a running node.

The node keeps executing and pruning blocks meanwhile. The snapshot is therefore read from a
*frozen* view of the database, which no later write changes. ``node.history.snapshots.format``
describes the file and its frames.
"""

from collections.abc import Generator, Iterator
from itertools import islice
from typing import Final

from ledger.merkle import history_path
from ledger.records import ValidatorsRecord
from ledger.state import StateRecord
from ledger.values import Epoch, Height, encode
from node.core.shared import Core
from node.history.proofs import Prover
from node.history.snapshots.format import FRAME_RECORDS_MAX, SNAPSHOT_TAG, SnapshotBlock, frame
from storage.chain import ChainStore
from storage.idempotency import idempotency_entries
from storage.queries import ChainQueries
from storage.state import StateStore

RECORDS_FRAME_BYTES: Final = 8 * 1024
"""Size of the keys and values at which a frame of state records ends. Reading and verifying such a
frame takes about a millisecond."""


def can_export(core: Core) -> bool:
    """Return whether a snapshot can be taken at this moment. If not, try again after a block."""
    # The state in memory is ahead of the database while an executed block is being written.
    is_between_blocks = core.state.height == core.progress.height
    # While a change of the validators is pending, the next blocks may name any validator set that
    # was scheduled in this epoch. The state holds only the latest set, so a restored node might be
    # unable to validate those blocks. A pending change takes effect within a few blocks.
    is_change_pending = core.epochs.next_set(core.progress.height) is not None
    return is_between_blocks and not is_change_pending


class Export:
    """One snapshot. Create it while :func:`can_export` is true, and close it after use."""

    def __init__(self, core: Core, prover: Prover) -> None:
        """Capture the current state."""
        self._prover = prover
        self._state = core.state
        self._captured_record = prover.snapshot_key(ValidatorsRecord.key())
        """The state record that lists the validators, with its Merkle path. The proof of this one
        record also proves the state root, against which the receiver checks all other records."""
        self.height = self._captured_record.height
        """The snapshot's height. The captured state is the state after this block. It can be below
        the latest height if the blocks since then have not changed the state."""
        self._store = core.database.store.frozen()
        self._chain = ChainStore(self._store, core.chain_id)
        self._queries = ChainQueries(self._store, self._chain)
        self._first_height = self._chain.first_required_height(self.height)
        """The height from which the snapshot contains every block."""
        current_epoch = core.state.validators.epoch
        past_epochs = (core.state.epoch(Epoch(number)) for number in range(current_epoch))
        self._boundary_heights = [epoch.closed_height for epoch in past_epochs if epoch is not None]
        """The height of the last block of each past epoch."""

    @property
    def has_required_blocks(self) -> bool:
        """Whether this node retains all blocks that the snapshot needs.

        A snapshot contains the recent blocks up to its own height. On an idle chain, that height
        is a few blocks below the latest one, so the snapshot needs slightly older blocks than the
        node itself does. A node that was just restored from a snapshot may lack those blocks. It
        can export once the chain has grown.
        """
        return self._first_height >= self._chain.first_height

    def proof(self) -> bytes | None:
        """Return the proof file for :meth:`parts`, or None if there is none yet.

        The proof needs a later final block, whose header commits to the snapshot's height.
        """
        return self._prover.key_proof(self._captured_record)

    def parts(self, proof: bytes) -> Generator[bytes]:
        """Yield the snapshot file in parts, each of which takes a bounded time to read."""
        yield SNAPSHOT_TAG + frame(proof) + frame(encode(self._first_height))
        for height in self._boundary_heights:
            if height < self._first_height:
                yield self._block_frame(height)
        # The receiver computes the genesis block from its own genesis file.
        for height in map(Height, range(max(self._first_height, 1), self.height + 1)):
            yield self._block_frame(height)
        yield from self._record_frames()
        entries = idempotency_entries(self._store)
        while frame_entries := list(islice(entries, FRAME_RECORDS_MAX)):
            yield frame(encode(frame_entries))

    def close(self) -> None:
        """Release the frozen view. Until then, LevelDB cannot delete the files that it reads."""
        self._store.close()

    def _block_frame(self, height: Height) -> bytes:
        receipts, balances = self._queries.encoded_results(height)
        read_page = StateStore(self._store).history_page
        entry = SnapshotBlock(
            block=encode(self._chain.block(height)),
            certificate=self._chain.certificate(height),
            receipts=receipts,
            balances=balances,
            state_root=self._chain.require_executed(height).state_root,
            path=history_path(read_page, count=self.height + 1, height=height),
        )
        return frame(encode(entry))

    def _record_frames(self) -> Iterator[bytes]:
        records: list[tuple[bytes, StateRecord]] = []
        size_bytes = 0
        for key, record in self._state.verify_all(StateStore(self._store).records()):
            if size_bytes >= RECORDS_FRAME_BYTES or len(records) == FRAME_RECORDS_MAX:
                yield frame(encode(records))
                records = []
                size_bytes = 0
            records.append((key, record))
            size_bytes += len(key) + len(record.next_key) + len(record.value)
        yield frame(encode(records))
