"""Test support for consensus: builders for blocks, votes and certificates, and a minimal driver.

`Net` can sign as any validator of a small network. `DrivenReplica` runs one replica without I/O and
records its effects. A test signature is a hash of the public key and the message, so no private
keys are needed, and verification still detects a changed message or signature.
"""

import gc
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256, sha512
from typing import Any, Final

from msgspec.structs import replace

from consensus import ports
from consensus.epochs import Replica
from consensus.messages import (
    Certificate,
    ConsensusMessage,
    Proposal,
    certificate_hash,
    make_certificate,
)
from consensus.ports import Effect, Input, PeerId, Restored, Timer, Timing, Verdict
from consensus.rules import leader_order
from ledger.block import Header, block_hash
from ledger.validators import (
    NULL_VALUE,
    Chamber,
    RoundNumber,
    Validator,
    ValidatorSet,
    Value,
    Vote,
    VoteKind,
    vote_signing_bytes,
)
from ledger.values import ZERO_DIGEST, Digest, Epoch, Height, PublicKey, Signature, TimeMs, View
from tests.support.chain import make_header

EPOCH: Final = Epoch(0)
CHAIN_ID: Final = Digest(sha256(b"test chain").digest())


def sign(public_key: bytes, message: bytes) -> Signature:
    """Return the test signature of a message."""
    return Signature(sha512(public_key + message).digest())


def verify(public_key: PublicKey, message: bytes, signature: Signature) -> bool:
    """Verify a test signature."""
    return sign(public_key, message) == signature


def validators(government: int, commercial: int, first: int = 0) -> ValidatorSet:
    """Return a validator set with these chamber sizes. Its keys are numbered from ``first``."""
    chambers = [Chamber.GOVERNMENT] * government + [Chamber.COMMERCIAL] * commercial
    return ValidatorSet(
        Validator(
            f"validator-{i}",
            f"organisation-{i}",
            chamber,
            PublicKey(sha256(b"consensus key %d" % i).digest()),
            PublicKey(sha256(b"node key %d" % i).digest()),
        )
        for i, chamber in enumerate(chambers, first)
    )


def genesis(members: ValidatorSet) -> Header:
    """Return the genesis header for a validator set."""
    return replace(
        make_header(0, time_ms=1_000),
        transactions_root=ZERO_DIGEST,
        validator_set_hash=members.hash,
        executed_height=Height(0),
        state_root=Digest(sha256(b"state").digest()),
        history_root=Digest(sha256(b"history").digest()),
    )


@dataclass(frozen=True)
class Block:
    """A header with its hash, the value that votes for it carry, and its parent certificate."""

    header: Header
    hash: Digest
    value: Value
    parent_certificate: Certificate | None

    @property
    def view(self) -> View:
        return self.header.view


