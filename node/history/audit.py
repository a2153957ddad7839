"""Audits a chain by replaying it from its genesis, without trusting the node that stored it.

For every block, the audit verifies the header, all signatures and certificates, and the rules for
the body. It then executes the block, and compares the resulting roots with the roots that the
validators signed in later headers. These are the *certified* roots. A block is executed only after
it is final, so each header carries the roots of an earlier block, at its ``executed_height``. There
are two roots: the *state root* is the Merkle root of all records, and the *history root* is the
Merkle root of all blocks and their results.

An *epoch* is a part of the chain with a fixed validator set. Once a governance transaction has
scheduled a new set, a *boundary block* that names this set must end the epoch. The audit checks
that the boundary block comes at the right height and names the scheduled set, and that a quorum of
the old set finalized it.

A node that has pruned old blocks, or was restored from a snapshot, cannot be replayed. For such a
node, :class:`RetainedHistory` verifies the boundary blocks and the blocks that remain, and executes
nothing.

The blocks come from the database of a stopped node (:func:`audit_home`), or from the API of a
running node (``mbi audit verify URL``).
"""

import struct
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import zip_longest
from operator import itemgetter
from pathlib import Path
from typing import Final

from consensus.errors import ConsensusError
from consensus.messages import Certificate, verify_certificate
from consensus.rules import (
    EpochRules,
    is_boundary,
    leader_order,
    validate_header,
    validate_parent_certificate,
    value_matches_block,
)
from ledger.block import PARENT_CERTIFICATE_BYTES_MAX, Block, Header, block_hash
from ledger.block_rules import UsedIds, validate_body
from ledger.crypto import verify, verify_many
from ledger.errors import InvariantViolation, LedgerError
from ledger.execution import BlockExecution, BlockOutcome, execute_genesis
from ledger.genesis import Genesis, chain_id, genesis_block
from ledger.merkle import History, dense_root, history_leaf, history_path
from ledger.state import State
from ledger.transaction import (
    DecodedTransaction,
    Receipt,
    decode_transaction,
    receipt_leaf,
    wire_hash,
)
from ledger.validators import Validator, ValidatorSet, VoteKind
from ledger.values import (
    DECODING_ERRORS,
    ZERO_DIGEST,
    Digest,
    Epoch,
    Height,
    StrictDecoder,
    Wire,
    checkpoint_text,
    encode,
)
from node.errors import NodeError
from node.home.directory import DATA, read_genesis
from node.sync.fetches import BadResponse, decode_and_match
from storage.chain import ChainStore, is_permanent, put_block, put_chunk_digests, put_receipts
from storage.errors import HistoryPruned
from storage.idempotency import verify_idempotency_keys
from storage.kv import HIGHEST_KEY, LOWEST_KEY, KeyValueStore, MemoryBatch, MemoryStore, prefix_end
from storage.leveldb import LevelDBStore
from storage.schema import (
    CERTIFICATES,
    CHUNK_DIGESTS,
    EXECUTED,
    HEAD_KEY,
    HISTORY_PAGE_PREFIX,
    LOCKED_PREFIX,
    RECEIPTS,
    RELATION_PREFIX,
    STATE,
    SUPPLY_PREFIX,
    ExecutedBlock,
    decode_height,
    encode_height,
)
from storage.signer import read_checkpoints, read_identity
from storage.state import StateStore, put_state

_RESULT_TABLES: Final = (EXECUTED, CERTIFICATES, RECEIPTS, CHUNK_DIGESTS)
"""The tables that have records only for executed blocks, under keys that start with the height."""

_decode_certificate = StrictDecoder(Certificate, PARENT_CERTIFICATE_BYTES_MAX).decode


class Mismatch(NodeError):
    """The audited data breaks a rule or differs from the result of the replay."""

    code = "audit_mismatch"


