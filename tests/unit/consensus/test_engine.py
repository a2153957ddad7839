"""What a transcript cannot tell of the engine: forged parts, bounds, long gaps and cost."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from consensus.catchup import FETCH_BY_HASH_MAX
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
    Penalize,
    Received,
    RequestProposal,
    RequestVerification,
    Restored,
    Verdict,
    Verified,
)
from ledger.errors import InvariantViolation
from ledger.validators import RoundNumber, Value, Vote, VoteKind
from ledger.values import Epoch, Height, View
from tests.world.engine import EPOCH, Block, Driven, Net, validators

NOTARIZE, NULLIFY, FINALIZE = VoteKind.NOTARIZE, VoteKind.NULLIFY, VoteKind.FINALIZE


@pytest.fixture
def net() -> Net:
    return Net()


@pytest.fixture
def node(net: Net) -> Driven:
    """A validator that leads none of the views 1 to 3."""
    return Driven(net, net.leader(4))


def hear(node: Driven, *certificates: Certificate) -> None:
    """Receive certificates, each in a message of its own."""
    for certificate in certificates:
        node.receive(CertificateMessage((certificate,)), node.net.leader(1))


def notarized(node: Driven, block: Block) -> Block:
    """Let the node vote for a block and hear that a quorum did."""
    node.propose(block)
    hear(node, node.net.notarization(block))
    return block


def receive_blocks(node: Driven, blocks: Iterable[Block]) -> None:
    for block in blocks:
        node.feed(BlockReceived(block.header, block.parent_certificate))


FOLLOWING = validators(3, 2)
"""The four validators of epoch 0 and another one."""


def test_a_block_of_its_own_that_breaks_a_rule_stops_the_node(net: Net) -> None:
    """Section 5 row 31: the leader checks its own block before it votes for it."""
    node = Driven(net, net.leader(1))
    node.work()
    with pytest.raises(InvariantViolation, match="V1: expected height 1"):
        node.built(net.block(1, height=2))
    assert node.signed == 0


def test_a_proposal_whose_ancestry_is_impossible_is_nullified(net: Net, node: Driven) -> None:
    """A2: another block is certified in the parent's view."""
    notarized(node, net.block(1))
    block = net.block(2)  # on the base, but offered as if that were certified in view 1
    value = Value(View(1), block.hash)
    vote = net.vote(NOTARIZE, net.leader(2), 2, value)
    node.receive(net.proposal(block, value=value, leader_vote=vote), net.leader(2))
    assert node.votes_cast() == [(NULLIFY, 2)]


def test_a_proposal_for_a_height_that_became_final_is_nullified(net: Net, node: Driven) -> None:
    """V1: its block is forgotten then; fetched, it would be refused and asked for again at once."""
    parent = net.block(1)
    node.judge = None
    node.propose(parent)
    node.propose(net.block(2, parent, height=1))
    hear(node, net.finalization(parent))
    node.feed(Verified(parent.hash, Verdict.VALID))
    assert not node.all_of(FetchBlock)
    assert (NULLIFY, 2) in node.votes_cast()


def test_a_block_that_names_a_forged_parent_certificate_is_nullified(
    net: Net, node: Driven
) -> None:
    """V1: the certificate in the block is verified, even if a genuine one is held."""
    parent = notarized(node, net.block(1))
    forged = replace(net.notarization(parent), signatures=bytes(64 * 4))
    node.propose(net.certified_by(net.block(2, parent), forged))
    assert node.votes_cast() == [(NULLIFY, 2)]


@pytest.mark.parametrize("what", ["signature", "voter", "header", "certificate"])
def test_what_the_leader_did_not_sign_is_refused(net: Net, node: Driven, what: str) -> None:
    parent = notarized(node, net.block(1))
    block = net.block(2, parent)
    vote = net.proposal(block).leader_vote
    forged: dict[str, dict[str, Any]] = {
        "signature": {"leader_vote": replace(vote, signature=bytes(64))},
        "voter": {"leader_vote": net.vote(NOTARIZE, net.leader(3), 2, block.value)},
        "header": {"header": net.block(2, parent, time_ms=9_999).header},
        "certificate": {"parent_certificate": net.notarization(parent, net.others(net.leader(3)))},
    }
    node.receive(net.proposal(block, **forged[what]), net.leader(3 if what == "voter" else 2))
    assert node.votes_cast() == []
    assert len(node.all_of(Penalize)) == 1
    node.propose(block)
    assert (NOTARIZE, 2) in node.votes_cast(), "the genuine proposal still counts"


