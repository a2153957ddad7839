"""A chain for tests, with real execution, signatures and storage.

Blocks follow the consensus rules, although no consensus engine runs: each has the right leader, its
parent's certificate and a deferred execution result. Accounts are identified by name. A sender such
as ``alice+bank`` means that alice sends the transaction and both accounts sign it.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from consensus.messages import Certificate, certificate_hash, make_certificate
from consensus.rules import leader, leader_order
from ledger.block import HEADER_VERSION, Block, Header, block_hash, transactions_root
from ledger.crypto import SigningKey
from ledger.execution import BlockExecution, BlockOutcome, execute_genesis
from ledger.genesis import Genesis, chain_id, genesis_block
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.governance import Change, ChangeNetwork, SetValidators, approve
from ledger.instruments.settlements import ProposeSettlement, settlement_id
from ledger.operation import Operation
from ledger.state import StateProof
from ledger.transaction import DecodedTransaction, Receipt, decode_transaction, sign_transaction
from ledger.validators import Validator, ValidatorSet, Value, Vote, VoteKind, vote_signing_bytes
from ledger.values import DAY_MS, ZERO_DIGEST, Digest, Epoch, Height, TimeMs, View, encode
from mbi.check_proof import verify_claim
from node.home.directory import Database
from storage.kv import Batch, KeyValueStore, MemoryStore
from storage.signer import initialize_store
from tests.support.genesis import (
    GENESIS_TIME_MS,
    MYR,
    address,
    key_of,
    make_genesis,
    make_key,
    make_seed,
    validator,
)
from tests.support.zip215 import sign_differently

BLOCK_INTERVAL_MS: Final = 1_000
LAG: Final = 2
"""The default distance between a block's parent and the executed height in the block's header."""


def make_header(
    height: int, transactions: Sequence[DecodedTransaction] = (), *, time_ms: int | None = None
) -> Header:
    """Return a header that matches the transactions, with zeros in the consensus fields."""
    return Header(
        version=HEADER_VERSION,
        epoch=Epoch(0),
        height=Height(height),
        view=View(height),
        parent_hash=ZERO_DIGEST,
        proposer=0,
        time_ms=TimeMs(
            GENESIS_TIME_MS + height * BLOCK_INTERVAL_MS if time_ms is None else time_ms
        ),
        transactions_root=transactions_root([item.wire_hash for item in transactions]),
        transaction_count=len(transactions),
        body_bytes=sum(len(item.wire) for item in transactions),
        parent_certificate_hash=ZERO_DIGEST,
        validator_set_hash=ZERO_DIGEST,
        executed_height=Height(height - 1),
        state_root=ZERO_DIGEST,
        history_root=ZERO_DIGEST,
        next_validator_set_hash=ZERO_DIGEST,
        previous_boundary_hash=ZERO_DIGEST,
    )


@contextmanager
def write_batch(store: KeyValueStore) -> Iterator[Batch]:
    """Yield an empty batch, and write it to the store when the ``with`` block ends."""
    batch = store.batch()
    yield batch
    store.write(batch)


class Step(NamedTuple):
    """An executed block, with fields in the order of the arguments of ``add_finalized``."""

    digest: Digest
    block: Block
    outcome: BlockOutcome
    certificate: Certificate | None


class Chain:
    """A node's database and state, which a test extends one block at a time.

    The methods for anchors and network changes need the accounts of ``make_network``.
    """

    def __init__(
        self, genesis: Genesis | None = None, store: KeyValueStore | None = None, *, lag: int = LAG
    ) -> None:
        """Write the genesis to an empty store, which is in memory by default."""
        self.genesis = genesis or make_genesis()
        self.store = store or MemoryStore()
        self.chain_id: Digest = chain_id(self.genesis)
        self.base = genesis_block(self.genesis)
        """The header of the block that opened the current epoch."""
        outcome = execute_genesis(self.genesis)
        initialize_store(self.store, self.chain_id, self.base, outcome, rejoin=False)
        first = Block(self.base, b"", [], ())
        self.steps = [Step(block_hash(self.chain_id, self.base), first, outcome, None)]
        """The executed blocks, indexed by height."""
        self.lag = lag
        self.certified_every = 1
        """The interval between blocks that get their own finalization certificate."""
        self.ids: list[Digest] = []
        """The ids of the transactions that ``block`` has added."""
        self._nonce = 0
        self.restart()

    def restart(self) -> None:
        """Reload from the store, as a restarted node does. Raises if the roots do not match."""
        self.records = Database(self.store, self.chain_id)
        self.chain = self.records.chain
        self.queries = self.records.queries
        self.state = self.records.state

    # --- queries ----------------------------------------------------------------------------------

    @property
    def next_time_ms(self) -> TimeMs:
        """The default time of the next block."""
        return TimeMs(GENESIS_TIME_MS + (self.state.height + 1) * BLOCK_INTERVAL_MS)

    def until(self, days: int = 1) -> TimeMs:
        """Return the time that is some days after the next block."""
        return TimeMs(self.next_time_ms + days * DAY_MS)

    @property
    def members(self) -> ValidatorSet:
        return ValidatorSet(self.state.validators.members)

    @property
    def epoch(self) -> Epoch:
        """The epoch of the next block."""
        return self.state.validators.epoch

    def balance(self, name: str, asset: str = MYR) -> int:
        """Return the balance of a named account."""
        return self.state.balance(address(name), asset)

    def balances(self, asset: str, *names: str) -> tuple[int, ...]:
        """Return the balances of several named accounts."""
        return tuple(self.balance(name, asset) for name in names)

    def supply(self, asset: str = MYR) -> int:
        """Return the supply of an asset."""
        record = self.state.asset(asset)
        return 0 if record is None else record.supply

    # --- blocks -----------------------------------------------------------------------------------

    def _executed_height(self) -> Height:
        head = self.steps[-1].block.header
        return Height(max(head.height - self.lag, head.executed_height))

    def due_validators(self) -> tuple[Validator, ...]:
        """Return the set that the next block must carry, or () if no boundary block is due."""
        executed = self._executed_height()
        later = self.chain.schedules(self.base.executed_height)
        due = [members for height, members in later if height <= executed]
        return due[-1] if due else ()

    def next_block(
        self, wires: Sequence[bytes] = (), next_members: tuple[Validator, ...] = ()
    ) -> Block:
        """Return the next block without executing it."""
        head = self.steps[-1].block.header
        executed = self.steps[self._executed_height()].outcome
        parent = None if head == self.base else self.certify(head, VoteKind.NOTARIZE)
        view = View(parent.view + 1 if parent else 1)
        header = replace(
            make_header(head.height + 1, self.decoded(wires)),
            epoch=self.epoch,
            view=view,
            parent_hash=self.steps[-1].digest,
            proposer=leader(leader_order(self.chain_id, self.epoch, self.members), view),
            parent_certificate_hash=certificate_hash(parent),
            validator_set_hash=self.members.hash,
            executed_height=executed.height,
            state_root=executed.state_root,
            history_root=executed.history_root,
            previous_boundary_hash=block_hash(self.chain_id, self.base),
        )
        if next_members:
            header = replace(header, next_validator_set_hash=ValidatorSet(next_members).hash)
        return Block(header, encode(parent) if parent else b"", list(wires), next_members)

    def apply(self, block: Block) -> Step:
        """Execute a block without storing it."""
        digest = block_hash(self.chain_id, block.header)
        is_certified = block.next_validators or block.header.height % self.certified_every == 0
        certificate = self.certify(block.header) if is_certified else None
        execution = BlockExecution(self.state, block.header, block.next_validators or None)
        for transaction in self.decoded(block.transactions):
            execution.apply(transaction)
        self.steps.append(Step(digest, block, execution.finish(), certificate))
        if block.next_validators:
            self.base = block.header
        return self.steps[-1]

    def save(self, step: Step) -> None:
        with write_batch(self.store) as batch:
            self.chain.add_finalized(batch, *step)
        self.state.mark_stored(step.outcome.height)

    def add(self, block: Block, **changes: object) -> Step:
        """Execute and store a block, after replacing some fields of its header."""
        self.save(self.apply(replace(block, header=replace(block.header, **changes))))
        return self.steps[-1]

    def execute(
        self, *transactions: DecodedTransaction, time_ms: int | None = None
    ) -> BlockOutcome:
        """Add a block with these transactions, which may fail."""
        block = self.next_block([transaction.wire for transaction in transactions])
        return self.add(block, time_ms=time_ms or self.next_time_ms).outcome

    def block(self, *wires: bytes) -> Header:
        """Add a block with these transactions, and assert that all of them succeed."""
        step = self.add(self.next_block(wires))
        assert all(receipt.code == "ok" for receipt in step.outcome.receipts), step.outcome.receipts
        self.ids += [receipt.transaction_id for receipt in step.outcome.receipts]
        return step.block.header

    def blocks(self, count: int) -> None:
        """Add empty blocks, including boundary blocks when they are due."""
        for _ in range(count):
            self.add(self.next_block((), self.due_validators()))

    def add_boundary(self, members: Sequence[Validator]) -> Header:
        """Add a boundary block with this validator set, even if none is due."""
        return self.add(self.next_block((), ValidatorSet(members).members)).block.header

    def votes(self, header: Header, kind: VoteKind) -> list[Vote]:
        """Return every validator's vote for a block of the current epoch."""
        value = Value(View(header.view - 1), block_hash(self.chain_id, header))
        message = vote_signing_bytes(self.chain_id, kind, header.epoch, header.view, value)
        return [
            Vote(kind, header.epoch, header.view, value, index, key_of(member).sign(message))
            for index, member in enumerate(self.members)
        ]

    def certify(self, header: Header, kind: VoteKind = VoteKind.FINALIZE) -> Certificate:
        return make_certificate(self.members, self.votes(header, kind))

    def double_vote(self) -> tuple[Vote, Vote]:
        """Return two conflicting votes of the first validator."""
        one, two = (self.votes(make_header(9, time_ms=ms), VoteKind.NOTARIZE) for ms in (1, 2))
        return one[0], two[0]

    # --- transactions -----------------------------------------------------------------------------

    def transaction(
        self,
        sender: str,
        *operations: Operation,
        signers: Sequence[str] | None = None,
        memo: str = "",
        until_ms: int | None = None,
        nonce: int | None = None,
        idempotency_key: str = "",
    ) -> DecodedTransaction:
        """Return a transaction signed by the sender, or by the named keys."""
        self._nonce += 1
        wire = sign_transaction(
            self.chain_id,
            address(sender.partition("+")[0]),
            self._nonce if nonce is None else nonce,
            self.next_time_ms + 60_000 if until_ms is None else until_ms,
            operations,
            memo,
            [make_key(name) for name in signers or sender.split("+")],
            idempotency_key=idempotency_key,
        )
        return decode_transaction(self.chain_id, wire)

    def wire(self, *arguments: Any, **options: Any) -> bytes:
        """Return the wire bytes of a transaction. The arguments are those of ``transaction``."""
        return self.transaction(*arguments, **options).wire

    def decoded(self, wires: Sequence[bytes]) -> list[DecodedTransaction]:
        return [decode_transaction(self.chain_id, wire) for wire in wires]

    def variant(self, wire: bytes, signer: str = "alice") -> DecodedTransaction:
        """Return a transaction of one signer with the same id and another valid signature."""
        preimage = decode_transaction(self.chain_id, wire).preimage
        signature = sign_differently(make_seed(signer), preimage)
        return decode_transaction(self.chain_id, wire[: -len(signature)] + signature)

    def anchor(self, sender: str = "gov-1") -> bytes:
        """Return an encoded transaction that writes a new anchor."""
        return self.wire(sender, AnchorRecord(None, f"N{self._nonce}", self.chain_id))

    def add_anchor_block(self) -> None:
        """Add a block that changes the state by writing an anchor."""
        self.block(self.anchor())

    def send(
        self, sender: str, *operations: Operation, time_ms: int | None = None, **options: Any
    ) -> Receipt:
        """Execute one transaction in a block of its own and return its receipt."""
        transaction = self.transaction(sender, *operations, **options)
        return self.execute(transaction, time_ms=time_ms).receipts[0]

    def expect_ok(self, sender: str, *operations: Operation, **options: Any) -> None:
        """Send a transaction and assert that it succeeds."""
        receipt = self.send(sender, *operations, **options)
        assert (receipt.code, receipt.operation_index) == ("ok", -1)

    def expect_failure(
        self, code: str, sender: str, *operations: Operation, **options: Any
    ) -> None:
        """Send a transaction and assert that it fails with ``code`` and changes nothing."""
        before = self.state.root
        receipt = self.send(sender, *operations, **options)
        assert (receipt.code, receipt.events, self.state.root) == (code, (), before)

    def propose(self, sender: str, proposal: ProposeSettlement) -> Digest:
        """Propose a settlement and return its id."""
        self.expect_ok(sender, proposal)
        return settlement_id(address(sender), proposal)

    # --- network changes --------------------------------------------------------------------------

    def sign_change(
        self,
        change: Change,
        by: Iterable[SigningKey] | None = None,
        *,
        number: int | None = None,
        until_ms: int | None = None,
    ) -> ChangeNetwork:
        """Sign a change with the keys in ``by``, or by default with all current and next keys."""
        if by is None:
            members = {*self.state.validators.members}
            if isinstance(change, SetValidators):
                members |= {*change.validators}
            by = [key_of(member) for member in members]
        fields = (
            self.state.validators.changes + 1 if number is None else number,
            TimeMs(self.next_time_ms + DAY_MS if until_ms is None else until_ms),
            change,
        )
        approvals = {key.public_key: approve(self.chain_id, *fields, key) for key in by}
        return ChangeNetwork(None, *fields, tuple(approvals[key] for key in sorted(approvals)))

    def members_with(
        self, *joining: Validator, without: Iterable[str] = ()
    ) -> tuple[Validator, ...]:
        """Return the current validators plus those joining and minus those in ``without``."""
        staying = [m for m in self.state.validators.members if m.name not in set(without)]
        return ValidatorSet([*staying, *joining]).members

    def submit_change(self, change: Change) -> Receipt:
        """Submit a change that all validators have signed, and return the receipt."""
        return self.send("gov-9 clerk", self.sign_change(change))

    def advance_to_next_epoch(self) -> None:
        """Add enough blocks for a scheduled change to reach its boundary block."""
        self.blocks(self.lag + 2)

    def schedule_set_change(self, *joining: Validator, without: Sequence[str] = ()) -> None:
        """Schedule a new validator set without waiting for it to take effect."""
        now_ms = self.chain.head().header.time_ms
        change = SetValidators(self.members_with(*joining, without=without))
        signed = self.sign_change(change, until_ms=now_ms + DAY_MS)
        self.block(self.wire("gov-1", signed, until_ms=now_ms + 120_000))

    def change_validators(self, *joining: Validator, without: Sequence[str] = ()) -> None:
        """Schedule a new validator set and add blocks until it takes effect."""
        epoch = self.state.validators.epoch
        self.schedule_set_change(*joining, without=without)
        self.blocks(2 * LAG + 2)
        assert self.state.validators.epoch == Epoch(epoch + 1)

    def run_set_changes(self) -> Chain:
        """Change the set three times: one validator leaves, one joins and one rotates keys."""
        self.blocks(3)
        self.change_validators(without=["com-3"])
        self.change_validators(validator("gov-8"))
        self.change_validators(validator("com-1", 1), without=["com-1"])
        self.blocks(3)
        return self


def proven_value(root: Digest, key: bytes, proof: StateProof) -> bytes | None:
    """Return the proven value, or None for a proof of absence. Raises ProofRejected."""
    claim = [2, key, msgspec.msgpack.decode(encode(proof)), root, b""]
    value: bytes | None = verify_claim(b"", None, claim)[0]["value"]
    return value