@dataclass(slots=True)
class Report:
    """A summary of the chain that an audit has verified."""

    chain_id: str
    first_height: int = 0
    """The height from which all blocks were verified. It is 0 unless the node has pruned blocks."""
    replayed: bool = True
    """Whether the transactions were executed again, which needs the complete history."""
    height: int = 0
    """The height of the last verified block."""
    head: str = ""
    """The hash of that block, in hex."""
    time_ms: int = 0
    """The time of that block. An audit cannot tell whether the network has later blocks."""
    skipped_blocks: int = 0
    """The number of blocks above ``height`` in a pruned database. No finalization covers them."""
    state_root: str = ""
    """The root of the stored or replayed records, in hex. It is empty if there were neither."""
    state_height: int | None = None
    """The height of the block that ``state_root`` belongs to, which may be a skipped block."""
    state_verified: bool = False
    """Whether the node's stored state was read, and matches the replay or a root that the
    validators signed."""
    epoch: int = 0
    """The latest epoch. Epochs start at 0, so this is also the number of validator set changes."""
    transactions: int = 0
    """The number of verified transactions."""
    signatures: int = 0
    """The number of verified signatures in those transactions."""
    certificates: int = 0
    """The number of verified certificates."""


class _CertifiedChain:
    """Follows the headers and certificates of a chain through its epochs.

    An epoch's *base block* is the last block of the previous epoch, or the genesis block for epoch
    0. A *checkpoint* is the hash of a base block, which the auditor has from a trusted source.
    """

    def __init__(self, genesis: Genesis, checkpoints: Mapping[Epoch, Digest] | None) -> None:
        self._chain_id = chain_id(genesis)
        self._checkpoints = checkpoints or {}
        self.report = Report(self._chain_id.hex())
        self.head_header = genesis_block(genesis)
        """The header of the last block that was added, which is the parent of the next one."""
        self.head_hash = block_hash(self._chain_id, self.head_header)
        """The hash of the last block that was added."""
        self.blocks_since_finalization = 0
        """The number of blocks since the last one that had a finalization certificate."""
        self._open_epoch(Epoch(0), genesis.validators)

    def finish(self) -> Report:
        """End the audit and return its summary.

        Raises:
            Mismatch: The last block has no certificate, or the chain ends before a checkpoint.
        """
        if self.blocks_since_finalization:
            raise Mismatch(
                f"no finalization covers the last {self.blocks_since_finalization} blocks; "
                "a node that was stopped while catching up must catch up first"
            )
        last_epoch = max(self._checkpoints, default=Epoch(0))
        if last_epoch > self.report.epoch:
            checkpoint = checkpoint_text(last_epoch, self._checkpoints[last_epoch])
            raise Mismatch(
                f"the chain ends in epoch {self.report.epoch}, before checkpoint {checkpoint}"
            )
        self.report.head = self.head_hash.hex()
        self.report.time_ms = self.head_header.time_ms
        return self.report

    def _open_epoch(self, epoch: Epoch, members: Sequence[Validator]) -> None:
        """Start a new epoch that builds on the last block that was added."""
        if epoch in self._checkpoints:
            require_equal(self.head_hash, self._checkpoints[epoch], f"checkpoint {epoch}")
        validators = ValidatorSet(members)
        order = leader_order(self._chain_id, epoch, validators)
        self._rules = EpochRules(epoch, validators, order, self.head_hash)
        self._base_executed_height = self.head_header.executed_height
        """The ``executed_height`` in the header of the epoch's base block."""
        self.report.epoch = epoch

    def _verify_parent_certificate(self, block: Block) -> None:
        certificate = None
        if block.parent_certificate:
            certificate = _decode_certificate(block.parent_certificate)
        rules = self._rules
        validate_parent_certificate(block.header, certificate, rules)
        if certificate is not None:
            verify_certificate(certificate, self._chain_id, rules.validators, rules.epoch, verify)
            self.report.certificates += 1

    def _verify_transactions(self, block: Block) -> list[DecodedTransaction]:
        """Decode a block's transactions, and verify their signatures."""
        transactions = [decode_transaction(self._chain_id, wire) for wire in block.transactions]
        items = [item for transaction in transactions for item in transaction.signature_items()]
        if not all(verify_many(items)):
            raise Mismatch("a transaction's signature does not verify")
        self.report.transactions += len(transactions)
        self.report.signatures += len(items)
        return transactions

    def _append(self, block: Block, certificate: Certificate | None) -> None:
        """Add a block to the verified chain, and verify its own finalization if it has one."""
        header = block.header
        self.head_header = header
        self.head_hash = block_hash(self._chain_id, header)
        if certificate is not None:
            verify_finalization(self._chain_id, header, certificate, self._rules.validators)
            self.report.certificates += 1
            self.blocks_since_finalization = 0
        elif is_boundary(header):
            raise Mismatch("the boundary block has no finalization certificate of its own")
        else:
            self.blocks_since_finalization += 1
        if is_boundary(header):
            self._open_epoch(Epoch(self._rules.epoch + 1), block.next_validators)
        self.report.height = header.height


