"""Engine behavior that transcripts cannot express: forged fields, limits, long gaps and cost."""

import sys
from collections.abc import Callable, Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from consensus.catchup import BLOCK_REQUESTS_MAX, FETCH_BY_HASH_MAX
from consensus.epochs import (
    BUFFERED_CERTIFICATES_MAX,
    BUFFERED_MESSAGES_MAX,
    CLOSING_CERTIFICATES_KEPT,
)
from consensus.messages import (
    SKIPS_MAX,
    Certificate,
    CertificateMessage,
    GetCertificates,
    GetProposal,
    Proposal,
    Status,
    StatusRequest,
)
from consensus.peers import RESPONSES_MAX
from consensus.ports import (
    BlockReceived,
    Built,
    Effect,
    FetchBlock,
    FetchChain,
    PeerConnected,
    PeerDisconnected,
    PeerId,
    Penalize,
    Received,
    RequestProposal,
    RequestValidation,
    Restored,
    Validated,
    Verdict,
)
from consensus.views import CERTIFICATE_VIEWS_KEPT
from ledger.errors import InvariantViolation
from ledger.validators import RoundNumber, Value, Vote, VoteKind
from ledger.values import Epoch, Height, View
from tests.support.engine import EPOCH, Block, DrivenReplica, Net, validators

NOTARIZE, NULLIFY, FINALIZE = VoteKind.NOTARIZE, VoteKind.NULLIFY, VoteKind.FINALIZE


@pytest.fixture
def net() -> Net:
    return Net()


@pytest.fixture
def node(net: Net) -> DrivenReplica:
    """Return a validator that is not the leader of views 1 to 3."""
    return DrivenReplica(net, net.leader(4))


def receive_certificates(node: DrivenReplica, *certificates: Certificate) -> None:
    """Deliver each certificate in a separate message."""
    for certificate in certificates:
        node.receive(CertificateMessage((certificate,)), node.net.leader(1))


def notarized(node: DrivenReplica, block: Block) -> Block:
    """Deliver a block's proposal and then its notarization."""
    node.propose(block)
    receive_certificates(node, node.net.notarization(block))
    return block


def receive_blocks(node: DrivenReplica, blocks: Iterable[Block]) -> None:
    for block in blocks:
        node.feed(BlockReceived(block.header, block.parent_certificate))


NEXT_VALIDATORS = validators(3, 2)
"""The validator set of epoch 1: the four validators of epoch 0 and a new one."""


def test_building_an_invalid_block_violates_an_invariant(net: Net) -> None:
    """The leader validates its own header before it signs anything."""
    node = DrivenReplica(net, net.leader(1))
    node.work()
    with pytest.raises(InvariantViolation, match="V1: expected height 1"):
        node.built(net.block(1, height=2))
    assert node.signature_count == 0


def test_a_proposal_whose_ancestry_is_impossible_is_nullified(
    net: Net, node: DrivenReplica
) -> None:
    """A2: a block other than the parent is certified in the parent's view."""
    notarized(node, net.block(1))
    block = net.block(2)  # The parent is the base block, but the value claims view 1 for it.
    value = Value(View(1), block.hash)
    vote = net.vote(NOTARIZE, net.leader(2), 2, value)
    node.receive(net.proposal(block, value=value, leader_vote=vote), net.leader(2))
    assert node.votes_cast() == [(NULLIFY, 2)]


def test_a_proposal_for_a_height_that_became_final_is_nullified(
    net: Net, node: DrivenReplica
) -> None:
    """V1: the tree drops such a block, so fetching it would start an endless loop."""
    parent = net.block(1)
    node.auto_verdict = None
    node.propose(parent)
    node.propose(net.block(2, parent, height=1))
    receive_certificates(node, net.finalization(parent))
    node.feed(Validated(parent.hash, Verdict.VALID))
    assert not node.all_of(FetchBlock)
    assert (NULLIFY, 2) in node.votes_cast()


def test_verification_stops_at_the_first_forged_certificate_of_a_message(
    net: Net, node: DrivenReplica
) -> None:
    genuine = [net.nullification(view) for view in range(1, SKIPS_MAX + 1)]
    forged = tuple(replace(each, signatures=bytes(len(each.signatures))) for each in genuine)
    node.receive(CertificateMessage(forged), net.leader(1))
    assert node.all_of(Penalize) == [Penalize(net.peer(net.leader(1)), "invalid_certificate")]
    receive_certificates(node, genuine[0])
    assert node.replica.view == 2, "the next message is verified again"


