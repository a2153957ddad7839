"""The chain store and its indexes return the data that was added, including after a crash."""

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensus.ports import Persist, Store
from ledger.merkle import DenseTree
from ledger.validators import NULL_VALUE, RoundNumber, Vote, VoteKind
from ledger.values import ZERO_DIGEST, Digest, Epoch, Height, View
from node.home.directory import Database
from storage.chain import ChainStore, Evidence
from storage.errors import StoreCorrupt, WriteError
from storage.kv import KeyValueStore, MemoryStore
from storage.leveldb import LevelDBStore
from storage.queries import ChainQueries, ReceiptSummary
from storage.schema import (
    ACCOUNT_TOPIC_PREFIX,
    BLOCK_HEIGHT_PREFIX,
    BLOCKS,
    BODIES,
    CHUNK_TRANSACTIONS,
    IDENTITY_KEY,
    SPAN_HEIGHTS,
    SUPPLY_PREFIX,
    Location,
    Topic,
    encode_height,
)
from storage.state import StateStore
from tests.support.chain import Chain, write_batch
from tests.support.genesis import MYR, THB, address, make_network
from tests.unit.storage.builders import (
    PEOPLE,
    BusyChain,
    FailingStore,
    make_certificate,
    make_vote,
    raises_storage_error,
)


def assert_consistent(store: KeyValueStore, world: BusyChain) -> int:
    """Assert that the store has all data up to its head and none above. Return that height."""
    # Opening the database checks the state against the head's roots.
    database = Database(store, world.chain_id)
    chain_store, queries = database.chain, database.queries
    head = chain_store.head().height
    for digest, block, outcome, certificate in world.steps[: head + 1]:
        height = outcome.height
        receipts = outcome.receipts
        executed = chain_store.require_executed(height)
        assert (executed.block_hash, executed.header) == (digest, block.header)
        for root in ("state_root", "history_root", "receipts_root"):
            assert getattr(executed, root) == getattr(outcome, root)
        assert chain_store.block(height) == chain_store.block(digest) == block
        assert (chain_store.height_of(digest), chain_store.certificate(height)) == (
            height,
            certificate,
        )
        assert chain_store.receipts(height) == receipts
        assert queries.receipt_summaries(height) == [
            ReceiptSummary(receipt.transaction_id, receipt.status, receipt.code)
            for receipt in receipts
        ]
        for index, receipt in enumerate(receipts):
            assert chain_store.locate_transaction(receipt.transaction_id) == Location(height, index)
            assert queries.receipt(height, index) == receipt
    for later in (head + 1, 2**64 - 1, 2**64, 10**30):
        assert (chain_store.executed(later), chain_store.block(Height(later))) == (None, None)
        assert chain_store.certificate(later) is None
        assert chain_store.first_certified_at_or_after(later) is None
        assert chain_store.receipts(later) == []
        assert (queries.receipt_summaries(later), queries.receipt(later, 0)) == ([], None)
    for step in world.steps[head + 1 :]:
        assert all(
            chain_store.locate_transaction(r.transaction_id) is None for r in step.outcome.receipts
        )
    history = [location for location in world.locations(TOPICS[0]) if location.height <= head]
    assert all_pages(queries, TOPICS[0], 1000) == history
    return head


def test_all_data_of_stored_blocks_is_found_after_a_restart() -> None:
    world = BusyChain(20)
    chain_store = world.chain
    assert (assert_consistent(world.store, world), chain_store.unexecuted_blocks()) == (20, [])
    assert [block.header.height for block in chain_store.blocks(3, 7)] == [3, 4, 5, 6, 7]
    newest = chain_store.executed_blocks(0, 20, reverse=True)
    assert [executed.height for executed in newest] == list(range(20, -1, -1))
    assert chain_store.block(ZERO_DIGEST) is None
    assert world.queries.receipt(1, -1) is world.queries.receipt(1, 4096) is None


@pytest.mark.parametrize("count", [1, 2, CHUNK_TRANSACTIONS, 2 * CHUNK_TRANSACTIONS + 1])
def test_a_transaction_and_its_paths_are_read_from_its_own_chunk(count: int) -> None:
    world = BusyChain(0)
    step = world.extend(count)
    world.save(step)
    assert world.chain.block(Height(1)) == step.block
    if count > CHUNK_TRANSACTIONS:
        with write_batch(world.store) as batch:
            batch.delete(BODIES.prefix + encode_height(1) + step.digest + bytes(2))
        with raises_storage_error("store_corrupt", "its body is missing"):
            world.chain.block(Height(1))
    last = count - 1
    outcome = step.outcome
    expected = (step.block.transactions[last], outcome.receipts[last], outcome.balances[last])
    assert world.queries.transaction(world.chain.head(), last) == expected
    paths = world.queries.merkle_paths(world.chain.head(), last)
    assert paths.transaction == DenseTree(bytearray().join(outcome.wire_hashes)).path(last)
    assert paths.receipt == DenseTree(bytearray().join(outcome.receipt_leaves)).path(last)


