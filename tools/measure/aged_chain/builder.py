"""Extends the chain of a local network with accounts and payments, without running consensus."""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final

from msgspec.structs import replace

from consensus.messages import Certificate, certificate_hash, make_certificate
from consensus.rules import leader, leader_order
from ledger.block import Block, Header, block_hash, transactions_root
from ledger.crypto import SigningKey
from ledger.execution import BlockExecution
from ledger.genesis import chain_id
from ledger.instruments.accounts import RegisterAccount, address_of
from ledger.instruments.assets import Transfer
from ledger.operation import Operation
from ledger.records import KeyWeight
from ledger.transaction import (
    OK_CODE,
    OPERATIONS_MAX,
    TRANSACTION_TAG,
    DecodedTransaction,
    decode_transaction,
)
from ledger.validators import ValidatorSet, Value, Vote, VoteKind, vote_signing_bytes
from ledger.values import (
    ADDRESS_BYTES,
    ZERO_DIGEST,
    Address,
    Amount,
    Height,
    TimeMs,
    View,
    encode,
)
from mbi.localnet.builder import build_network
from mbi.localnet.genesis import DEV_ASSET, ISSUER, KeySource
from mbi.localnet.network import NETWORK_FILE, LocalNetwork, load_network, plan_nodes
from node.home.directory import DATA, MARKER, Database, read_genesis
from storage.leveldb import LevelDBStore

SEED: Final = "aged chain"
KEYS: Final = KeySource(SEED)
ADDRESSES_FILE: Final = "addresses.bin"
"""The addresses of the accounts, in order. The file saves deriving a million keys in each run."""

BLOCK_PAYMENTS: Final = 50
"""Payments per block, as on a network that finalizes 1,000 payments a second."""
BLOCK_REGISTRATIONS: Final = 250
"""Accounts that one block registers and funds. More would exceed the limit on a block's weight."""
REGISTRATION_INTERVAL_MS: Final = 60_000
"""Time between two blocks of registrations. Accounts on a real chain are older than its nonces."""
OPENING_BALANCE: Final = Amount(1_000_000)
VALIDITY_MS: Final = 120_000


def account_key(number: int) -> SigningKey:
    """Return the key of the account with a number, which starts at 0."""
    return SigningKey(number.to_bytes(32, "big"))


def open_network(directory: Path, validators: int = 4, port: int = 26100) -> LocalNetwork:
    """Load the network in a directory, or create it. ``port`` is the first port of a new one."""
    if (directory / NETWORK_FILE).exists():
        return load_network(directory)
    return build_network(directory, plan_nodes(validators, 0, port), SEED)


def copy_database(source_home: Path, target_home: Path) -> None:
    """Give a node that has never voted a copy of a closed database that contains no votes."""

    def link_or_copy(source: str, target: str) -> None:
        # LevelDB never changes a table file, so two databases can share it.
        is_shareable = source.endswith(".ldb") and os.stat(source).st_dev == device
        (os.link if is_shareable else shutil.copyfile)(source, target)

    device = target_home.stat().st_dev
    shutil.rmtree(target_home / DATA, ignore_errors=True)
    shutil.copytree(source_home / DATA, target_home / DATA, copy_function=link_or_copy)
    shutil.copyfile(source_home / MARKER, target_home / MARKER)