class Replay(_CertifiedChain):
    """Verifies and executes blocks in order, starting at height 1."""

    def __init__(self, genesis: Genesis, checkpoints: Mapping[Epoch, Digest] | None = None) -> None:
        """Start at the genesis block.

        Args:
            genesis: The trusted genesis of the network.
            checkpoints: Trusted hashes of base blocks, by epoch (see ``_CertifiedChain``).

        Raises:
            Mismatch: The checkpoint for epoch 0 is not the hash of the genesis block.
        """
        super().__init__(genesis, checkpoints)
        self.store = MemoryStore()
        """The replayed state, in the format in which a node stores it."""
        genesis_outcome = execute_genesis(genesis)
        self._write(genesis_outcome)
        reader = StateStore(self.store)
        # The history is a Merkle tree over all blocks. So far its only leaf is the genesis block.
        history = History.load(count=1, read_page=reader.history_page)
        self.state: Final = State(self._chain_id, reader, reader.build_tree(), history)
        self.scheduled: list[tuple[Height, tuple[Validator, ...]]] = []
        """The validator sets that governance has scheduled, each with the height of the block that
        scheduled it."""
        self._roots = [(genesis_outcome.state_root, genesis_outcome.history_root)]
        """The state root and history root after each block, by height."""
        self._used_ids = UsedIds()

    def add(self, block: Block, certificate: Certificate | None) -> BlockOutcome:
        """Verify and execute the next block.

        Args:
            block: The child of the last block that was added.
            certificate: The block's own finalization certificate, if it has one. A boundary block
                must have one. Any other block may be finalized by a descendant's certificate.

        Returns:
            The result of executing the block.

        Raises:
            Mismatch: The block or its certificate breaks a rule.
        """
        try:
            self._verify_header(block)
            outcome = self._execute(block)
            self._append(block, certificate)
        except (Mismatch, LedgerError, ConsensusError, InvariantViolation) as error:
            raise Mismatch(f"block {self.report.height + 1}: {error}") from error
        return outcome

    def _verify_header(self, block: Block) -> None:
        """Verify a block's header and its parent's certificate by the current epoch's rules."""
        header = block.header
        validate_header(header, self.head_header, self.head_hash, self._rules)
        state_root, history_root = self._roots[header.executed_height]
        require_equal(header.state_root, state_root, "certified roots, state_root")
        require_equal(header.history_root, history_root, "certified roots, history_root")
        self._verify_next_set(block)
        self._verify_parent_certificate(block)

    def _verify_next_set(self, block: Block) -> None:
        """Check that a block names the next validator set if, and only if, a set is due.

        A set is *due* once a header's ``executed_height`` reaches the height at which the set was
        scheduled. Sets that were already due at the epoch's base block belong to an earlier change
        of epoch, and do not count. If several sets are due, the block must name the latest (header
        rule V5, protocol section 8.7).
        """
        header = block.header
        # The due sets are `self.scheduled[first:end]`.
        first = bisect_right(self.scheduled, self._base_executed_height, key=itemgetter(0))
        end = bisect_right(self.scheduled, header.executed_height, key=itemgetter(0))
        members: tuple[Validator, ...] = ()
        if first < end:
            _, members = self.scheduled[end - 1]
        expected = ValidatorSet(members).hash if members else ZERO_DIGEST
        require_equal(header.next_validator_set_hash, expected, "next validator set")
        require_equal(block.next_validators, members, "next validators")

    def _execute(self, block: Block) -> BlockOutcome:
        """Verify the body, and apply it to the state."""
        header = block.header
        transactions = self._verify_transactions(block)
        validate_body(header, transactions, self.state.parameters, [self._used_ids])
        self._used_ids.add_block(header.time_ms, transactions)
        execution = BlockExecution(self.state, header, block.next_validators)
        for transaction in transactions:
            execution.apply(transaction)
        outcome = execution.finish()
        self._write(outcome)
        self.state.mark_stored(header.height)
        self._roots.append((outcome.state_root, outcome.history_root))
        if outcome.schedule is not None:
            self.scheduled.append(outcome.schedule)
        return outcome

    def _write(self, outcome: BlockOutcome) -> None:
        batch = self.store.batch()
        put_state(batch, self.store, outcome)
        self.store.write(batch)
        self.report.state_root = outcome.state_root.hex()
        self.report.state_height = outcome.height


