"""Blocks: what one node builds, another accepts; others get the verdict the rules say."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from consensus.ports import RequestProposal, RequestVerification, Verdict
from consensus.rules import EXECUTION_LAG_MAX
from ledger.block import Header, block_hash
from ledger.genesis import DEFAULT_PARAMETERS
from ledger.transaction import DecodedTransaction
from ledger.validators import ValidatorSet, VoteKind
from ledger.values import Digest, Height, TimeMs, View, encode
from node.blocks.builder import BlockBuilder
from node.blocks.pacing import Pacing
from node.blocks.pool import BlockPool, PoolBlock, assemble
from node.blocks.validation import BlockValidator, has_valid_payload, payload_matches_header
from node.core.epochs import Epochs
from node.core.mempool import Mempool
from node.core.progress import Progress
from tests.world.chain import Chain
from tests.world.engine import Net, validators
from tests.world.genesis import GENESIS_TIME_MS, make_genesis, make_network
from tests.world.node import make_core
from tests.world.operations import pay

NOW = GENESIS_TIME_MS + 500


class ManualProgress(Progress):
    """Progress whose height the test sets. Every executed height has the genesis roots."""

    def roots_at(self, height: Height) -> tuple[Digest, Digest] | None:
        return super().roots_at(Height(0)) if height <= self.height else None


class ManualEpochs(Epochs):
    """Epochs whose scheduled validator sets the test chooses."""

    def __init__(self, chain: Chain) -> None:
        super().__init__(chain.chain, chain.state)
        self.scheduled: dict[int, ValidatorSet] = {}
        """The sets by the height that scheduled them."""

    def next_set(self, executed_height: Height) -> ValidatorSet | None:
        due = [height for height in self.scheduled if height <= executed_height]
        return self.scheduled[max(due)] if due else None


@dataclass
class Bench:
    """A block builder and a block validator, with a manual clock and simulated peers."""

    chain: Chain = field(default_factory=Chain)
    mempool: Mempool = field(default_factory=lambda: Mempool({}))
    now_ms: int = NOW
    at_peers: dict[Digest, DecodedTransaction] = field(default_factory=dict)
    """The transactions that peers deliver on request."""
    fetches: list[Mapping[int, Digest]] = field(default_factory=list)
    """The transactions that each fetch has requested."""
    block_during_fetch: PoolBlock | None = None
    """A complete block that arrives during a fetch of transactions."""
    height_during_fetch: Height | None = None
    """A height that is executed during a fetch of transactions."""
    retained: set[Digest] = field(default_factory=set)
    """The blocks that consensus still needs."""

    def __post_init__(self) -> None:
        self.genesis = self.chain.base
        self.genesis_hash = self.chain.steps[0].digest
        self.epochs = ManualEpochs(self.chain)
        self.core = make_core(self.chain)
        self.core.mempool = self.mempool
        self.core.epochs = self.epochs
        self.core.progress = ManualProgress(self.chain.chain)
        self.core.now_ms = lambda: TimeMs(self.now_ms)
        self.pool = BlockPool(must_retain=lambda digest, _: digest in self.retained)
        self.builder = BlockBuilder(self.core, self.pool, Pacing(self.core, 0))
        self.validator = BlockValidator(self.core, self.pool, self._fetch_transactions)

    async def _fetch_transactions(
        self, request: RequestVerification, missing: Mapping[int, Digest]
    ) -> dict[Digest, DecodedTransaction]:
        self.fetches.append(missing)
        if self.block_during_fetch is not None:
            self.pool.add(self.block_during_fetch)
        if self.height_during_fetch is not None:
            self.core.progress.height = self.height_during_fetch
        wanted = missing.values()
        return {digest: self.at_peers[digest] for digest in wanted if digest in self.at_peers}

    def add_pending(self, count: int = 1, **changes: Any) -> list[DecodedTransaction]:
        changes.setdefault("until_ms", NOW + 60_000)
        transactions = [
            self.chain.transaction("alice", pay("bob", 1), **changes) for _ in range(count)
        ]
        for transaction in transactions:
            self.mempool.add(transaction, "bank", TimeMs(NOW))
        return transactions

    def build(self, parent: Header | None = None, *, empty_allowed: bool = True) -> Header | None:
        request = RequestProposal(View(1), parent or self.genesis, None, 0, empty_allowed)
        return self.builder.build(request).header

    def build_block(self, parent: Header | None = None) -> PoolBlock:
        header = self.build(parent)
        assert header is not None
        block = self.pool.get(block_hash(self.chain.chain_id, header))
        assert block is not None
        return block

    async def validate(self, block: PoolBlock, **changes: Any) -> Verdict:
        """Let a second node judge the block, with some header fields changed."""
        header = replace(block.header, **changes)
        digest = block_hash(self.chain.chain_id, header)
        payload = b"".join(transaction.wire_hash for transaction in block.transactions)
        if block.is_boundary:
            payload = encode(block.wire_block.next_validators)
        request = RequestVerification(digest, header, payload, None)
        return await self.validator.validate(request)


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_time_grows_even_if_the_clock_stands_still(bench: Bench) -> None:
    """Block time strictly grows."""
    first = bench.build_block().header
    assert bench.build_block(first).header.time_ms == first.time_ms + 1


def test_nothing_is_built_without_need(bench: Bench) -> None:
    assert bench.build(empty_allowed=False) is None
    bench.add_pending()
    assert bench.build(empty_allowed=False) is not None


def test_a_child_does_not_repeat_its_ancestors_transactions(bench: Bench) -> None:
    first = bench.add_pending(2)
    parent = bench.build_block()
    second = bench.add_pending(1)
    child = bench.build_block(parent.header)
    assert list(parent.transactions) == first
    assert list(child.transactions) == second


def test_used_nonces_and_foreign_validity_windows_are_left_out(bench: Bench) -> None:
    """What would make the block invalid never enters it."""
    (replayed,) = bench.add_pending(1, nonce=77)
    bench.core.used_nonces.add_block(TimeMs(GENESIS_TIME_MS), [replayed])
    bench.add_pending(1, until_ms=NOW - 1)
    bench.add_pending(1, until_ms=NOW + 600_001)
    (good,) = bench.add_pending(1)
    assert list(bench.build_block().transactions) == [good]


def test_what_became_too_large_while_it_was_checked_is_left_out() -> None:
    """With it the block would be invalid for everyone, in every view that this node leads."""
    limits = replace(DEFAULT_PARAMETERS, transaction_bytes_max=16_384)
    bench = Bench(Chain(make_genesis(parameters=limits)))
    [small] = bench.add_pending()
    large = bench.chain.transaction(
        "alice", *[pay("bob", 1, "€" * 110)] * 50, until_ms=NOW + 60_000
    )
    assert len(large.wire) > 16_384
    bench.mempool.add(large, "bank", TimeMs(NOW))
    header = bench.build_block().header
    assert (header.transaction_count, header.body_bytes) == (1, len(small.wire))


def test_far_above_the_executed_height_blocks_are_empty(bench: Bench) -> None:
    """Back-pressure: a block further than the lag above execution carries nothing."""
    parent = replace(bench.genesis, height=Height(EXECUTION_LAG_MAX))
    bench.add_pending()
    header = bench.build_block(parent).header
    assert header.transaction_count == 0


def test_nothing_is_built_on_a_parent_that_knows_more_than_we_executed(bench: Bench) -> None:
    ahead = replace(bench.genesis, height=Height(5), executed_height=Height(4))
    assert bench.build(ahead) is None


async def test_what_one_node_builds_another_accepts() -> None:
    """Through three set changes, both get the very blocks that the rules give."""
    chain = Chain(make_network(), lag=0)
    for digest, block, _, _ in Chain(make_network(), lag=0).run().steps[1:]:
        header = block.header
        parent = chain.chain.head().header
        core = make_core(chain)
        pending = [chain.anchor("gov-2")] if block.next_validators else block.transactions
        for transaction in chain.decoded(pending):
            core.mempool.add(transaction, "gov-1", header.time_ms)
        leader_pool = BlockPool(must_retain=lambda *_: True)
        follower_pool = BlockPool(must_retain=lambda *_: True)
        certificate = chain.certify(parent, VoteKind.NOTARIZE) if header.view > 1 else None
        request = RequestProposal(header.view, parent, certificate, header.proposer, True)
        built = BlockBuilder(core, leader_pool, Pacing(core, 0)).build(request)
        assert built.header is not None
        proposal = RequestVerification(digest, built.header, built.payload, None, certificate)
        validator = BlockValidator(core, follower_pool, fetch_transactions=AsyncMock())
        assert await validator.validate(proposal) is Verdict.VALID
        assert leader_pool.require(digest).wire_block == block
        assert follower_pool.require(digest).wire_block == block
        chain.add(block)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"transactions_root": Digest(bytes(32))}, Verdict.INVALID),
        ({"transaction_count": 2}, Verdict.INVALID),
        ({"body_bytes": 1}, Verdict.INVALID),
        ({"state_root": Digest(bytes(32))}, Verdict.INVALID),
        ({"history_root": Digest(bytes(32))}, Verdict.INVALID),
        ({"time_ms": TimeMs(NOW + 60_001)}, Verdict.INVALID),
        ({"executed_height": Height(1)}, Verdict.NOT_YET),
    ],
    ids=lambda value: next(iter(value)) if isinstance(value, dict) else "",
)
async def test_a_wrong_header_field_changes_the_verdict(
    bench: Bench, changes: dict[str, Any], expected: Verdict
) -> None:
    """One mutation per field that the application judges."""
    bench.add_pending(3)
    block = bench.build_block()
    other = Bench(chain=bench.chain, mempool=bench.mempool, now_ms=NOW + 60_001)
    assert await other.validate(block, **changes) is expected


async def test_missing_transactions_are_asked_for_by_position(bench: Bench) -> None:
    transactions = bench.add_pending(3)
    block = bench.build_block()
    other = Bench(chain=bench.chain)
    other.mempool.add(transactions[1], "bank", TimeMs(NOW))
    assert await other.validate(block) is Verdict.NOT_YET
    assert [sorted(missing) for missing in other.fetches] == [[0, 2]]
    other.at_peers = {transaction.wire_hash: transaction for transaction in transactions}
    assert await other.validate(block) is Verdict.VALID


@pytest.mark.parametrize(
    ("changes", "expected"),
    [({}, Verdict.VALID), ({"state_root": Digest(bytes(32))}, Verdict.INVALID)],
    ids=["agrees", "differs"],
)
async def test_what_is_executed_while_transactions_come_counts(
    bench: Bench, changes: dict[str, Any], expected: Verdict
) -> None:
    """Consensus hears of the execution before it hears the verdict, and would not ask again."""
    transactions = bench.add_pending()
    block = bench.build_block()
    other = Bench(chain=bench.chain, height_during_fetch=Height(1))
    other.at_peers = {transaction.wire_hash: transaction for transaction in transactions}
    assert await other.validate(block, executed_height=Height(1), **changes) is expected


def test_a_payload_belongs_to_one_header(bench: Bench) -> None:
    """Whoever relays a proposal can forge its payload, because the leader signs the header."""
    bench.add_pending(2)
    block = bench.build_block()
    payload = b"".join(transaction.wire_hash for transaction in block.transactions)
    assert payload_matches_header(payload, block.header)
    for forged in (b"", payload[:32], payload[32:] + payload[:32], payload + b"x", payload * 2):
        assert not payload_matches_header(forged, block.header)


def test_a_repeated_boundary_block_needs_no_payload() -> None:
    """Otherwise a boundary block that misses its first view would never become final."""
    net = Net()
    boundary = net.boundary(1, None, FOLLOWING)
    assert not has_valid_payload(net.proposal(boundary, payload=b""))
    assert has_valid_payload(net.repeated(boundary, 2))


async def test_an_invalid_block_does_not_hide_its_transactions(bench: Bench) -> None:
    """A leader's wrong block must not put the chain to sleep with work pending."""
    bench.add_pending(2)
    block = bench.build_block()
    other = Bench(chain=bench.chain, mempool=bench.mempool)
    assert await other.validate(block, transaction_count=0) is Verdict.INVALID
    assert list(other.pool) == []
    assert other.builder.has_work(bench.genesis_hash, View(1))


