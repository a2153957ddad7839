"""The signer marker detects lost votes, and never mistakes a crash for a loss."""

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

from consensus.ports import Persist
from ledger.values import Digest, Epoch
from node.home.directory import Database
from storage import signer
from storage.kv import KeyValueStore
from storage.leveldb import LevelDBStore
from storage.schema import CHECKPOINTS_KEY, IDENTITY_KEY, SCHEMA_VERSION, encode
from storage.signer import (
    DatabaseIdentity,
    SignerSession,
    begin_session,
    claim_database,
    create_database,
    initialize_store,
    open_database,
    read_checkpoints,
    read_marker,
    staged_database,
    write_marker,
)
from storage.staging import staging_path
from tests.support.chain import Chain, write_batch
from tests.unit.storage.builders import (
    FailingStore,
    make_round,
    no_block,
    raises_storage_error,
)

WORLD = Chain()
CHAIN = WORLD.chain_id
FIRST = (WORLD.base, WORLD.steps[0].outcome)
OWNER = b"o" * 32
STRANGER = b"s" * 32


STEP_COUNTS = 9
"""One more than the number of writes in a run of ``test_a_crash_never_causes_a_quarantine``."""


class Home:
    """A node's home directory with its database and marker."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.data = path / "data"
        self.marker = path / "signer.json"

    def create(self, *, rejoin: bool = False, owner: bytes | None = None) -> None:
        create_database(self.data, self.marker, CHAIN, *FIRST, rejoin=rejoin, owner=owner)

    def start(self, votes: int = 0, node_id: bytes | None = None) -> str | None:
        """Start, write some votes and stop. Return the reason for the quarantine, if any."""
        store, session = open_database(self.data, self.marker, CHAIN, node_id=node_id)
        for _ in range(votes):
            vote(store, session)
        store.close()
        return session.quarantine_reason

    def marker_count(self) -> int:
        """Return the count in the marker."""
        marker = read_marker(self.marker)
        assert marker is not None
        return marker.signing_writes

    def end_quarantine(self, votes: int = 1) -> None:
        """Start, store a sign floor, write some votes and stop."""
        store, session = open_database(self.data, self.marker, CHAIN)
        with closing(store):
            with write_batch(store) as batch:
                floor = Persist(sign_floor=make_round(5))
                Database(store, CHAIN).votes.persist(batch, floor, no_block)
            for _ in range(votes):
                vote(store, session)

    def swap(self, away: str, back: str) -> None:
        """Move the database to the name ``away``, and put the one named ``back`` in its place."""
        self.data.rename(self.path / away)
        (self.path / back).rename(self.data)


def vote(store: KeyValueStore, session: SignerSession) -> None:
    """Perform the writes that precede sending a vote."""
    with write_batch(store) as batch:
        write_marker = session.count_signing_write(batch)
    write_marker()


@pytest.fixture
def home(tmp_path: Path) -> Home:
    made = Home(tmp_path)
    made.create()
    return made


def test_the_marker_counts_starts_and_votes_as_readable_json(home: Home) -> None:
    for votes, count in ((0, 1), (3, 5), (0, 6)):
        assert home.start(votes) is None
        assert json.loads(home.marker.read_text())["signing_writes"] == home.marker_count() == count


# --- Missing and foreign databases ----------------------------------------------------------------


def test_only_rejoin_recreates_a_database_while_a_marker_exists(home: Home) -> None:
    """The new database starts in quarantine."""
    home.start()
    with raises_storage_error("store_exists", f"node peers --home {home.path} MEMBER.toml"):
        home.create()
    with raises_storage_error("store_exists", "move the directory elsewhere"):
        home.create(rejoin=True)
    shutil.rmtree(home.data)
    with raises_storage_error("store_missing", "docs/operating/lost-data.md"):
        home.start()
    with raises_storage_error("marker_exists", "docs/operating/lost-data.md"):
        home.create()
    assert not home.data.exists()
    home.create(rejoin=True)
    assert home.start() is not None


@pytest.mark.parametrize(
    ("identity", "code", "match"),
    [
        ([SCHEMA_VERSION + 1, "anything", {}], "other_schema", "Run the release that wrote it$"),
        ([SCHEMA_VERSION - 1, "anything", {}], "other_schema", "Run the release that wrote it$"),
        ([SCHEMA_VERSION, bytes(32), bytes(16), 0], "wrong_chain", rf"0000.*{CHAIN.hex()}"),
        ([SCHEMA_VERSION, b"short"], "store_corrupt", "identity"),
        ([], "store_corrupt", "identity"),
    ],
)
def test_a_database_with_a_wrong_identity_is_rejected_and_closed(
    home: Home, identity: list[object], code: str, match: str
) -> None:
    """The attempt does not count as a start."""
    with closing(LevelDBStore.open(home.data)) as store:
        claim_database(store, OWNER)
    with closing(LevelDBStore.open(home.data)) as store, write_batch(store) as batch:
        batch.put(IDENTITY_KEY, msgspec.msgpack.encode(identity))
    for _ in range(2):
        with raises_storage_error(code, match):
            home.start(node_id=STRANGER)
    assert home.marker_count() == 0


def test_only_the_owner_of_a_database_may_vote_with_it(tmp_path: Path) -> None:
    home = Home(tmp_path)
    home.create(owner=OWNER)
    with raises_storage_error("wrong_node", f"{OWNER.hex()}.*{STRANGER.hex()}.*lost-data"):
        home.start(node_id=STRANGER)
    assert home.start(node_id=None) is None
    assert home.start(node_id=OWNER) is None


def test_another_nodes_database_is_rejected_before_it_is_compared_with_the_marker(
    home: Home,
) -> None:
    """Otherwise the mismatch would quarantine its owner."""
    other = Home(home.path / "other")
    other.path.mkdir()
    other.create(owner=OWNER)
    other.start(votes=3)
    with raises_storage_error("wrong_node"):
        open_database(other.data, home.marker, CHAIN, node_id=STRANGER)
    assert other.start(node_id=OWNER) is None
    assert home.start(node_id=STRANGER) is None


@pytest.mark.parametrize("rejoin", [False, True])
def test_an_observer_with_another_nodes_database_leaves_its_quarantine_as_it_is(
    home: Home, rejoin: bool
) -> None:
    """Two volumes that are mounted the wrong way round must not cost a validator its votes."""
    other = Home(home.path / "other")
    other.path.mkdir()
    other.create(rejoin=rejoin, owner=OWNER)
    reason = other.start(node_id=OWNER)
    store, session = open_database(
        other.data, home.marker, CHAIN, node_id=STRANGER, has_consensus_key=False
    )
    store.close()
    assert (session.quarantine_reason, session.is_recovering) == (reason, rejoin)
    assert other.start(node_id=OWNER) == reason
    assert home.start(node_id=STRANGER) is None


def test_the_owner_of_a_database_never_changes(home: Home) -> None:
    for node_id in (OWNER, STRANGER, OWNER):
        with closing(LevelDBStore.open(home.data)) as store:
            assert claim_database(store, node_id) == OWNER


def test_a_database_whose_creation_was_interrupted_is_rejected(tmp_path: Path) -> None:
    """An empty database is not mistaken for a new chain."""
    home = Home(tmp_path)
    LevelDBStore.create(home.data).close()
    with raises_storage_error("store_missing", "creation was interrupted"):
        home.start()


def test_a_database_can_be_created_in_an_empty_directory(tmp_path: Path) -> None:
    home = Home(tmp_path)
    home.data.mkdir()
    home.create()
    assert home.start() is None


def test_a_database_does_not_replace_a_file(tmp_path: Path) -> None:
    home = Home(tmp_path)
    home.data.touch()
    with raises_storage_error("store_exists"):
        home.create()


def test_a_database_does_not_replace_a_mount_point(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = Home(tmp_path)
    home.data.mkdir()
    # A real mount needs privileges.
    monkeypatch.setattr(Path, "is_mount", lambda path: path.samefile(home.data))
    with raises_storage_error("store_is_mount_point", "symbolic link"):
        home.create()


def test_a_new_database_has_no_data_only_in_its_log(home: Home) -> None:
    for log in home.data.glob("*.log"):
        log.unlink()
    assert home.start() is None


def test_a_restore_does_not_begin_while_a_database_exists(home: Home) -> None:
    with raises_storage_error("store_exists"), staged_database(home.data, home.marker, CHAIN):
        pytest.fail("the restore has begun")


def test_a_start_deletes_the_files_of_an_interrupted_restore(home: Home) -> None:
    unfinished = staging_path(home.data)
    LevelDBStore.create(unfinished).close()
    assert home.start() is None
    assert not unfinished.exists()


# --- Lost, restored and copied databases ----------------------------------------------------------


def lose_the_marker(home: Home) -> None:
    home.marker.unlink()


def restore_the_database(home: Home) -> None:
    """Replace the database with a backup that lacks the latest signing write."""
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
    """Replace the database with that of another home, and keep the old marker."""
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
def test_a_mismatch_causes_a_quarantine_until_a_new_sign_floor_is_stored(
    home: Home, change: Callable[[Home], None], reason: str
) -> None:
    """The quarantine survives restarts, even if the marker then matches the database again."""
    home.start()
    change(home)
    assert reason in (home.start() or "")
    assert reason in (home.start() or "")
    home.end_quarantine()
    assert home.start() is None


def test_the_loss_of_a_single_vote_is_detected(home: Home) -> None:
    """LevelDB opens a log that is truncated before the last vote without reporting an error."""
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


def test_no_old_backup_ever_matches_the_marker_again(home: Home) -> None:
    home.start()
    copies = []
    for number in range(4):
        copies.append(shutil.copytree(home.data, home.path / f"copy {number}"))
        home.start(votes=1)
    for copy in copies:
        shutil.rmtree(home.data)
        shutil.copytree(copy, home.data)
        assert "older than its marker" in (home.start() or "")


def rejoin(home: Home) -> None:
    """Vote, move the database to ``old``, and start a new one, which is in quarantine."""
    home.start(votes=3)
    home.data.rename(home.path / "old")
    home.create(rejoin=True)
    assert home.start() == home.start() == signer.REJOIN_REASON


def test_a_rejoin_can_be_undone_during_the_quarantine(home: Home) -> None:
    rejoin(home)
    home.swap(away="new", back="old")
    assert home.start(votes=1) is None
    home.swap(away="old", back="new")
    assert home.start() is not None


def test_a_stored_floor_survives_restarts_that_keep_the_undo_possible(home: Home) -> None:
    """The next validator may be rejoining already, so a second quarantine might never end."""
    rejoin(home)
    home.end_quarantine(votes=0)
    assert home.start() is home.start() is None
    home.swap(away="new", back="old")
    assert home.start() is None


def test_after_an_undo_the_stored_floor_no_longer_counts(home: Home) -> None:
    rejoin(home)
    for _ in range(2):
        home.end_quarantine(votes=0)
        home.swap(away="new", back="old")
        assert home.start(votes=1) is None
        home.swap(away="old", back="new")
        assert home.start() is not None


def test_a_database_with_a_floor_is_not_taken_for_one_that_never_started(home: Home) -> None:
    home.data.rename(home.path / "old")
    home.create(rejoin=True)
    home.end_quarantine(votes=0)
    home.swap(away="new", back="old")
    assert home.start(votes=1) is None
    home.marker.unlink()
    home.swap(away="old", back="new")
    assert home.start() is not None


def test_only_one_of_two_replacements_with_a_floor_may_vote(home: Home) -> None:
    rejoin(home)
    home.end_quarantine(votes=0)
    home.data.rename(home.path / "first")
    home.create(rejoin=True)
    home.end_quarantine(votes=0)
    assert home.start(votes=1) is None
    home.swap(away="second", back="first")
    assert home.start() is not None


def test_the_old_database_stops_matching_before_the_new_one_stores_a_vote(home: Home) -> None:
    rejoin(home)
    store, session = open_database(home.data, home.marker, CHAIN)
    session.count_signing_write(store.batch())
    store.close()
    home.swap(away="new", back="old")
    assert "another database" in (home.start() or "")


def test_an_undo_that_comes_too_late_does_not_harm_the_new_database(home: Home) -> None:
    rejoin(home)
    home.end_quarantine()
    home.swap(away="new", back="old")
    assert home.start() is not None
    home.swap(away="old", back="new")
    assert home.start() is None


def test_an_outdated_marker_is_not_kept_for_the_database_that_it_matches(home: Home) -> None:
    rejoin(home)
    outdated = home.marker.read_bytes()
    home.end_quarantine()
    home.start(votes=1)
    home.marker.write_bytes(outdated)
    assert home.start() is not None
    home.swap(away="new", back="old")
    assert home.start() is not None


def test_a_copy_never_matches_again_after_the_marker_was_lost(home: Home) -> None:
    """The count of an older copy reaches that of a newer copy, but with other votes."""
    home.start()
    shutil.copytree(home.data, home.path / "older")
    home.start(votes=2)
    count = home.marker_count()
    home.marker.unlink()
    home.swap(away="newer", back="older")
    home.end_quarantine()
    home.start()
    assert home.marker_count() == count
    home.swap(away="older", back="newer")
    assert home.start() is not None


class PowerFailure(BaseException):
    """A simulated power failure, which the code under test cannot catch."""


class PowerSupply:
    """Allows a given number of writes, and raises PowerFailure before the next."""

    def __init__(self, steps: int) -> None:
        self.steps = steps

    def guard(self, step: Callable[..., None]) -> Callable[..., None]:
        """Wrap a write function so that each call uses up one step."""

        def guarded(*arguments: Any, **options: Any) -> None:
            if self.steps == 0:
                raise PowerFailure
            self.steps -= 1
            step(*arguments, **options)

        return guarded


def test_a_crash_never_causes_a_quarantine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The power fails before each write of a start and two votes, in two consecutive runs.

    The first run starts without a marker, as if the database's creation had been interrupted too.
    """
    marker = tmp_path / "signer.json"

    def run(store: FailingStore, steps: int) -> tuple[FailingStore, bool]:
        """Run for ``steps`` writes. Return the surviving store and whether the power failed."""
        power = PowerSupply(steps)
        with monkeypatch.context() as patched:
            patched.setattr(signer, "write_marker", power.guard(signer.write_marker))
            patched.setattr(store, "write", power.guard(store.write))
            try:
                session = begin_session(store, marker, CHAIN)
                assert session.quarantine_reason is None
                vote(store, session)
                vote(store, session)
            except PowerFailure:
                return store.restarted(), True
        return store.restarted(), False

    failures = 0
    for first, second in itertools.product(range(STEP_COUNTS), repeat=2):
        marker.unlink(missing_ok=True)
        store = FailingStore()
        initialize_store(store, CHAIN, *FIRST, rejoin=False)
        for steps in (first, second):
            store, has_failed = run(store, steps)
            failures += has_failed
        assert begin_session(store, marker, CHAIN).quarantine_reason is None
    assert failures >= STEP_COUNTS * 6