class Net:
    """Builds valid blocks, votes, certificates and proposals for one epoch of a network."""

    def __init__(
        self,
        government: int = 2,
        commercial: int = 2,
        *,
        after: Block | None = None,
        members: ValidatorSet | None = None,
    ) -> None:
        """Describe epoch 0, or the epoch that follows the boundary block ``after``."""
        self.validators = members or validators(government, commercial)
        self.n = self.validators.size
        self.epoch = EPOCH if after is None else Epoch(after.header.epoch + 1)
        self.under_test: list[int] = []
        """The validators that certificates omit by default. A replica halts if it sees its own
        signature on a vote that it did not cast."""
        self.order = leader_order(CHAIN_ID, self.epoch, self.validators)
        self.base_header = genesis(self.validators) if after is None else after.header
        base_hash = block_hash(CHAIN_ID, self.base_header)
        self.base = Block(self.base_header, base_hash, Value(View(0), base_hash), None)

    def leader(self, view: int) -> int:
        return self.order[view % self.n]

    def peer(self, index: int) -> PeerId:
        return PeerId(self.validators[index].node_key)

    def others(self, *excluded: int) -> list[int]:
        return [i for i in range(self.n) if i not in excluded]

    def vote(
        self, kind: VoteKind, voter: int, view: int, value: Value = NULL_VALUE, **changes: object
    ) -> Vote:
        """Return a signed vote. The ``changes`` are applied after signing."""
        message = vote_signing_bytes(CHAIN_ID, kind, self.epoch, View(view), value)
        signature = sign(self.validators[voter].consensus_key, message)
        vote = Vote(kind, self.epoch, View(view), value, voter, signature)
        return replace(vote, **changes) if changes else vote

    def certificate(
        self,
        kind: VoteKind,
        view: int,
        value: Value = NULL_VALUE,
        signers: Iterable[int] | None = None,
    ) -> Certificate:
        """Return a certificate. By default, every validator except the node under test signs."""
        chosen = self.others(*self.under_test) if signers is None else signers
        return make_certificate(
            self.validators, [self.vote(kind, voter, view, value) for voter in chosen]
        )

    def notarization(self, block: Block, signers: Iterable[int] | None = None) -> Certificate:
        return self.certificate(VoteKind.NOTARIZE, block.view, block.value, signers)

    def finalization(self, block: Block, signers: Iterable[int] | None = None) -> Certificate:
        return self.certificate(VoteKind.FINALIZE, block.view, block.value, signers)

    def nullification(self, view: int, signers: Iterable[int] | None = None) -> Certificate:
        return self.certificate(VoteKind.NULLIFY, view, NULL_VALUE, signers)

    def block(self, view: int, parent: Block | None = None, **changes: object) -> Block:
        """Return a valid block for a view on ``parent`` (default: the base)."""
        parent = parent or self.base
        certificate = None if parent is self.base else self.notarization(parent)
        header = replace(
            parent.header,
            epoch=self.epoch,
            validator_set_hash=self.validators.hash,
            next_validator_set_hash=ZERO_DIGEST,
            height=Height(parent.header.height + 1),
            view=View(view),
            parent_hash=parent.hash,
            proposer=self.leader(view),
            time_ms=TimeMs(parent.header.time_ms + 100),
            transaction_count=1,
            body_bytes=200,
            transactions_root=Digest(sha256(b"transactions %d" % view).digest()),
            parent_certificate_hash=certificate_hash(certificate),
            executed_height=parent.header.height,
            previous_boundary_hash=self.base.hash,
        )
        header = replace(header, **changes)
        digest = block_hash(CHAIN_ID, header)
        parent_view = View(0) if parent is self.base else parent.view
        return Block(header, digest, Value(parent_view, digest), certificate)

    def boundary(
        self, view: int, parent: Block | None, next_validators: ValidatorSet, **changes: object
    ) -> Block:
        """Return a valid boundary block that names the next set."""
        empty = {"transaction_count": 0, "body_bytes": 0, "transactions_root": ZERO_DIGEST}
        return self.block(
            view, parent, next_validator_set_hash=next_validators.hash, **{**empty, **changes}
        )

    def repeated(self, block: Block, view: int) -> Proposal:
        """Return a later leader's proposal of the same boundary block (EP2)."""
        value = Value(block.view, block.hash)
        vote = self.vote(VoteKind.NOTARIZE, self.leader(view), view, value)
        proof = self.notarization(block)
        return Proposal(
            epoch=self.epoch,
            view=View(view),
            value=value,
            header=block.header,
            payload=b"",
            parent_certificate=proof,
            skips=(),
            finalization=None,
            leader_vote=vote,
        )

    def certified_by(self, block: Block, certificate: Certificate) -> Block:
        """Return a copy of the block that commits to another parent certificate."""
        header = replace(block.header, parent_certificate_hash=certificate_hash(certificate))
        digest = block_hash(CHAIN_ID, header)
        return Block(header, digest, Value(certificate.view, digest), certificate)

    def chain(self, length: int) -> list[Block]:
        """Return a chain with one block in each view from 1 to ``length``."""
        blocks: list[Block] = []
        for view in range(1, length + 1):
            blocks.append(self.block(view, blocks[-1] if blocks else None))
        return blocks

    def proposal(
        self, block: Block, skips: Iterable[Certificate] = (), **changes: object
    ) -> Proposal:
        """Return the leader's proposal of a block."""
        proposal = Proposal(
            epoch=self.epoch,
            view=block.view,
            value=block.value,
            header=block.header,
            payload=b"payload",
            parent_certificate=block.parent_certificate,
            skips=tuple(skips),
            finalization=None,
            leader_vote=self.vote(
                VoteKind.NOTARIZE, self.leader(block.view), block.view, block.value
            ),
        )
        return replace(proposal, **changes) if changes else proposal