def test_the_head_is_the_executed_one_whatever_is_certified(net: Net) -> None:
    """Section 5 row 4: fin is the tip that is stored, never the view of a later certificate."""
    blocks = net.chain(3)
    restored = Restored(
        finalized=blocks[0].header,
        finalization=net.finalization(blocks[2]),
        blocks=(blocks[1].header, blocks[2].header),
    )
    node = Driven(net, 0, restored=restored)
    assert node.finalized(node.history) == [blocks[1].hash, blocks[2].hash]
    assert node.engine.status().finalized_view == 3


def test_after_a_restart_nothing_at_or_below_the_head_is_signed(net: Net) -> None:
    blocks = net.chain(3)
    node = Driven(net, net.leader(4), restored=Restored(finalized=blocks[2].header))
    assert node.view == 4
    node.receive(StatusRequest(bytes(16)), net.leader(1))
    assert [status.votes_from for status in node.sent(Status)] == [4]


def test_a_restart_on_an_idle_chain_wants_no_block(net: Net) -> None:
    """Alone it would wait for one until the beacon of the others, and not be ready."""
    (full,) = net.chain(1)
    sealing = net.block(2, full, transaction_count=0)
    another = net.block(3, sealing, transaction_count=0, executed_height=full.header.height)
    node = Driven(net, 0, restored=Restored(finalized=another.header))
    node.advance(node.engine.config.timing.seal_ms * 2)
    assert not node.engine.status().active


def test_certificates_are_sent_in_pages(net: Net, node: Driven) -> None:
    hear(node, *map(net.nullification, range(1, SKIPS_MAX + 20)))
    node.receive(GetCertificates(EPOCH, View(3), View(2**64 - 1)), net.leader(2))
    (page,) = node.sent(CertificateMessage)
    assert [c.view for c in page.certificates] == list(range(3, 3 + SKIPS_MAX))


def test_answers_to_one_peer_are_limited(net: Net, node: Driven) -> None:
    """No peer can make this node talk without end."""
    hear(node, *map(net.nullification, range(1, 60)))
    peer = net.leader(2)
    effects = [
        effect
        for view in range(1, 60)
        for effect in node.receive(GetCertificates(EPOCH, View(view), View(view)), peer)
    ]
    assert len(effects) == RESPONSES_MAX
    node.feed(PeerDisconnected(net.peer(peer)))
    node.feed(PeerConnected(net.peer(peer)))
    question = GetCertificates(EPOCH, View(1), View(1))
    assert node.receive(question, peer) == [], "a new connection brings no new answers"
    node.now_ms += 250
    assert node.receive(question, peer) != []


def test_a_long_gap_is_filled_by_height(net: Net, node: Driven) -> None:
    blocks = net.chain(FETCH_BY_HASH_MAX + 4)
    target = net.finalization(blocks[-1])
    hear(node, target)
    (fetch,) = node.all_of(FetchChain)
    assert (fetch.first, fetch.target) == (1, target)
    segment = blocks[:10]
    receive_blocks(node, segment)
    assert node.finalized(node.history) == []
    hear(node, net.finalization(segment[-1]))
    assert node.finalized() == [b.hash for b in segment]
    assert [e.first for e in node.all_of(FetchChain, node.history)] == [1]
    receive_blocks(node, reversed(blocks[10:]))  # few enough to be fetched by hash
    assert node.finalized(node.history) == [b.hash for b in blocks]


def test_a_lower_finalization_does_not_shorten_a_segment(net: Net, node: Driven) -> None:
    """CE3: each certified block on the way is enforced, and the way goes on above it."""
    node.judge = None
    blocks = net.chain(FETCH_BY_HASH_MAX + 9)
    hear(node, net.finalization(blocks[3]), net.finalization(blocks[-1]))
    receive_blocks(node, blocks[:4])
    hear(node, net.finalization(blocks[3]), net.finalization(blocks[1]))
    node.feed(Verified(blocks[0].hash, Verdict.VALID))
    node.feed(Verified(blocks[1].hash, Verdict.VALID))
    assert [r.block_hash for r in node.all_of(RequestVerification)] == [blocks[2].hash]


def test_the_end_of_a_segment_may_be_known_before_its_blocks(net: Net, node: Driven) -> None:
    blocks = net.chain(FETCH_BY_HASH_MAX + 4)
    hear(node, net.finalization(blocks[9]), net.finalization(blocks[-1]))
    receive_blocks(node, blocks[:10])
    hear(node, net.finalization(blocks[9]))
    assert node.finalized(node.history) == [b.hash for b in blocks[:10]]


