"""Own votes: what survives a restart, what may be forgotten, and how lost ones are noticed."""

from __future__ import annotations

import itertools
import json
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from consensus.ports import Persist, Restored, Store
from ledger.block import Block
from ledger.validators import RoundNumber, VoteKind
from ledger.values import Digest, Epoch, View
from node.home import Database
from storage import signer
from storage.kv import KeyValueStore, MemoryStore
from storage.leveldb import LevelDBStore
from storage.schema import IDENTITY_KEY, SCHEMA_VERSION, VOTES, encode_round
from storage.signer import (
    DatabaseIdentity,
    SignerSession,
    begin_session,
    create_database,
    initialize_store,
    note,
    open_database,
    read_marker,
)
from storage.votes import CERTIFICATE_VIEWS_KEPT, PRUNED_MAX
from tests.unit.storage.builders import Busy, FailingStore, make_certificate, make_vote, refused
from tests.world.chain import Chain, written
from tests.world.engine import Net

NONCE = bytes(range(16))
WORLD = Chain()
CHAIN, FIRST = WORLD.chain_id, (WORLD.base, WORLD.steps[0].outcome)


def at(view: int, *, epoch: int = 0) -> RoundNumber:
    return RoundNumber(Epoch(epoch), View(view))


def no_block(digest: Digest) -> Block:
    raise AssertionError(f"asked for block {digest.hex()}, which the effect does not name")


class Node(Busy):
    """A chain as consensus sees it."""

    def prune(self, head: RoundNumber) -> None:
        with written(self.store) as batch:
            self.records.votes.prune(batch, head)

    def restored(self) -> Restored:
        """Return what a process that starts now remembers."""
        return Database(self.store, self.chain_id).votes.restore(nonce=NONCE)


@pytest.fixture
def node() -> Node:
    return Node()


def test_everything_persisted_is_restored_after_a_restart(node: Node) -> None:
    """Own votes, the block they rest on, certificates and the proposal."""
    assert node.restored() == Restored(node.base, nonce=NONCE)
    step = node.extend(2)
    notarize = make_vote(3, VoteKind.NOTARIZE, step.digest)
    nullify = make_vote(2, VoteKind.NULLIFY)
    finalize = make_vote(3, VoteKind.FINALIZE, step.digest)
    notarization = make_certificate(3, step.digest, VoteKind.NOTARIZE)
    net = Net()
    proposal = net.proposal(net.block(3), [net.nullification(2)])
    node.persist(Persist(votes=(nullify,)))
    node.persist(Persist((notarize,), (step.digest,), proposal=proposal))
    node.persist(Persist((finalize,), (step.digest,), (notarization,)))
    restored = node.restored()
    assert restored.votes == (nullify, notarize, finalize)
    assert restored.certificates == (notarization,)
    assert restored.proposals == (proposal,)
    assert restored.blocks == (step.block.header,)
    assert node.chain.block(step.digest) == step.block


def test_the_finalization_of_the_head_or_of_a_later_block_is_restored(node: Node) -> None:
    step = node.extend(1)
    certificate = make_certificate(2, step.digest)
    with written(node.store) as batch:
        node.chain.add_finalized(batch, step.digest, step.block, step.outcome, certificate)
        node.records.votes.add_certificates(batch, Store((certificate,)))
    restored = node.restored()
    assert (restored.finalized, restored.finalization) == (step.block.header, certificate)
    assert restored.certificates == (certificate,)


def test_the_sign_floor_only_rises(node: Node) -> None:
    """Whatever the order of raising and pruning, and across restarts."""
    for floor, expected in ((at(7), at(7)), (at(5), at(7)), (at(1, epoch=1), at(1, epoch=1))):
        node.persist(Persist(sign_floor=floor))
        assert node.records.votes.sign_floor == expected
        node.restart()
        assert node.restored().sign_floor == expected
    node.prune(at(900))
    assert node.restored().sign_floor == at(1, epoch=1)


