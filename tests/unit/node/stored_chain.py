"""A chain through several validator sets: real execution, signatures and database.

Blocks are made by the rules of consensus without running it: the leader's turn, the certificate of
the parent, deferred execution, and a boundary block as soon as the executed height covers a set
that the chain has scheduled.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from consensus.messages import Certificate, certificate_hash, make_certificate
from consensus.rules import leader, leader_order
from ledger.block import Block, Header, block_hash
from ledger.genesis import genesis_json
from ledger.network import SetValidators
from ledger.records import AnchorRecord
from ledger.validators import Validator, ValidatorSet, Value, Vote, VoteKind, vote_signing_bytes
from ledger.values import DAY_MS, Digest, Epoch, View, encode
from node.home import DATA
from storage.leveldb import LevelDBStore
from tests.unit.ledger.builders import make_header
from tests.unit.ledger.electorate import Electorate, key_of, make_network, validator


class StoredChain(Electorate):
    """Writes the chain of one network into the database of a node's home, or into memory."""

    def __init__(self, home: Path | None = None, *, lag: int = Electorate.lag) -> None:
        if home is not None:
            home.mkdir(parents=True)
            (home / "genesis.json").write_bytes(genesis_json(make_network()))
        super().__init__(store=LevelDBStore.create(home / DATA) if home else None)
        self.lag = lag
        self.certified_every = 1
        """Only every so many blocks have a finalization of their own."""
        self.ids: list[Digest] = []
        """Transactions that took effect."""

    def __enter__(self) -> StoredChain:
        return self

    def __exit__(self, *_: object) -> None:
        self.store.close()

    # --- blocks ---

    def block(self, *wires: bytes) -> Header:
        """Add an ordinary block, all of whose transactions take effect."""
        step = self.add(self.next_block(wires))
        assert all(receipt.code == "ok" for receipt in step.outcome.receipts), step.outcome.receipts
        self.ids += [receipt.transaction_id for receipt in step.outcome.receipts]
        return step.block.header

    def add_boundary(self, members: Sequence[Validator]) -> Header:
        """Add a boundary block with this set, due or not."""
        return self.add(self.next_block((), ValidatorSet(members).members)).block.header

    def next_block(
        self, wires: Sequence[bytes] = (), next_members: tuple[Validator, ...] = ()
    ) -> Block:
        block, head = super().next_block(wires, next_members), self.chain.head()
        parent = None if head.header == self.base else self.certify(head.header, VoteKind.NOTARIZE)
        view = View(parent.view + 1 if parent else 1)
        executed = self.chain.require_executed(block.header.executed_height)
        header = replace(
            block.header,
            view=view,
            parent_hash=head.block_hash,
            proposer=leader(leader_order(self.chain_id, self.epoch, self.members), view),
            parent_certificate_hash=certificate_hash(parent),
            validator_set_hash=self.members.hash,
            state_root=executed.state_root,
            history_root=executed.history_root,
            previous_boundary_hash=block_hash(self.chain_id, self.base),
        )
        return replace(block, header=header, parent_certificate=encode(parent) if parent else b"")

    def finalization(self, block: Block) -> Certificate | None:
        is_certified = block.next_validators or block.header.height % self.certified_every == 0
        return self.certify(block.header) if is_certified else None

    def votes(self, header: Header, kind: VoteKind) -> list[Vote]:
        """Return the vote of each member for a block of the present epoch."""
        value = Value(View(header.view - 1), block_hash(self.chain_id, header))
        said = kind, header.epoch, header.view, value
        message = vote_signing_bytes(self.chain_id, *said)
        return [Vote(*said, i, key_of(who).sign(message)) for i, who in enumerate(self.members)]

    def certify(self, header: Header, kind: VoteKind = VoteKind.FINALIZE) -> Certificate:
        return make_certificate(self.members, self.votes(header, kind))

    def double_vote(self) -> tuple[Vote, Vote]:
        """Return two votes of the first validator that exclude each other."""
        one, two = (self.votes(make_header(9, time_ms=ms), VoteKind.NOTARIZE) for ms in (1, 2))
        return one[0], two[0]

    # --- transactions ---

    def anchor(self, sender: str = "gov-1") -> bytes:
        """Return a transaction that changes the state."""
        return self.wire(sender, AnchorRecord(None, f"N{self._nonce}", self.chain_id))

    def record(self) -> None:
        """Put a block on the chain with such a transaction."""
        self.block(self.anchor())

    def request(self, *joining: Validator, without: Sequence[str] = ()) -> None:
        """Schedule the present set with others and without some; all of both have signed."""
        now_ms = self.chain.head().header.time_ms
        change = SetValidators(self.members_with(*joining, without=without))
        signed = self.signed(change, until_ms=now_ms + DAY_MS)
        self.block(self.wire("gov-1", signed, until_ms=now_ms + 120_000))

    def change(self, *joining: Validator, without: Sequence[str] = ()) -> None:
        """Do what ``request`` does, and wait until the set votes."""
        epoch = self.state.validators.epoch
        self.request(*joining, without=without)
        self.blocks(2 * Electorate.lag + 2)
        assert self.state.validators.epoch == Epoch(epoch + 1)

    def run(self) -> StoredChain:
        """Go through three set changes: one validator leaves, one comes, one has new keys."""
        self.blocks(3)
        self.change(without=["com-3"])
        self.change(validator("gov-8"))
        self.change(validator("com-1", 1), without=["com-1"])
        self.blocks(3)
        return self
