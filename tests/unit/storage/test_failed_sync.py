"""A validator that restarts after a failed ``fdatasync`` never contradicts a vote (ADR 0008).

The tests run the consensus engine on a real LevelDB database and a real signer marker.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from consensus.messages import CertificateMessage
from consensus.ports import Persist
from ledger.validators import Vote, VoteKind
from storage.chain import ChainStore
from storage.signer import create_database, open_database
from storage.torn_log import LOG_BLOCK_BYTES
from storage.votes import VoteStore
from tests.support.chain import Chain
from tests.support.engine import DrivenReplica, Net
from tests.unit.storage.builders import no_block, raises_storage_error, unsyncable_log


class Validator:
    """One run of a validator, from opening its database to closing it."""

    def __init__(self, home: Path, chain: Chain, net: Net) -> None:
        self.store, self._session = open_database(
            home / "data", home / "signer.json", chain.chain_id
        )
        self._votes = VoteStore(self.store, ChainStore(self.store, chain.chain_id))
        self.restored = replace(self._votes.restore(nonce=bytes(16)), finalized=net.base_header)
        self.engine = DrivenReplica(net, net.leader(4), restored=self.restored)

    def vote_in(self, view: int, *, is_rival: bool = False) -> list[Vote]:
        """Deliver one of a leader's two proposals, and return the votes that may then be sent."""
        net = self.engine.net
        skips = [net.nullification(earlier) for earlier in range(1, view)]
        if skips:
            self.engine.receive(CertificateMessage(tuple(skips)), net.leader(view))
        block = net.block(view)
        if is_rival:
            block = net.block(view, time_ms=block.header.time_ms + 1)
        self.engine.propose(block, skips)
        votes = [vote for effect in self.engine.all_of(Persist) for vote in effect.votes]
        if votes:
            batch = self.store.batch()
            self._votes.persist(batch, Persist(votes=tuple(votes)), no_block)
            write_marker = self._session.count_signing_write(batch)
            self.store.write(batch)
            write_marker()
        return [vote for vote in votes if vote.kind is VoteKind.NOTARIZE]


@contextmanager
def started(home: Path, chain: Chain, net: Net) -> Iterator[Validator]:
    validator = Validator(home, chain, net)
    try:
        yield validator
    finally:
        validator.store.close()


def still_cached(synced: bytes, unsynced: bytes) -> bytes:
    return synced + unsynced


def dropped(synced: bytes, unsynced: bytes) -> bytes:
    return synced


def zeroed(synced: bytes, unsynced: bytes) -> bytes:
    return synced + bytes(len(unsynced))


def page_destroyed(synced: bytes, unsynced: bytes) -> bytes:
    """The failed write also destroys the end of the previous one, with which it shares a page."""
    return synced[:-8] + bytes(8 + len(unsynced))


@pytest.mark.parametrize(
    ("log_after_failure", "kept_views", "is_quarantined"),
    [
        (still_cached, [1, 2], False),
        (dropped, [1], False),
        (zeroed, [1], False),
        (page_destroyed, [], True),
    ],
)
def test_a_restarted_validator_keeps_its_votes_or_quarantines_itself(
    tmp_path: Path,
    log_after_failure: Callable[[bytes, bytes], bytes],
    kept_views: list[int],
    is_quarantined: bool,
) -> None:
    chain, net = Chain(), Net()
    data, marker = tmp_path / "data", tmp_path / "signer.json"
    create_database(data, marker, chain.chain_id, chain.base, chain.steps[0].outcome, rejoin=False)
    with started(tmp_path, chain, net) as validator:
        assert validator.vote_in(1)
        with unsyncable_log(data) as pipe:
            with raises_storage_error("write_failed", match="keep the data"):
                validator.vote_in(2)
            unsynced = os.read(pipe, LOG_BLOCK_BYTES)
    (log,) = data.glob("*.log")
    log.write_bytes(log_after_failure(log.read_bytes(), unsynced))

    # The first start copies the log into a table. The second shows that nothing depends on the log
    # any more, whose unsynced part the operating system may drop from its cache at any time.
    for _ in range(2):
        with started(tmp_path, chain, net) as validator:
            assert not log.exists()
            assert [vote.view for vote in validator.restored.votes] == kept_views
            assert validator.restored.quarantined == is_quarantined
            assert not validator.vote_in(1, is_rival=True)

    # The vote whose sync failed was never sent, so it binds the validator only if it was kept.
    with started(tmp_path, chain, net) as validator:
        may_vote = not is_quarantined and 2 not in kept_views
        assert bool(validator.vote_in(2, is_rival=True)) == may_vote
