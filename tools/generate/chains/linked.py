"""Builds a chain with real consensus fields and certificates, and candidates for its next block.

A *candidate* is a valid or invalid child of one of the chain's blocks. It never joins the chain.
"""

import json
from typing import Any

from msgspec.structs import replace

from consensus.messages import Certificate, certificate_hash
from consensus.rules import leader, leader_order
from ledger.block import Block, Header, block_hash, transactions_root
from ledger.genesis import Genesis, genesis_json
from ledger.instruments.governance import Change
from ledger.transaction import wire_hash
from ledger.validators import Validator, ValidatorSet, Value, VoteKind
from ledger.values import TimeMs, View, encode
from tests.support.chain import BLOCK_INTERVAL_MS, Chain
from tools.generate.certificates import certify, smallest_quorum


class LinkedScript(Chain):
    """A chain whose blocks may skip views, and the vectors of its blocks and candidates so far."""

    def __init__(self, genesis: Genesis) -> None:
        super().__init__(genesis, lag=0)
        self.section = ""
        """The section of the protocol that the following cases test."""
        self._blocks: list[dict[str, Any]] = []
        self._candidates: list[dict[str, Any]] = []

    @property
    def head(self) -> Header:
        return self.steps[-1].block.header

    @property
    def next_time_ms(self) -> TimeMs:
        return TimeMs(self.head.time_ms + BLOCK_INTERVAL_MS)

    def certify(
        self, header: Header, kind: VoteKind = VoteKind.FINALIZE, **changes: Any
    ) -> Certificate:
        """Certify a block with a smallest quorum. ``changes`` are arguments of ``certify``."""
        parent = self.steps[header.height - 1].block.header
        parent_view = View(0) if parent == self.base else parent.view
        arguments: dict[str, Any] = {
            "signers": smallest_quorum(self.members),
            "epoch": header.epoch,
            "view": header.view,
            "value": Value(parent_view, block_hash(self.chain_id, header)),
        }
        return certify(self.chain_id, self.members, kind=kind, **arguments | changes)

    def change(self, change: Change, **options: Any) -> bytes:
        """Return a transaction with a network change. The options are those of ``sign_change``."""
        return self.wire("gov-9 clerk", self.sign_change(change, **options))

    def child(self, *wires: bytes, next_set: tuple[Validator, ...] = (), **fields: Any) -> Block:
        """Return a child of the last block, in which some fields of the header are replaced.

        By default, the child has the next view, and its ``executed_height`` is the parent's height.
        The proposer follows the view, and the roots follow the executed height.
        """
        block = self.next_block((), next_set)
        order = leader_order(self.chain_id, self.epoch, self.members)
        executed_height = min(fields.get("executed_height", self.head.height), self.head.height)
        executed = self.steps[executed_height].outcome
        header = replace(
            block.header,
            proposer=leader(order, fields.get("view", block.header.view)),
            time_ms=self.next_time_ms,
            transactions_root=transactions_root([wire_hash(wire) for wire in wires]),
            transaction_count=len(wires),
            body_bytes=sum(map(len, wires)),
            state_root=executed.state_root,
            history_root=executed.history_root,
        )
        return replace(block, header=replace(header, **fields), transactions=list(wires))

    def extend(self, case: str, block: Block, *codes: str) -> None:
        """Finalize and execute a block, and assert its receipts' codes, by default all ``ok``."""
        digest, _, outcome, finalization = self.add(block)
        expected = list(codes) or ["ok"] * len(block.transactions)
        found = [receipt.code for receipt in outcome.receipts]
        assert found == expected, f"{case}: expected {expected}, got {found}"
        self._blocks.append(
            {
                "case": case,
                "section": self.section,
                "block": encode(block).hex(),
                "block_hash": digest.hex(),
                "finalization": encode(finalization).hex(),
                "receipts": [encode(receipt).hex() for receipt in outcome.receipts],
                "state_root": outcome.state_root.hex(),
                "history_root": outcome.history_root.hex(),
                "schedule": None
                if outcome.schedule is None
                else [outcome.schedule[0], ValidatorSet(outcome.schedule[1]).hash.hex()],
                "state_writes": [
                    [key.hex(), record.value.hex()] for key, record in outcome.state_writes
                ],
            }
        )

    def offer(self, case: str, result: str, block: Block) -> None:
        """Record a candidate. Its result is ``ok``, a header rule such as ``V1``, or a code."""
        self._candidates.append(
            {
                "case": case,
                "section": self.section,
                "parent_height": self.head.height,
                "block": encode(block).hex(),
                "result": result,
            }
        )

    def document(self) -> dict[str, Any]:
        """Return the content of the vector file."""
        chain = {
            "genesis": json.loads(genesis_json(self.genesis)),
            "chain_id": self.chain_id.hex(),
            "blocks": self._blocks,
        }
        return chain | {"candidates": self._candidates} if self._candidates else chain


def with_certificate(block: Block, certificate: Certificate | None) -> Block:
    """Return a block with another parent certificate, to which its header commits."""
    return replace(
        block,
        header=replace(block.header, parent_certificate_hash=certificate_hash(certificate)),
        parent_certificate=encode(certificate) if certificate else b"",
    )