def test_a_forged_vote_in_the_name_of_the_receiver_is_charged_to_its_sender(
    net: Net, node: DrivenReplica
) -> None:
    node.receive(net.vote(NULLIFY, net.leader(4), 1, signature=bytes(64)), net.leader(1))
    assert node.all_of(Penalize) == [Penalize(net.peer(net.leader(1)), "forged_vote")]


def test_a_proposal_that_the_node_has_not_validated_is_never_relayed(
    net: Net, node: DrivenReplica
) -> None:
    """The leader sends a second proposal, with a forged certificate, to a restarted voter."""
    parent = notarized(node, net.block(1))
    node.propose(net.block(2, parent))
    assert (NOTARIZE, 2) in node.votes_cast()
    restarted = node.restart()
    restarted.feed(PeerConnected(net.peer(net.leader(3))))
    forged = replace(net.notarization(parent), signatures=bytes(64 * 3))
    restarted.propose(net.certified_by(net.block(2, parent), forged))
    assert [each.parent_certificate for each in restarted.in_memory(Proposal)] == [forged]
    restarted.receive(GetProposal(EPOCH, View(2)), net.leader(3))
    assert restarted.sent(Proposal) == []


def test_observers_cannot_displace_a_validator_that_is_in_a_later_epoch(
    net: Net, node: DrivenReplica
) -> None:
    observers = [PeerId(bytes([number]) * 32) for number in range(40)]
    claim = GetProposal(Epoch(EPOCH + 7), View(1))
    for observer in observers:
        node.feed(PeerConnected(observer))
        node.feed(Received(observer, claim))
    node.receive(claim, net.leader(1))
    first_fetch, *_ = node.all_of(FetchChain, node.advance(2_000))
    assert first_fetch.peers == (net.peer(net.leader(1)), *observers)


def test_a_block_that_names_a_forged_parent_certificate_is_nullified(
    net: Net, node: DrivenReplica
) -> None:
    """V1: the block's certificate is verified even if the node already has a genuine one."""
    parent = notarized(node, net.block(1))
    forged = replace(net.notarization(parent), signatures=bytes(64 * 4))
    node.propose(net.certified_by(net.block(2, parent), forged))
    assert node.votes_cast() == [(NULLIFY, 2)]


@pytest.mark.parametrize("part", ["signature", "voter", "header", "certificate"])
def test_a_tampered_proposal_is_rejected_and_its_sender_penalized(
    net: Net, node: DrivenReplica, part: str
) -> None:
    parent = notarized(node, net.block(1))
    block = net.block(2, parent)
    vote = net.proposal(block).leader_vote
    forged: dict[str, dict[str, Any]] = {
        "signature": {"leader_vote": replace(vote, signature=bytes(64))},
        "voter": {"leader_vote": net.vote(NOTARIZE, net.leader(3), 2, block.value)},
        "header": {"header": net.block(2, parent, time_ms=9_999).header},
        "certificate": {"parent_certificate": net.notarization(parent, net.others(net.leader(3)))},
    }
    node.receive(net.proposal(block, **forged[part]), net.leader(3 if part == "voter" else 2))
    assert node.votes_cast() == []
    assert len(node.all_of(Penalize)) == 1
    node.propose(block)
    assert (NOTARIZE, 2) in node.votes_cast(), "the genuine proposal still counts"


def test_a_restart_finalizes_the_stored_blocks_above_the_head(net: Net) -> None:
    """The node resumes from the executed head, so it finalizes the later blocks again."""
    blocks = net.chain(3)
    restored = Restored(
        finalized=blocks[0].header,
        finalization=net.finalization(blocks[2]),
        blocks=(blocks[1].header, blocks[2].header),
    )
    node = DrivenReplica(net, 0, restored=restored)
    assert node.finalized(node.history) == [blocks[1].hash, blocks[2].hash]
    assert node.replica.status().final_block_view == 3


