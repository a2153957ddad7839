"""The vote store: restoring votes after a restart, the sign floor, and pruning."""

import pytest
from msgspec.structs import replace

from consensus.messages import Certificate
from consensus.ports import NO_FLOOR, Persist, Restored, Store
from consensus.views import CERTIFICATE_VIEWS_KEPT
from ledger.validators import RoundNumber, VoteKind
from ledger.values import Epoch
from node.home.directory import Database
from storage.kv import MemoryStore
from storage.schema import VIEW_CERTIFICATES, VOTES, encode_round
from storage.signer import (
    initialize_store,
)
from storage.votes import PRUNE_KEYS_MAX
from tests.support.chain import write_batch
from tests.support.engine import Net
from tests.unit.storage.builders import (
    BusyChain,
    make_certificate,
    make_round,
    make_vote,
    no_block,
    raises_storage_error,
)

NONCE = bytes(range(16))


class Node(BusyChain):
    """A chain with shortcuts for the operations of its vote store."""

    def prune(self, head: RoundNumber) -> None:
        with write_batch(self.store) as batch:
            self.records.votes.prune(batch, head)

    def add_certificates(self, *certificates: Certificate) -> None:
        with write_batch(self.store) as batch:
            self.records.votes.add_certificates(batch, Store(certificates))

    def restored(self) -> Restored:
        """Return the consensus state that a restarted node would load."""
        return Database(self.store, self.chain_id).votes.restore(nonce=NONCE)


@pytest.fixture
def node() -> Node:
    return Node()


def test_everything_persisted_is_restored_after_a_restart(node: Node) -> None:
    """This covers votes, the blocks that they refer to, certificates and the proposal."""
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
    with write_batch(node.store) as batch:
        node.chain.add_finalized(batch, step.digest, step.block, step.outcome, certificate)
        node.records.votes.add_certificates(batch, Store((certificate,)))
    restored = node.restored()
    assert (restored.finalized, restored.finalization) == (step.block.header, certificate)
    assert restored.certificates == (certificate,)


def test_the_sign_floor_only_rises(node: Node) -> None:
    """Neither a lower floor, nor pruning, nor a restart lowers it."""
    for floor, expected in (
        (make_round(7), make_round(7)),
        (make_round(5), make_round(7)),
        (make_round(1, epoch=1), make_round(1, epoch=1)),
    ):
        node.persist(Persist(sign_floor=floor))
        assert node.records.votes.sign_floor == expected
        node.restart()
        assert node.restored().sign_floor == expected
    node.prune(make_round(900))
    assert node.restored().sign_floor == make_round(1, epoch=1)


def test_a_later_batch_does_not_lower_a_sign_floor_that_is_not_yet_written(node: Node) -> None:
    """A batch may be filled before the previous batch is written."""
    raising = node.store.batch()
    pruning = node.store.batch()
    node.records.votes.persist(raising, Persist(sign_floor=make_round(50)), no_block)
    node.records.votes.prune(pruning, make_round(10))
    node.store.write(raising)
    node.store.write(pruning)
    assert node.restored().sign_floor == make_round(50)


def test_only_a_new_sign_floor_ends_the_quarantine(node: Node) -> None:
    """Pruning, new certificates and restarts do not end it."""
    node.store = MemoryStore()
    initialize_store(node.store, node.chain_id, node.base, node.steps[0].outcome, rejoin=True)
    node.restart()
    node.prune(make_round(3))
    node.persist(Persist(votes=(make_vote(4, VoteKind.NULLIFY),)))
    node.add_certificates(make_certificate(5 + CERTIFICATE_VIEWS_KEPT))
    assert node.restored().quarantined
    node.persist(Persist(sign_floor=make_round(9)))
    restored = node.restored()
    assert (restored.quarantined, restored.sign_floor) == (False, make_round(9))


def test_pruning_is_limited_per_call_and_continues_in_the_next_call(node: Node) -> None:
    """The first call already writes the final sign floor."""
    head_view = PRUNE_KEYS_MAX * 2 + 1
    votes = [make_vote(view, VoteKind.NULLIFY) for view in range(1, head_view + 3)]
    node.persist(Persist(votes=(*votes, make_vote(1, VoteKind.NULLIFY, epoch=1))))
    remaining = []
    for _ in range(4):
        node.prune(make_round(head_view))
        restored = node.restored()
        assert restored.sign_floor == make_round(head_view)
        remaining.append(len(restored.votes) - 3)
    assert remaining == [PRUNE_KEYS_MAX + 1, 1, 0, 0]


