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

from ledger.block import Block, block_hash
from ledger.crypto import verify
from ledger.execution import BlockExecution
from storage.leveldb import LevelDBStore
from tests.world.chain import Chain, Step, make_header
from tests.world.genesis import make_genesis, make_key
from tests.world.operations import pay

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
        self.chain = Chain(genesis, LevelDBStore.create(directory))
        self._random = Random(1)
        self._since_s = 0.0
        self.signature_s: list[float] = []
        """What a check cost before each block."""
        self.stages: dict[str, list[float]] = defaultdict(list)
        """Of each block: cost per transaction, in signatures."""

    def grow(self, transactions: int) -> None:
        """Add a block of so many transfers, and note what each stage took."""
        chain, choice = self.chain, self._random.choice
        wires = [
            chain.wire(choice(self._senders), pay(choice(self._receivers), 1))
            for _ in range(transactions)
        ]
        self.signature_s.append(_time_signature())
        self._since_s = time.process_time()
        decoded = chain.decoded(wires)
        self._note("decode", transactions)
        header = make_header(chain.state.height + 1, decoded)
        self._since_s = time.process_time()
        execution = BlockExecution(chain.state, header)
        for transaction in decoded:
            execution.apply(transaction)
        self._note("execute", transactions)
        outcome = execution.finish()
        self._note("tree", transactions)
        block = Block(header, b"", wires, ())
        chain.save(Step(block_hash(chain.chain_id, header), block, outcome, None))
        self._note("write", transactions)
        del decoded, execution, outcome, block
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
        pipeline.chain.store.close()
    costs = pipeline.medians()
    signature_us = median(pipeline.signature_s) * 1e6
    print(f"{'stage':<12}signatures       us")
    for stage, cost in {**costs, "sum": sum(costs.values()), "signature": 1.0}.items():
        print(f"{stage:<12}{cost:>10.3f}{cost * signature_us:>9.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