def test_after_a_restart_nothing_at_or_below_the_head_is_signed(net: Net) -> None:
    blocks = net.chain(3)
    node = DrivenReplica(net, net.leader(4), restored=Restored(finalized=blocks[2].header))
    assert node.view == 4
    node.receive(StatusRequest(bytes(16)), net.leader(1))
    assert [status.first_voting_view for status in node.sent(Status)] == [4]


def test_a_node_that_restarts_on_an_idle_chain_stays_idle(net: Net) -> None:
    """Otherwise it would be the only active node, and not ready until the next beacon block."""
    (full,) = net.chain(1)
    sealing = net.block(2, full, transaction_count=0)
    another = net.block(3, sealing, transaction_count=0, executed_height=full.header.height)
    node = DrivenReplica(net, 0, restored=Restored(finalized=another.header))
    node.advance(node.replica.config.timing.seal_ms * 2)
    assert not node.replica.status().active


def test_certificates_are_sent_in_pages(net: Net, node: DrivenReplica) -> None:
    receive_certificates(node, *map(net.nullification, range(1, SKIPS_MAX + 20)))
    node.receive(GetCertificates(EPOCH, View(3), View(2**64 - 1)), net.leader(2))
    (page,) = node.sent(CertificateMessage)
    assert [c.view for c in page.certificates] == list(range(3, 3 + SKIPS_MAX))


def test_responses_to_one_peer_are_rate_limited(net: Net, node: DrivenReplica) -> None:
    receive_certificates(node, *map(net.nullification, range(1, 60)))
    peer = net.leader(2)
    effects = [
        effect
        for view in range(1, 60)
        for effect in node.receive(GetCertificates(EPOCH, View(view), View(view)), peer)
    ]
    assert len(effects) == RESPONSES_MAX
    node.feed(PeerDisconnected(net.peer(peer)))
    node.feed(PeerConnected(net.peer(peer)))
    request = GetCertificates(EPOCH, View(1), View(1))
    assert node.receive(request, peer) == [], "reconnecting does not reset the limit"
    node.now_ms += 250
    assert node.receive(request, peer) != []


def test_a_long_gap_is_fetched_as_a_chain_segment(net: Net, node: DrivenReplica) -> None:
    blocks = net.chain(FETCH_BY_HASH_MAX + 4)
    target = net.finalization(blocks[-1])
    receive_certificates(node, target)
    (fetch,) = node.all_of(FetchChain)
    assert (fetch.first, fetch.target) == (1, target)
    segment = blocks[:10]
    receive_blocks(node, segment)
    assert node.finalized(node.history) == []
    receive_certificates(node, net.finalization(segment[-1]))
    assert node.finalized() == [b.hash for b in segment]
    assert [e.first for e in node.all_of(FetchChain, node.history)] == [1]
    receive_blocks(node, reversed(blocks[10:]))  # few enough to be fetched by hash
    assert node.finalized(node.history) == [b.hash for b in blocks]


def test_a_lower_finalization_does_not_shorten_a_segment(net: Net, node: DrivenReplica) -> None:
    """CE3: validation continues above the block of the lower finalization."""
    node.auto_verdict = None
    blocks = net.chain(FETCH_BY_HASH_MAX + 9)
    receive_certificates(node, net.finalization(blocks[3]), net.finalization(blocks[-1]))
    receive_blocks(node, blocks[:4])
    receive_certificates(node, net.finalization(blocks[3]), net.finalization(blocks[1]))
    node.feed(Validated(blocks[0].hash, Verdict.VALID))
    node.feed(Validated(blocks[1].hash, Verdict.VALID))
    assert [r.block_hash for r in node.all_of(RequestValidation)] == [blocks[2].hash]


def test_the_finalization_of_a_segment_may_arrive_before_its_blocks(
    net: Net, node: DrivenReplica
) -> None:
    blocks = net.chain(FETCH_BY_HASH_MAX + 4)
    receive_certificates(node, net.finalization(blocks[9]), net.finalization(blocks[-1]))
    receive_blocks(node, blocks[:10])
    receive_certificates(node, net.finalization(blocks[9]))
    assert node.finalized(node.history) == [b.hash for b in blocks[:10]]


