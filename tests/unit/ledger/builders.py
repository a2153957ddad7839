"""The world of the tests: keys, a small network, and a chain that executes and stores blocks.

Every other chain is this one with something added: ``World`` has a whole country, ``Electorate``
validator sets that change, ``StoredChain`` the headers and certificates of consensus, and ``Busy``
random traffic. Accounts are called by their names. Who signs is written ``alice+bank``; the first
one sends.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from consensus.messages import Certificate
from ledger.accounts import Account, KeyWeight, RegisterAccount, address_of, new_account
from ledger.assets import Asset, AssetPolicy, Mint, Transfer
from ledger.block import HEADER_VERSION, Block, Header, block_hash, transactions_root
from ledger.crypto import SigningKey, sha256
from ledger.execution import BlockExecution, BlockOutcome, execute_genesis
from ledger.genesis import (
    DEFAULT_PARAMETERS,
    Genesis,
    chain_id,
    founded,
    genesis_block,
    issued,
    keyed,
)
from ledger.instrument import AssetClass, Operation
from ledger.network import Parameters
from ledger.organisations import Organisation
from ledger.state import StateProof
from ledger.transaction import DecodedTransaction, Receipt, decode_transaction, sign_transaction
from ledger.validators import Chamber, Validator
from ledger.values import (
    DAY_MS,
    ZERO_DIGEST,
    Address,
    Amount,
    Digest,
    Epoch,
    Height,
    TimeMs,
    View,
    encode,
)
from mbi.cli.check_proof import check_claim
from node.home import Database
from storage.kv import Batch, KeyValueStore, MemoryStore
from storage.signer import initialise

GENESIS_TIME_MS: Final = 1_700_000_000_000
BLOCK_INTERVAL_MS: Final = 1_000
MYR: Final = "bank/MYR"
OPEN_POLICY: Final = AssetPolicy(
    holder_authorisation=False, transfer_max=None, day_max=None, memo_required=False
)


@cache
def make_key(name: str) -> SigningKey:
    """Return the key that belongs to a name."""
    return SigningKey(sha256(b"test key " + name.encode()))


def address(name: str) -> Address:
    """Return the address of the account whose first key belongs to a name."""
    return address_of(make_key(name).public_key)


def key_weight(name: str, weight: int = 1) -> KeyWeight:
    """Return an account's key that belongs to a name."""
    return KeyWeight(make_key(name).public_key, weight)


def make_account(name: str, organisation: str) -> Account:
    """Return an account with one key."""
    return new_account(Height(0), organisation, (key_weight(name),), 1, 1, 0)


def make_organisation(name: str, kind: Chamber, *powers: AssetClass) -> Organisation:
    """Return an organisation whose admin account is called like it."""
    return Organisation(name, name.title(), kind, 1, powers, address(name))


def make_asset(asset: str, issuer: str, asset_class: AssetClass = AssetClass.E_MONEY) -> Asset:
    """Return an asset that nobody holds yet."""
    return Asset(asset, asset, asset_class, 2, address(issuer), OPEN_POLICY, Amount(0))


def make_genesis(
    *,
    policy: AssetPolicy = OPEN_POLICY,
    parameters: Parameters = DEFAULT_PARAMETERS,
    holders: Sequence[str] = ("alice", "bob", "carol"),
) -> Genesis:
    """Return a network of a regulator and a bank; each holder begins with 1,000 units of MYR."""
    members = {"regulator": Chamber.GOVERNMENT, "bank": Chamber.COMMERCIAL}
    validators = tuple(
        Validator(
            f"{organisation}-1",
            organisation,
            chamber,
            make_key(f"{organisation} consensus").public_key,
            make_key(f"{organisation} node").public_key,
        )
        for organisation, chamber in members.items()
    )
    asset = replace(make_asset(MYR, "issuer"), policy=policy)
    return Genesis(
        network="test network",
        time_ms=TimeMs(GENESIS_TIME_MS),
        dev=True,
        parameters=parameters,
        validators=validators,
        records={
            **founded(make_organisation("regulator", Chamber.GOVERNMENT)),
            **founded(
                make_organisation("bank", Chamber.COMMERCIAL),
                (AssetClass.E_MONEY, AssetClass.DEPOSIT),
            ),
            **keyed(make_account("regulator", "regulator")),
            **keyed(*(make_account(name, "bank") for name in ("bank", "issuer", *holders))),
            **issued(asset, {address(name): 1_000 for name in holders}),
        },
    )


def make_header(
    height: int, transactions: Sequence[DecodedTransaction] = (), *, time_ms: int | None = None
) -> Header:
    """Return a header that matches a body; what consensus judges is left zero."""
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


def maybe(name: str | None) -> Address | None:
    return None if name is None else address(name)


def register(name: str, organisation: str = "bank") -> RegisterAccount:
    return RegisterAccount(None, organisation, (key_weight(name),), 1, 1)


def pay(to: str, amount: int, asset: str = MYR, source: str | None = None) -> Transfer:
    return Transfer(maybe(source), address(to), asset, Amount(amount))


def mint(to: str, amount: int, asset: str = MYR) -> Mint:
    return Mint(None, asset, address(to), Amount(amount))


@contextmanager
def written(store: KeyValueStore) -> Iterator[Batch]:
    """Give a batch, and write it when it is filled."""
    batch = store.batch()
    yield batch
    store.write(batch)


