"""Byzantine validators that are scripted and do not run the consensus engine.

A :class:`Puppet` can sign any vote or proposal. All puppets of a run share their knowledge in one
:class:`Conspiracy`, and derive the current view from the certificates in it.
"""

from collections import defaultdict
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final

import msgspec

from consensus.messages import (
    Certificate,
    CertificateMessage,
    GetProposal,
    Proposal,
    Status,
    StatusRequest,
    certificate_hash,
    encode_certificate,
)
from consensus.ports import PeerId
from consensus.rules import EXECUTION_LAG_MAX, time_gap_ms
from ledger.block import Block, Header, block_hash, transactions_root
from ledger.transaction import wire_hash
from ledger.validators import NULL_VALUE, Value, Vote, VoteKind, vote_signing_bytes
from ledger.values import ZERO_DIGEST, Digest, Epoch, Height, View, encode
from p2p.messages import (
    BlockResponse,
    GetBlock,
    GetTransactions,
    HealthReport,
    Message,
    TransactionBatch,
    Transactions,
)
from tests.simulation.forgery import FORGERIES, PROPOSAL_ONLY_FORGERIES, Draft
from tests.simulation.universe import BLOCK_TRANSACTIONS_MAX

if TYPE_CHECKING:
    from tests.simulation.machine import Machine
    from tests.simulation.world import World


class Conspiracy:
    """The knowledge that the Byzantine validators of a run share about the newest epoch."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.blocks: dict[Digest, Block] = {}
        self.wires: dict[Digest, bytes] = {}
        self.headers: dict[Digest, Header] = {}
        self.open_epoch(Epoch(0), world.universe.header, world.universe.header_hash)

    def open_epoch(self, epoch: Epoch, base: Header, base_hash: Digest) -> None:
        """Move to a new epoch, and discard the proposals, votes and certificates of the old one."""
        self.epoch = epoch
        self.base_hash = base_hash
        self.proposals: dict[View, list[Proposal]] = defaultdict(list)
        self.certificates: dict[tuple[View, VoteKind], Certificate] = {}
        self.view = View(1)
        """The view after the highest certified view."""
        self._votes: dict[tuple[View, VoteKind, Value], dict[int, Vote]] = defaultdict(dict)
        self.headers[base_hash] = base

    def add_block(self, block: Block) -> Digest:
        """Record a block that a puppet built, and return its hash."""
        digest = self.world.checker.add_block(block.header)
        self.blocks[digest] = block
        self.headers[digest] = block.header
        return digest

    def learn(self, message: Message) -> None:
        """Record a message that a puppet received or signed."""
        if isinstance(message, Vote):
            self._learn_vote(message)
        elif isinstance(message, Proposal):
            self._learn_proposal(message)
        elif isinstance(message, CertificateMessage):
            for certificate in message.certificates:
                self._learn_certificate(certificate)
        elif isinstance(message, TransactionBatch):
            for wire in message.wires:
                self.wires.setdefault(wire_hash(wire), wire)

    def parents(self, view: View) -> list[tuple[View, Certificate | None]]:
        """Return the views whose block a proposal for ``view`` may extend, highest first."""
        found: list[tuple[View, Certificate | None]] = []
        for earlier in range(view - 1, 0, -1):
            notarization = self.certificates.get((View(earlier), VoteKind.NOTARIZE))
            if notarization is not None and notarization.value.block_hash in self.headers:
                found.append((View(earlier), notarization))
            if (View(earlier), VoteKind.NULLIFY) not in self.certificates:
                return found
        return [*found, (View(0), None)]

    def forbidden_parents(self, view: View) -> list[tuple[View, Certificate | None]]:
        """Return notarized views that rule A3 forbids as parents: a later view is not nullified."""
        allowed = {parent for parent, _ in self.parents(view)}
        notarized = sorted(v for v, kind in self.certificates if kind is VoteKind.NOTARIZE)
        return [
            (earlier, self.certificates[earlier, VoteKind.NOTARIZE])
            for earlier in notarized[-4:]
            if earlier < view and earlier not in allowed
        ]

    def skips(self, parent: View, view: View) -> tuple[Certificate, ...]:
        """Return up to 64 known nullifications between two views, which may be very far apart."""
        known = sorted(key for key in self.certificates if parent < key[0] < view)
        return tuple(self.certificates[key] for key in known if key[1] is VoteKind.NULLIFY)[:64]

    def _learn_proposal(self, proposal: Proposal) -> None:
        if proposal.epoch != self.epoch:
            return
        known = self.proposals[proposal.view]
        proposed_hash = proposal.value.block_hash
        if proposal not in known and len(known) < 4:
            known.append(proposal)
            if block_hash(self.world.universe.chain_id, proposal.header) == proposed_hash:
                self.headers[proposed_hash] = proposal.header
        self._learn_vote(proposal.leader_vote)
        for certificate in (proposal.parent_certificate, proposal.finalization, *proposal.skips):
            if certificate is not None:
                self._learn_certificate(certificate)

    def _learn_certificate(self, certificate: Certificate) -> None:
        if certificate.epoch != self.epoch:
            return
        self.certificates.setdefault((certificate.view, certificate.kind), certificate)
        self.view = max(self.view, View(certificate.view + 1))

    def _learn_vote(self, vote: Vote) -> None:
        members = self.world.checker.sets[self.epoch]
        if vote.epoch != self.epoch or not 0 <= vote.voter < members.size:
            return
        votes = self._votes[vote.view, vote.kind, vote.value]
        if vote.voter in votes or (vote.view, vote.kind) in self.certificates:
            return
        votes[vote.voter] = vote
        mask = sum(1 << voter for voter in votes)
        if self.world.checker.is_quorum(self.epoch, mask):
            bitmap = mask.to_bytes(members.bitmap_bytes, "little")
            signatures = b"".join(votes[voter].signature for voter in sorted(votes))
            certificate = Certificate(
                vote.kind, vote.epoch, vote.view, vote.value, bitmap, signatures
            )
            self._learn_certificate(certificate)


FLOOD_VOTES: Final = 400
"""Number of votes that a flooder signs in one burst."""

FLOOD_EVERY_MS: Final = 2_000
"""Interval between a flooder's bursts."""


