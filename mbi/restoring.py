"""Restores a node's database from a snapshot, which it verifies (protocol section 11.2).

``node.history.snapshots.format`` describes the file. Its first frame is a proof file, which
:class:`ProvenHead` verifies. That gives two trusted Merkle roots: the *state root* covers all state
records, and the *history root* covers all blocks and the results of their execution.

Each block is checked against the history root before it is stored. The state is stored as it
arrives, and is checked against the state root at the end. The idempotency keys are then checked
against the state in the same way. Until then, the database is in a temporary directory that no node
opens.

The memory that a restore needs is a few bytes per state record, and one balance per *holding* (one
account's balance of one asset) that changed in the snapshot's blocks.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta

from consensus.errors import ConsensusError
from consensus.messages import Certificate
from ledger.block import Header, block_hash
from ledger.errors import LedgerError
from ledger.execution import BlockOutcome, execute_genesis
from ledger.genesis import Genesis, chain_id, genesis_block
from ledger.idempotency import EMPTY_IDEMPOTENCY_LOG, IdempotencyEntry, extend_log
from ledger.instruments.settlements import Settlement
from ledger.merkle import History, Level, dense_root, history_leaf, path_pages
from ledger.movements import movements
from ledger.records import Asset, Holding, ValidatorsRecord
from ledger.state import StateProof, StateRecord, build_tree
from ledger.transaction import Receipt, receipt_leaf, wire_hash
from ledger.validators import Validator, ValidatorSet
from ledger.values import DECODING_ERRORS, STATE_KEY_BYTES_MAX, Digest, Epoch, Height, encode
from mbi.errors import IntegrityViolation
from mbi.verify.proofs import verify_proof
from node.errors import InvalidSnapshot
from node.history.audit import Mismatch, verify_finalization
from node.history.snapshots.format import FRAME_RECORDS_MAX, FrameReader, SnapshotBlock
from node.home.directory import DATA, MARKER, find_node_id
from node.sync.fetches import BadResponse, decode_and_match
from storage.chain import ChainStore
from storage.idempotency import put_idempotency_entries, stored_idempotency_log
from storage.kv import KeyValueStore, prefix_end
from storage.leaf_file import LeafFile
from storage.relations import put_holder_relations, put_record_relations
from storage.schema import SPAN_HEIGHTS, STATE, Topic
from storage.signer import initialize_store, staged_database
from storage.totals import rebase_totals, totals_in_records

Progress = Callable[[str, int, int], None]
"""Receives the kind of item that is being restored, the number that is done, and the total."""

_StateKey = Annotated[bytes, Meta(max_length=STATE_KEY_BYTES_MAX)]
_RecordsFrame: Final = Annotated[
    list[tuple[_StateKey, StateRecord]], Meta(min_length=1, max_length=FRAME_RECORDS_MAX)
]
_IdempotencyFrame: Final = Annotated[
    list[IdempotencyEntry], Meta(min_length=1, max_length=FRAME_RECORDS_MAX)
]

_decode_receipt: Final = msgspec.msgpack.Decoder(Receipt).decode
_decode_balances: Final = msgspec.msgpack.Decoder(list[int]).decode
_decode_holding: Final = msgspec.msgpack.Decoder(Holding).decode


class SnapshotRejected(IntegrityViolation):
    """The snapshot is forged, truncated, damaged, or older than a checkpoint."""

    code = "invalid_snapshot"

    def __init__(self, cause: Exception | str, advice: str) -> None:
        super().__init__(f"the snapshot was rejected: {cause}. No database was created; {advice}")


class _SetChange(NamedTuple):
    """The boundary block that ends one epoch, with the validators of the next epoch."""

    header: Header
    certificate: Certificate
    next_validators: tuple[Validator, ...]


class _StateClaim(NamedTuple):
    """The proven state record, and the roots that resulted from the block in the proof."""

    tag: int
    key: bytes
    leaf: StateProof
    state_root: Digest
    receipts_root: Digest


class _ProofFile(NamedTuple):
    """The fields of a proof file for a state key (protocol section 10.3)."""

    version: int
    chain_id: Digest
    set_changes: list[_SetChange]
    certified_header: Header
    """A later block, which ``certificate`` finalizes and whose history root covers ``header``."""
    certificate: Certificate
    history_path: tuple[bytes, ...]
    header: Header
    """The snapshot's last block."""
    claim: _StateClaim
    checksum: Digest