class RetainedHistory(_CertifiedChain):
    """Verifies the blocks of a pruned or restored node, without executing them.

    The *first retained height* is the height from which the node has every block. The caller must
    add the boundary blocks below that height first, and then all blocks from that height on. This
    proves that the validators finalized the blocks, but not that the blocks were executed
    correctly.
    """

    def __init__(
        self, genesis: Genesis, first_height: int, checkpoints: Mapping[Epoch, Digest] | None = None
    ) -> None:
        """Start at the genesis block.

        Args:
            genesis: The trusted genesis of the network.
            first_height: The node's first retained height.
            checkpoints: Trusted hashes of base blocks, by epoch.

        Raises:
            Mismatch: The checkpoint for epoch 0 is not the hash of the genesis block.
        """
        super().__init__(genesis, checkpoints)
        self.report.first_height = first_height
        self.report.replayed = False

    def add(self, block: Block, certificate: Certificate | None) -> None:
        """Verify the next block and its own finalization, if it has one, or raise Mismatch."""
        header = block.header
        try:
            # This raises an error unless the body matches the hashes in the header.
            decode_and_match(self._chain_id, encode(block))
            if header.height > self.report.first_height:
                validate_header(header, self.head_header, self.head_hash, self._rules)
            else:
                self._verify_header_without_parent(header)
            self._verify_parent_certificate(block)
            self._verify_transactions(block)
            self._append(block, certificate)
        except (Mismatch, BadResponse, LedgerError, ConsensusError) as error:
            raise Mismatch(f"block {header.height}: {error}") from error

    def _verify_header_without_parent(self, header: Header) -> None:
        """Check that a header belongs to the current epoch (the protocol's light client rule LC1).

        The header's parent may have been pruned, so the header is not compared with it.
        """
        if header.height < self.report.first_height and not is_boundary(header):
            raise Mismatch("expected a boundary block or the first retained block")
        require_equal(header.epoch, self._rules.epoch, "epoch")
        require_equal(header.validator_set_hash, self._rules.validators.hash, "validator set")
        require_equal(header.previous_boundary_hash, self._rules.base_hash, "base block")


def verify_finalization(
    chain_id: Digest, header: Header, certificate: Certificate, validators: ValidatorSet
) -> None:
    """Verify that a certificate is a block's own finalization.

    Args:
        chain_id: The network's chain id.
        header: The block's header.
        certificate: The certificate to verify.
        validators: The validator set of the block's epoch.

    Raises:
        Mismatch: The certificate is of another kind, or names another block.
        ConsensusError: The certificate lacks a quorum of valid signatures.
    """
    is_finalization_of_block = (
        certificate.kind == VoteKind.FINALIZE
        and certificate.value.block_hash == block_hash(chain_id, header)
        and value_matches_block(
            header, parent_view=None, view=certificate.view, value=certificate.value
        )
    )
    if not is_finalization_of_block:
        raise Mismatch("expected a finalization of this block")
    verify_certificate(certificate, chain_id, validators, header.epoch, verify)


