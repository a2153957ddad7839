"""Reads a scenario, plays it to one engine and writes down what the engine does.

A scenario begins with a line that has `this node is X`, after `network of G government and C
commercial validators` if that is not 2 and 2; `, in doubt about its votes` may follow. Validators
are named A, B, C, ... in the order of their turns in epoch 0: A leads view 1 of it. The next letter
is an observer, who joins in the next epoch. A block is named `b` and its view, or `e` and its view
if it has no transactions, or `s` if it is a boundary block, whose set has that joiner, or `r` if A
leaves too; `b2 on b1` says what it is built on, the base if nothing is said; `b1'` is another block
of the same view. A line that begins with `*` happens to the node; the indented lines below are what
it does, in order. The rest is commentary.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from string import ascii_uppercase
from typing import Any, Final

import msgspec

from consensus import ports
from consensus.messages import (
    Certificate,
    CertificateMessage,
    ConsensusMessage,
    GetCertificates,
    GetProposal,
    Proposal,
    Status,
    StatusRequest,
)
from consensus.ports import Effect, PeerId, Restored, Verdict
from ledger.validators import NULL_VALUE, Chamber, Validator, ValidatorSet, Value, Vote, VoteKind
from ledger.values import Digest, Epoch, Height, PublicKey, Signature, View
from tests.world.engine import Block, Driven, Net

HEADING: Final = re.compile(
    r"(?:network of (\d+) government and (\d+) commercial validators, )?"
    r"[Tt]his node is ([A-Z])(, in doubt about its votes)?"
)
NAME: Final = r"[besr]\d+'?"
BLOCK: Final = rf"({NAME})(?: on ({NAME}))?"
BAD: Final = "( with a bad signature)?"
NONCE: Final = b"fresh nonce 1234"
NOUNS: Final = {
    VoteKind.NOTARIZE: "notarization",
    VoteKind.NULLIFY: "nullification",
    VoteKind.FINALIZE: "finalization",
}


class Scenario:
    """One node, the names of what it meets, and the reader of its lines."""

    def __init__(self, government: int, commercial: int, me: str, *, in_doubt: bool) -> None:
        self.net = Net(government, commercial)
        self.joiner = Validator(
            "joiner", "joiner", Chamber.GOVERNMENT, PublicKey(b"j" * 32), PublicKey(b"k" * 32)
        )
        turns = (self.net.validators[self.net.leader(v)] for v in range(1, self.net.n + 1))
        self.who = dict(zip(ascii_uppercase, [*turns, self.joiner], strict=False))
        self.before: Net | None = None
        self.letter = me
        self.base = "genesis"
        self.blocks: dict[str, Block] = {"genesis": self.net.base}
        self.names: dict[Digest, str] = {self.net.base.hash: "genesis"}
        restored = Restored(self.net.base_header, quarantined=in_doubt, nonce=NONCE)
        self.node = Driven(self.net, self._place(me), restored=restored)
        self.node.judge = None
        self.commands: list[tuple[str, Callable[..., object]]] = [
            (r"transactions wait", lambda: self.node.work()),
            (r"no transactions wait", lambda: self.node.work(pending=False)),
            (rf"([A-Z]) proposes {BLOCK}(?:, skipping ([\d, ]+))?", self._proposes),
            (rf"the application builds {BLOCK}", self._builds),
            (r"the application has nothing to build", self._builds_nothing),
            (rf"the application finds ({NAME}) (VALID|INVALID|NOT_YET)", self._finds),
            (rf"([A-Z]) repeats ({NAME}) in view (\d+)", self._repeats),
            (rf"([A-Z]) votes (.+?){BAD}", lambda x, vote, bad: self._votes(x, x, vote, bad)),
            (rf"([A-Z]) passes on that ([A-Z]) votes (.+?){BAD}", self._votes),
            (r"([A-Z]), in the epoch before, votes NULLIFY (\d+)", self._votes_late),
            (r"([A-Z]), in the next epoch, tells that it is in view 1", self._tells_early),
            (rf"the epoch after ({NAME}) begins", self._begins),
            (rf"([A-Z]) relays the (\w+) of (\S+)(?: in view (\d+))?( by all)?{BAD}", self._relays),
            (rf"the whole block {BLOCK} arrives", self._arrives),
            (r"height (\d+) is executed", lambda h: self.node.executed(int(h))),
            (r"(\d+) ms pass", lambda ms: self.node.advance(int(ms))),
            (rf"there are the blocks ((?:{NAME}(?: on {NAME})?(?:, )?)+)", self._there_are),
            (r"([A-Z]) connects", lambda x: self.node.feed(ports.PeerConnected(self._peer(x)))),
            (
                r"([A-Z]) disconnects",
                lambda x: self.node.feed(ports.PeerDisconnected(self._peer(x))),
            ),
            (
                r"([A-Z]) (tells|answers) that it is in view (\d+)( without proof)?"
                r"(?:, and votes (no more|from view \d+))?",
                self._tells,
            ),
            (r"([A-Z]) asks for certificates of views (\d+) to (\d+)", self._asks_for_views),
            (r"([A-Z]) asks for the proposal of view (\d+)", self._asks_for_proposal),
            (r"([A-Z]) asks for status", lambda x: self._hears(x, StatusRequest(NONCE))),
            (r"the application will find every block (VALID|INVALID|NOT_YET)", self._judges),
            (r"the operator looks", list),
            (r"the node crashes(, loses what was not synced)? and starts again", self._restarts),
        ]

    def happens(self, line: str) -> list[str]:
        """Play one line and return what the node does."""
        for pattern, command in self.commands:
            match = re.fullmatch(pattern, line)
            if match is not None:
                before = self.node, len(self.node.history)
                command(*match.groups())
                start = before[1] if self.node is before[0] else 0
                happened = zip(self.node.history[start:], self.node.times[start:], strict=True)
                told = [self._tell(effect, at_ms) for effect, at_ms in happened]
                return [*told, self._status()] if line == "the operator looks" else told
        raise ValueError(f"no scenario knows the line {line!r}")

    # --- what happens -----------------------------------------------------------------------------

    def _there_are(self, blocks: str) -> None:
        for block in blocks.split(", "):
            name, _, parent = block.partition(" on ")
            self._block(name, parent or None)

    def _proposes(self, who: str, name: str, parent: str | None, skipped: str | None) -> None:
        views = [int(view) for view in (skipped or "").split(",") if view]
        skips = [self.net.nullification(view) for view in views]
        block = self._block(name, parent)
        self.node.receive(self.net.proposal(block, skips), self._index(who))

    def _builds(self, name: str, parent: str | None) -> None:
        """The application uses the parent certificate that it was given."""
        request = next(
            e for e in reversed(self.node.history) if isinstance(e, ports.RequestProposal)
        )
        certificate = request.parent_certificate
        block = self._block(name, parent, certificate)
        self.node.built(block)

    def _builds_nothing(self) -> None:
        self.node.feed(ports.Built(View(self.node.view), None, b""))

    def _finds(self, name: str, verdict: str) -> None:
        self.node.feed(ports.Verified(self.blocks[name].hash, Verdict[verdict]))

    def _repeats(self, who: str, name: str, view: str) -> None:
        self.node.receive(self.net.repeated(self.blocks[name], int(view)), self._index(who))

    def _votes(self, source: str, who: str, what: str, bad: str | None) -> None:
        kind, name, *in_view = what.replace(" in view", "").split(" ")
        index, value, view = self._index(who), NULL_VALUE, name
        if kind != "NULLIFY":
            block = self._block(name)
            view = in_view[0] if in_view else str(block.view)
            value = Value(block.view, block.hash) if in_view else block.value
        changes = {"signature": Signature(bytes(64))} if bad else {}
        self._hears(source, self.net.vote(VoteKind[kind], index, int(view), value, **changes))

    def _hears(self, who: str, message: ConsensusMessage) -> None:
        self.node.feed(ports.Received(self._peer(who), message))

    def _asks_for_views(self, who: str, first: str, last: str) -> None:
        self._hears(who, GetCertificates(self.net.epoch, View(int(first)), View(int(last))))

    def _asks_for_proposal(self, who: str, view: str) -> None:
        self._hears(who, GetProposal(self.net.epoch, View(int(view))))

    def _judges(self, verdict: str) -> None:
        self.node.judge = Verdict[verdict]

    def _votes_late(self, who: str, view: str) -> None:
        assert self.before is not None
        index = self.before.validators.index_of_key(self.who[who].consensus_key)
        assert index is not None
        vote = self.before.vote(VoteKind.NULLIFY, index, int(view))
        self._hears(who, vote)

    def _tells_early(self, who: str) -> None:
        epoch = Epoch(self.net.epoch + 1)
        status = Status(b"", epoch, View(1), Height(0), None, None, None, View(1))
        self._hears(who, status)

    def _begins(self, name: str) -> None:
        """The driver has executed the boundary block."""
        boundary, self.closing = self.blocks[name], self.net.finalization(self.blocks[name])
        self.before, self.net = self.net, Net(members=self._next_set(name), after=boundary)
        self.base, self.blocks = name, {name: boundary}
        self.node.open(self.net, self._place(self.letter), self.closing)

    def _next_set(self, name: str) -> ValidatorSet:
        gone = self.who["A"] if name.startswith("r") else None
        return ValidatorSet([*(v for v in self.net.validators if v != gone), self.joiner])

    def _relays(
        self, who: str, noun: str, what: str, view: str | None, all_: str | None, bad: str | None
    ) -> None:
        kind = next(kind for kind, name in NOUNS.items() if name == noun)
        signers = range(self.net.n) if all_ else None
        if kind is VoteKind.NULLIFY:
            certificate = self.net.nullification(int(what), signers)
        else:
            block = self._block(what)
            value = block.value if view is None else Value(block.view, block.hash)
            certificate = self.net.certificate(kind, int(view or block.view), value, signers)
        if bad:
            forged = bytes(len(certificate.signatures))
            certificate = msgspec.structs.replace(certificate, signatures=forged)
        self._hears(who, CertificateMessage((certificate,)))

    def _arrives(self, name: str, parent: str | None) -> None:
        block = self._block(name, parent)
        self.node.feed(ports.BlockReceived(block.header, block.parent_certificate))

    def _tells(
        self, who: str, how: str, view: str, unproven: str | None, votes: str | None
    ) -> None:
        proof = None if view == "1" or unproven else self.net.nullification(int(view) - 1)
        votes_from = None if votes == "no more" else View(int((votes or "1").split()[-1]))
        place = (self.net.epoch, View(int(view)), Height(0))
        nonce = NONCE if how == "answers" else b""
        self._hears(who, Status(nonce, *place, proof, None, None, votes_from))

    def _restarts(self, loses: str | None) -> None:
        past: dict[str, Any] = {}
        if self.before is not None:
            past = {"finalized": self.blocks[self.base], "closing_certificates": (self.closing,)}
        self.node = self.node.restart(lose_unsynced=bool(loses), **past)
        self.node.judge = None

    def _block(
        self, name: str, parent: str | None = None, certificate: Certificate | None = None
    ) -> Block:
        if name not in self.blocks:
            view = int(name.strip("besr'"))
            changes: dict[str, Any] = {"time_ms": 9_999} if name.endswith("'") else {}
            if name.startswith("e"):
                changes |= {"transaction_count": 0, "body_bytes": 0}
            parent_block = self.blocks[parent or self.base]
            if name[0] in "sr":
                block = self.net.boundary(view, parent_block, self._next_set(name), **changes)
            else:
                block = self.net.block(view, parent_block, **changes)
            if certificate is not None:
                block = self.net.certified_by(block, certificate)
            self.blocks[name] = block
            self.names[block.hash] = name
        return self.blocks[name]

    def _place(self, letter: str) -> int | None:
        return self.net.validators.index_of_key(self.who[letter].consensus_key)

    def _index(self, letter: str) -> int:
        index = self._place(letter)
        assert index is not None
        return index

    def _peer(self, letter: str) -> PeerId:
        return PeerId(self.who[letter].node_key)

    # --- what the node does -----------------------------------------------------------------------

    def _status(self) -> str:
        status = self.node.engine.status()
        facts = [f"view {status.view}", "active" if status.active else "resting"]
        facts.append(f"height {status.finalized_height} final")
        facts += ["in quarantine"] * status.quarantined + ["closed"] * status.closed
        facts += [f"silent: {''.join(map(self._letter, status.silent))}"] * bool(status.silent)
        timers = sorted(timer.kind.name for timer in status.timers)
        return ", ".join([*facts, f"timers: {' '.join(timers) or 'none'}"])

    def _letter(self, index: int) -> str:
        return next(x for x, who in self.who.items() if who == self.net.validators[index])

    def _who(self, peers: Iterable[PeerId]) -> str:
        nodes = set(peers)
        return ", ".join(x for x, who in self.who.items() if PeerId(who.node_key) in nodes)

    def _name(self, value: Value, view: View) -> str:
        name = self.names.get(value.block_hash, value.block_hash.hex()[:8])
        block = self.blocks.get(name)
        is_repeated = block is not None and block.view < view
        return f"{name} in view {view}" if is_repeated else name

    def _certificate(self, certificate: Certificate) -> str:
        if certificate.kind is VoteKind.NULLIFY:
            return f"nullification of {certificate.view}"
        return f"{NOUNS[certificate.kind]} of {self._name(certificate.value, certificate.view)}"

    def _vote(self, vote: Vote) -> str:
        is_null = vote.kind is VoteKind.NULLIFY
        return f"{vote.kind.name} {vote.view if is_null else self._name(vote.value, vote.view)}"

    def _message(self, message: ConsensusMessage) -> str:
        if isinstance(message, Vote):
            return f"vote {self._vote(message)}"
        if isinstance(message, Proposal):
            skips = ", ".join(str(skip.view) for skip in message.skips)
            return f"proposal {self._name(message.value, message.view)}" + (
                f", skipping {skips}" * bool(skips)
            )
        if isinstance(message, CertificateMessage):
            return ", ".join(map(self._certificate, message.certificates))
        if isinstance(message, Status):
            epoch = f" of epoch {message.epoch}" if message.epoch else ""
            return f"status: in view {message.view}{epoch}"
        if isinstance(message, GetCertificates):
            return f"request for certificates of views {message.first} to {message.last}"
        if isinstance(message, GetProposal):
            return f"request for the proposal of view {message.view}"
        assert isinstance(message, StatusRequest)
        return "request for status"

    def _tell(self, effect: Effect, now_ms: int) -> str:
        """Return the line that tells of an effect."""
        match effect:
            case ports.Persist():
                things = [f"vote {self._vote(vote)}" for vote in effect.votes]
                things += [f"block {self.names[digest]}" for digest in effect.blocks]
                things += map(self._certificate, effect.certificates)
                things += ["the proposal"] * (effect.proposal is not None)
                if effect.sign_floor is not None:
                    things.append(f"no vote up to view {effect.sign_floor.view}")
                return f"sync to disk: {', '.join(things)}"
            case ports.Store():
                return f"write: {', '.join(map(self._certificate, effect.certificates))}"
            case ports.Broadcast():
                return f"to all: {self._message(effect.message)}"
            case ports.Send():
                return f"to {self._who([effect.peer])}: {self._message(effect.message)}"
            case ports.SetTimer():
                after_ms = effect.at_ms - now_ms
                return f"set {effect.timer.kind.name} in {after_ms} ms"
            case ports.CancelTimer():
                return f"cancel {effect.timer.kind.name}"
            case ports.RequestProposal():
                name = next(n for n, b in self.blocks.items() if b.header == effect.parent)
                return f"ask for a block for view {effect.view} on {name}"
            case ports.RequestVerification():
                return f"ask for a verdict on {self.names[effect.block_hash]}"
            case ports.FetchBlock():
                return f"fetch {self.names[effect.block_hash]} from {self._who(effect.peers)}"
            case ports.FetchChain():
                source = f" from {self._who(effect.peers)}" if effect.target is None else ""
                return f"fetch the chain from height {effect.first}{source}"
            case ports.Finalize():
                return f"finalise {', '.join(self.names[digest] for digest in effect.blocks)}"
            case ports.ReportEvidence():
                votes = f"{self._vote(effect.first)} and {self._vote(effect.second)}"
                return f"evidence against {self._letter(effect.first.voter)}: {votes}"
            case ports.Penalize():
                return f"penalise {self._who([effect.peer])}: {effect.reason}"
            case ports.Halt():
                return f"halt: {effect.reason}"


def play(text: str) -> str:
    """Return the scenario with what the engine really does below each line that happens."""
    lines: list[str] = []
    scenario: Scenario | None = None
    for line in text.splitlines():
        heading = HEADING.search(line)
        if heading is not None:
            size = int(heading[1] or 2), int(heading[2] or 2)
            scenario = Scenario(*size, heading[3], in_doubt=heading[4] is not None)
        if line.startswith("    "):
            continue
        lines.append(line)
        if line.startswith("* "):
            if scenario is None:
                raise ValueError(f"expected a network before the line {line!r}")
            lines += ["    " + effect for effect in scenario.happens(line[2:])]
    return "\n".join(lines) + "\n"
