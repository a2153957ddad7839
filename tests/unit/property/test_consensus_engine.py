"""Under arbitrary inputs, the engine never crashes, double-signs or exceeds its memory limit.

A Hypothesis state machine feeds one replica inputs from peers, timers and the application in any
order. They include validly signed messages from all validators, malformed messages, unrequested
responses, and restarts that lose unsynced writes. More than a third of the validators may be faulty
here, so the engine is allowed to halt. The labels I3, I8 and I10 name invariants of the simulator
(see ``tests/simulation/checker.py``).
"""

from random import Random
from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from consensus.messages import (
    CertificateMessage,
    ConsensusMessage,
    GetCertificates,
    GetProposal,
    Proposal,
    Status,
    StatusRequest,
)
from consensus.ports import (
    BlockReceived,
    Broadcast,
    Built,
    Effect,
    EpochInput,
    PeerConnected,
    PeerDisconnected,
    RequestValidation,
    Send,
    Timer,
    TimerFired,
    TimerKind,
    Validated,
    Verdict,
    WorkChanged,
)
from ledger.block import Header
from ledger.validators import NULL_VALUE, Value, Vote, VoteKind, are_conflicting
from ledger.values import UINT64_MAX, Digest, Height, View, encode
from p2p.errors import P2PError
from p2p.messages import decode_message
from tests.simulation.byzantine import distort
from tests.support.engine import EPOCH, Block, DrivenReplica, Net

NET = Net(2, 2)
BLOCKS: list[Block] = []
for number in range(1, 6):
    parents: list[Block | None] = [None, *BLOCKS[-4:]]
    BLOCKS += [NET.block(number, parent) for parent in parents]
    BLOCKS.append(NET.block(number, time_ms=7_000 + number))

ITEMS_MAX = 400
"""Maximum number of votes, headers, proposals and timers that the engine may hold in these runs."""

blocks = st.integers(0, len(BLOCKS) - 1).map(lambda index: BLOCKS[index])
members = st.integers(0, NET.n - 1)
kinds = st.sampled_from(list(VoteKind))
integers = st.one_of(st.integers(-2, 30), st.sampled_from([2**32, 2**63, UINT64_MAX]))
subsets = st.sets(members, min_size=3).map(sorted)


def view_and_value(kind: VoteKind, block: Block) -> tuple[int, Value]:
    return block.view, NULL_VALUE if kind is VoteKind.NULLIFY else block.value


def corrupted(message: ConsensusMessage, seed: int) -> ConsensusMessage:
    """Return the message with one field changed, or unchanged if the result cannot be decoded."""
    try:
        changed = decode_message(encode(distort(message, Random(seed))))
    except P2PError, OverflowError:
        return message
    assert isinstance(changed, type(message))
    return changed


votes = st.builds(
    lambda kind, voter, block: NET.vote(kind, voter, *view_and_value(kind, block)),
    kinds,
    members,
    blocks,
)
certificates = st.builds(
    lambda kind, block, signers: NET.certificate(kind, *view_and_value(kind, block), signers),
    kinds,
    blocks,
    subsets,
)
proposals = st.builds(
    lambda block, skips: NET.proposal(block, skips),
    blocks,
    st.lists(st.integers(1, 5).map(NET.nullification), max_size=3),
)
statuses = st.builds(
    Status,
    st.binary(max_size=16),
    st.just(EPOCH),
    integers.map(View),
    integers.map(Height),
    *3 * [st.none() | certificates],
)
intact_messages: st.SearchStrategy[ConsensusMessage] = st.one_of(
    votes,
    votes,
    proposals,
    proposals,
    st.lists(certificates, min_size=1, max_size=4).map(
        lambda found: CertificateMessage(tuple(found))
    ),
    statuses,
    st.just(StatusRequest(bytes(16))),
    st.builds(GetCertificates, st.just(EPOCH), integers.map(View), integers.map(View)),
    st.builds(GetProposal, st.just(EPOCH), integers.map(View)),
)
messages = intact_messages | st.builds(corrupted, intact_messages, st.integers(0, 2**32))