def audit_home(home: Path, on_block: Callable[[int], None]) -> Report:
    """Replay the database of a stopped node, and compare the stored results with the replay.

    If the node has pruned blocks, nothing is replayed. The stored results of the remaining blocks
    are then compared with the certified roots. The results of the newest blocks may not be
    certified by any header yet.

    Args:
        home: The node's home directory.
        on_block: Called once per block, to show progress. Its argument is the total number of
            blocks to replay.

    Returns:
        A summary of the verified chain.

    Raises:
        Mismatch: A block breaks a rule, stored data differs from the replay, or the chain
            contradicts a checkpoint in the database or ends before one.
        HomeError: The genesis file is unusable.
        OpenError: The database cannot be opened, contains a link, or belongs to another chain.
        StoreCorrupt: A record is damaged, or the idempotency keys do not match the state.
    """
    genesis = read_genesis(home)
    with closing(LevelDBStore.open(home / DATA, refuse_links=True)) as store:
        genesis_chain_id = chain_id(genesis)
        # This raises OpenError if the database is incomplete, or has another schema or chain id.
        read_identity(store, genesis_chain_id)
        try:
            chain = ChainStore(store, genesis_chain_id)
            _verify_genesis_block(genesis, genesis_chain_id, store, chain)
            _verify_head(store, chain)
            verify_chain = _verify_retained if chain.first_height else _replay_store
            report = verify_chain(genesis, store, chain, on_block)
            verify_idempotency_keys(store)
        except (struct.error, HistoryPruned, *DECODING_ERRORS) as error:
            raise Mismatch(f"a stored height or record is invalid: {error}") from error
        for _record in store.iterate(LOWEST_KEY, HIGHEST_KEY):
            pass  # Reading a record verifies its checksum.
        return report


def _verify_genesis_block(
    genesis: Genesis, chain_id: Digest, store: KeyValueStore, chain: ChainStore
) -> None:
    """Compare the stored block 0 and its results with those that the genesis file defines."""
    header = genesis_block(genesis)
    computed = _executed_block(block_hash(chain_id, header), header, execute_genesis(genesis))
    require_equal(chain.require_executed(0), computed, "genesis block")
    block = Block(header, parent_certificate=b"", transactions=[], next_validators=())
    _compare_records(store, block, computed, certificate=None)


def _verify_head(store: KeyValueStore, chain: ChainStore) -> None:
    """Check that the results end at the head, because a node would serve later ones as final."""
    height = chain.head().height
    require_equal(encode_height(height), store.get(HEAD_KEY), "height of the head")
    for table in _RESULT_TABLES:
        if list(table.scan(store, encode_height(height + 1), limit=1)):
            raise Mismatch(f"the database has results above its last executed block {height}")


def _replay_store(
    genesis: Genesis, store: KeyValueStore, chain: ChainStore, on_block: Callable[[int], None]
) -> Report:
    replay = Replay(genesis, read_checkpoints(store))
    head_height = chain.head().height
    for height in range(1, head_height + 1):
        block = _require_block(chain, height)
        certificate = chain.certificate(height)
        outcome = replay.add(block, certificate)
        computed = _executed_block(replay.head_hash, block.header, outcome)
        require_equal(chain.require_executed(height), computed, f"results of block {height}")
        require_equal(chain.receipts(height), outcome.receipts, f"receipts of block {height}")
        _compare_records(store, block, computed, certificate, outcome.receipts, outcome.balances)
        on_block(head_height)
    _compare_derived_tables(store, replay.store)
    _compare_schedules(chain, replay)
    replay.report.state_verified = True
    return replay.finish()