def test_a_corrupt_vote_prevents_startup(node: Node) -> None:
    node.persist(Persist(votes=(make_vote(1, VoteKind.NULLIFY),)))
    with write_batch(node.store) as batch:
        batch.put(VOTES.prefix + encode_round(make_round(1), VoteKind.NULLIFY), b"\x93")
    with raises_storage_error("store_corrupt", "vote"):
        node.restart()


def test_an_executed_block_deletes_the_votes_and_proposals_up_to_its_view(node: Node) -> None:
    net = Net()
    proposals = [net.proposal(net.block(view)) for view in (3, 4)]
    for proposal in proposals:
        node.persist(Persist(votes=(proposal.leader_vote,), proposal=proposal))
    node.prune(make_round(3))
    restored = node.restored()
    assert restored.proposals == (proposals[1],)
    assert restored.votes == (proposals[1].leader_vote,)


def test_a_finalization_deletes_old_records_without_an_executed_block(node: Node) -> None:
    """The same batch raises the sign floor to the last deleted vote, and no further."""
    net = Net()
    proposal = net.proposal(net.block(5))
    votes = tuple(make_vote(view, VoteKind.NULLIFY) for view in (5, 7, 10))
    certificates = tuple(make_certificate(view) for view in (9, 10, 10 + CERTIFICATE_VIEWS_KEPT))
    node.persist(Persist(votes=votes, proposal=proposal))
    node.add_certificates(*certificates)
    restored = node.restored()
    assert restored.certificates == certificates[1:]
    assert (restored.votes, restored.proposals) == (votes[2:], ())
    assert restored.sign_floor == make_round(7)


@pytest.mark.parametrize("kind", [VoteKind.NOTARIZE, VoteKind.NULLIFY])
def test_other_certificates_delete_nothing(node: Node, kind: VoteKind) -> None:
    """The next block may need all certificates since the last finalization."""
    certificates = (make_certificate(1), make_certificate(9 * CERTIFICATE_VIEWS_KEPT, kind=kind))
    node.add_certificates(*certificates)
    assert node.restored().certificates == certificates


def test_old_certificates_that_arrive_late_are_not_stored(node: Node) -> None:
    highest = make_certificate(10 + CERTIFICATE_VIEWS_KEPT)
    node.add_certificates(highest)
    node.add_certificates(make_certificate(3), make_certificate(4, kind=VoteKind.NOTARIZE))
    restored = node.restored()
    assert (restored.certificates, restored.sign_floor) == ((highest,), NO_FLOOR)


def test_a_finalization_deletes_earlier_epochs_but_never_later_ones(node: Node) -> None:
    """The driver defers certificates, so it may store one after its epoch has ended."""
    votes = (make_vote(8, VoteKind.NULLIFY), make_vote(1, VoteKind.NULLIFY, epoch=1))
    node.persist(Persist(votes=votes))
    node.add_certificates(make_certificate(9 * CERTIFICATE_VIEWS_KEPT))
    finalization = replace(make_certificate(2), epoch=Epoch(1))
    node.add_certificates(finalization)
    restored = node.restored()
    assert (restored.votes, restored.certificates) == (votes[1:], (finalization,))
    assert restored.sign_floor == make_round(8)


def test_a_backlog_of_an_earlier_release_shrinks_with_every_certificate(node: Node) -> None:
    """The sign floor covers the deleted votes after every batch."""
    last_view = 2 * PRUNE_KEYS_MAX + 1
    with write_batch(node.store) as batch:
        for view in range(1, last_view + 1):
            key = encode_round(make_round(view), VoteKind.NOTARIZE)
            VOTES.put(batch, key, make_vote(view, VoteKind.NOTARIZE))
            VIEW_CERTIFICATES.put(batch, key, make_certificate(view, kind=VoteKind.NOTARIZE))
    node.restart()
    highest = make_certificate(9 * CERTIFICATE_VIEWS_KEPT)
    for floor_view in (PRUNE_KEYS_MAX, 2 * PRUNE_KEYS_MAX, last_view):
        node.add_certificates(highest)
        restored = node.restored()
        assert restored.sign_floor == make_round(floor_view)
        assert [vote.view for vote in restored.votes] == [*range(floor_view + 1, last_view + 1)]
    assert node.restored().certificates == (highest,)