def test_a_floor_on_its_way_to_the_disk_is_not_lowered_by_the_next_batch(node: Node) -> None:
    """Batches are filled before earlier ones are written."""
    raising, pruning = node.store.batch(), node.store.batch()
    node.records.votes.persist(raising, Persist(sign_floor=at(50)), no_block)
    node.records.votes.prune(pruning, at(10))
    node.store.write(raising)
    node.store.write(pruning)
    assert node.restored().sign_floor == at(50)


def test_only_a_new_sign_floor_ends_the_quarantine(node: Node) -> None:
    """A node that may have forgotten votes stays silent over restarts."""
    node.store = MemoryStore()
    initialize_store(node.store, node.chain_id, node.base, node.steps[0].outcome, rejoin=True)
    node.restart()
    node.prune(at(3))
    node.persist(Persist(certificates=(make_certificate(4),)))
    assert node.restored().quarantined
    node.persist(Persist(sign_floor=at(9)))
    restored = node.restored()
    assert (restored.quarantined, restored.sign_floor) == (False, at(9))


def test_one_call_prunes_a_bounded_number_and_the_next_goes_on(node: Node) -> None:
    """Up to the floor, which is on disk with the first of them."""
    settled = PRUNED_MAX * 2 + 1
    votes = [make_vote(view, VoteKind.NULLIFY) for view in range(1, settled + 3)]
    node.persist(Persist(votes=(*votes, make_vote(1, VoteKind.NULLIFY, epoch=1))))
    left = []
    for _ in range(4):
        node.prune(at(settled))
        restored = node.restored()
        assert restored.sign_floor == at(settled)
        left.append(len(restored.votes) - 3)
    assert left == [PRUNED_MAX + 1, 1, 0, 0]


def test_a_vote_that_cannot_be_read_is_not_skipped(node: Node) -> None:
    """A node that cannot read its own votes must not start."""
    node.persist(Persist(votes=(make_vote(1, VoteKind.NULLIFY),)))
    with written(node.store) as batch:
        batch.put(VOTES.prefix + encode_round(at(1), VoteKind.NULLIFY), b"\x93")
    with refused("store_corrupt", "vote"):
        node.restart()


@pytest.mark.parametrize("is_restarted", [False, True])
def test_certificates_are_kept_for_a_while_and_late_ones_go_with_the_next_block(
    node: Node, *, is_restarted: bool
) -> None:
    kept = 10 + CERTIFICATE_VIEWS_KEPT
    certificates = tuple(make_certificate(view) for view in (9, 10, 11, kept, kept + 1))
    node.persist(Persist(certificates=certificates))
    node.prune(at(kept))
    assert node.restored().certificates == certificates[1:]
    node.persist(Persist(certificates=(make_certificate(3),)))
    if is_restarted:
        node.restart()
    node.prune(at(kept))
    assert node.restored().certificates == certificates[1:]


LIFE_STEPS = 9
"""Steps to the disk in the life that ``test_no_crash_is_taken_for_a_loss`` cuts, and one more."""