class AnyInput(RuleBasedStateMachine):
    """One replica that receives arbitrary inputs."""

    node: DrivenReplica
    signed: dict[tuple[int, VoteKind, Value], Vote]
    final: list[Digest]
    pending_validations: set[Digest]

    @initialize(own_index=st.none() | members)
    def begin(self, own_index: int | None) -> None:
        self.signed = {}
        self.pending_validations = set()
        self.final = []
        self.node = DrivenReplica(NET, own_index)
        self.node.auto_verdict = None

    def feed(self, event: EpochInput) -> None:
        self.record(self.node.feed(event))

    def record(self, effects: list[Effect]) -> None:
        """Record the effects, and check that each vote was persisted before it was sent (P1)."""
        self.final += self.node.finalized(effects)
        self.pending_validations |= {
            request.block_hash for request in self.node.all_of(RequestValidation, effects)
        }
        durable = set(self.node.disk.votes)
        for effect in effects:
            message: Any = effect.message if isinstance(effect, Broadcast | Send) else None
            vote = message.leader_vote if isinstance(message, Proposal) else message
            if isinstance(vote, Vote) and vote.voter == self.node.own_index:
                assert vote in durable
                self.signed[vote.view, vote.kind, vote.value] = vote

    @rule(message=messages, source=members)
    def message(self, message: ConsensusMessage, source: int) -> None:
        self.record(self.node.receive(message, source))

    @rule(block=blocks, verdict=st.sampled_from(list(Verdict)))
    def verdict(self, block: Block, verdict: Verdict) -> None:
        if block.hash in self.pending_validations:
            self.pending_validations.remove(block.hash)
            self.feed(Validated(block.hash, verdict))

    @rule(block=blocks)
    def full_block(self, block: Block) -> None:
        self.feed(BlockReceived(block.header, block.parent_certificate))

    @rule(pending=st.booleans())
    def work(self, pending: bool) -> None:
        self.feed(WorkChanged(pending))

    @rule(view=st.integers(0, 9))
    def nothing_built(self, view: int) -> None:
        self.feed(Built(View(view), None, b""))

    @rule(height=st.integers(0, 5))
    def executed(self, height: int) -> None:
        self.record(self.node.executed(height))

    @rule(period_ms=st.sampled_from([0, 50, 900, 2_000, 20_000]))
    def time(self, period_ms: int) -> None:
        self.record(self.node.advance(period_ms))

    @rule(kind=st.sampled_from(list(TimerKind)), view=st.integers(0, 6))
    def any_timer(self, kind: TimerKind, view: int) -> None:
        """A timer may fire early, or after it has been canceled."""
        timer = Timer(kind, View(view))
        self.node.timers.pop(timer, None)
        self.feed(TimerFired(timer))

    @rule(peer=members, up=st.booleans())
    def connection(self, peer: int, up: bool) -> None:
        node = NET.peer(peer)
        self.feed(PeerConnected(node) if up else PeerDisconnected(node))

    @rule(lose_unsynced=st.booleans())
    def crash(self, lose_unsynced: bool) -> None:
        disk = self.node.disk
        self.node = self.node.restart(lose_unsynced=lose_unsynced)
        self.node.disk.votes += disk.votes
        self.node.disk.blocks += disk.blocks
        self.node.disk.proposals += disk.proposals
        self.node.disk.certificates += disk.certificates
        self.node.auto_verdict = None
        self.final = []  # No block was stored as executed, so all are finalized again.
        self.pending_validations = set()
        self.record(self.node.history)

    @invariant()
    def no_two_own_votes_conflict(self) -> None:
        """I3: this also holds across restarts."""
        own = list(self.signed.values())
        assert not any(are_conflicting(a, b) for a in own for b in own)

    @invariant()
    def the_final_chain_has_no_gaps(self) -> None:
        """I8: each finalized block extends the previous one."""
        headers = {block.hash: block.header for block in BLOCKS}
        previous = NET.base.hash
        for digest in self.final:
            assert headers[digest].parent_hash == previous
            previous = digest

    @invariant()
    def memory_is_bounded(self) -> None:
        """I10: the engine's memory is bounded, and its timers match the driver's."""
        held = sum(
            isinstance(item, Vote | Header | Proposal) for item in self.node.in_memory(object)
        )
        assert held + len(self.node.timers) <= ITEMS_MAX
        assert self.node.replica.status().timers == self.node.timers

    @invariant()
    def the_status_is_consistent(self) -> None:
        status = self.node.replica.status()
        assert status.final_block_view <= status.decided_view
        assert status.view > status.decided_view or status.halted is not None


TestAnyInput = AnyInput.TestCase
TestAnyInput.settings = settings(
    stateful_step_count=50, max_examples=max(settings().max_examples // 5, 40)
)