def lines_run(act: Callable[[], object]) -> int:
    """Count the lines of Python that run: what work costs, without a clock."""
    lines = 0

    def trace(_frame: object, event: str, _argument: object) -> object:
        nonlocal lines
        lines += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)  # type: ignore[arg-type]
    try:
        act()
    finally:
        sys.settrace(before)
    return lines


@pytest.mark.parametrize("is_leader", [False, True], ids=["follows", "leads"])
def test_the_cost_of_a_step_does_not_grow_with_the_lag(net: Net, is_leader: bool) -> None:
    """A node that was away for long catches up, whatever parent the leader of its view names."""

    def cost(lag: int) -> int:
        node = Driven(net, net.leader(lag + (0 if is_leader else 1)))
        node.receive(CertificateMessage((net.nullification(lag - 1),)), net.leader(lag + 2))

        def go_on() -> None:
            node.work()
            if not is_leader:
                node.propose(net.block(lag))
            node.advance(5_000)

        lines = lines_run(go_on)
        assert node.sent(GetCertificates, node.history)
        return lines

    assert cost(400_000) < 1.1 * cost(4_000)


def test_a_certificate_of_another_view_does_not_stand_for_the_value(net: Net, node: Driven) -> None:
    boundary = notarized(node, net.boundary(1, None, FOLLOWING))
    wrong = net.certificate(VoteKind.NOTARIZE, 2, Value(View(1), boundary.hash))
    repeated = net.repeated(boundary, 3)
    node.receive(replace(repeated, parent_certificate=wrong), net.leader(3))
    assert node.all_of(Penalize)[0].reason == "parent_certificate_mismatch"


def test_a_voter_passes_on_no_certificate_that_it_has_not_checked(net: Net, node: Driven) -> None:
    """Whoever gets it would charge the voter for what a faulty leader has sent."""
    boundary = notarized(node, net.boundary(1, None, FOLLOWING))
    right = net.notarization(boundary)
    false = replace(right, signatures=bytes(len(right.signatures)))
    proposal = net.repeated(boundary, 2)
    node.receive(replace(proposal, parent_certificate=false), net.leader(2))
    node.receive(GetProposal(EPOCH, View(2)), net.leader(1))
    [sent] = node.sent(Proposal)
    assert sent.parent_certificate == right


def test_an_ill_formed_vote_costs_its_sender(net: Net, node: Driven) -> None:
    """What no member can have signed is refused before any work."""
    vote = net.vote(NOTARIZE, net.leader(1), 1, net.block(1).value)
    node.receive(replace(vote, voter=net.n), net.leader(1))
    assert [effect.reason for effect in node.all_of(Penalize)] == ["malformed_vote"]


def test_no_vote_of_a_final_view_is_kept(net: Net, node: Driven) -> None:
    """I10."""
    block = notarized(node, net.block(1))
    assert node.in_memory(Vote)
    hear(node, net.finalization(block))
    assert node.in_memory(Vote) == []


# --- A change of the set: false openings, late answers, bounds ------------------------------------


class Change:
    """A network in epoch 0, the boundary block that ends it, the next network, and who crosses."""

    def __init__(self) -> None:
        self.before = Net(2, 2)
        self.boundary = self.before.boundary(1, None, FOLLOWING)
        self.after = Net(members=FOLLOWING, after=self.boundary)
        self.node = Driven(self.before, self.before.leader(4))
        self.peer = self.before.peer(self.before.leader(2))
        self.closing = self.before.finalization(self.boundary)
        key = self.before.validators[self.before.leader(4)].consensus_key
        self.place = FOLLOWING.index_of_key(key) or 0
        """Index of the node in the new set."""

    def finish(self) -> None:
        """Let the node finalise the boundary block."""
        self.node.propose(self.boundary)
        self.node.receive(CertificateMessage((self.closing,)), self.before.leader(2))
        assert self.node.finalized(self.node.history) == [self.boundary.hash]

    def switch(self, **restored: object) -> list[Effect]:
        return self.node.open(self.after, self.place, self.closing, **restored)


@pytest.fixture
def change() -> Change:
    return Change()


@pytest.fixture
def switched(change: Change) -> Change:
    """The node is in epoch 1 and was a member of both sets."""
    change.finish()
    change.switch()
    return change


def later_status(epoch: int) -> Status:
    """Return what a peer in a later epoch says on connecting."""
    return Status(b"", Epoch(epoch), View(1), Height(0), None, None, None, View(1))


def test_only_a_later_epoch_can_be_opened(switched: Change) -> None:
    with pytest.raises(InvariantViolation, match="expected an epoch after"):
        switched.switch()


