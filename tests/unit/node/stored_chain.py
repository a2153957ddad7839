"""A chain through several validator sets: real execution, signatures and database.

Blocks are made by the rules of consensus without running it: the leader's turn, the certificate of
the parent, deferred execution, and a boundary block as soon as the executed height covers a set
that the chain has scheduled.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from consensus.messages import Certificate, certificate_hash
from consensus.rules import leader, leader_order
from ledger.accounts import address_of
from ledger.block import Block, Header, block_hash, transactions_root
from ledger.crypto import sha256
from ledger.execution import BlockExecution, execute_genesis
from ledger.genesis import chain_id, genesis_block, genesis_json
from ledger.instrument import Operation
from ledger.network import ChangeNetwork, SetValidators, approve
from ledger.records import AnchorRecord
from ledger.transaction import decode_transaction, sign_transaction
from ledger.validators import Validator, ValidatorSet, Value, Vote, VoteKind, vote_signing_bytes
from ledger.values import DAY_MS, ZERO_DIGEST, Digest, Epoch, Height, TimeMs, View, encode
from node.home import DATA, Records, init_home
from storage.kv import KeyValueStore, MemoryStore
from storage.leveldb import LevelDBStore
from storage.signer import initialise
from tests.unit.certifying import certify
from tests.unit.ledger.builders import GENESIS_TIME_MS, make_key
from tests.unit.ledger.electorate import key_of, make_network, validator

BLOCK_MS = 1_000
EXECUTION_LAG = 2
"""Heights between a block and the executed height in its header."""


class StoredChain:
    """Writes the chain of one network into the database of a node's home, or into memory."""

    def __init__(self, home: Path | None = None, *, lag: int = EXECUTION_LAG) -> None:
        self.genesis = make_network(2, 3)
        self.chain_id = chain_id(self.genesis)
        self.store: KeyValueStore
        if home is None:
            self.store, first = MemoryStore(), genesis_block(self.genesis)
            outcome = execute_genesis(self.genesis)
            initialise(self.store, self.chain_id, first, outcome, rejoin=False)
        else:
            home.mkdir(parents=True)
            self.home = home
            (home / "genesis.json").write_bytes(genesis_json(self.genesis))
            init_home(home, rejoin=False)
            self.store = LevelDBStore.open(home / DATA)
        records = Records(self.store, self.chain_id)
        self.chain, self.state = records.chain, records.state
        self.base = genesis_block(self.genesis)
        self.certified_every = 1
        """Only every so many blocks have a finalization of their own."""
        self.lag = lag
        self.honours_schedules = True
        """Whether boundary blocks come where they are due."""
        self.ids: list[Digest] = []
        """Transactions that took effect."""
        self._nonce = 0

    def __enter__(self) -> StoredChain:
        return self

    def __exit__(self, *_: object) -> None:
        self.store.close()

    @property
    def members(self) -> ValidatorSet:
        return ValidatorSet(self.state.validators.members)

    @property
    def epoch(self) -> Epoch:
        """Of the next block."""
        return self.state.validators.epoch

    # --- blocks ---

    def block(self, *wires: bytes) -> Header:
        """Add a block; boundary blocks come before it as long as one is due."""
        while self.due():
            self._add((), self.due())
        return self._add(wires, ())

    def blocks(self, count: int) -> None:
        """Add empty blocks, and boundary blocks where they are due."""
        for _ in range(count):
            self._add((), self.due())

    def add_boundary(self, members: Sequence[Validator]) -> Header:
        """Add a boundary block with this set, due or not."""
        return self._add((), ValidatorSet(members).members)

    def due(self) -> tuple[Validator, ...]:
        """Return the set that the next block must bring; empty if it is no boundary block."""
        if not self.honours_schedules:
            return ()
        executed = self._executed_height()
        later = self.chain.schedules(self.base.executed_height)
        due = [members for height, members in later if height <= executed]
        return due[-1] if due else ()

    def _executed_height(self) -> Height:
        head = self.chain.head().header
        return Height(max(head.height - self.lag, head.executed_height, 0))

    def next_block(
        self, wires: Sequence[bytes] = (), next_members: tuple[Validator, ...] = ()
    ) -> Block:
        """Return the next block without executing it."""
        head = self.chain.head()
        members, epoch = self.members, self.epoch
        base_hash = block_hash(self.chain_id, self.base)
        is_first = head.block_hash == base_hash
        view = View(1 if is_first else head.header.view + 1)
        parent = None if is_first else self.certify(head.header, VoteKind.NOTARIZE)
        decoded = [decode_transaction(self.chain_id, wire) for wire in wires]
        executed = self.chain.require_executed(self._executed_height())
        header = Header(
            version=1,
            epoch=epoch,
            height=Height(head.height + 1),
            view=view,
            parent_hash=head.block_hash,
            proposer=leader(leader_order(self.chain_id, self.epoch, members), view),
            time_ms=TimeMs(GENESIS_TIME_MS + (head.height + 1) * BLOCK_MS),
            transactions_root=transactions_root([item.wire_hash for item in decoded]),
            transaction_count=len(wires),
            body_bytes=sum(map(len, wires)),
            parent_certificate_hash=certificate_hash(parent),
            validator_set_hash=members.hash,
            executed_height=executed.height,
            state_root=executed.state_root,
            history_root=executed.history_root,
            next_validator_set_hash=ValidatorSet(next_members).hash
            if next_members
            else ZERO_DIGEST,
            previous_boundary_hash=base_hash,
        )
        return Block(header, encode(parent) if parent else b"", list(wires), next_members)

    def _add(self, wires: Sequence[bytes], next_members: tuple[Validator, ...]) -> Header:
        body = self.next_block(wires, next_members)
        header = body.header
        certificate = self.certify(header)
        execution = BlockExecution(self.state, header, next_members)
        decoded = [decode_transaction(self.chain_id, wire) for wire in wires]
        receipts = [execution.apply(item) for item in decoded]
        outcome = execution.finish()
        assert all(receipt.code == "ok" for receipt in receipts), receipts
        self.ids += [item.id for item in decoded]
        is_certified = bool(next_members) or header.height % self.certified_every == 0
        batch = self.store.batch()
        digest = block_hash(self.chain_id, header)
        self.chain.add_finalized(
            batch, digest, body, outcome, certificate if is_certified else None
        )
        self.store.write(batch)
        self.state.stored(header.height)
        if next_members:
            self.base = header
        return header

    def certify(self, header: Header, kind: VoteKind = VoteKind.FINALIZE) -> Certificate:
        """Return a certificate of the members over a block of the present epoch."""
        members = self.members
        value = Value(View(header.view - 1), block_hash(self.chain_id, header))
        return certify(
            self.chain_id,
            members,
            list(range(len(members))),
            (kind, header.epoch, header.view, value),
            lambda member, message: key_of(member).sign(message),
        )

    def double_vote(self) -> tuple[Vote, Vote]:
        """Return two votes of the first validator that exclude each other."""
        key = key_of(self.members[0])

        def vote(content: bytes) -> Vote:
            value = Value(View(0), Digest(sha256(content)))
            place = (VoteKind.NOTARIZE, Epoch(0), View(9), value)
            return Vote(*place, 0, key.sign(vote_signing_bytes(self.chain_id, *place)))

        return vote(b"one"), vote(b"two")

    # --- transactions ---

    def wire(self, sender: str, operation: Operation) -> bytes:
        """Return a transaction of the account that belongs to a name."""
        self._nonce += 1
        until = self.chain.head().header.time_ms + 120_000
        key = make_key(sender)
        return sign_transaction(
            self.chain_id, address_of(key.public_key), self._nonce, until, [operation], "", [key]
        )

    def anchor(self, sender: str = "gov-1") -> bytes:
        """Return a transaction that changes the state."""
        return self.wire(sender, AnchorRecord(None, f"N{self._nonce}", self.chain_id))

    def record(self) -> None:
        """Put a block on the chain with such a transaction."""
        self.block(self.anchor())

    def request(self, *joining: Validator, without: Sequence[str] = ()) -> None:
        """Schedule the present set with others and without some; all of both have signed."""
        members = self.members.members
        staying = [member for member in members if member.name not in without]
        change = SetValidators(ValidatorSet([*staying, *joining]).members)
        number = self.state.validators.changes + 1
        until_ms = TimeMs(self.chain.head().header.time_ms + DAY_MS)
        signers = {key_of(member).public_key: key_of(member) for member in (*members, *joining)}
        approvals = tuple(
            approve(self.chain_id, number, until_ms, change, signers[key])
            for key in sorted(signers)
        )
        self.block(self.wire("gov-1", ChangeNetwork(None, number, until_ms, change, approvals)))

    def change(self, *joining: Validator, without: Sequence[str] = ()) -> None:
        """Do what ``request`` does, and wait until the set votes."""
        epoch = self.state.validators.epoch
        self.request(*joining, without=without)
        self.blocks(2 * EXECUTION_LAG + 2)
        assert self.state.validators.epoch == Epoch(epoch + 1)

    def run(self) -> StoredChain:
        """Go through three set changes: one validator leaves, one comes, one has new keys."""
        self.blocks(3)
        self.change(without=["com-3"])
        self.change(validator("gov-8"))
        self.change(validator("com-1", 1), without=["com-1"])
        self.blocks(3)
        return self