def count_executed_lines(action: Callable[[], object]) -> int:
    """Return the number of Python lines that a call executes, a deterministic measure of cost."""
    lines = 0

    def trace(_frame: object, event: str, _argument: object) -> object:
        nonlocal lines
        lines += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)  # type: ignore[arg-type]
    try:
        action()
    finally:
        sys.settrace(before)
    return lines


@pytest.mark.parametrize("is_leader", [False, True], ids=["follows", "leads"])
def test_the_cost_of_a_step_does_not_grow_with_the_lag(net: Net, is_leader: bool) -> None:
    """A node that is far behind stays responsive, even if the proposal has a very old parent."""

    def cost(lag: int) -> int:
        node = DrivenReplica(net, net.leader(lag + (0 if is_leader else 1)))
        node.receive(CertificateMessage((net.nullification(lag - 1),)), net.leader(lag + 2))

        def run_view() -> None:
            node.work()
            if not is_leader:
                node.propose(net.block(lag))
            node.advance(5_000)

        lines = count_executed_lines(run_view)
        assert node.sent(GetCertificates, node.history)
        return lines

    assert cost(400_000) < 1.1 * cost(4_000)


def test_a_repeated_proposal_needs_the_certificate_of_its_parent_view(
    net: Net, node: DrivenReplica
) -> None:
    boundary = notarized(node, net.boundary(1, None, NEXT_VALIDATORS))
    wrong = net.certificate(VoteKind.NOTARIZE, 2, Value(View(1), boundary.hash))
    repeated = net.repeated(boundary, 3)
    node.receive(replace(repeated, parent_certificate=wrong), net.leader(3))
    assert node.all_of(Penalize)[0].reason == "parent_certificate_mismatch"


def test_a_forwarded_proposal_carries_only_verified_certificates(
    net: Net, node: DrivenReplica
) -> None:
    """The recipient would penalize this node for a certificate that a faulty leader forged."""
    boundary = notarized(node, net.boundary(1, None, NEXT_VALIDATORS))
    genuine = net.notarization(boundary)
    forged = replace(genuine, signatures=bytes(len(genuine.signatures)))
    proposal = net.repeated(boundary, 2)
    node.receive(replace(proposal, parent_certificate=forged), net.leader(2))
    node.receive(GetProposal(EPOCH, View(2)), net.leader(1))
    [sent] = node.sent(Proposal)
    assert sent.parent_certificate == genuine


def test_the_sender_of_a_malformed_vote_is_penalized(net: Net, node: DrivenReplica) -> None:
    vote = net.vote(NOTARIZE, net.leader(1), 1, net.block(1).value)
    node.receive(replace(vote, voter=net.n), net.leader(1))
    assert [effect.reason for effect in node.all_of(Penalize)] == ["malformed_vote"]


def test_votes_of_a_finalized_view_are_deleted(net: Net, node: DrivenReplica) -> None:
    """Memory stays bounded (simulator invariant I10)."""
    block = notarized(node, net.block(1))
    assert node.in_memory(Vote)
    receive_certificates(node, net.finalization(block))
    assert node.in_memory(Vote) == []


def test_a_node_that_lacks_the_finalized_blocks_deletes_its_old_votes(
    net: Net, node: DrivenReplica
) -> None:
    """A certificate that contains a deleted vote is no reason to halt (HA1)."""
    node.work()
    node.advance(node.replica.config.timing.lead_ms)
    assert node.votes_cast(node.history) == [(NULLIFY, 1)]
    receive_certificates(node, net.finalization(net.block(CERTIFICATE_VIEWS_KEPT + 2)))
    assert node.in_memory(Vote) == []
    receive_certificates(node, net.nullification(1, signers=range(net.n)))
    assert node.replica.status().halted is None


def test_a_node_that_is_far_behind_still_halts_on_a_vote_that_it_has_lost(
    net: Net, node: DrivenReplica
) -> None:
    """HA1: its files are an old copy, and only the certificates of old views show that."""
    receive_certificates(node, net.finalization(net.block(9 * CERTIFICATE_VIEWS_KEPT)))
    assert node.replica.status().halted is None
    receive_certificates(node, net.nullification(1, signers=range(net.n)))
    assert node.replica.status().halted is not None


