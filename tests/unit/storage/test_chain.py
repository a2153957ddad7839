"""The finalised chain and its indexes: what was added is found, also after a crash."""

from __future__ import annotations

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensus.ports import Persist, Store
from ledger.validators import NULL_VALUE, RoundNumber, Vote, VoteKind
from ledger.values import ZERO_DIGEST, Digest, Epoch, Height, View
from node.home import Database
from storage.chain import ChainStore, Evidence, StateStore
from storage.errors import StoreCorrupt, WriteError
from storage.kv import KeyValueStore, MemoryStore
from storage.leveldb import LevelDBStore
from storage.schema import (
    ACCOUNT_TOPIC,
    BLOCK_HEIGHT,
    BLOCKS,
    IDENTITY_KEY,
    SPAN_HEIGHTS,
    Location,
    Topic,
    encode_height,
)
from tests.unit.storage.builders import (
    PEOPLE,
    Busy,
    FailingStore,
    make_certificate,
    make_vote,
    refused,
)
from tests.world.chain import Chain, written
from tests.world.genesis import MYR, THB, address, make_network


def check_whole(store: KeyValueStore, world: Busy) -> int:
    """A restart finds the head with all that belongs to it, nothing later; return its height."""
    chains = Database(store, world.chain_id).chain  # compares the state with the roots of the head
    head = chains.head().height
    for digest, block, outcome, certificate in world.steps[: head + 1]:
        height, receipts = outcome.height, outcome.receipts
        executed = chains.require_executed(height)
        assert (executed.block_hash, executed.header) == (digest, block.header)
        for root in ("state_root", "history_root", "receipts_root"):
            assert getattr(executed, root) == getattr(outcome, root)
        assert chains.block(height) == chains.block(digest) == block
        assert (chains.height_of(digest), chains.certificate(height)) == (height, certificate)
        assert chains.receipts(height) == receipts
        assert chains.transaction_ids(height) == [receipt.transaction_id for receipt in receipts]
        for index, receipt in enumerate(receipts):
            assert chains.locate_transaction(receipt.transaction_id) == Location(height, index)
            assert chains.receipt(height, index) == receipt
    for later in (head + 1, 2**64 - 1, 2**64, 10**30):
        assert (chains.executed(later), chains.block(Height(later))) == (None, None)
        assert chains.certificate(later) is None
        assert chains.first_certified_at_or_after(later) is None
        assert chains.receipts(later) == []
        assert (chains.transaction_ids(later), chains.receipt(later, 0)) == ([], None)
    for step in world.steps[head + 1 :]:
        assert all(
            chains.locate_transaction(r.transaction_id) is None for r in step.outcome.receipts
        )
    history = [location for location in world.locations(TOPICS[0]) if location.height <= head]
    assert all_pages(chains, TOPICS[0], 1000) == history
    return head


def test_everything_about_a_block_is_found_after_a_restart_and_nothing_else() -> None:
    world = Busy(20)
    chains = world.chain
    assert (check_whole(world.store, world), chains.unexecuted_blocks()) == (20, [])
    assert [block.header.height for block in chains.blocks(3, 7)] == [3, 4, 5, 6, 7]
    newest = chains.executed_blocks(0, 20, reverse=True)
    assert [executed.height for executed in newest] == list(range(20, -1, -1))
    assert chains.block(ZERO_DIGEST) is None
    assert chains.receipt(1, -1) is chains.receipt(1, 4096) is None


def test_the_nearest_finalization_at_or_after_a_height_is_found() -> None:
    world = Busy(20)
    certified = [height for height, step in enumerate(world.steps) if step.certificate is not None]
    assert 0 < len(certified) < 20
    for height in range(21):
        expected = next((found for found in certified if found >= height), None)
        answer = world.chain.first_certified_at_or_after(height)
        assert (answer and answer[0]) == expected
        assert answer is None or answer[1] == world.steps[answer[0]].certificate


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_block_stored_with_a_vote_is_kept_once_and_losers_are_dropped(
    *, is_restarted: bool
) -> None:
    world = Busy(1)
    fork = Busy(1, seed=9)
    step, other = world.extend(), fork.extend(1)
    with written(world.store) as batch:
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
    assert world.chain.block(step.digest) == step.block


def test_a_block_deleted_between_two_reads_is_just_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    """The writer thread deletes blocks that lost while the loop reads them: no damage."""
    world = Busy(1)
    digest = world.steps[1].digest
    get = world.store.get

    def get_and_delete(key: bytes) -> bytes | None:
        data = get(key)
        with written(world.store) as batch:
            batch.delete(BLOCKS.prefix + encode_height(1) + digest)
            batch.delete(BLOCK_HEIGHT + digest)
        return data

    monkeypatch.setattr(world.store, "get", get_and_delete)
    assert world.chain.block(digest) is None