def test_a_past_balance_is_exact_at_every_height() -> None:
    world = BusyChain(0)
    holdings = [(address(name), asset) for name in PEOPLE for asset in (MYR, THB)]
    expected = []
    for _ in range(2 * SPAN_HEIGHTS + 5):
        expected.append([world.state.balance(*holding) for holding in holdings])
        world.save(world.extend())
    world.restart()
    for height, balances in enumerate(expected):
        assert [
            world.queries.balance_at(world.state, *holding, height) for holding in holdings
        ] == balances


def test_the_nearest_finalization_at_or_after_a_height_is_found() -> None:
    world = BusyChain(20)
    certified = [height for height, step in enumerate(world.steps) if step.certificate is not None]
    assert 0 < len(certified) < 20
    for height in range(21):
        expected = next((found for found in certified if found >= height), None)
        nearest = world.chain.first_certified_at_or_after(height)
        assert (nearest and nearest[0]) == expected
        assert nearest is None or nearest[1] == world.steps[nearest[0]].certificate


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_block_stored_with_a_vote_is_kept_only_if_it_is_finalized(*, is_restarted: bool) -> None:
    world = BusyChain(1)
    fork = BusyChain(1, seed=9)
    step = world.extend()
    other = fork.extend(1)
    with write_batch(world.store) as batch:
        world.chain.add_block(batch, step.digest, step.block)
        world.chain.add_block(batch, other.digest, other.block)
    assert len(world.chain.unexecuted_blocks()) == 2
    assert world.chain.block(other.digest) == other.block
    world.save(step)
    if is_restarted:
        world.restart()
    assert world.chain.unexecuted_blocks() == []
    assert world.chain.block(step.digest) == step.block
    world.save(world.extend())
    assert world.chain.block(other.digest) is None
    assert not any(key[8:].startswith(other.digest) for key, _ in BODIES.scan(world.store))
    assert world.chain.block(step.digest) == step.block