def requested_by_hash(node: DrivenReplica) -> set[bytes]:
    """Return the hashes of all blocks that the node has ever requested."""
    return {effect.block_hash for effect in node.all_of(FetchBlock, node.history)}


def test_many_notarized_blocks_are_fetched_a_few_at_a_time(net: Net) -> None:
    """A peer can send a lagging node old notarizations, and withhold the finalizations."""
    node = DrivenReplica(net, None)
    chain = net.chain(5 * BLOCK_REQUESTS_MAX)
    receive_certificates(node, *map(net.notarization, chain))
    node.advance(10_000)  # Retries repeat the same requests.
    for arrived_count, block in enumerate(chain):
        due = chain[: arrived_count + BLOCK_REQUESTS_MAX]
        assert requested_by_hash(node) == {each.hash for each in due}
        receive_blocks(node, [block])
    receive_certificates(node, net.finalization(chain[-1]))
    assert node.finalized(node.history) == [block.hash for block in chain]


def test_requests_for_notarized_blocks_do_not_delay_a_final_block(net: Net) -> None:
    node = DrivenReplica(net, None)
    first, *later = net.chain(2 * BLOCK_REQUESTS_MAX)
    receive_certificates(node, *map(net.notarization, later))
    assert first.hash not in requested_by_hash(node)
    receive_certificates(node, net.finalization(first))
    assert first.hash in requested_by_hash(node)


def test_old_certificates_of_both_kinds_cause_a_bounded_number_of_requests(net: Net) -> None:
    node = DrivenReplica(net, None)
    chain = net.chain(4 * FETCH_BY_HASH_MAX)
    receive_certificates(node, *map(net.notarization, reversed(chain)))
    receive_certificates(node, *map(net.finalization, chain))
    assert len(requested_by_hash(node)) == BLOCK_REQUESTS_MAX + FETCH_BY_HASH_MAX


# --- Epoch changes --------------------------------------------------------------------------------


class EpochChange:
    """A network before and after an epoch change, with a node that validates in both epochs."""

    def __init__(self) -> None:
        self.before = Net(2, 2)
        self.boundary = self.before.boundary(1, None, NEXT_VALIDATORS)
        self.after = Net(members=NEXT_VALIDATORS, after=self.boundary)
        self.node = DrivenReplica(self.before, self.before.leader(4))
        self.peer = self.before.peer(self.before.leader(2))
        self.closing = self.before.finalization(self.boundary)
        key = self.before.validators[self.before.leader(4)].consensus_key
        self.new_index = NEXT_VALIDATORS.index_of_key(key) or 0
        """The node's index in the new validator set."""

    def finalize_boundary(self) -> None:
        """Make the node finalize the boundary block."""
        self.node.propose(self.boundary)
        self.node.receive(CertificateMessage((self.closing,)), self.before.leader(2))
        assert self.node.finalized(self.node.history) == [self.boundary.hash]

    def open_epoch(self, **restored: object) -> list[Effect]:
        return self.node.open_epoch(self.after, self.new_index, self.closing, **restored)


@pytest.fixture
def change() -> EpochChange:
    return EpochChange()


@pytest.fixture
def switched(change: EpochChange) -> EpochChange:
    """Return an epoch change after which the node is in epoch 1."""
    change.finalize_boundary()
    change.open_epoch()
    return change


def later_status(epoch: int) -> Status:
    """Return the status that a peer in a later epoch sends when it connects."""
    return Status(b"", Epoch(epoch), View(1), Height(0), None, None, None, View(1))


def test_only_a_later_epoch_can_be_opened(switched: EpochChange) -> None:
    with pytest.raises(InvariantViolation, match="expected an epoch after"):
        switched.open_epoch()


@pytest.mark.parametrize("kind", [VoteKind.NOTARIZE, VoteKind.FINALIZE])
def test_only_the_finalization_of_the_boundary_block_opens_an_epoch(
    kind: VoteKind, change: EpochChange
) -> None:
    node = change.node
    change.finalize_boundary()
    block = change.boundary if kind is VoteKind.NOTARIZE else change.before.block(3)
    wrong = change.before.certificate(kind, block.view, block.value)
    with pytest.raises(InvariantViolation, match="expected a finalization"):
        node.open_epoch(change.after, None, wrong)