def _verify_retained(
    genesis: Genesis, store: KeyValueStore, chain: ChainStore, on_block: Callable[[int], None]
) -> Report:
    """Verify a pruned database.

    The stored receipts and roots of each block must match the history roots that later headers
    certify. The state must match the state root that is stored with the latest block. It must also
    match the latest certified state root, unless a later block may have changed the state.
    """
    first_height = chain.first_height
    head = chain.head()
    audit = RetainedHistory(genesis, first_height, read_checkpoints(store))
    # Pruning keeps the boundary blocks, which lead from the genesis to the current validators.
    for key, executed in EXECUTED.scan(store, encode_height(1), encode_height(first_height)):
        if is_permanent(executed.header):
            _add_stored_block(audit, store, chain, decode_height(key))
    state = StateStore(store)
    try:
        merkle_path = history_path(state.history_page, count=head.height + 1, height=first_height)
    except InvariantViolation as error:
        raise Mismatch(f"stored state: {error}") from error
    state_root = state.build_tree().root
    require_equal(state_root, head.state_root, "root of the stored state")

    # The history tree is rebuilt from the first retained block on. That block's Merkle path stands
    # in for the pruned blocks.
    history = History.before_leaf(first_height, merkle_path)
    # A snapshot may end with blocks whose finalization the node has not received yet. Skip them.
    last_height: int = head.height
    while last_height > first_height and chain.certificate(last_height) is None:
        _require_block(chain, last_height)  # A huge forged height must not keep this loop running.
        last_height -= 1
    heights = range(first_height, last_height + 1)
    for height in heights:
        stored = _add_stored_block(audit, store, chain, height)
        header = stored.header
        leaf = history_leaf(audit.head_hash, stored.state_root, stored.receipts_root)
        history, _ = history.append(leaf)
        require_equal(history.root, stored.history_root, f"results of block {height}")
        if header.executed_height >= first_height:
            # The header certifies the roots of this earlier block.
            earlier = chain.require_executed(header.executed_height)
            require_equal(earlier.history_root, header.history_root, "certified history")
        on_block(len(heights))
    report = audit.finish()
    report.skipped_blocks = head.height - report.height
    report.state_root = state_root.hex()
    report.state_height = head.height

    # So far, the state matches only a root that the node stored itself. If possible, compare that
    # root with the one in the last verified header, which the validators signed.
    last_header = audit.head_header
    if _is_state_unchanged_since(chain, last_header.executed_height):
        for later in chain.executed_blocks(last_header.executed_height + 1, head.height):
            require_equal(later.state_root, last_header.state_root, "certified state root")
        # Nothing proves that a skipped block was really empty.
        report.state_verified = report.skipped_blocks == 0
    return report


def _add_stored_block(
    audit: RetainedHistory, store: KeyValueStore, chain: ChainStore, height: int
) -> ExecutedBlock:
    """Add a block of a pruned database to an audit, and return its stored header and roots.

    The header is the one that the audit got, and the receipts root is that of the stored receipts.
    The roots are not yet compared with certified ones.
    """
    block = _require_block(chain, height)
    certificate = chain.certificate(height)
    audit.add(block, certificate)
    stored = chain.require_executed(height)
    chunks = list(chain.receipt_chunks(RECEIPTS, height))
    receipts = [receipt for chunk in chunks for receipt in chunk.receipts]
    require_equal(len(receipts), len(block.transactions), f"number of receipts of block {height}")
    receipts_root = dense_root([receipt_leaf(encode(receipt)) for receipt in receipts])
    require_equal(stored.receipts_root, receipts_root, f"results of block {height}, receipts_root")
    # No root covers the running balances, so they are taken as they are.
    balances = [after for chunk in chunks for after in chunk.balances]
    _compare_records(store, block, stored, certificate, receipts, balances)
    return stored


def _is_state_unchanged_since(chain: ChainStore, height: int) -> bool:
    """Return whether all blocks above a height are retained, empty and not boundary blocks."""
    if height + 1 < chain.first_height:
        return False
    for later_height in range(height + 1, chain.head().height + 1):
        header = _require_block(chain, later_height).header
        if header.transaction_count or is_boundary(header):
            return False
    return True


def _require_block(chain: ChainStore, height: int) -> Block:
    """Return a stored block, after comparing its height and the second copy of its header."""
    block = chain.block(Height(height))
    if block is None:
        raise Mismatch(f"block {height} is missing")
    require_equal(block.header.height, height, f"height of block {height}")
    stored_header = chain.require_executed(height).header
    require_equal(stored_header, block.header, f"stored header of block {height}")
    return block


def _executed_block(digest: Digest, header: Header, outcome: BlockOutcome) -> ExecutedBlock:
    return ExecutedBlock(
        block_hash=digest,
        header=header,
        state_root=outcome.state_root,
        history_root=outcome.history_root,
        receipts_root=outcome.receipts_root,
    )


