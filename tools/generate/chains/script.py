"""Executes cases on a chain, one transaction per block, and records the vector of each block."""

import json
from typing import Any

from ledger.block import Block
from ledger.genesis import Genesis, genesis_json
from ledger.instruments.settlements import ProposeSettlement, settlement_id
from ledger.operation import Operation
from ledger.transaction import Receipt
from ledger.values import Digest, TimeMs, encode, name_of
from tests.support.chain import Chain, make_header
from tests.support.genesis import address, make_economy


class _PausingChain(Chain):
    """A chain with a block every second, except for the pauses that a script inserts."""

    paused_ms = 0

    @property
    def next_time_ms(self) -> TimeMs:
        return TimeMs(super().next_time_ms + self.paused_ms)


class Script:
    """A chain, by default that of ``make_economy``, and the vectors of its blocks so far.

    A sender such as ``alice+bank`` means that alice sends the transaction and both accounts sign
    it. The options of a transaction are those of ``Chain.transaction``.
    """

    def __init__(self, genesis: Genesis | None = None) -> None:
        self.chain = _PausingChain(genesis or make_economy())
        self.section = ""
        """The section of the protocol that the following cases test."""
        self._blocks: list[dict[str, Any]] = []

    @property
    def now_ms(self) -> TimeMs:
        """The time of the next block."""
        return self.chain.next_time_ms

    def wait_until(self, time_ms: int) -> None:
        """Give the next block this time, which must be later than that of the last block."""
        assert time_ms > self.chain.chain.head().header.time_ms
        self.chain.paused_ms += time_ms - self.now_ms

    def check(
        self, case: str, code: str, sender: str, *operations: Operation, **options: Any
    ) -> Receipt:
        """Execute a transaction in a block of its own, assert its code, and return its receipt."""
        transaction = self.chain.transaction(sender, *operations, **options)
        header = make_header(self.chain.state.height + 1, [transaction], time_ms=self.now_ms)
        outcome = self.chain.add(Block(header, b"", [transaction.wire], ())).outcome
        (receipt,) = outcome.receipts
        assert receipt.code == code, f"{case}: expected {code}, got {receipt.code}"
        self._blocks.append(
            {
                "case": case,
                "section": self.section,
                "operations": sorted({name_of(type(operation)) for operation in operations}),
                "code": code,
                "header": encode(header).hex(),
                "transaction": transaction.wire.hex(),
                "receipt": encode(receipt).hex(),
                "state_root": outcome.state_root.hex(),
                "state_writes": [
                    [key.hex(), record.value.hex()] for key, record in outcome.state_writes
                ],
            }
        )
        return receipt

    def prepare(self, sender: str, *operations: Operation, **options: Any) -> None:
        """Execute a successful transaction that only prepares the state for later cases."""
        self.check("preparation", "ok", sender, *operations, **options)

    def propose(self, sender: str, proposal: ProposeSettlement, **options: Any) -> Digest:
        """Prepare a settlement and return its id."""
        self.prepare(sender, proposal, **options)
        return settlement_id(address(sender.partition("+")[0]), proposal)

    def document(self) -> dict[str, Any]:
        """Return the content of the vector file."""
        return {
            "genesis": json.loads(genesis_json(self.chain.genesis)),
            "chain_id": self.chain.chain_id.hex(),
            "blocks": self._blocks,
        }