class Home:
    """A node's home directory with its database and marker."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.data = path / "data"
        self.marker = path / "signer.json"

    def create(self, *, rejoin: bool = False) -> None:
        create_database(self.data, self.marker, CHAIN, *FIRST, rejoin=rejoin)

    def start(self, votes: int = 0) -> str | None:
        """Start, write some votes and stop; return why it must not vote."""
        store, session = open_database(self.data, self.marker, CHAIN)
        for _ in range(votes):
            vote(store, session)
        store.close()
        return session.quarantine

    def noted(self) -> int:
        """Return the count in the marker."""
        marker = read_marker(self.marker)
        assert marker is not None
        return marker.signing_writes

    def end_quarantine(self) -> None:
        with closing(LevelDBStore.open(self.data)) as store, written(store) as batch:
            Database(store, CHAIN).votes.persist(batch, Persist(sign_floor=at(5)), no_block)


def vote(store: KeyValueStore, session: SignerSession) -> None:
    """Do what a node does before a vote leaves."""
    with written(store) as batch:
        note = session.count_signing_write(batch)
    note()


@pytest.fixture
def home(tmp_path: Path) -> Home:
    made = Home(tmp_path)
    made.create()
    return made


def test_starts_and_votes_are_counted_in_the_database_and_beside_it(home: Home) -> None:
    """Beside it in a text that an operator can read."""
    for votes, count in ((0, 1), (3, 5), (0, 6)):
        assert home.start(votes) is None
        assert json.loads(home.marker.read_text())["signing_writes"] == home.noted() == count


# --- a database that is not there, or not ours ---------------------------------------------------


def test_creating_again_is_refused_while_a_marker_tells_of_votes(home: Home) -> None:
    """With the database gone, only an explicit rejoin makes a new one, and it does not vote."""
    home.start()
    with refused("store_exists"):
        home.create(rejoin=True)
    shutil.rmtree(home.data)
    with refused("store_missing", "mbi node rejoin"):
        home.start()
    with refused("marker_exists", "mbi node rejoin"):
        home.create()
    assert not home.data.exists()
    home.create(rejoin=True)
    assert home.start() is not None


@pytest.mark.parametrize(
    ("identity", "code", "match"),
    [
        ([SCHEMA_VERSION + 1, "anything", {}], "other_schema", f"version {SCHEMA_VERSION + 1}"),
        ([SCHEMA_VERSION - 1, "anything", {}], "other_schema", f"version {SCHEMA_VERSION - 1}"),
        ([SCHEMA_VERSION, bytes(32), bytes(16), 0], "wrong_chain", rf"0000.*{CHAIN.hex()}"),
        ([SCHEMA_VERSION, b"short"], "store_corrupt", "identity"),
        ([], "store_corrupt", "identity"),
    ],
)
def test_a_database_that_is_not_ours_is_refused_and_released(
    home: Home, identity: list[object], code: str, match: str
) -> None:
    """It is not counted as a start."""
    with closing(LevelDBStore.open(home.data)) as store, written(store) as batch:
        batch.put(IDENTITY_KEY, msgspec.msgpack.encode(identity))
    for _ in range(2):
        with refused(code, match):
            home.start()
    assert home.noted() == 0


def test_a_database_whose_creation_was_interrupted_is_refused(tmp_path: Path) -> None:
    """An empty database is never taken for a new chain."""
    home = Home(tmp_path)
    LevelDBStore.create(home.data).close()
    with refused("store_missing", "creation was interrupted"):
        home.start()


# --- lost, restored and copied vote stores -------------------------------------------------------


def lose_the_marker(home: Home) -> None:
    home.marker.unlink()


def restore_the_database(home: Home) -> None:
    """From a copy that has forgotten the votes made since."""
    backup = shutil.copytree(home.data, home.path / "backup")
    home.start()
    shutil.rmtree(home.data)
    backup.rename(home.data)


def restore_the_marker(home: Home) -> None:
    old = home.marker.read_bytes()
    home.start()
    home.start()
    home.marker.write_bytes(old)


def copy_another_database(home: Home) -> None:
    """Beside the marker of the one that it replaces."""
    other = Home(home.path / "other")
    other.path.mkdir()
    other.create()
    other.start()
    shutil.rmtree(home.data)
    other.data.rename(home.data)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lose_the_marker, "missing"),
        (restore_the_database, "older than its marker"),
        (restore_the_marker, "older than its database"),
        (copy_another_database, "another database"),
    ],
)
def test_who_may_have_forgotten_votes_is_quarantined_until_a_floor_is_learnt(
    home: Home, change: Callable[[Home], None], reason: str
) -> None:
    """The quarantine outlives restarts, although the marker fits again."""
    home.start()
    change(home)
    assert reason in (home.start() or "")
    assert reason in (home.start() or "")
    home.end_quarantine()
    assert home.start() is None


def test_the_loss_of_a_single_vote_is_noticed(home: Home) -> None:
    """A log that ends before the last vote opens without an error, and is older."""
    home.start()
    store, session = open_database(home.data, home.marker, CHAIN)
    log = max(home.data.glob("*.log"))
    ends = [log.stat().st_size]
    for _ in range(4):
        vote(store, session)
        ends.append(log.stat().st_size)
    store.close()
    for length in (*ends[:-1], ends[-1] - 1, ends[-1]):
        copy = Home(home.path / f"cut at {length}")
        shutil.copytree(home.data, copy.data)
        shutil.copyfile(home.marker, copy.marker)
        os.truncate(copy.data / log.name, length)
        reason = copy.start()
        assert (reason is None) is (length == ends[-1])
        assert reason is None or "older than its marker" in reason


def test_a_copy_that_was_refused_once_is_refused_again(home: Home) -> None:
    """The count goes on above what was lost, so no older copy ever fits."""
    home.start()
    copies = []
    for number in range(4):
        copies.append(shutil.copytree(home.data, home.path / f"copy {number}"))
        home.start(votes=1)
    for copy in copies:
        shutil.rmtree(home.data)
        shutil.copytree(copy, home.data)
        assert "older than its marker" in (home.start() or "")


class PowerCut(BaseException):
    """Everything ends at once."""


class Fuse:
    """Lets some steps on the way to the disk happen, and cuts the power before the next."""

    def __init__(self, steps: int) -> None:
        self.steps = steps

    def guard(self, step: Callable[..., None]) -> Callable[..., None]:
        """Return the step as it happens while there is power."""

        def guarded(*arguments: Any, **options: Any) -> None:
            if self.steps == 0:
                raise PowerCut
            self.steps -= 1
            step(*arguments, **options)

        return guarded


def test_no_crash_is_taken_for_a_loss(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Power cuts before every step of a start and of two votes, and again in the next life.

    The first life begins with the database alone: its creation was cut, too.
    """
    marker = tmp_path / "signer.json"

    def live(store: FailingStore, steps: int) -> tuple[FailingStore, bool]:
        """Live for so many steps; return what is on disk, and whether the life was cut."""
        fuse = Fuse(steps)
        with monkeypatch.context() as patched:
            patched.setattr(signer, "note", fuse.guard(signer.note))
            patched.setattr(store, "write", fuse.guard(store.write))
            try:
                session = begin_session(store, marker, CHAIN)
                assert session.quarantine is None
                vote(store, session)
                vote(store, session)
            except PowerCut:
                return store.restarted(), True
        return store.restarted(), False

    cuts = 0
    for first, second in itertools.product(range(LIFE_STEPS), repeat=2):
        marker.unlink(missing_ok=True)
        store = FailingStore()
        initialize_store(store, CHAIN, *FIRST, rejoin=False)
        for steps in (first, second):
            store, is_cut = live(store, steps)
            cuts += is_cut
        assert begin_session(store, marker, CHAIN).quarantine is None
    assert cuts >= LIFE_STEPS * 6


