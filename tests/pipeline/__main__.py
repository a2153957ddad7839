"""Measure the ledger without a network: `python -m tests.pipeline --transactions 700 --blocks 30`.

Prints what decoding, executing, hashing, storing and forgetting a transfer takes, in signature
checks and, at the price of a check in this run, in microseconds of processor time.

It is the work of a validator without admission, gossip, consensus and other processes around it:
what a transaction costs a loaded node beyond this is theirs. Every block is measured against the
check of a signature made just before it, because a shared host that is twice as slow at one moment
is so for both: the quotient repeats to a few per cent where microseconds do not.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import defaultdict
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

from ledger.assets import Transfer
from ledger.block import Block, block_hash
from ledger.crypto import verify
from ledger.execution import BlockExecution, execute_genesis
from ledger.genesis import chain_id, genesis_block
from ledger.merkle import History
from ledger.state import State
from ledger.transaction import decode_transaction, sign_transaction
from ledger.values import Amount
from storage.chain import ChainStore, StateStore
from storage.leveldb import LevelDBStore
from tests.world.chain import make_header
from tests.world.genesis import GENESIS_TIME_MS, MYR, address, make_genesis, make_key

PARTIES: Final = 1_000
"""Senders, and as many receivers."""
SIGNATURES: Final = 100
"""Checked before each block: ten milliseconds that say how fast the host is."""


class Pipeline:
    """A chain of one node that grows by blocks of transfers."""

    def __init__(self, directory: Path, parties: int = PARTIES) -> None:
        """Make its database in a new directory."""
        self._senders = [f"sender {number}" for number in range(parties)]
        self._receivers = [f"receiver {number}" for number in range(parties)]
        genesis = make_genesis(holders=(*self._senders, *self._receivers))
        self._chain_id = chain_id(genesis)
        self._store = LevelDBStore.create(directory)
        self._chain = ChainStore(self._store, self._chain_id)
        batch = self._store.batch()
        self._chain.add_genesis(batch, genesis_block(genesis), execute_genesis(genesis))
        self._store.write(batch)
        reader = StateStore(self._store)
        history = History.load(1, reader.history_page)
        self.state = State(self._chain_id, reader, reader.records(), history)
        self._random = Random(1)
        self._nonce = 0
        self._since_s = 0.0
        self.signature_s: list[float] = []
        """What a check cost before each block."""
        self.stages: dict[str, list[float]] = defaultdict(list)
        """Of each block: cost per transaction, in signatures."""

    def close(self) -> None:
        """Close the database."""
        self._store.close()

    def _wires(self, count: int) -> list[bytes]:
        wires = []
        for _ in range(count):
            sender, receiver = (self._random.choice(of) for of in (self._senders, self._receivers))
            self._nonce += 1
            transfer = Transfer(None, address(receiver), MYR, Amount(1))
            until = GENESIS_TIME_MS + 10**9
            keys = [make_key(sender)]
            wires.append(
                sign_transaction(
                    self._chain_id, address(sender), self._nonce, until, (transfer,), "", keys
                )
            )
        return wires

    def grow(self, transactions: int) -> None:
        """Add a block of so many transfers, and note what each stage took."""
        wires = self._wires(transactions)
        self.signature_s.append(_time_signature())
        self._since_s = time.process_time()
        decoded = [decode_transaction(self._chain_id, wire) for wire in wires]
        self._note("decode", transactions)
        header = make_header(self.state.height + 1, decoded)
        self._since_s = time.process_time()
        execution = BlockExecution(self.state, header)
        for transaction in decoded:
            execution.apply(transaction)
        self._note("execute", transactions)
        outcome = execution.finish()
        self._note("tree", transactions)
        batch = self._store.batch()
        block = Block(header, b"", wires, ())
        self._chain.add_finalized(batch, block_hash(self._chain_id, header), block, outcome, None)
        self._store.write(batch)
        self.state.stored(header.height)
        self._note("write", transactions)
        del decoded, execution, outcome, batch, block
        self._note("free", transactions)

    def _note(self, stage: str, transactions: int) -> None:
        """Charge a stage with what was done since the one before."""
        seconds = time.process_time() - self._since_s
        self.stages[stage].append(seconds / transactions / self.signature_s[-1])
        self._since_s = time.process_time()

    def medians(self) -> dict[str, float]:
        """Return the cost of each stage per transaction, in signatures."""
        return {stage: median(costs) for stage, costs in self.stages.items()}


def _time_signature() -> float:
    """Return the processor time of one check, in seconds."""
    key, message = make_key("signer"), bytes(160)
    signature, public_key = key.sign(message), key.public_key
    started_s = time.process_time()
    for _ in range(SIGNATURES):
        verify(public_key, message, signature)
    return (time.process_time() - started_s) / SIGNATURES


def main() -> int:
    """Run the command; return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.pipeline", description=__doc__)
    parser.add_argument("--transactions", type=int, default=700, help="in each block")
    parser.add_argument("--blocks", type=int, default=30)
    arguments = parser.parse_args()
    with TemporaryDirectory() as directory:
        pipeline = Pipeline(Path(directory) / "data")
        gc.freeze()
        for _ in range(arguments.blocks):
            pipeline.grow(arguments.transactions)
        pipeline.close()
    costs = pipeline.medians()
    signature_us = median(pipeline.signature_s) * 1e6
    print(f"{'stage':<12}signatures       us")
    for stage, cost in {**costs, "sum": sum(costs.values()), "signature": 1.0}.items():
        print(f"{stage:<12}{cost:>10.3f}{cost * signature_us:>9.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