class GenesisBlock:
    """The start of the chain, as the receiver of a snapshot computes it from its own genesis.

    Create this object before the download starts. A large genesis takes many seconds to hash, and
    the node that serves the snapshot disconnects a client that stops reading.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.chain_id = chain_id(genesis)
        self.header = genesis_block(genesis)
        # The snapshot's state replaces the genesis state, so only the block itself is stored.
        self.outcome = execute_genesis(genesis)._replace(
            state_writes=[], new_keys=(), idempotency_entries=()
        )


class ProvenHead:
    """The verified facts about a snapshot's last block. No restore can begin without them."""

    def __init__(self, genesis: Genesis, data: bytes, trusted_hashes: dict[Epoch, Digest]) -> None:
        """Verify a snapshot's first frame (rules SN1 and SN10).

        Args:
            genesis: The trusted genesis of the network.
            data: The frame, which is a proof file.
            trusted_hashes: The trusted checkpoints, by epoch.

        Raises:
            SnapshotRejected: The proof is invalid, or its state is older than a checkpoint.
            InvalidSnapshot: The file proves something other than the validators record.
        """
        try:
            verify_proof(data, genesis, trusted_hashes)
        except IntegrityViolation as error:
            trusted = "genesis and checkpoints" if trusted_hashes else "genesis"
            advice = f"check your {trusted}, and then try a newer snapshot or another node"
            raise SnapshotRejected(error, advice) from error
        try:
            proof = msgspec.msgpack.decode(data, type=_ProofFile)
        except DECODING_ERRORS as error:
            raise InvalidSnapshot(f"its proof is not a proof of the state: {error}") from error
        claim = proof.claim
        if claim.leaf.key != ValidatorsRecord.key():
            raise InvalidSnapshot("its proof is not a proof of the validators record")
        self.header = proof.header
        self.block_hash = block_hash(proof.chain_id, proof.header)
        self.state_root = claim.state_root
        self.record_count = claim.leaf.count
        self.validators_record = msgspec.msgpack.decode(claim.leaf.value, type=ValidatorsRecord)
        self._require_epoch(max(trusted_hashes, default=0))
        self.sets = [ValidatorSet(genesis.validators)]
        """The validator set of each epoch, up to the epoch of the proof's certified header."""
        self.sets += [ValidatorSet(change.next_validators) for change in proof.set_changes]
        leaf = history_leaf(self.block_hash, claim.state_root, claim.receipts_root)
        # The proof's path contains the digests of all earlier blocks. Appending this block's leaf
        # to them gives the history tree as it was at the snapshot's height.
        history, _ = History.before_leaf(proof.header.height, proof.history_path).append(leaf)
        self.history_root = history.root
        """The root of the history tree that ends with this block."""

    def _require_epoch(self, checkpoint_epoch: int) -> None:
        # A new proof can certify an old state, whose retired validators could then lead the node
        # onto a fork (rule SN10). The header's epoch would not do, because a boundary block belongs
        # to the epoch before the one that its state is in.
        state_epoch = self.validators_record.epoch
        if state_epoch < checkpoint_epoch:
            raise SnapshotRejected(
                f"its state is from epoch {state_epoch}, "
                f"before the checkpoint of epoch {checkpoint_epoch}",
                "keep the checkpoint, and try a newer snapshot or another node",
            )

    @property
    def last_set_change(self) -> int:
        """The latest epoch whose validator set differs from the previous epoch's, or else 0."""
        hashes = [validators.hash for validators in self.sets]
        changes = [epoch for epoch in range(1, len(hashes)) if hashes[epoch] != hashes[epoch - 1]]
        return max(changes, default=0)