# --- the marker file -----------------------------------------------------------------------------


def test_a_file_that_is_no_marker_is_refused(home: Home) -> None:
    good = b'{"store_id": "%s", "signing_writes": 1}' % (b"0" * 32)
    home.marker.write_bytes(good)
    assert home.noted() == 1
    for content in (
        b"{",
        b"[]",
        b"\xff\xfe",
        good.replace(b"0" * 32, b"00"),
        good.replace(b"1}", b"-1}"),
        good.replace(b"1}", b'1, "x": 1}'),
        good.replace(b', "signing_writes": 1', b""),
    ):
        home.marker.write_bytes(content)
        with refused("marker_invalid", r"signer\.json"):
            read_marker(home.marker)
    home.marker.unlink()
    home.marker.mkdir()
    with refused("marker_invalid", r"signer\.json"):
        read_marker(home.marker)
    with refused("write_failed", r"signer\.json"):
        note(home.marker, DatabaseIdentity(SCHEMA_VERSION, CHAIN, bytes(16), 1))


def test_a_start_waits_until_its_count_is_on_disk(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Content first, then the names in the directory, the database among them."""
    steps: list[str] = []

    def noticed(sync: Callable[[int], None]) -> Callable[[int], None]:
        def synced(file: int) -> None:
            steps.extend(
                f"{path.name} {home.noted()}"
                for path in (home.marker, home.path)
                if path.exists() and os.path.samestat(os.fstat(file), path.stat())
            )
            sync(file)

        return synced

    monkeypatch.setattr(os, "fsync", noticed(os.fsync))
    home.start()
    assert steps[-2:] == ["signer.json 1", f"{home.path.name} 1"]