class AgedChain:
    """The database of a network's first node, to which blocks can be appended. Close it after use.

    The network must never have been started, because its nodes would then have votes of their own.
    """

    def __init__(self, network: LocalNetwork) -> None:
        self._network = network
        home = network.nodes[0].home_path
        genesis = read_genesis(home)
        self._chain_id = chain_id(genesis)
        self.database = Database(LevelDBStore.open(home / DATA), self._chain_id)
        self._validators = ValidatorSet(genesis.validators)
        self._voters = [KEYS.key(f"validator/{member.name}") for member in self._validators]
        self._order = leader_order(self._chain_id, self.head.epoch, self._validators)
        self._addresses_path = network.directory / ADDRESSES_FILE
        self._addresses_path.touch()
        self._addresses = bytearray(self._addresses_path.read_bytes())
        self._random = Random(self.head.height)

    @property
    def head(self) -> Header:
        """The header of the last block."""
        return self.database.chain.head().header

    @property
    def accounts(self) -> int:
        """The number of accounts that were added to those of the genesis."""
        return len(self._addresses) // ADDRESS_BYTES

    def register_accounts(self, total: int, on_block: Callable[[], None] = lambda: None) -> None:
        """Register and fund accounts until there are ``total`` of them."""
        issuer = KEYS.key(f"account/{ISSUER}")
        while self.accounts < total:
            time_ms = self.head.time_ms + REGISTRATION_INTERVAL_MS
            operations: list[Operation] = []
            for number in range(self.accounts, min(self.accounts + BLOCK_REGISTRATIONS, total)):
                public_key = account_key(number).public_key
                address = address_of(public_key)
                self._addresses += address
                operations.append(RegisterAccount(None, ISSUER, (KeyWeight(public_key, 1),), 1, 1))
                operations.append(Transfer(None, address, DEV_ASSET, OPENING_BALANCE))
            transactions = [
                self._sign(issuer, operations[start : start + OPERATIONS_MAX], time_ms)
                for start in range(0, len(operations), OPERATIONS_MAX)
            ]
            self.add_block(transactions, time_ms)
            on_block()

    def add_payments(
        self,
        count: int,
        rate: float,
        on_block: Callable[[], None] = lambda: None,
    ) -> None:
        """Add payments between accounts that are drawn evenly.

        Args:
            count: The number of payments.
            rate: Payments per second of block time.
            on_block: Called after each block.
        """
        interval_ms = max(1, round(1000 * BLOCK_PAYMENTS / rate))
        for done in range(0, count, BLOCK_PAYMENTS):
            time_ms = self.head.time_ms + interval_ms
            block_payments = min(BLOCK_PAYMENTS, count - done)
            self.add_block([self._payment(time_ms) for _ in range(block_payments)], time_ms)
            on_block()

    def add_block(self, transactions: Sequence[DecodedTransaction], time_ms: int) -> None:
        """Finalize, execute and store a block whose transactions must all succeed."""
        chain = self.database.chain
        parent = chain.head()
        parent_certificate = chain.certificate(parent.height)
        view = View(parent.header.view + 1)
        wires = [transaction.wire for transaction in transactions]
        header = replace(
            parent.header,
            height=Height(parent.height + 1),
            view=view,
            parent_hash=parent.block_hash,
            proposer=leader(self._order, view),
            time_ms=TimeMs(time_ms),
            transactions_root=transactions_root([item.wire_hash for item in transactions]),
            transaction_count=len(wires),
            body_bytes=sum(map(len, wires)),
            parent_certificate_hash=certificate_hash(parent_certificate),
            validator_set_hash=self._validators.hash,
            executed_height=parent.height,
            state_root=parent.state_root,
            history_root=parent.history_root,
            next_validator_set_hash=ZERO_DIGEST,
            previous_boundary_hash=chain.require_executed(0).block_hash,
        )
        encoded_certificate = encode(parent_certificate) if parent_certificate else b""
        block = Block(header, encoded_certificate, wires, next_validators=())
        execution = BlockExecution(self.database.state, header)
        for transaction in transactions:
            code = execution.apply(transaction).code
            assert code == OK_CODE, code
        batch = self.database.store.batch()
        digest = block_hash(self._chain_id, header)
        chain.add_finalized(batch, digest, block, execution.finish(), self._finalization(header))
        self.database.store.write(batch)
        self.database.state.mark_stored(header.height)

    def close(self) -> None:
        """Close the database, and copy it to the network's other nodes."""
        self.database.store.close()
        self._addresses_path.write_bytes(self._addresses)
        first, *others = self._network.nodes
        for node in others:
            copy_database(first.home_path, node.home_path)

    def _payment(self, time_ms: int) -> DecodedTransaction:
        payer, payee = self._random.sample(range(self.accounts), 2)
        start = payee * ADDRESS_BYTES
        address = Address(bytes(self._addresses[start : start + ADDRESS_BYTES]))
        transfer = Transfer(None, address, DEV_ASSET, Amount(1))
        return self._sign(account_key(payer), [transfer], time_ms)

    def _sign(
        self, key: SigningKey, operations: Sequence[Operation], time_ms: int
    ) -> DecodedTransaction:
        """Sign a transaction. ``sign_transaction`` would also validate every key, which is slow."""
        sender = address_of(key.public_key)
        nonce = secrets.randbits(63)
        body = (1, sender, nonce, time_ms + VALIDITY_MS, operations, "", [key.public_key])
        signature = key.sign(TRANSACTION_TAG + self._chain_id + encode(body))
        wire = encode((*body, [signature]))
        return decode_transaction(self._chain_id, wire, validate_keys=False)

    def _finalization(self, header: Header) -> Certificate:
        """Return the certificate of the smallest quorum, as a running network produces it."""
        kind = VoteKind.FINALIZE
        value = Value(View(header.view - 1), block_hash(self._chain_id, header))
        message = vote_signing_bytes(self._chain_id, kind, header.epoch, header.view, value)
        votes = []
        mask = 0
        for index, key in enumerate(self._voters):
            if any(self._validators.missing_for_quorum(mask)):
                votes.append(Vote(kind, header.epoch, header.view, value, index, key.sign(message)))
                mask |= 1 << index
        return make_certificate(self._validators, votes)