def restore_home(
    home: Path, genesis: GenesisBlock, head: ProvenHead, reader: FrameReader, on_progress: Progress
) -> Height:
    """Create a node's database from a snapshot. If this fails, the home has no new database.

    Args:
        home: The node's home directory, which must not have a database.
        genesis: The trusted start of the chain.
        head: The result of verifying the snapshot's first frame.
        reader: The snapshot, positioned after its first frame.
        on_progress: Called after each frame.

    Returns:
        The first retained height of the new database.

    Raises:
        InvalidSnapshot: The snapshot is forged, truncated or damaged.
        KeyFileError: The node key exists, but cannot be read.
        OpenError: A database exists, another restore is running, or the home is not writable.
        WriteError: A write failed, for example because the disk is full.
    """
    with staged_database(home / DATA, home / MARKER, genesis.chain_id, find_node_id(home)) as store:
        return restore_store(store, genesis, head, reader, on_progress, LeafFile(store.path).reset)


def restore_store(
    store: KeyValueStore,
    genesis: GenesisBlock,
    head: ProvenHead,
    reader: FrameReader,
    on_progress: Progress,
    allocate: Callable[[int], Level],
) -> Height:
    """Fill an empty store from a snapshot. After an error, the store must be discarded.

    Args:
        store: The empty store.
        genesis: The trusted start of the chain.
        head: The result of verifying the snapshot's first frame.
        reader: The snapshot, positioned after its first frame.
        on_progress: Called after each frame.
        allocate: Provides the space for the leaves of the state tree, as for ``build_tree``.

    Returns:
        The first retained height.

    Raises:
        InvalidSnapshot: The snapshot is forged, truncated or damaged.
        WriteError: A write failed.
    """
    # A snapshot has no record of a validator's earlier votes. With `rejoin`, a validator starts in
    # quarantine: it does not vote until it can no longer contradict one of those votes.
    initialize_store(store, genesis.chain_id, genesis.header, genesis.outcome, rejoin=True)
    restore = _Restore(store, genesis.chain_id, head, reader, on_progress)
    first_height = restore.add_blocks()
    restore.add_state(allocate)
    restore.add_idempotency_keys()
    reader.require_end()
    return first_height