def test_a_stored_block_with_another_hash_is_refused() -> None:
    """A record of another node in the place of ours has a good checksum."""
    world = Busy(2)
    one, two = (BLOCKS.prefix + encode_height(at) + world.steps[at].digest for at in (1, 2))
    data = world.store.get(two) or b""
    for value, reason in ((data, "another hash"), (data[:-1], "block 0000000000000001")):
        with written(world.store) as batch:
            batch.put(one, value)
        with refused("store_corrupt", reason):
            world.chain.block(Height(1))
    with written(world.store) as batch:
        batch.delete(one)
    with refused("store_corrupt", "missing"):
        list(world.chain.blocks(1, 2))


def test_a_database_without_its_first_records_is_refused() -> None:
    store = MemoryStore()
    with refused("store_corrupt", "the head"):
        ChainStore(store, ZERO_DIGEST).head()
    with refused("store_corrupt", "sentinel"):
        StateStore(store).predecessor(b"a")


def test_scheduled_sets_come_back_in_the_order_of_their_blocks() -> None:
    world = Chain()
    for height in range(1, 258):
        step = world.apply(world.next_block())
        schedule = (Height(height), world.genesis.validators) if height in (5, 255, 256) else None
        world.save(step._replace(outcome=step.outcome._replace(schedule=schedule)))
    for above, heights in ((-1, [5, 255, 256]), (5, [255, 256]), (256, [])):
        assert [height for height, _ in world.chain.schedules(above)] == heights


def test_one_proof_is_kept_of_a_voter_in_an_epoch() -> None:
    """Whoever signs against itself in every view costs others one record."""
    world = Chain(make_network())
    places = [{"voter": 7}, {"epoch": 2}, {"view": 10}, {"view": 11}]
    proofs = [Evidence(*(replace(vote, **at) for vote in world.double_vote())) for at in places]
    with written(world.store) as batch:
        for proof in proofs:
            world.chain.add_evidence(batch, proof)
    assert list(world.chain.evidence()) == [proofs[3], proofs[0], proofs[1]]


TOPICS = [
    *(Topic.account(address(name)) for name in PEOPLE),
    *(Topic.object(f"asset:{asset}") for asset in (MYR, THB, "bank/M", "bank/")),
    *map(Topic.type, ("transferred", "minted")),
]


def all_pages(
    chains: ChainStore, topic: Topic, limit: int, *, newest_first: bool = False
) -> list[Location]:
    found: list[Location] = []
    cursor = None
    while True:
        page = chains.history(topic, cursor, limit, newest_first=newest_first)
        assert len(page.locations) <= limit
        found += page.locations
        cursor = page.next_cursor
        if cursor is None:
            return found


@pytest.mark.parametrize(
    "length", [0, 1, SPAN_HEIGHTS - 1, SPAN_HEIGHTS, 2 * SPAN_HEIGHTS + 5, 3 * SPAN_HEIGHTS]
)
def test_histories_are_complete_and_in_order(length: int) -> None:
    world = Busy(length)
    restarted = ChainStore(world.store, world.chain_id)
    for topic in TOPICS:
        expected = world.locations(topic)
        for limit in (1, 7, 1000):
            assert all_pages(world.chain, topic, limit) == expected
            assert all_pages(restarted, topic, limit, newest_first=True) == expected[::-1]


@pytest.mark.parametrize("every", [1, 5])
def test_histories_survive_restarts_between_blocks(every: int) -> None:
    """Entries on their way to the disk are rebuilt; nothing is lost or found twice."""
    world = Busy(0, seed=3)
    for height in range(3 * SPAN_HEIGHTS + 3):
        if height % every == 0:
            world.restart()
        world.save(world.extend(1))
    for topic in TOPICS:
        assert all_pages(world.chain, topic, 10) == world.locations(topic)


def test_a_block_on_its_way_to_the_disk_is_not_found_yet() -> None:
    world = Busy(3)
    before = world.locations(TOPICS[1])
    step = world.extend(4)
    with written(world.store) as batch:
        world.chain.add_finalized(batch, *step)
        assert world.chain.head().height == 3
        assert all_pages(world.chain, TOPICS[1], 10) == before
    assert all_pages(world.chain, TOPICS[1], 10) == world.locations(TOPICS[1])