@pytest.mark.parametrize("kind", [VoteKind.NOTARIZE, VoteKind.FINALIZE])
def test_only_the_finalization_of_the_base_opens_an_epoch(kind: VoteKind, change: Change) -> None:
    node = change.node
    change.finish()
    block = change.boundary if kind is VoteKind.NOTARIZE else change.before.block(3)
    wrong = change.before.certificate(kind, block.view, block.value)
    with pytest.raises(InvariantViolation, match="expected a finalization"):
        node.open(change.after, None, wrong)


def test_a_block_built_for_the_old_epoch(switched: Change) -> None:
    node = switched.node
    leader = next(v for v in range(1, 9) if switched.after.leader(v) == node.me)
    for view in range(1, leader):
        skip = switched.after.nullification(view)
        node.receive(CertificateMessage((skip,)), switched.after.others(node.me or 0)[0])
    node.work()
    node.advance(50)
    assert node.all_of(RequestProposal, node.history)
    stale = switched.before.block(leader).header
    node.feed(Built(View(leader), stale, b""))
    assert not node.sent(Proposal)
    node.feed(Built(View(leader), switched.after.block(leader).header, b""))
    assert node.sent(Proposal)


def test_certificates_are_not_answered(switched: Change) -> None:
    """Two nodes would answer each other for ever."""
    node = switched.node
    message = CertificateMessage((switched.closing,))
    assert node.feed(Received(switched.peer, message)) == []


def test_closings_are_bounded(switched: Change) -> None:
    node = switched.node
    many = [replace(switched.closing, epoch=Epoch(e)) for e in range(200)]
    again = node.restart(finalized=switched.boundary, closing_certificates=tuple(many))
    assert sorted(closing.epoch for closing in again.in_memory(Certificate)) == list(
        range(200 - CLOSING_CERTIFICATES_KEPT, 200)
    )


def test_what_came_too_early_is_replayed_after_the_switch(change: Change) -> None:
    """Bug 25: messages before the engine that they are for."""
    node = change.node
    change.finish()
    first = change.after.block(1)
    others = change.after.others(change.place)
    leader = change.after.leader(1)
    for peer in others:
        node.feed(PeerConnected(change.after.peer(peer)))
    node.feed(Received(change.after.peer(leader), change.after.proposal(first)))
    for voter in others:
        vote = change.after.vote(VoteKind.FINALIZE, voter, 1, first.value)
        node.feed(Received(change.after.peer(voter), vote))
    assert node.engine.epoch == 0
    change.switch()
    assert node.finalized() == [first.hash]


def test_a_peer_further_ahead_is_followed_after_the_switch(change: Change) -> None:
    """Several changes behind: one epoch after the other, without another word of the peer."""
    node, peer = change.node, change.peer
    node.feed(Received(peer, later_status(3)))
    change.finish()
    change.switch()
    node.advance(1_200)
    assert FetchChain(Height(2), None, (peer,)) in node.all_of(FetchChain)


def test_what_is_held_back_is_bounded(change: Change) -> None:
    """Bug 41: one peer, any number of messages of the next epoch."""
    node, peer = change.node, change.peer
    for view in range(1, 300):
        vote = change.after.vote(VoteKind.NULLIFY, 0, view)
        node.feed(Received(peer, vote))
        node.feed(Received(peer, change.after.proposal(change.after.block(view))))
    assert sum(vote.kind is NULLIFY for vote in node.in_memory(Vote)) == BUFFERED_MESSAGES_MAX
    assert [proposal.view for proposal in node.in_memory(Proposal)] == [299]
    node.feed(PeerDisconnected(peer))
    assert (node.in_memory(Vote), node.in_memory(Proposal)) == ([], [])


def test_a_sign_floor_of_the_new_epoch_holds(change: Change) -> None:
    node = change.node
    change.finish()
    change.switch(sign_floor=RoundNumber(Epoch(1), View(1)))
    node.propose(change.after.block(1))
    assert node.votes_cast() == []


def test_pages_are_not_held_back_and_the_rest_is_given_out_once(change: Change) -> None:
    """A page is half a megabyte, and would be checked all at once when the epoch opens."""
    node, peer = change.node, change.peer
    skip = change.after.nullification(1)
    for count in (BUFFERED_CERTIFICATES_MAX, BUFFERED_CERTIFICATES_MAX + 1):
        node.feed(Received(peer, CertificateMessage((skip,) * count)))
    assert len(node.in_memory(CertificateMessage)) == 1
    change.finish()
    change.switch()
    assert not node.in_memory(CertificateMessage)