class _Restore:
    """Verifies and stores the blocks and the state of one snapshot."""

    def __init__(
        self,
        store: KeyValueStore,
        chain_id: Digest,
        head: ProvenHead,
        reader: FrameReader,
        on_progress: Progress,
    ) -> None:
        self._store = store
        self._chain_id = chain_id
        self._chain = ChainStore(store, chain_id)
        self._head = head
        self._reader = reader
        self._on_progress = on_progress
        self._epoch = 0
        """The epoch to which the next block must belong."""
        self._unconfirmed_balances: dict[bytes, int] = {}
        """The last balance that the blocks give for each holding, by the holding's state key. An
        entry is removed when the holding's state record turns out to have the same amount."""

    # --- Blocks -----------------------------------------------------------------------------------

    def add_blocks(self) -> Height:
        """Verify and store all blocks, and return the first retained height."""
        last_height = self._head.header.height
        first_height = Height(self._reader.read_value(int))
        # The transaction index groups blocks into spans, and a history must start with a whole one.
        starts_a_span = first_height % SPAN_HEIGHTS == 0
        if not (0 <= first_height <= last_height and starts_a_span):
            raise InvalidSnapshot(f"its blocks cannot start at height {first_height}")
        batch = self._store.batch()
        self._chain.start_history_at(batch, first_height)
        self._store.write(batch)

        height = 0
        while height < last_height:
            entry = self._reader.read_value(SnapshotBlock)
            try:
                height = self._add_block(entry, previous_height=height)
            except (BadResponse, Mismatch, LedgerError, ConsensusError, *DECODING_ERRORS) as error:
                raise InvalidSnapshot(f"the block after height {height}: {error}") from error
            self._on_progress("blocks", max(height - first_height, 0), last_height - first_height)

        if self._chain.first_required_height(last_height) < first_height:
            raise InvalidSnapshot(f"it lacks blocks before height {first_height} that a node needs")
        self._validate_no_pending_change()
        return first_height

    def _validate_no_pending_change(self) -> None:
        """Check that every scheduled change of validators or parameters is in effect (rule SN6)."""
        record = self._head.validators_record
        # A header's `executed_height` is the latest height whose results it takes into account. The
        # block that opened the epoch thus applied only the changes that were scheduled up to there.
        opening_header = self._chain.require_executed(record.opened_height).header
        if record.scheduled_height > opening_header.executed_height:
            raise InvalidSnapshot(
                "it was taken while a change of the validators or parameters was pending"
            )

    def _add_block(self, entry: SnapshotBlock, previous_height: int) -> Height:
        """Verify and store the next block, and return its height."""
        digest, block = decode_and_match(self._chain_id, entry.block)
        header = block.header
        height = header.height
        receipt_leaves = [receipt_leaf(bytes(receipt)) for receipt in entry.receipts]
        receipts_root = dense_root(receipt_leaves)
        leaf = history_leaf(digest, entry.state_root, receipts_root)
        # `history_pages` are the parts of the history tree that later proofs of this block need.
        leaf_count = self._head.header.height + 1
        root, history_pages = path_pages(leaf, height, leaf_count, entry.path)
        if root != self._head.history_root:
            raise InvalidSnapshot(f"block {height} or its results are not part of this chain")
        is_boundary = bool(block.next_validators)
        self._validate_position(header, previous_height, is_boundary=is_boundary)
        if entry.certificate is not None:
            validators = self._head.sets[header.epoch]
            verify_finalization(self._chain_id, header, entry.certificate, validators)
        elif is_boundary:
            raise InvalidSnapshot(f"boundary block {height} has no certificate")

        receipts = [_decode_receipt(receipt) for receipt in entry.receipts]
        balances = [_decode_balances(item) for item in entry.balances]
        self._validate_balances(height, receipts, balances)
        # The stored outcome needs the history root as it was right after this block.
        history, _ = History.before_leaf(height, entry.path).append(leaf)
        outcome = BlockOutcome(
            height=height,
            receipts=receipts,
            receipts_root=receipts_root,
            state_root=entry.state_root,
            history_root=history.root,
            state_writes=[],
            history_writes=history_pages,
            balances=balances,
            wire_hashes=[wire_hash(wire) for wire in block.transactions],
            receipt_leaves=receipt_leaves,
        )
        batch = self._store.batch()
        self._chain.add_finalized(batch, digest, block, outcome, entry.certificate)
        self._store.write(batch)
        if is_boundary:
            self._epoch += 1
        return height

    def _validate_position(
        self, header: Header, previous_height: int, *, is_boundary: bool
    ) -> None:
        """Check that the snapshot has not skipped a block that it must contain.

        Below the first retained height, the snapshot contains only the boundary block (the last
        block) of each epoch. From that height on, it contains every block.
        """
        first_height = self._chain.first_height
        if header.height < first_height:
            is_next = is_boundary and header.height > previous_height
        else:
            is_next = header.height == max(previous_height + 1, first_height)
        if not is_next:
            raise InvalidSnapshot(f"block {header.height} cannot follow block {previous_height}")
        if header.epoch != self._epoch:
            raise InvalidSnapshot(f"the boundary block of epoch {self._epoch} is missing")

    def _validate_balances(
        self, height: Height, receipts: list[Receipt], balances: list[list[int]]
    ) -> None:
        """Check that each balance is the holding's previous balance plus the amount that moved.

        No Merkle root covers these balances, so they are proven indirectly (rule SN8). The receipts
        prove each amount that moved, and :meth:`add_state` later compares each holding's last
        balance with the proven state. Together, these determine all earlier balances.
        """
        latest = self._unconfirmed_balances
        for receipt, balances_after in zip(receipts, balances, strict=True):
            for movement, after in zip(movements(receipt.events), balances_after, strict=True):
                key = Holding.key(movement.account, movement.asset)
                before = after - movement.amount
                if key in latest and latest[key] != before:
                    raise InvalidSnapshot(f"a balance in block {height} contradicts the receipts")
                latest[key] = after

    # --- State ------------------------------------------------------------------------------------

    def add_state(self, allocate: Callable[[int], Level]) -> None:
        """Read all state records, and rebuild the tree and the indexes that depend on them."""
        try:
            tree = build_tree(self._store_records(), self._head.record_count, allocate)
        except (LedgerError, *DECODING_ERRORS) as error:
            raise InvalidSnapshot(f"a state record is malformed: {error}") from error
        if tree.root != self._head.state_root:
            raise InvalidSnapshot("its records do not match the certified state root")
        if self._unconfirmed_balances:
            raise InvalidSnapshot("the balances in its blocks do not lead to those in its state")
        self._add_indexes()

    def _add_indexes(self) -> None:
        """Rebuild the indexes of ``storage.relations`` and ``storage.totals`` from the records.

        They list the holders of each asset and the settlements of each account, and keep the supply
        of each asset and the locked amounts.

        This is a separate pass so that the first pass writes nothing but state records, in the
        order of their keys. LevelDB then stores them without having to merge any files.
        """
        # Holdings are most of the state, and their keys are enough, so they are not decoded.
        prefix = STATE.prefix + Holding.prefix
        holdings = self._store.iterate(prefix, prefix_end(prefix))
        keys = (key.removeprefix(STATE.prefix) for key, _ in holdings)
        while holding_keys := list(islice(keys, FRAME_RECORDS_MAX)):
            batch = self._store.batch()
            put_holder_relations(batch, holding_keys)
            self._store.write(batch)

        totals: Counter[Topic] = Counter()
        for record_type in (Asset, Settlement):
            stored = STATE.scan(self._store, record_type.prefix, prefix_end(record_type.prefix))
            while records := list(islice(stored, FRAME_RECORDS_MAX)):
                batch = self._store.batch()
                put_record_relations(batch, records)
                self._store.write(batch)
                totals.update(totals_in_records(records))
        batch = self._store.batch()
        # The blocks were stored first, so their changes to each total were counted from zero.
        rebase_totals(batch, self._store, totals)
        self._store.write(batch)

    def _store_records(self) -> Iterator[tuple[bytes, StateRecord]]:
        """Store and yield the state records, and confirm the balances that agree with them."""
        unconfirmed = self._unconfirmed_balances
        prefix = STATE.prefix
        count = 0
        while count < self._head.record_count:
            records: list[tuple[bytes, StateRecord]] = self._reader.read_value(_RecordsFrame)
            batch = self._store.batch()
            for key, record in records:
                batch.put(prefix + key, encode(record))
                if key in unconfirmed and unconfirmed[key] == _decode_holding(record.value).amount:
                    del unconfirmed[key]
            self._store.write(batch)
            yield from records
            count += len(records)
            self._on_progress("state records", count, self._head.record_count)
        if count > self._head.record_count:
            raise InvalidSnapshot("it has more records than the certified state")

    # --- Idempotency keys -------------------------------------------------------------------------

    def add_idempotency_keys(self) -> None:
        """Read and index the log of used idempotency keys, after the state has been verified."""
        certified = stored_idempotency_log(self._store)
        log = EMPTY_IDEMPOTENCY_LOG
        while log.count < certified.count:
            entries: list[IdempotencyEntry] = self._reader.read_value(_IdempotencyFrame)
            batch = self._store.batch()
            put_idempotency_entries(batch, log.count, entries)
            self._store.write(batch)
            log = extend_log(log, entries)
            self._on_progress("idempotency keys", log.count, certified.count)
        if log != certified:
            raise InvalidSnapshot("its idempotency keys do not match the certified state")