# --- The marker file ------------------------------------------------------------------------------


def test_an_invalid_marker_file_is_rejected(home: Home) -> None:
    good = b'{"store_id": "%s", "signing_writes": 1}' % (b"0" * 32)
    home.marker.write_bytes(good)
    assert home.marker_count() == 1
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
        with raises_storage_error("marker_invalid", r"signer\.json"):
            read_marker(home.marker)
    home.marker.unlink()
    home.marker.mkdir()
    with raises_storage_error("marker_invalid", r"signer\.json"):
        read_marker(home.marker)
    with raises_storage_error("write_failed", r"signer\.json"):
        write_marker(home.marker, DatabaseIdentity(SCHEMA_VERSION, CHAIN, bytes(16), 1))


def test_a_start_syncs_the_marker_and_then_its_directory(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps: list[str] = []

    def recording(sync: Callable[[int], None]) -> Callable[[int], None]:
        def synced(file: int) -> None:
            steps.extend(
                f"{path.name} {home.marker_count()}"
                for path in (home.marker, home.path)
                if path.exists() and os.path.samestat(os.fstat(file), path.stat())
            )
            sync(file)

        return synced

    monkeypatch.setattr(os, "fsync", recording(os.fsync))
    home.start()
    assert steps[-2:] == ["signer.json 1", f"{home.path.name} 1"]


@pytest.mark.parametrize("loss", ["database", "marker", None])
def test_a_database_is_recovering_from_its_quarantine_until_its_first_vote(
    tmp_path: Path, loss: str | None
) -> None:
    home = Home(tmp_path)

    def is_recovering() -> bool:
        store, session = open_database(home.data, home.marker, CHAIN)
        store.close()
        return session.is_recovering

    home.create(rejoin=loss == "database")
    home.start()
    if loss == "marker":
        home.marker.unlink()
    home.end_quarantine(votes=0)
    assert is_recovering() == (loss is not None)
    home.start(votes=1)
    assert not is_recovering()


def test_a_database_keeps_its_checkpoints(tmp_path: Path) -> None:
    home = Home(tmp_path)
    checkpoints = {Epoch(7): Digest(b"b" * 32), Epoch(2): Digest(b"a" * 32)}
    create_database(home.data, home.marker, CHAIN, *FIRST, rejoin=True, checkpoints=checkpoints)
    home.start(votes=1)
    with closing(LevelDBStore.open(home.data)) as store:
        assert list(read_checkpoints(store).items()) == sorted(checkpoints.items())


def test_checkpoints_are_written_in_one_batch_with_the_identity() -> None:
    store = FailingStore()
    initialize_store(store, CHAIN, *FIRST, rejoin=False, checkpoints={Epoch(1): CHAIN})
    assert (len(store.batches), read_checkpoints(store)) == (1, {1: CHAIN})


def test_an_empty_set_of_checkpoints_has_no_record() -> None:
    store = FailingStore()
    initialize_store(store, CHAIN, *FIRST, rejoin=False, checkpoints={})
    assert read_checkpoints(store) == {}


@pytest.mark.parametrize(
    "damaged",
    [
        b"",
        encode(None),
        encode([]),
        encode([(1, CHAIN)])[:-1],
        encode([(1, CHAIN[:-1])]),
        encode([(-1, CHAIN)]),
        encode([(1, CHAIN), (1, OWNER)]),
    ],
)
def test_damaged_checkpoints_do_not_count_as_none(damaged: bytes) -> None:
    store = FailingStore()
    with write_batch(store) as batch:
        batch.put(CHECKPOINTS_KEY, damaged)
    with raises_storage_error("store_corrupt", "the checkpoints"):
        read_checkpoints(store)
