"""The signer marker and the vote store after crashes and damage, and the syncs that they need."""

import os
import stat
from pathlib import Path
from unittest.mock import patch

import psutil
import pytest

from consensus.ports import Persist
from ledger.validators import VoteKind
from storage.errors import WriteError
from storage.kv import MemoryStore
from storage.leveldb import LevelDBStore
from storage.schema import HEAD_KEY, IDENTITY_KEY
from storage.signer import (
    MARKER_BYTES,
    begin_session,
    create_database,
    read_identity,
    read_marker,
    write_marker,
)
from tests.support.chain import Chain, write_batch
from tests.support.engine import Net
from tests.unit.storage.builders import (
    BusyChain,
    make_certificate,
    make_round,
    raises_storage_error,
)


@pytest.fixture
def chain() -> Chain:
    return Chain()


@pytest.fixture
def marker(tmp_path: Path) -> Path:
    return tmp_path / "signer.json"


@pytest.fixture
def syncs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that records whether each call of ``os.fsync`` is for a file or a directory."""
    recorded: list[str] = []

    def fsync(descriptor: int) -> None:
        recorded.append("directory" if stat.S_ISDIR(os.fstat(descriptor).st_mode) else "file")

    monkeypatch.setattr(os, "fsync", fsync)
    return recorded


def create(chain: Chain, marker: Path, *, rejoin: bool = False) -> None:
    data = marker.parent / "data"
    create_database(data, marker, chain.chain_id, chain.base, chain.steps[0].outcome, rejoin=rejoin)


def test_a_crash_during_a_start_does_not_hide_a_lost_marker(chain: Chain, marker: Path) -> None:
    """The marker must not be rewritten before the quarantine is in the database."""
    begin_session(chain.store, marker, chain.chain_id)
    marker.unlink()
    failure = WriteError(marker, "power failure")
    with patch.object(MemoryStore, "write", side_effect=failure), pytest.raises(WriteError):
        begin_session(chain.store, marker, chain.chain_id)
    assert begin_session(chain.store, marker, chain.chain_id).quarantine_reason is not None


def test_an_empty_marker_counts_as_missing(marker: Path) -> None:
    marker.touch()
    assert read_marker(marker) is None


def test_an_unreadable_marker_is_not_given_up(marker: Path) -> None:
    """Moving an intact marker away would quarantine the validator for no reason."""
    marker.mkdir()
    with raises_storage_error("marker_invalid", "permissions.*do not delete it"):
        read_marker(marker)


@pytest.mark.parametrize("key", [IDENTITY_KEY, HEAD_KEY], ids=["identity", "head"])
def test_a_database_without_its_identity_or_its_head_is_rejected(chain: Chain, key: bytes) -> None:
    with write_batch(chain.store) as batch:
        batch.delete(key)
    with raises_storage_error("store_missing"):
        read_identity(chain.store, chain.chain_id)


@pytest.mark.parametrize("rejoin", [False, True])
def test_a_new_database_is_synced_before_it_gets_its_name(
    chain: Chain, marker: Path, monkeypatch: pytest.MonkeyPatch, rejoin: bool
) -> None:
    data = marker.parent / "data"
    synced: dict[bool, list[int]] = {False: [], True: []}
    monkeypatch.setattr(
        os, "fsync", lambda file: synced[data.exists()].append(os.fstat(file).st_ino)
    )
    create(chain, marker, rejoin=rejoin)
    assert set(synced[False]) == {path.stat().st_ino for path in (data, *data.iterdir())}
    assert synced[True] == [path.stat().st_ino for path in (marker.parent, marker, marker.parent)]
    LevelDBStore.open(data).close()


def test_a_vote_syncs_only_the_marker_file(chain: Chain, marker: Path, syncs: list[str]) -> None:
    session = begin_session(chain.store, marker, chain.chain_id)
    syncs.clear()
    session.count_signing_write(chain.store.batch())()
    assert syncs == ["file"]


def test_the_marker_has_a_fixed_size_and_is_not_executable(chain: Chain, marker: Path) -> None:
    previous_umask = os.umask(0)  # A strict umask would hide a wrong mode.
    try:
        write_marker(marker, read_identity(chain.store, chain.chain_id))
    finally:
        os.umask(previous_umask)
    assert marker.stat().st_size == MARKER_BYTES
    assert stat.S_IMODE(marker.stat().st_mode) & ~0o644 == 0


def test_writing_the_marker_leaves_no_file_open(chain: Chain, marker: Path) -> None:
    identity = read_identity(chain.store, chain.chain_id)
    open_before = psutil.Process().num_fds()
    write_marker(marker, identity, sync_directory=True)
    assert psutil.Process().num_fds() <= open_before


def test_certificates_of_different_kinds_in_one_view_are_all_restored() -> None:
    chain = BusyChain()
    certificates = tuple(make_certificate(3, kind=kind) for kind in VoteKind)
    chain.persist(Persist(certificates=certificates))
    chain.restart()
    assert set(chain.records.votes.restore(nonce=bytes(16)).certificates) == set(certificates)


def test_pruning_deletes_proposals_up_to_the_finalized_view_and_keeps_later_ones() -> None:
    """A leader that lost a later proposal could sign a different one for the same view."""
    chain = BusyChain()
    net = Net()
    for view in (3, 4, 5):
        chain.persist(Persist(proposal=net.proposal(net.block(view))))
    with write_batch(chain.store) as batch:
        chain.records.votes.prune(batch, make_round(4))
    proposals = chain.records.votes.restore(nonce=bytes(16)).proposals
    assert [proposal.view for proposal in proposals] == [5]
