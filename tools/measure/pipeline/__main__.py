"""Measure the CPU time that each stage of the ledger spends on a transfer.

Run ``python -m tools.measure.pipeline --transactions 700 --blocks 30``. The stages are decoding,
execution, updating the state tree, writing to LevelDB and freeing memory. Admission, gossip and
consensus are not included.

Each cost is printed in microseconds and as a multiple of one signature verification, timed just
before the block. A busy host slows both down equally, so the ratio is reproducible to a few percent
even when the absolute time is not.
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
from tests.support.chain import Chain, Step, make_header
from tests.support.genesis import make_genesis, make_key
from tests.support.operations import pay

PARTIES: Final = 1_000
"""The number of senders, and also the number of receivers."""
SIGNATURES: Final = 100
"""The number of signatures verified before each block to measure the host's speed (10 ms)."""


class Pipeline:
    """A single node's chain that grows by blocks of transfers and times each stage."""

    def __init__(self, directory: Path, parties: int = PARTIES) -> None:
        """Create the database in a new directory."""
        self._senders = [f"sender {number}" for number in range(parties)]
        self._receivers = [f"receiver {number}" for number in range(parties)]
        genesis = make_genesis(holders=(*self._senders, *self._receivers))
        self.chain = Chain(genesis, LevelDBStore.create(directory))
        self._random = Random(1)
        self._stage_start_s = 0.0
        self.signature_s: list[float] = []
        """The CPU time of one signature verification, measured before each block."""
        self.stages: dict[str, list[float]] = defaultdict(list)
        """Each stage's cost per transaction in each block, in signature verifications."""

    def grow(self, transactions: int) -> None:
        """Add a block with this number of transfers, and record the cost of each stage."""
        chain, choice = self.chain, self._random.choice
        wires = [
            chain.wire(choice(self._senders), pay(choice(self._receivers), 1))
            for _ in range(transactions)
        ]
        self.signature_s.append(_time_signature())
        self._stage_start_s = time.process_time()
        decoded = chain.decoded(wires)
        self._end_stage("decode", transactions)
        header = make_header(chain.state.height + 1, decoded)
        self._stage_start_s = time.process_time()
        execution = BlockExecution(chain.state, header)
        for transaction in decoded:
            execution.apply(transaction)
        self._end_stage("execute", transactions)
        outcome = execution.finish()
        self._end_stage("tree", transactions)
        block = Block(header, b"", wires, ())
        chain.save(Step(block_hash(chain.chain_id, header), block, outcome, None))
        self._end_stage("write", transactions)
        del decoded, execution, outcome, block
        self._end_stage("free", transactions)

    def _end_stage(self, stage: str, transactions: int) -> None:
        """Attribute the CPU time since the previous stage to this stage."""
        seconds = time.process_time() - self._stage_start_s
        self.stages[stage].append(seconds / transactions / self.signature_s[-1])
        self._stage_start_s = time.process_time()

    def medians(self) -> dict[str, float]:
        """Return each stage's median cost per transaction, in signature verifications."""
        return {stage: median(costs) for stage, costs in self.stages.items()}


def _time_signature() -> float:
    """Return the CPU time of one signature verification, in seconds."""
    key, message = make_key("signer"), bytes(160)
    signature, public_key = key.sign(message), key.public_key
    started_s = time.process_time()
    for _ in range(SIGNATURES):
        verify(public_key, message, signature)
    return (time.process_time() - started_s) / SIGNATURES


def main() -> int:
    """Run the command; return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m tools.measure.pipeline", description=__doc__)
    parser.add_argument("--transactions", type=int, default=700, help="transfers per block")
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