def test_a_block_built_for_the_old_epoch_is_not_proposed(switched: EpochChange) -> None:
    node = switched.node
    leader = next(v for v in range(1, 9) if switched.after.leader(v) == node.own_index)
    for view in range(1, leader):
        skip = switched.after.nullification(view)
        node.receive(CertificateMessage((skip,)), switched.after.others(node.own_index or 0)[0])
    node.work()
    node.advance(50)
    assert node.all_of(RequestProposal, node.history)
    stale = switched.before.block(leader).header
    node.feed(Built(View(leader), stale, b""))
    assert not node.sent(Proposal)
    node.feed(Built(View(leader), switched.after.block(leader).header, b""))
    assert node.sent(Proposal)


def test_a_certificate_of_an_earlier_epoch_gets_no_response(switched: EpochChange) -> None:
    """Otherwise two nodes could keep sending each other closing certificates."""
    node = switched.node
    message = CertificateMessage((switched.closing,))
    assert node.feed(Received(switched.peer, message)) == []


def test_only_the_latest_closing_certificates_are_kept(switched: EpochChange) -> None:
    node = switched.node
    many = [replace(switched.closing, epoch=Epoch(e)) for e in range(200)]
    restarted = node.restart(finalized=switched.boundary, closing_certificates=tuple(many))
    assert sorted(closing.epoch for closing in restarted.in_memory(Certificate)) == list(
        range(200 - CLOSING_CERTIFICATES_KEPT, 200)
    )


def test_buffered_messages_are_processed_when_their_epoch_opens(change: EpochChange) -> None:
    node = change.node
    change.finalize_boundary()
    first = change.after.block(1)
    others = change.after.others(change.new_index)
    leader = change.after.leader(1)
    for peer in others:
        node.feed(PeerConnected(change.after.peer(peer)))
    node.feed(Received(change.after.peer(leader), change.after.proposal(first)))
    for voter in others:
        vote = change.after.vote(VoteKind.FINALIZE, voter, 1, first.value)
        node.feed(Received(change.after.peer(voter), vote))
    assert node.replica.epoch == 0
    change.open_epoch()
    assert node.finalized() == [first.hash]


def test_a_peer_several_epochs_ahead_is_still_polled_in_the_new_epoch(change: EpochChange) -> None:
    """The node keeps catching up across epochs without a further message from the peer."""
    node, peer = change.node, change.peer
    node.feed(Received(peer, later_status(3)))
    change.finalize_boundary()
    change.open_epoch()
    node.advance(1_200)
    assert FetchChain(Height(2), None, (peer,)) in node.all_of(FetchChain)


def test_the_buffer_for_the_next_epoch_is_bounded(change: EpochChange) -> None:
    node, peer = change.node, change.peer
    for view in range(1, 300):
        vote = change.after.vote(VoteKind.NULLIFY, 0, view)
        node.feed(Received(peer, vote))
        node.feed(Received(peer, change.after.proposal(change.after.block(view))))
    assert sum(vote.kind is NULLIFY for vote in node.in_memory(Vote)) == BUFFERED_MESSAGES_MAX
    assert [proposal.view for proposal in node.in_memory(Proposal)] == [299]
    node.feed(PeerDisconnected(peer))
    assert (node.in_memory(Vote), node.in_memory(Proposal)) == ([], [])


def test_a_restored_sign_floor_applies_in_the_new_epoch(change: EpochChange) -> None:
    node = change.node
    change.finalize_boundary()
    change.open_epoch(sign_floor=RoundNumber(Epoch(1), View(1)))
    node.propose(change.after.block(1))
    assert node.votes_cast() == []


def test_certificate_pages_are_not_buffered_and_the_buffer_is_emptied(change: EpochChange) -> None:
    """A page can be half a megabyte, and all pages would be verified when the epoch opens."""
    node, peer = change.node, change.peer
    skip = change.after.nullification(1)
    for count in (BUFFERED_CERTIFICATES_MAX, BUFFERED_CERTIFICATES_MAX + 1):
        node.feed(Received(peer, CertificateMessage((skip,) * count)))
    assert len(node.in_memory(CertificateMessage)) == 1
    change.finalize_boundary()
    change.open_epoch()
    assert not node.in_memory(CertificateMessage)
