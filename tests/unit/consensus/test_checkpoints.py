"""Rule RS3: the keys of an epoch that has ended cannot make a node with a checkpoint vote."""

from typing import Final

import pytest

from consensus.messages import CertificateMessage, Status
from consensus.ports import Halt, RequestProposal, Restored
from ledger.validators import VoteKind
from ledger.values import Digest, Epoch, Height, View
from tests.support.engine import DrivenReplica, Net

NONCE: Final = bytes(range(16))
OTHER_HASH: Final = Digest(b"x" * 32)


class TwoEpochs:
    """A network whose first block ends epoch 0, and whose validators stay the same."""

    def __init__(self) -> None:
        self.before = Net()
        self.own_index = self.before.leader(4)
        self.before.under_test = [self.own_index]
        self.boundary = self.before.boundary(1, None, self.before.validators)
        self.after = Net(after=self.boundary)

    def start(self, checkpoints: dict[int, Digest], *, quarantined: bool = False) -> DrivenReplica:
        return DrivenReplica(
            self.before,
            self.own_index,
            restored=Restored(self.before.base_header, quarantined=quarantined, nonce=NONCE),
            checkpoints={Epoch(epoch): digest for epoch, digest in checkpoints.items()},
        )

    def open_epoch(self, node: DrivenReplica) -> None:
        closing = self.before.finalization(self.boundary)
        node.propose(self.boundary)
        node.receive(CertificateMessage((closing,)), self.before.leader(1))
        assert node.finalized() == [self.boundary.hash]
        node.open_epoch(self.after, self.own_index, closing)


@pytest.fixture
def network() -> TwoEpochs:
    return TwoEpochs()


def report_views(node: DrivenReplica) -> None:
    """Let all other validators answer the node's status request."""
    status = Status(NONCE, node.net.epoch, View(1), Height(0), None, None, None, View(1))
    assert node.own_index is not None
    for index in node.net.others(node.own_index):
        node.receive(status, index)


def run_failed_views(node: DrivenReplica) -> None:
    """Let a view of every leader time out while the node has work."""
    node.work()
    for view in range(1, node.net.n + 1):
        node.advance(60_000)
        nullification = node.net.nullification(view)
        node.receive(CertificateMessage((nullification,)), node.net.under_test[0] - 1)


@pytest.mark.parametrize("quarantined", [False, True])
@pytest.mark.parametrize("checkpoint_epoch", [0, 1])
def test_a_node_signs_nothing_before_its_checkpoint(
    network: TwoEpochs, checkpoint_epoch: int, *, quarantined: bool
) -> None:
    base = network.boundary if checkpoint_epoch else network.before.base
    node = network.start({checkpoint_epoch: base.hash}, quarantined=quarantined)
    report_views(node)
    run_failed_views(node)
    may_sign = checkpoint_epoch == 0
    assert (node.signature_count > 0) is may_sign
    assert bool(node.all_of(RequestProposal, node.history)) is may_sign
    assert node.replica.is_sign_floor_known is (may_sign or not quarantined)


def test_only_statuses_of_the_checkpoint_epoch_end_the_quarantine(network: TwoEpochs) -> None:
    node = network.start({1: network.boundary.hash}, quarantined=True)
    report_views(node)
    network.open_epoch(node)
    assert not node.replica.is_sign_floor_known
    report_views(node)
    run_failed_views(node)
    assert node.votes_cast(node.history)[0] == (VoteKind.NULLIFY, 3)


def test_the_highest_checkpoint_decides_when_a_node_signs(network: TwoEpochs) -> None:
    node = network.start({2: OTHER_HASH, 1: network.boundary.hash})
    network.open_epoch(node)
    run_failed_views(node)
    assert (node.signature_count, node.replica.status().halted) == (0, None)


@pytest.mark.parametrize("later", [{}, {2: OTHER_HASH}])
def test_another_base_block_halts_the_node_at_every_start(
    network: TwoEpochs, later: dict[int, Digest]
) -> None:
    node = network.start({1: OTHER_HASH, **later})
    network.open_epoch(node)
    for replica in (node, node.restart()):
        (halt,) = replica.all_of(Halt, replica.history)
        assert halt.reason == f"the chain contradicts the checkpoint 1:{OTHER_HASH.hex()}"
        assert not replica.timers
        run_failed_views(replica)
        assert (replica.signature_count, replica.view) == (0, 1)