def test_a_block_deleted_during_a_read_is_not_reported_as_corruption(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The writer thread may delete an abandoned block while the event loop is reading it."""
    world = BusyChain(1)
    digest = world.steps[1].digest
    get = world.store.get

    def get_and_delete(key: bytes) -> bytes | None:
        data = get(key)
        with write_batch(world.store) as batch:
            batch.delete(BLOCKS.prefix + encode_height(1) + digest)
            batch.delete(BLOCK_HEIGHT_PREFIX + digest)
        return data

    monkeypatch.setattr(world.store, "get", get_and_delete)
    assert world.chain.block(digest) is None


def test_a_stored_block_that_does_not_match_its_hash_is_rejected() -> None:
    """A record that was copied from elsewhere has a valid LevelDB checksum."""
    world = BusyChain(2)
    one, two = (BLOCKS.prefix + encode_height(at) + world.steps[at].digest for at in (1, 2))
    data = world.store.get(two) or b""
    for value, reason in ((data, "different hash"), (data[:-1], "block 0000000000000001")):
        with write_batch(world.store) as batch:
            batch.put(one, value)
        with raises_storage_error("store_corrupt", reason):
            world.chain.block(Height(1))
    with write_batch(world.store) as batch:
        batch.delete(one)
    with raises_storage_error("store_corrupt", "missing"):
        list(world.chain.blocks(1, 2))


def test_the_head_changes_when_its_batch_is_written_and_not_before() -> None:
    chain = Chain()
    chain.blocks(1)
    step = chain.apply(chain.next_block())
    with write_batch(chain.store) as batch:
        assert chain.chain.head().height == 1
        chain.chain.add_finalized(batch, *step)
        assert chain.chain.head().height == 1
    assert chain.chain.head().height == 2


def test_a_missing_head_or_sentinel_is_reported_as_corruption() -> None:
    store = MemoryStore()
    with raises_storage_error("store_corrupt", "the head"):
        ChainStore(store, ZERO_DIGEST).head()
    with raises_storage_error("store_corrupt", "a record is missing"):
        StateStore(store).predecessor(b"a")


def test_scheduled_validator_sets_are_returned_in_order_of_height() -> None:
    world = Chain()
    for height in range(1, 258):
        step = world.apply(world.next_block())
        schedule = (Height(height), world.genesis.validators) if height in (5, 255, 256) else None
        world.save(step._replace(outcome=step.outcome._replace(schedule=schedule)))
    for above, heights in ((-1, [5, 255, 256]), (5, [255, 256]), (256, [])):
        assert [height for height, _ in world.chain.schedules(above)] == heights


def test_one_piece_of_evidence_is_kept_per_voter_and_epoch() -> None:
    """A validator that equivocates in every view still uses only one record."""
    world = Chain(make_network())
    variations = [{"voter": 7}, {"epoch": 2}, {"view": 10}, {"view": 11}]
    proofs = [Evidence(*(replace(vote, **at) for vote in world.double_vote())) for at in variations]
    with write_batch(world.store) as batch:
        for proof in proofs:
            world.chain.add_evidence(batch, proof)
    assert list(world.chain.evidence()) == [proofs[3], proofs[0], proofs[1]]


TOPICS = [
    *(Topic.account(address(name)) for name in PEOPLE),
    *(Topic.holding(address(name), asset) for name in PEOPLE[:2] for asset in (MYR, THB)),
    *(Topic.object(f"asset:{asset}") for asset in (MYR, THB, "bank/M", "bank/")),
    *map(Topic.type, ("transferred", "minted")),
]


def all_pages(
    queries: ChainQueries, topic: Topic, limit: int, *, newest_first: bool = False
) -> list[Location]:
    found: list[Location] = []
    cursor = None
    while True:
        page = queries.history(topic, cursor, limit, newest_first=newest_first)
        assert len(page.locations) <= limit
        found += page.locations
        cursor = page.next_cursor
        if cursor is None:
            return found


@pytest.mark.parametrize(
    "length", [0, 1, SPAN_HEIGHTS - 1, SPAN_HEIGHTS, 2 * SPAN_HEIGHTS + 5, 3 * SPAN_HEIGHTS]
)
def test_histories_are_complete_and_in_order(length: int) -> None:
    world = BusyChain(length)
    restarted = Database(world.store, world.chain_id).queries
    for topic in TOPICS:
        expected = world.locations(topic)
        for limit in (1, 7, 1000):
            assert all_pages(world.queries, topic, limit) == expected
            assert all_pages(restarted, topic, limit, newest_first=True) == expected[::-1]


@pytest.mark.parametrize("every", [1, 5])
def test_histories_survive_restarts_between_blocks(every: int) -> None:
    """Unwritten index entries are rebuilt, without losing or duplicating a transaction."""
    world = BusyChain(0, seed=3)
    for height in range(3 * SPAN_HEIGHTS + 3):
        if height % every == 0:
            world.restart()
        world.save(world.extend(1))
    for topic in TOPICS:
        assert all_pages(world.queries, topic, 10) == world.locations(topic)


@pytest.mark.parametrize("topics_max", [1, 6])
def test_blocks_after_a_full_span_are_indexed_on_disk(
    monkeypatch: pytest.MonkeyPatch, topics_max: int
) -> None:
    monkeypatch.setattr("storage.index.SPAN_TOPICS_MAX", topics_max)
    world = BusyChain(0, seed=3)
    for height in range(1, 2 * SPAN_HEIGHTS + 9):
        if height % 20 == 0:
            world.restart()
        world.save(world.extend(2))
    heights_on_disk = {int.from_bytes(key[-8:]) for key, _ in world.store.iterate(b"x", b"y")}
    assert max(heights_on_disk) > 2 * SPAN_HEIGHTS
    for topic in TOPICS:
        expected = world.locations(topic)
        for limit in (1, 7):
            assert all_pages(world.queries, topic, limit) == expected
            assert all_pages(world.queries, topic, limit, newest_first=True) == expected[::-1]


def test_history_excludes_a_block_until_its_batch_is_written() -> None:
    world = BusyChain(3)
    before = world.locations(TOPICS[1])
    step = world.extend(4)
    with write_batch(world.store) as batch:
        world.chain.add_finalized(batch, *step)
        assert world.chain.head().height == 3
        assert all_pages(world.queries, TOPICS[1], 10) == before
    assert all_pages(world.queries, TOPICS[1], 10) == world.locations(TOPICS[1])


def test_a_span_is_on_disk_by_the_end_of_the_next_span() -> None:
    world = BusyChain(3 * SPAN_HEIGHTS - 1)
    on_disk = {key: len(value) // 3 for key, value in world.store.iterate(b"x", SUPPLY_PREFIX)}
    for topic in TOPICS:
        for first in (0, SPAN_HEIGHTS):
            heights = [location.height for location in world.locations(topic)]
            expected = sum(first <= height < first + SPAN_HEIGHTS for height in heights)
            assert on_disk.get(topic + first.to_bytes(8, "big"), 0) == expected
    assert max(key[-8:] for key in on_disk) == SPAN_HEIGHTS.to_bytes(8, "big")
    assert any(key.startswith(ACCOUNT_TOPIC_PREFIX) for key in on_disk)


# --- Crashes and power failures -------------------------------------------------------------------


class Validator(BusyChain):
    """Performs a validator's writes, and records the votes and heights that it has published."""

    def __init__(self, store: KeyValueStore, seed: int = 0) -> None:
        super().__init__(0, seed, store)
        self.sent: list[Vote] = []
        """Votes that count as sent, because their write has returned."""
        self.acknowledged = 0
        """The greatest height that was reported as finalized and executed."""

    def finalize_blocks(self, heights: int) -> None:
        """Finalize some blocks, with five writes per block. Every other view is nullified."""
        for _ in range(heights):
            step = self.extend(2)
            view = View(2 * step.outcome.height)
            digest = step.digest
            self.vote(view - 1, VoteKind.NULLIFY)
            self.vote(view, VoteKind.NOTARIZE, digest)
            with write_batch(self.store) as batch:
                notarization = make_certificate(view, digest, VoteKind.NOTARIZE)
                self.records.votes.add_certificates(batch, Store((notarization,)))
            self.vote(view, VoteKind.FINALIZE, digest)
            with write_batch(self.store) as batch:
                self.chain.add_finalized(batch, *step)
                self.records.votes.prune(batch, RoundNumber(Epoch(0), view))
            self.state.mark_stored(step.outcome.height)
            self.acknowledged = step.outcome.height

    def vote(self, view: int, kind: VoteKind, *blocks: Digest) -> None:
        vote = make_vote(view, kind, *blocks)
        self.persist(Persist((vote,), blocks))
        self.sent.append(vote)


def check_after_crash(store: KeyValueStore, before: Validator) -> None:
    """Assert that no acknowledged block is lost, nor any sent vote above the sign floor."""
    restored = Database(store, before.chain_id).votes.restore(nonce=bytes(16))
    for vote in before.sent:
        assert RoundNumber(vote.epoch, vote.view) <= restored.sign_floor or vote in restored.votes
    headers = {step.digest: step.block.header for step in before.steps}
    for vote in restored.votes:
        if vote.value != NULL_VALUE:
            assert headers[vote.value.block_hash] in (*restored.blocks, restored.finalized)
    assert before.acknowledged <= assert_consistent(store, before) <= before.acknowledged + 1


HEIGHTS = 4


@pytest.mark.parametrize("failing", [*range(1, 21), *range(21, 11 * SPAN_HEIGHTS, 13)])
def test_a_crash_during_any_write_loses_no_sent_vote_or_acknowledged_block(failing: int) -> None:
    """The interrupted batch may or may not be on disk.

    The cases cover each of the first writes, and a sample of the writes over three index spans.
    """
    disk = FailingStore()
    validator = Validator(disk, seed=failing)
    disk.fails_at = failing
    with pytest.raises(WriteError):
        validator.finalize_blocks(3 * SPAN_HEIGHTS)
    for lost in (0, 1):
        check_after_crash(disk.restarted(without=lost), validator)


def test_the_crash_check_detects_a_lost_vote() -> None:
    store = FailingStore()
    validator = Validator(store)
    validator.vote(1, VoteKind.NULLIFY)
    with pytest.raises(AssertionError):
        check_after_crash(store.restarted(without=1), validator)


@pytest.mark.slow
def test_a_log_truncated_at_any_byte_leaves_a_consistent_head(tmp_path: Path) -> None:
    """The database recovers a prefix of complete batches, and accepts new writes."""
    path = tmp_path / "data"
    image = tmp_path / "image"
    store = LevelDBStore.create(path)
    validator = Validator(store)
    validator.finalize_blocks(HEIGHTS)
    log = max(path.glob("*.log"))
    last_block = log.stat().st_size
    validator.finalize_blocks(1)
    store.close()
    end = log.stat().st_size
    assert end - last_block > 1000
    heads = set()
    for length in [*range(0, last_block, 197), *range(last_block, end, 29), end - 1]:
        shutil.rmtree(image, ignore_errors=True)
        shutil.copytree(path, image)
        os.truncate(image / log.name, length)
        try:
            copy = LevelDBStore.open(image)
        except StoreCorrupt:
            assert length < last_block / HEIGHTS, "only the creation itself may be missing"
            continue
        with closing(copy), write_batch(copy) as batch:
            if copy.get(IDENTITY_KEY) is not None:
                heads.add(assert_consistent(copy, validator))
            batch.put(b"new", b"1")
        with closing(LevelDBStore.open(image)) as copy:
            assert copy.get(b"new") == b"1"
    assert heads == set(range(HEIGHTS + 1)), (
        "the longest truncated log is one byte short of the last batch"
    )