def _compare_records(
    store: KeyValueStore,
    block: Block,
    executed: ExecutedBlock,
    certificate: Certificate | None,
    receipts: Sequence[Receipt] = (),
    balances: Sequence[Sequence[int]] = (),
) -> None:
    """Raise ``Mismatch`` unless a block and its results are stored exactly as a node writes them.

    A node looks up single chunks and scans ranges of keys. Genuine data in the wrong chunk, or a
    surplus key, would therefore change its answers. *Chunk digests* are inner nodes of the Merkle
    trees over the block's transactions and receipts. A node stores them to build proofs.
    """
    height = executed.height
    height_key = encode_height(height)
    wire_hashes = [wire_hash(wire) for wire in block.transactions]
    receipt_leaves = [receipt_leaf(encode(receipt)) for receipt in receipts]
    expected = MemoryBatch()
    put_block(expected, executed.block_hash, block)
    put_receipts(expected, height, receipts, balances)
    put_chunk_digests(expected, height, wire_hashes, receipt_leaves)
    EXECUTED.put(expected, height_key, executed)
    if certificate is not None:
        CERTIFICATES.put(expected, height_key, certificate)

    # In crafted files, a lookup and a scan can find different values for one key.
    looked_up = {key: store.get(key) for key in expected.changes}
    scanned: dict[bytes, bytes | None] = {}
    next_key = encode_height(height + 1)
    for table in _RESULT_TABLES:
        # A key that the scan omits keeps the value None.
        scanned.update({key: None for key in expected.changes if key.startswith(table.prefix)})
        scanned.update(store.iterate(table.prefix + height_key, table.prefix + next_key))
    for key, value in (*looked_up.items(), *scanned.items()):
        if value != expected.changes.get(key):
            raise Mismatch(
                f"records of block {height}: the entry with the key {key.hex()} is missing, "
                "altered or surplus"
            )


def _compare_schedules(chain: ChainStore, replay: Replay) -> None:
    """Raise ``Mismatch`` if a stored scheduled set is wrong, or if a pending one is missing.

    The sets that were due at the current epoch's base block may be missing. A node no longer reads
    them, and a snapshot does not contain them.
    """
    base = chain.require_executed(replay.state.validators.opened_height).header
    stored = dict(chain.schedules(above=-1))
    expected = [
        (height, members)
        for height, members in replay.scheduled
        if height in stored or height > base.executed_height
    ]
    require_equal(list(stored.items()), expected, "scheduled sets")


def _compare_derived_tables(stored: KeyValueStore, replayed: KeyValueStore) -> None:
    """Raise ``Mismatch`` unless the tables that execution writes are identical in both stores."""
    prefixes = {
        "state": STATE.prefix,
        "history": HISTORY_PAGE_PREFIX,
        "holders": RELATION_PREFIX,
        "supplies": SUPPLY_PREFIX,
        "locked amounts": LOCKED_PREFIX,
    }
    for name, prefix in prefixes.items():
        end = prefix_end(prefix)
        pairs = zip_longest(stored.iterate(prefix, end), replayed.iterate(prefix, end))
        if any(found != expected for found, expected in pairs):
            raise Mismatch(f"stored {name}: the records differ from the result of the replay")


def require_equal(found: object, expected: object, description: str) -> None:
    """Compare an audited value with the value that the replay has computed.

    Args:
        found: The value in the audited chain.
        expected: The value that the replay computed, or that a checkpoint gives.
        description: The name of the value, for the error message.

    Raises:
        Mismatch: The values differ. The message names the first field or item that differs.
    """
    if found == expected:
        return
    if isinstance(expected, Wire) and type(found) is type(expected):
        for name in expected.__struct_fields__:
            require_equal(getattr(found, name), getattr(expected, name), f"{description}, {name}")
    if isinstance(expected, list | tuple) and isinstance(found, list | tuple):
        for index, (found_item, expected_item) in enumerate(zip_longest(found, expected)):
            require_equal(found_item, expected_item, f"{description}, item {index}")
    raise Mismatch(f"{description}: expected {_format(expected)}, found {_format(found)}")


def _format(value: object) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)[:200]