class Step(NamedTuple):
    """An executed block, as ``ChainStore.add_finalized`` takes it."""

    digest: Digest
    block: Block
    outcome: BlockOutcome
    certificate: Certificate | None


class Chain:
    """A node's database and state, to which tests apply transactions block by block."""

    def __init__(self, genesis: Genesis | None = None, store: KeyValueStore | None = None) -> None:
        """Begin in an empty store, by default in memory."""
        self.genesis, self.store = genesis or make_genesis(), store or MemoryStore()
        self.chain_id: Digest = chain_id(self.genesis)
        self.base, outcome = genesis_block(self.genesis), execute_genesis(self.genesis)
        """The block that opened the present epoch."""
        initialise(self.store, self.chain_id, self.base, outcome, rejoin=False)
        first = Block(self.base, b"", [], ())
        self.steps = [Step(block_hash(self.chain_id, self.base), first, outcome, None)]
        """By height."""
        self._nonce = 0
        self.restart()

    def restart(self) -> None:
        """Go on from the store alone; raises unless it gives the roots of the head."""
        self.records = Database(self.store, self.chain_id)
        self.chain, self.state = self.records.chain, self.records.state

    @property
    def next_time_ms(self) -> TimeMs:
        """Time of the next block unless a test chooses another."""
        return TimeMs(GENESIS_TIME_MS + (self.state.height + 1) * BLOCK_INTERVAL_MS)

    def until(self, days: int = 1) -> TimeMs:
        """Return the end of what lasts some days from the next block on."""
        return TimeMs(self.next_time_ms + days * DAY_MS)

    def transaction(
        self,
        sender: str,
        *operations: Operation,
        signers: Sequence[str] | None = None,
        memo: str = "",
        until_ms: int | None = None,
        nonce: int | None = None,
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
        )
        return decode_transaction(self.chain_id, wire)

    def wire(self, *arguments: Any, **options: Any) -> bytes:  # those of ``transaction``
        """Return the bytes of a signed transaction."""
        return self.transaction(*arguments, **options).wire

    def decoded(self, wires: Sequence[bytes]) -> list[DecodedTransaction]:
        return [decode_transaction(self.chain_id, wire) for wire in wires]

    def next_block(
        self, wires: Sequence[bytes] = (), next_members: tuple[Validator, ...] = ()
    ) -> Block:
        """Return the next block without executing it."""
        header = make_header(self.state.height + 1, self.decoded(wires))
        return Block(header, b"", list(wires), next_members)

    def finalization(self, block: Block) -> Certificate | None:
        """Return what is stored with the next block: nobody votes here."""
        return None

    def apply(self, block: Block) -> Step:
        """Execute a block; nothing of it reaches the store yet."""
        digest, certificate = block_hash(self.chain_id, block.header), self.finalization(block)
        execution = BlockExecution(self.state, block.header, block.next_validators or None)
        for transaction in self.decoded(block.transactions):
            execution.apply(transaction)
        self.steps.append(Step(digest, block, execution.finish(), certificate))
        if block.next_validators:
            self.base = block.header
        return self.steps[-1]

    def save(self, step: Step) -> None:
        with written(self.store) as batch:
            self.chain.add_finalized(batch, *step)
        self.state.stored(step.outcome.height)

    def add(self, block: Block, **changes: object) -> Step:
        """Execute and store a block, with some fields of its header changed."""
        self.save(self.apply(replace(block, header=replace(block.header, **changes))))
        return self.steps[-1]

    def execute(
        self, *transactions: DecodedTransaction, time_ms: int | None = None
    ) -> BlockOutcome:
        """Add a block of these transactions."""
        block = self.next_block([transaction.wire for transaction in transactions])
        return self.add(block, time_ms=time_ms or self.next_time_ms).outcome

    def send(
        self, who: str, *operations: Operation, time_ms: int | None = None, **options: Any
    ) -> Receipt:
        """Execute one transaction in a block of its own and return its receipt."""
        transaction = self.transaction(who, *operations, **options)
        return self.execute(transaction, time_ms=time_ms).receipts[0]

    def ok(self, who: str, *operations: Operation, **options: Any) -> None:
        """Do something that takes effect."""
        receipt = self.send(who, *operations, **options)
        assert (receipt.code, receipt.operation_index) == ("ok", -1)

    def no(self, code: str, who: str, *operations: Operation, **options: Any) -> None:
        """Try something that is refused, and changes nothing."""
        before = self.state.root
        receipt = self.send(who, *operations, **options)
        assert (receipt.code, receipt.events, self.state.root) == (code, (), before)

    def balance(self, name: str, asset: str = MYR) -> int:
        """Return what the account of a name holds."""
        return self.state.balance(address(name), asset)

    def balances(self, asset: str, *names: str) -> tuple[int, ...]:
        """Return what accounts hold of an asset."""
        return tuple(self.balance(name, asset) for name in names)

    def supply(self, asset: str = MYR) -> int:
        """Return the supply of an asset."""
        record = self.state.asset(asset)
        return 0 if record is None else record.supply


def proven(root: Digest, key: bytes, proof: StateProof) -> bytes | None:
    """Return what a proof shows to the checker, None for absence; raises Refused."""
    claim = [2, key, msgspec.msgpack.decode(encode(proof)), root, b""]
    value: bytes | None = check_claim(b"", None, claim)[0]["value"]
    return value