class Puppet:
    """Base class of the scripted validators. Subclasses override ``lead`` and ``vote_on``."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.world = world = machine.world
        self.index = index = machine.index
        self.random: Random = world.random
        self.conspiracy = world.conspiracy
        self.peers = world.peers_of[index]
        self._sign = world.signer(index)
        self._led_views: set[tuple[Epoch, View]] = set()
        self._seen_values: set[tuple[Epoch, View, Digest]] = set()

    def start(self) -> None:
        self._machine.boot_without_node(self)

    def on_connected(self, peer: PeerId) -> None:
        if len(self._machine.network.connected()) >= self.world.universe.validators.size - 1:
            self._lead_if_leader()

    def on_disconnected(self, peer: PeerId) -> None:
        pass

    def has_backlog(self, peer: PeerId) -> bool:
        return False

    def on_message(self, peer: PeerId, message: Message) -> None:
        source = self.world.machine_of(peer).index
        self.conspiracy.learn(message)
        if isinstance(message, GetTransactions | GetBlock | StatusRequest | GetProposal):
            self._serve_request(source, message)
        if (
            isinstance(message, Vote | Proposal)
            and message.value != NULL_VALUE
            and message.epoch == self.conspiracy.epoch
        ):
            self.on_value(message.view, message.value)
        if not isinstance(message, Status | HealthReport):  # These only greet a new connection.
            self._lead_if_leader()

    def on_value(self, view: View, value: Value) -> None:
        """Schedule a vote for a recent value, the first time that the value is seen."""
        key = (self.conspiracy.epoch, view, value.block_hash)
        if view < self.conspiracy.view - 3 or key in self._seen_values or self.member is None:
            return
        self._seen_values.add(key)
        self._schedule_within(60, self.vote_on, view, value)

    def _schedule_within(
        self, limit_ms: int, action: Callable[..., None], *arguments: object
    ) -> None:
        """Schedule an action after a random delay. It is skipped if the epoch has ended by then."""
        epoch = self.conspiracy.epoch

        def act() -> None:
            if epoch == self.conspiracy.epoch:
                action(*arguments)

        self.world.after(self.random.randint(0, limit_ms), act)

    def vote_on(self, view: View, value: Value) -> None:
        """Broadcast a NOTARIZE vote for a value."""
        self.world.send(self.index, self.peers, self.vote(VoteKind.NOTARIZE, view, value))

    @property
    def member(self) -> int | None:
        """This validator's index in the newest epoch's set, or None if it is not a member."""
        key = self.world.key_of(self.index)
        members = self.world.checker.sets[self.conspiracy.epoch]
        return None if key is None else members.index_of_key(key)

    def vote(self, kind: VoteKind, view: View, value: Value) -> Vote:
        """Sign a vote without any check. A puppet outside the set signs as member 0."""
        epoch = self.conspiracy.epoch
        message = vote_signing_bytes(self.world.universe.chain_id, kind, epoch, view, value)
        member = self.member
        signed = Vote(kind, epoch, view, value, member or 0, self._sign(message))
        if member is not None:
            self.conspiracy.learn(signed)
        return signed

    def send(self, target: int, message: Message) -> None:
        self.world.send(self.index, (target,), message)

    def some_peers(self, share: float) -> tuple[int, ...]:
        """Return a random subset of the other nodes."""
        return tuple(peer for peer in self.peers if self.random.random() < share)

    def draft(self, view: View, *, forbidden: bool = False) -> Draft | None:
        """Return an unsigned proposal for a view, on a random allowed or forbidden parent."""
        conspiracy = self.conspiracy
        parents = conspiracy.forbidden_parents(view) if forbidden else conspiracy.parents(view)
        if not parents:
            return None
        parent_view, certificate = self.random.choice(parents)
        base_hash = conspiracy.base_hash
        parent_hash = base_hash if certificate is None else certificate.value.block_hash
        parent = self.conspiracy.headers.get(parent_hash)
        if parent is None:
            return None
        encoded = b"" if certificate is None else encode_certificate(certificate)
        wires: list[bytes] = []
        execution_lag = parent.height + 1 - parent.executed_height
        if execution_lag <= EXECUTION_LAG_MAX:
            pool = list(self.conspiracy.wires.values())[-3 * BLOCK_TRANSACTIONS_MAX :]
            wires = self.random.sample(pool, min(len(pool), self.random.randint(0, 3)))
        hashes = [wire_hash(wire) for wire in wires]
        now_ms = self.world.wall_ms() + self.random.randint(0, 50)
        roots: dict[str, Digest] = {}
        if parent.height == 0:  # The genesis header has no roots that could be copied.
            outcome = self.world.universe.outcome
            roots = {"state_root": outcome.state_root, "history_root": outcome.history_root}
        header = msgspec.structs.replace(
            parent,
            **roots,
            epoch=conspiracy.epoch,
            validator_set_hash=self.world.checker.sets[conspiracy.epoch].hash,
            next_validator_set_hash=ZERO_DIGEST,
            height=parent.height + 1,
            view=view,
            parent_hash=parent_hash,
            proposer=self.member or 0,
            time_ms=max(now_ms, parent.time_ms + time_gap_ms(max(1, execution_lag))),
            transactions_root=transactions_root(hashes),
            transaction_count=len(hashes),
            body_bytes=sum(map(len, wires)),
            parent_certificate_hash=certificate_hash(certificate),
            previous_boundary_hash=base_hash,
        )
        skips = self.conspiracy.skips(parent_view, view)
        extends_boundary = parent.next_validator_set_hash != ZERO_DIGEST and certificate is not None
        corruption = "V5 child of a boundary" if extends_boundary else None
        return Draft(Block(header, encoded, wires, ()), parent_view, certificate, skips, corruption)

    def propose(self, draft: Draft, view: View, targets: tuple[int, ...]) -> None:
        """Sign a proposal and send it to the given nodes."""
        digest = self.conspiracy.add_block(draft.block)
        if draft.corruption not in PROPOSAL_ONLY_FORGERIES:
            self.world.checker.add_block(draft.block.header, draft.corruption)
        for wire in draft.block.transactions:
            self.conspiracy.wires.setdefault(wire_hash(wire), wire)
        value = Value(draft.parent_view, draft.named or digest)
        if draft.corruption is not None:
            self.world.checker.forbidden[value] = draft.corruption
        if draft.named is not None:
            self.world.checker.headers[draft.named] = draft.block.header
        proposal = Proposal(
            epoch=self.conspiracy.epoch,
            view=view,
            value=value,
            header=draft.block.header,
            payload=b"".join(map(wire_hash, draft.block.transactions)),
            parent_certificate=draft.parent_certificate,
            skips=draft.skips,
            finalization=None,
            leader_vote=self.vote(VoteKind.NOTARIZE, view, value),
        )
        self.conspiracy.learn(proposal)
        self.world.send(self.index, targets, proposal)

    def lead(self, view: View) -> None:
        """Act as the leader of a view."""

    def _lead_if_leader(self) -> None:
        view = self.conspiracy.view
        epoch = self.conspiracy.epoch
        if (epoch, view) not in self._led_views and self.world.leader(epoch, view) == self.index:
            self._led_views.add((epoch, view))
            # Once the puppet is a suspect, only a prompt proposal is validated.
            self._schedule_within(self.random.choice((10, 300)), self.lead, view)

    def _serve_request(self, source: int, message: Message) -> None:
        if self.random.random() < 0.5:
            return
        if isinstance(message, GetTransactions):
            held = self.conspiracy.blocks.get(Digest(message.block_hash))
            wires = [] if held is None else held.transactions
            found = tuple(wires[i] for i in message.indexes if i < len(wires))
            self.send(source, Transactions(message.request_id, found))
        elif isinstance(message, GetBlock):
            block = self.conspiracy.blocks.get(Digest(message.block_hash))
            data = None if block is None else encode(block)
            self.send(source, BlockResponse(message.request_id, data))
        elif isinstance(message, GetProposal):
            for proposal in self.conspiracy.proposals.get(message.view, []):
                self.send(source, proposal)
        elif isinstance(message, StatusRequest):
            self.send(source, self._outdated_status(message.nonce))

    def _outdated_status(self, nonce: bytes) -> Status:
        """Return a status that reports an old view, with a valid certificate for it."""
        known = sorted(self.conspiracy.certificates)
        view = View(1)
        certificate = None
        if known:
            certificate = self.conspiracy.certificates[self.random.choice(known)]
            view = View(certificate.view + 1)
        epoch = self.conspiracy.epoch
        return Status(nonce, epoch, view, Height(0), certificate, None, None, View(1))


class Equivocator(Puppet):
    """Proposes different blocks to different nodes, and sends conflicting votes to random nodes."""

    def lead(self, view: View) -> None:
        drafts = [self.draft(view), self.draft(view)]
        half = self.some_peers(0.5)
        rest = tuple(peer for peer in self.peers if peer not in half)
        for draft, targets in zip(drafts, (half, rest), strict=True):
            if draft is not None:
                self.world.count("equivocating proposal")
                self.propose(draft, view, targets if self.random.random() < 0.8 else self.peers)

    def vote_on(self, view: View, value: Value) -> None:
        for kind, chance in ((VoteKind.NOTARIZE, 0.9), (VoteKind.FINALIZE, 0.6)):
            if self.random.random() < chance:
                targets = self.some_peers(0.7)
                self.world.send(self.index, targets, self.vote(kind, view, value))
        if self.random.random() < 0.4:
            nullify = self.vote(VoteKind.NULLIFY, view, NULL_VALUE)
            self.world.send(self.index, self.some_peers(0.6), nullify)
        self.world.count("vote for everything")
        if self.random.random() < 0.3:
            self._reveal_certificate()

    def _reveal_certificate(self) -> None:
        """Send one recent certificate to a single node."""
        recent = sorted(self.conspiracy.certificates)[-6:]
        if recent:
            certificate = self.conspiracy.certificates[self.random.choice(recent)]
            self.send(self.random.choice(self.peers), CertificateMessage((certificate,)))


class Forger(Puppet):
    """Proposes blocks that break one rule each, and votes like an honest validator."""

    def lead(self, view: View) -> None:
        if self.random.random() < 0.5:
            self.propose_to_all(view)
            return
        for peer in self.peers:
            self._propose_to(view, (peer,))

    def propose_to_all(self, view: View) -> None:
        """Send the same block to every peer."""
        self._propose_to(view, self.peers)

    def _propose_to(self, view: View, targets: tuple[int, ...]) -> None:
        skipping = self.draft(view, forbidden=True) if self.random.random() < 0.3 else None
        draft = skipping or self.draft(view)
        if draft is None:
            return
        if draft.corruption is not None:
            self.world.count(f"forged block: {draft.corruption}")
        if skipping is not None:
            self.world.count("forged block: A3 skips a view")
        elif draft.corruption is None and self.random.random() < 0.8:
            name = self.random.choice(sorted(FORGERIES))
            forged = FORGERIES[name](draft, self.world)
            if forged is not None:
                self.world.count(f"forged block: {name}")
                draft = msgspec.structs.replace(forged, corruption=name)
        self.propose(draft, view, targets)


class Flooder(Puppet):
    """Sends one node hundreds of votes for distant views and random values."""

    def start(self) -> None:
        self._victim = self.random.choice(self.peers)
        super().start()
        self.world.after(FLOOD_EVERY_MS // 4, self._flood)  # By then, it is connected.

    def lead(self, view: View) -> None:
        draft = self.draft(view)
        if draft is not None:
            self.propose(draft, view, self.peers)

    def _flood(self) -> None:
        base = self.conspiracy.view
        for _ in range(FLOOD_VOTES):
            distance_max = self.random.choice((1, 30, 10_000, 10**6, 2**40))
            view = View(max(1, base + self.random.randint(-3, distance_max)))
            value = Value(View(view - 1), Digest(self.random.randbytes(32)))
            kind = self.random.choice((VoteKind.NOTARIZE, VoteKind.FINALIZE))
            self.send(self._victim, self.vote(kind, view, value))
        self.world.count("flood of votes")
        self.world.after(FLOOD_EVERY_MS, self._flood)