@dataclass
class Disk:
    """The records that a replica has written. All except ``unsynced`` survive any crash."""

    votes: list[Vote] = field(default_factory=list)
    certificates: list[Certificate] = field(default_factory=list)
    unsynced: list[Certificate] = field(default_factory=list)
    blocks: list[Digest] = field(default_factory=list)
    proposals: list[Proposal] = field(default_factory=list)
    sign_floor: RoundNumber = field(default_factory=lambda: RoundNumber(EPOCH, View(0)))

    def write(self, effect: Effect) -> None:
        if isinstance(effect, ports.Persist):
            self.votes += effect.votes
            self.certificates += effect.certificates
            self.blocks += effect.blocks
            if effect.proposal is not None:
                self.proposals.append(effect.proposal)
            if effect.sign_floor is not None:
                self.sign_floor = effect.sign_floor
        elif isinstance(effect, ports.Store):
            self.unsynced += effect.certificates


class DrivenReplica:
    """One replica with a test driver, which simulates its timers and disk and records effects."""

    def __init__(
        self,
        net: Net,
        own_index: int | None,
        *,
        restored: Restored | None = None,
        connect: Iterable[int] | None = None,
        start_ms: int = 0,
        checkpoints: Mapping[Epoch, Digest] | None = None,
    ) -> None:
        self.net = net
        self.checkpoints = checkpoints or {}
        self.own_index = own_index
        if own_index is not None and own_index not in net.under_test and net.n > 1:
            net.under_test = [own_index]
        self.now_ms = start_ms
        self.timers: dict[Timer, int] = {}
        self.disk = Disk()
        self.effects: list[Effect] = []
        """The effects of the last input, or of the start."""
        self.history: list[Effect] = []
        self.times: list[int] = []
        """The time of each effect in ``history``."""
        self.received_proposals: list[Proposal] = []
        """The proposals that were received. A restart finds stored headers in them."""
        self.auto_verdict: Verdict | None = Verdict.VALID
        """The immediate response to every ``RequestValidation``, or None if the test responds."""
        self.signature_count = 0
        self.replica = Replica(self.config(net, own_index), restored or Restored(net.base_header))
        self._perform(self.replica.start(self.now_ms))
        all_peers = net.others(*([] if own_index is None else [own_index]))
        for index in all_peers if connect is None else connect:
            self.feed(ports.PeerConnected(net.peer(index)))

    def in_memory[M](self, kind: type[M]) -> list[M]:
        """Return all objects of a type that are reachable from the replica."""
        found: dict[int, object] = {}
        reached: list[object] = [self.replica]
        while reached:
            new = {
                id(item): item for item in reached if id(item) not in found and not callable(item)
            }
            found |= new
            reached = gc.get_referents(*new.values())
        return [item for item in found.values() if isinstance(item, kind)]

    def config(self, net: Net, own_index: int | None) -> ports.EngineConfig:
        """Return the engine configuration for the epoch of ``net``."""
        return ports.EngineConfig(
            chain_id=CHAIN_ID,
            validators=net.validators,
            own_index=own_index,
            base=net.base_header,
            timing=Timing(idle_ms=None),
            sign=None if own_index is None else self._sign,
            verify=verify,
            epoch=net.epoch,
            checkpoints=self.checkpoints,
        )

    def open_epoch(
        self, net: Net, own_index: int | None, closing_certificate: Certificate, **restored: Any
    ) -> list[Effect]:
        """Report that the boundary block is executed, which opens the epoch of ``net``."""
        self.net = net
        self.own_index = own_index
        net.under_test = [] if own_index is None else [own_index]
        opened = ports.EpochOpened(
            self.config(net, own_index), Restored(net.base_header, **restored), closing_certificate
        )
        return self.feed(opened)

    def _sign(self, message: bytes) -> Signature:
        assert self.own_index is not None
        self.signature_count += 1
        return sign(self.net.validators[self.own_index].consensus_key, message)

    def feed(self, event: Input) -> list[Effect]:
        """Deliver an input and any automatic responses, and return all resulting effects."""
        self.effects = []
        self._perform(self.replica.step(self.now_ms, event))
        return self.effects

    def _perform(self, effects: list[Effect]) -> None:
        responses: deque[Input] = deque()
        while True:
            self.effects += effects
            self.history += effects
            self.times += [self.now_ms] * len(effects)
            for effect in effects:
                self.disk.write(effect)
                if isinstance(effect, ports.SetTimer):
                    self.timers[effect.timer] = effect.at_ms
                elif isinstance(effect, ports.CancelTimer):
                    self.timers.pop(effect.timer, None)
                response = self.respond(effect)
                if response is not None:
                    responses.append(response)
            if not responses:
                return
            effects = self.replica.step(self.now_ms, responses.popleft())

    def respond(self, effect: Effect) -> Input | None:
        """Return the application's immediate response to an effect, if there is one."""
        if isinstance(effect, ports.RequestValidation) and self.auto_verdict is not None:
            return ports.Validated(effect.block_hash, self.auto_verdict)
        return None

    def receive(self, message: ConsensusMessage, source: int) -> list[Effect]:
        """Deliver a message from the validator with index ``source``."""
        if isinstance(message, Proposal):
            self.received_proposals.append(message)
        return self.feed(ports.Received(self.net.peer(source), message))

    def propose(self, block: Block, skips: Iterable[Certificate] = ()) -> list[Effect]:
        """Deliver the proposal of a block from its leader."""
        return self.receive(self.net.proposal(block, skips), self.net.leader(block.view))

    def built(self, block: Block) -> list[Effect]:
        """Respond to ``RequestProposal`` with this block."""
        return self.feed(ports.Built(block.view, block.header, b"payload"))

    def work(self, *, pending: bool = True) -> list[Effect]:
        return self.feed(ports.WorkChanged(pending))

    def executed(self, height: int) -> list[Effect]:
        return self.feed(ports.Executed(Height(height)))

    def advance(self, period_ms: int) -> list[Effect]:
        """Advance the clock, fire the timers that expire in order, and return all effects."""
        until_ms = self.now_ms + period_ms
        effects: list[Effect] = []
        while self.timers:
            # Timers that expire together fire in the alphabetical order of their kinds.
            timer = min(self.timers, key=lambda timer: (self.timers[timer], timer.kind.value))
            if self.timers[timer] > until_ms:
                break
            self.now_ms = max(self.now_ms, self.timers.pop(timer))
            effects += self.feed(ports.TimerFired(timer))
        self.now_ms = until_ms
        self.effects = effects
        return effects

    def restart(
        self, *, finalized: Block | None = None, lose_unsynced: bool = False, **changes: Any
    ) -> DrivenReplica:
        """Return a new replica that starts from this disk, with ``finalized`` as its head."""
        proposals = [*self.disk.proposals, *self.received_proposals]
        headers = {block_hash(CHAIN_ID, p.header): p.header for p in proposals}
        restored = Restored(
            finalized=self.net.base_header if finalized is None else finalized.header,
            sign_floor=self.disk.sign_floor,
            votes=tuple(self.disk.votes),
            certificates=(
                *self.disk.certificates,
                *(() if lose_unsynced else self.disk.unsynced),
            ),
            blocks=tuple(headers[digest] for digest in self.disk.blocks if digest in headers),
            proposals=tuple(self.disk.proposals),
            **changes,
        )
        return DrivenReplica(
            self.net,
            self.own_index,
            restored=restored,
            connect=(),
            start_ms=5_000,
            checkpoints=self.checkpoints,
        )

    # --- Inspecting effects -----------------------------------------------------------------------

    def all_of[E](self, kind: type[E], effects: Iterable[Effect] | None = None) -> list[E]:
        """Return the effects of a type. By default, search the effects of the last input."""
        return [e for e in (self.effects if effects is None else effects) if isinstance(e, kind)]

    def sent[M](self, kind: type[M], effects: Iterable[Effect] | None = None) -> list[M]:
        """Return the sent or broadcast messages of a type, by default for the last input."""
        found = self.effects if effects is None else effects
        messages = [e.message for e in found if isinstance(e, ports.Broadcast | ports.Send)]
        return [message for message in messages if isinstance(message, kind)]

    def votes_cast(self, effects: Iterable[Effect] | None = None) -> list[tuple[VoteKind, int]]:
        """Return the kind and view of each vote that this node sent, including in proposals."""
        votes = self.sent(Vote, effects)
        votes += [p.leader_vote for p in self.sent(Proposal, effects)]
        return [(v.kind, v.view) for v in votes if v.voter == self.own_index]

    def finalized(self, effects: Iterable[Effect] | None = None) -> list[Digest]:
        return [h for e in self.all_of(ports.Finalize, effects) for h in e.blocks]

    @property
    def view(self) -> int:
        return self.replica.view
