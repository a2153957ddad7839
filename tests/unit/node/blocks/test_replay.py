"""A block cannot repeat a transaction of an ancestor, whether executed or not (rule V6)."""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from consensus.ports import RequestProposal, RequestValidation, Verdict
from ledger.block import Header, block_hash
from ledger.transaction import DecodedTransaction
from ledger.values import TimeMs, View
from node.blocks.block_size import BlockSizer
from node.blocks.builder import BlockBuilder
from node.blocks.pool import BlockPool
from node.blocks.validation import BlockValidator
from node.core.mempool import Mempool
from tests.support.chain import Chain, make_header
from tests.support.genesis import GENESIS_TIME_MS
from tests.support.node import make_core
from tests.support.operations import pay

NONCE = 77


class Validator:
    """A node that has executed only the genesis block and validates blocks above it."""

    def __init__(self) -> None:
        self.chain = Chain()
        self.core = make_core(self.chain)
        self.core.now_ms = lambda: TimeMs(GENESIS_TIME_MS + 10_000)
        pool = BlockPool(must_retain=lambda *_: True)
        self.builder = BlockBuilder(self.core, pool, BlockSizer(self.core, pool, 0))
        self._block_validator = BlockValidator(self.core, pool, self._gossip)
        self._body: Sequence[DecodedTransaction] = ()

    async def _gossip(self, *_: object) -> None:
        """Deliver the transactions of the block being validated, in place of all others."""
        self.core.mempool = Mempool({})
        for transaction in self._body:
            self.core.mempool.add(transaction, "bank", self.core.now_ms())

    def payment(self, amount: int) -> DecodedTransaction:
        return self.chain.transaction("alice", pay("carol", amount), nonce=NONCE)

    async def validate(self, parent: Header, *body: DecodedTransaction) -> tuple[Verdict, Header]:
        """Validate a child of ``parent`` with these transactions; return the verdict and header."""
        genesis = self.chain.steps[0].outcome
        header = replace(
            make_header(parent.height + 1, body),
            parent_hash=block_hash(self.chain.chain_id, parent),
            executed_height=genesis.height,
            state_root=genesis.state_root,
            history_root=genesis.history_root,
        )
        self._body = body
        payload = b"".join(transaction.wire_hash for transaction in body)
        digest = block_hash(self.chain.chain_id, header)
        verdict = await self._block_validator.validate(
            RequestValidation(digest, header, payload, None)
        )
        return verdict, header

    async def extend(self, parent: Header, *body: DecodedTransaction) -> Header:
        verdict, header = await self.validate(parent, *body)
        assert verdict is Verdict.VALID
        return header

    async def tip_above(self, transaction: DecodedTransaction, empty_blocks: int) -> Header:
        """Add an unexecuted block with the transaction, then empty blocks; return the last."""
        tip = await self.extend(self.chain.base, transaction)
        for _ in range(empty_blocks):
            tip = await self.extend(tip)
        return tip


@pytest.mark.parametrize("empty_blocks", [0, 1, 3])
async def test_a_block_that_repeats_a_transaction_of_an_unexecuted_ancestor_is_invalid(
    empty_blocks: int,
) -> None:
    validator = Validator()
    tip = await validator.tip_above(validator.payment(1), empty_blocks)
    verdict, _ = await validator.validate(tip, validator.chain.variant(validator.payment(1).wire))
    assert verdict is Verdict.INVALID
    await validator.extend(tip, validator.payment(2))


async def test_a_block_that_repeats_a_transaction_of_an_executed_block_is_invalid() -> None:
    validator = Validator()
    validator.core.used_ids.add_block(TimeMs(GENESIS_TIME_MS), [validator.payment(1)])
    verdict, _ = await validator.validate(validator.chain.base, validator.payment(1))
    assert verdict is Verdict.INVALID


async def test_a_block_that_has_a_transaction_twice_is_invalid() -> None:
    validator = Validator()
    body = [validator.payment(1), validator.payment(1)]
    verdict, _ = await validator.validate(validator.chain.base, *body)
    assert verdict is Verdict.INVALID


async def test_a_block_may_repeat_a_transaction_of_a_block_on_another_branch() -> None:
    validator = Validator()
    await validator.extend(validator.chain.base, validator.payment(1))
    await validator.extend(validator.chain.base, validator.payment(1), validator.payment(2))


@pytest.mark.parametrize("empty_blocks", [0, 1, 3])
async def test_a_leader_leaves_out_a_transaction_whose_id_is_in_an_unexecuted_ancestor(
    empty_blocks: int,
) -> None:
    validator = Validator()
    tip = await validator.tip_above(validator.payment(1), empty_blocks)
    fresh = validator.payment(2)
    for transaction in (validator.chain.variant(validator.payment(1).wire), fresh):
        validator.core.mempool.add(transaction, "bank", TimeMs(GENESIS_TIME_MS))
    built = validator.builder.build(RequestProposal(View(9), tip, None, 0, True))
    assert built.payload == fresh.wire_hash