def test_no_entry_of_a_topic_is_written_twice_or_late() -> None:
    """Once a span is over and the next one too, all its entries are on disk."""
    world = Busy(3 * SPAN_HEIGHTS - 1)
    on_disk = {key: len(value) // 3 for key, value in world.store.iterate(b"x", b"y")}
    for topic in TOPICS:
        for first in (0, SPAN_HEIGHTS):
            heights = [location.height for location in world.locations(topic)]
            expected = sum(first <= height < first + SPAN_HEIGHTS for height in heights)
            assert on_disk.get(topic + first.to_bytes(8, "big"), 0) == expected
    assert max(key[-8:] for key in on_disk) == SPAN_HEIGHTS.to_bytes(8, "big")
    assert any(key.startswith(ACCOUNT_TOPIC) for key in on_disk)


# --- Crashes and power cuts at any moment of a validator's life -----------------------------------


class Validator(Busy):
    """Does to a store what a validator does; remembers what others have heard from it."""

    def __init__(self, store: KeyValueStore, seed: int = 0) -> None:
        super().__init__(0, seed, store)
        self.sent: list[Vote] = []
        """Votes that left: their write had returned."""
        self.acknowledged = 0
        """Highest height that was reported as final and executed."""

    def live(self, heights: int) -> None:
        """Live through some heights, with five writes each; every other view is given up."""
        for _ in range(heights):
            step = self.extend(2)
            view, digest = View(2 * step.outcome.height), step.digest
            self.vote(view - 1, VoteKind.NULLIFY)
            self.vote(view, VoteKind.NOTARIZE, digest)
            with written(self.store) as batch:
                notarization = make_certificate(view, digest, VoteKind.NOTARIZE)
                self.records.votes.add_certificates(batch, Store((notarization,)))
            self.vote(view, VoteKind.FINALIZE, digest)
            with written(self.store) as batch:
                self.chain.add_finalized(batch, *step)
                self.records.votes.prune(batch, RoundNumber(Epoch(0), view))
            self.state.mark_stored(step.outcome.height)
            self.acknowledged = step.outcome.height

    def vote(self, view: int, kind: VoteKind, *blocks: Digest) -> None:
        vote = make_vote(view, kind, *blocks)
        self.persist(Persist((vote,), blocks))
        self.sent.append(vote)


def check_after_crash(store: KeyValueStore, before: Validator) -> None:
    """What was acknowledged is whole; a vote that left is remembered, or below the sign floor."""
    restored = Database(store, before.chain_id).votes.restore(nonce=bytes(16))
    for vote in before.sent:
        assert RoundNumber(vote.epoch, vote.view) <= restored.sign_floor or vote in restored.votes
    headers = {step.digest: step.block.header for step in before.steps}
    for vote in restored.votes:
        if vote.value != NULL_VALUE:
            assert headers[vote.value.block_hash] in (*restored.blocks, restored.finalized)
    assert before.acknowledged <= check_whole(store, before) <= before.acknowledged + 1


HEIGHTS = 4


@pytest.mark.parametrize("failing", [*range(1, 21), *range(21, 11 * SPAN_HEIGHTS, 13)])
def test_a_crash_in_the_middle_of_any_write_loses_nothing_sent(failing: int) -> None:
    """Its batch is on the disk, or not: each of the first writes, and some over three spans."""
    disk = FailingStore()
    validator = Validator(disk, seed=failing)
    disk.fails_at = failing
    with pytest.raises(WriteError):
        validator.live(3 * SPAN_HEIGHTS)
    for lost in (0, 1):
        check_after_crash(disk.restarted(without=lost), validator)


def test_a_vote_that_is_sent_before_it_is_on_disk_may_be_lost() -> None:
    """The check above can fail: the write of a vote had returned, and the disk does not have it."""
    store = FailingStore()
    validator = Validator(store)
    validator.vote(1, VoteKind.NULLIFY)
    with pytest.raises(AssertionError):
        check_after_crash(store.restarted(without=1), validator)


@pytest.mark.slow
def test_a_log_cut_at_any_byte_leaves_the_old_or_the_new_head(tmp_path: Path) -> None:
    """What a crash leaves of the log is a prefix of whole batches, and can be written to."""
    path, image = tmp_path / "data", tmp_path / "image"
    store = LevelDBStore.create(path)
    validator = Validator(store)
    validator.live(HEIGHTS)
    log = max(path.glob("*.log"))
    last_block = log.stat().st_size
    validator.live(1)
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
        with closing(copy), written(copy) as batch:
            if copy.get(IDENTITY_KEY) is not None:
                heads.add(check_whole(copy, validator))
            batch.put(b"new", b"1")
        with closing(LevelDBStore.open(image)) as copy:
            assert copy.get(b"new") == b"1"
    assert heads == set(range(HEIGHTS + 1)), "the last cut is one byte short of the last batch"