async def test_a_block_that_arrives_whole_ends_the_search_for_its_parts(bench: Bench) -> None:
    bench.add_pending(2)
    block = bench.build_block()
    other = Bench(chain=bench.chain)
    other.block_during_fetch = block
    assert await other.validate(block) is Verdict.VALID


def test_a_full_pool_builds_nothing(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.blocks.pool.BLOCKS_MAX", 0)
    bench.add_pending()
    assert bench.build() is None


def test_a_full_pool_forgets_what_consensus_forgot(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Memory is bounded, and yet the pool never stays full of dead blocks."""
    monkeypatch.setattr("node.blocks.pool.BLOCKS_MAX", 3)
    digests = [Digest(bytes([number]) * 32) for number in range(6)]
    bench.retained = {digests[0]}
    for digest in digests:
        bench.pool.add(assemble(digest, bench.genesis, None, []))
    assert bench.pool.get(digests[0]) is not None
    assert bench.pool.get(digests[1]) is None
    assert bench.pool.get(digests[5]) is not None
    assert len(list(bench.pool)) <= 3


def test_work_is_what_no_living_block_contains(bench: Bench) -> None:
    """A block of an earlier view that was not notarized is dead: its transactions wait again."""
    work = bench.builder.has_work
    assert not work(bench.genesis_hash, View(1))
    bench.add_pending()
    assert work(bench.genesis_hash, View(1))
    block = bench.build_block()
    assert not work(bench.genesis_hash, View(1))
    assert work(bench.genesis_hash, View(2))
    assert not work(block.block_hash, View(2))


# --- Changes of the set ---------------------------------------------------------------------------


FOLLOWING = validators(1, 1)


@pytest.mark.parametrize("due", [True, False])
async def test_a_boundary_that_is_not_due_is_invalid_and_one_that_is_missing_too(
    bench: Bench, due: bool
) -> None:
    """V5: the next set in a header is judged like its roots."""
    bench.epochs.scheduled = {0: FOLLOWING} if due else {}
    block = bench.build_block()
    bench.pool.prune(block.header.height)
    bench.epochs.scheduled = {} if due else {0: FOLLOWING}
    assert await bench.validate(block) is Verdict.INVALID


async def test_a_set_that_is_scheduled_later_waits(bench: Bench) -> None:
    """V5: what the block certifies as executed decides; a later schedule is for a later block."""
    bench.epochs.scheduled = {1: FOLLOWING}
    block = bench.build_block()
    assert block.header.next_validator_set_hash == bytes(32)
    bench.pool.prune(block.header.height)
    assert await bench.validate(block) is Verdict.VALID


async def test_a_boundary_with_another_set_in_its_body_is_invalid(bench: Bench) -> None:
    """The header names one set, the payload holds another."""
    bench.epochs.scheduled[0] = FOLLOWING
    block = bench.build_block()
    bench.pool.prune(block.header.height)
    others = FOLLOWING.members[1:]
    block = assemble(block.block_hash, block.header, None, [], others)
    assert await bench.validate(block) is Verdict.INVALID
    assert not payload_matches_header(encode(others), block.header)
    assert payload_matches_header(encode(FOLLOWING.members), block.header)
    assert not payload_matches_header(b"", block.header)


def test_a_scheduled_set_is_work_until_its_epoch_begins(bench: Bench) -> None:
    """An idle network reaches the boundary by itself."""
    tip = bench.genesis_hash
    assert not bench.builder.has_work(tip, View(1))
    bench.epochs.scheduled[0] = FOLLOWING
    assert bench.builder.has_work(tip, View(1))
    assert bench.build(empty_allowed=False) is not None
