"""Parses a transcript, runs its inputs on one replica, and formats the resulting effects.

A transcript has three kinds of line:

* A line that starts with `*` is an input to the node. `Scenario.commands` lists the possible forms.
* The indented lines below an input are the effects that it causes, in order.
* All other lines are commentary.

Commentary that contains `this node is X` starts a new scenario with a fresh node. The phrase may be
preceded by `network of G government and C commercial validators, ` (the default is 2 and 2), and
followed by `, and it may have lost votes` to start the node in quarantine.

Validators are named A, B, C and so on, in the leader order of epoch 0, so A leads view 1. The next
unused letter is an observer that becomes a validator in epoch 1.

A block's name is a letter followed by its view:

* `b1` is a block with transactions, and `e1` is an empty block.
* `s1` is a boundary block that adds the observer to the validator set. `r1` also removes A.
* `b1'` is a second, different block of the same view.
* `b2 on b1` names the parent. The default parent is the base block of the epoch.
"""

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
from tests.support.engine import Block, DrivenReplica, Net

HEADING: Final = re.compile(
    r"(?:network of (\d+) government and (\d+) commercial validators, )?"
    r"[Tt]his node is ([A-Z])(, and it may have lost votes)?"
)
NAME: Final = r"[besr]\d+'?"
BLOCK: Final = rf"({NAME})(?: on ({NAME}))?"
BAD_SIGNATURE: Final = "( with a bad signature)?"
NONCE: Final = b"fresh nonce 1234"
CERTIFICATE_NAMES: Final = {
    VoteKind.NOTARIZE: "notarization",
    VoteKind.NULLIFY: "nullification",
    VoteKind.FINALIZE: "finalization",
}


class Scenario:
    """The node under test, the names of its peers and blocks, and the supported inputs."""

    def __init__(
        self, government: int, commercial: int, own_index: str, *, quarantined: bool
    ) -> None:
        self.net = Net(government, commercial)
        self.new_validator = Validator(
            "joiner", "joiner", Chamber.GOVERNMENT, PublicKey(b"j" * 32), PublicKey(b"k" * 32)
        )
        turns = (self.net.validators[self.net.leader(v)] for v in range(1, self.net.n + 1))
        self.validators = dict(zip(ascii_uppercase, [*turns, self.new_validator], strict=False))
        self.previous_net: Net | None = None
        self.own_letter = own_index
        self.base = "genesis"
        self.blocks: dict[str, Block] = {"genesis": self.net.base}
        self.names: dict[Digest, str] = {self.net.base.hash: "genesis"}
        restored = Restored(self.net.base_header, quarantined=quarantined, nonce=NONCE)
        self.node = DrivenReplica(self.net, self._find_index(own_index), restored=restored)
        self.node.auto_verdict = None
        self.commands: list[tuple[str, Callable[..., object]]] = [
            (r"transactions are waiting", lambda: self.node.work()),
            (r"no transactions are waiting", lambda: self.node.work(pending=False)),
            (rf"([A-Z]) proposes {BLOCK}(?:, skipping ([\d, ]+))?", self._proposes),
            (rf"the application builds {BLOCK}", self._builds),
            (r"the application has nothing to build", self._builds_nothing),
            (rf"the application finds ({NAME}) (VALID|INVALID|MISSING|NOT_YET)", self._finds),
            (rf"([A-Z]) repeats ({NAME}) in view (\d+)", self._repeats),
            (
                rf"([A-Z]) votes (.+?){BAD_SIGNATURE}",
                lambda x, vote, is_forged: self._votes(x, x, vote, is_forged),
            ),
            (rf"([A-Z]) forwards ([A-Z])'s vote (.+?){BAD_SIGNATURE}", self._votes),
            (r"([A-Z]), in the previous epoch, votes NULLIFY (\d+)", self._votes_in_previous_epoch),
            (r"([A-Z]), in the next epoch, reports that it is in view 1", self._reports_next_epoch),
            (rf"the epoch after ({NAME}) begins", self._open_epoch),
            (
                rf"([A-Z]) relays the (\w+) of (\S+)(?: in view (\d+))?"
                rf"( signed by all)?{BAD_SIGNATURE}",
                self._relays,
            ),
            (rf"the full block {BLOCK} arrives", self._arrives),
            (r"height (\d+) is executed", lambda h: self.node.executed(int(h))),
            (r"(\d+) ms pass", lambda ms: self.node.advance(int(ms))),
            (rf"these blocks exist: ((?:{NAME}(?: on {NAME})?(?:, )?)+)", self._declare_blocks),
            (r"([A-Z]) connects", lambda x: self.node.feed(ports.PeerConnected(self._peer(x)))),
            (
                r"([A-Z]) disconnects",
                lambda x: self.node.feed(ports.PeerDisconnected(self._peer(x))),
            ),
            (
                r"([A-Z]) (reports|responds) that it is in view (\d+)( without proof)?"
                r"(?:, and (cannot vote|may vote from view \d+))?",
                self._reports_status,
            ),
            (r"([A-Z]) asks for certificates of views (\d+) to (\d+)", self._asks_for_views),
            (r"([A-Z]) asks for the proposal of view (\d+)", self._asks_for_proposal),
            (r"([A-Z]) asks for status", lambda x: self._deliver(x, StatusRequest(NONCE))),
            (
                r"the application will find every block (VALID|INVALID|MISSING|NOT_YET)",
                self._set_auto_verdict,
            ),
            (r"the operator checks the status", list),
            (r"the node crashes(, loses its unsynced writes)? and restarts", self._restarts),
        ]

    def run_input(self, line: str) -> list[str]:
        """Run one input line, and return the lines that describe its effects."""
        for pattern, command in self.commands:
            match = re.fullmatch(pattern, line)
            if match is not None:
                node = self.node
                start = len(node.history)
                command(*match.groups())
                if self.node is not node:  # A restart begins a new history.
                    start = 0
                effects = zip(self.node.history[start:], self.node.times[start:], strict=True)
                lines = [self._format_effect(effect, at_ms) for effect, at_ms in effects]
                if line == "the operator checks the status":
                    lines.append(self._status())
                return lines
        raise ValueError(f"unknown transcript input {line!r}")

    # --- Inputs -----------------------------------------------------------------------------------

    def _declare_blocks(self, blocks: str) -> None:
        for block in blocks.split(", "):
            name, _, parent = block.partition(" on ")
            self._block(name, parent or None)

    def _proposes(self, letter: str, name: str, parent: str | None, skipped: str | None) -> None:
        views = [int(view) for view in (skipped or "").split(",") if view]
        skips = [self.net.nullification(view) for view in views]
        block = self._block(name, parent)
        self.node.receive(self.net.proposal(block, skips), self._index(letter))

    def _builds(self, name: str, parent: str | None) -> None:
        """Build the block with the parent certificate from the engine's latest request."""
        request = next(
            e for e in reversed(self.node.history) if isinstance(e, ports.RequestProposal)
        )
        certificate = request.parent_certificate
        block = self._block(name, parent, certificate)
        self.node.built(block)

    def _builds_nothing(self) -> None:
        self.node.feed(ports.Built(View(self.node.view), None, b""))

    def _finds(self, name: str, verdict: str) -> None:
        self.node.feed(ports.Validated(self.blocks[name].hash, Verdict[verdict]))

    def _repeats(self, letter: str, name: str, view: str) -> None:
        self.node.receive(self.net.repeated(self.blocks[name], int(view)), self._index(letter))

    def _votes(self, source: str, letter: str, vote: str, is_forged: str | None) -> None:
        kind, name, *in_view = vote.replace(" in view", "").split(" ")
        index = self._index(letter)
        value = NULL_VALUE
        view = name
        if kind != "NULLIFY":
            block = self._block(name)
            view = in_view[0] if in_view else str(block.view)
            value = Value(block.view, block.hash) if in_view else block.value
        changes = {"signature": Signature(bytes(64))} if is_forged else {}
        self._deliver(source, self.net.vote(VoteKind[kind], index, int(view), value, **changes))

    def _deliver(self, letter: str, message: ConsensusMessage) -> None:
        self.node.feed(ports.Received(self._peer(letter), message))

    def _asks_for_views(self, letter: str, first: str, last: str) -> None:
        self._deliver(letter, GetCertificates(self.net.epoch, View(int(first)), View(int(last))))

    def _asks_for_proposal(self, letter: str, view: str) -> None:
        self._deliver(letter, GetProposal(self.net.epoch, View(int(view))))

    def _set_auto_verdict(self, verdict: str) -> None:
        self.node.auto_verdict = Verdict[verdict]

    def _votes_in_previous_epoch(self, letter: str, view: str) -> None:
        assert self.previous_net is not None
        index = self.previous_net.validators.index_of_key(self.validators[letter].consensus_key)
        assert index is not None
        vote = self.previous_net.vote(VoteKind.NULLIFY, index, int(view))
        self._deliver(letter, vote)

    def _reports_next_epoch(self, letter: str) -> None:
        epoch = Epoch(self.net.epoch + 1)
        status = Status(b"", epoch, View(1), Height(0), None, None, None, View(1))
        self._deliver(letter, status)

    def _open_epoch(self, name: str) -> None:
        """Report that the boundary block is executed, which opens the next epoch."""
        boundary = self.blocks[name]
        self.closing_certificate = self.net.finalization(boundary)
        self.previous_net = self.net
        self.net = Net(members=self._next_set(name), after=boundary)
        self.base = name
        self.blocks = {name: boundary}
        self.node.open_epoch(self.net, self._find_index(self.own_letter), self.closing_certificate)

    def _next_set(self, name: str) -> ValidatorSet:
        removed = self.validators["A"] if name.startswith("r") else None
        return ValidatorSet([*(v for v in self.net.validators if v != removed), self.new_validator])

    def _relays(
        self,
        letter: str,
        noun: str,
        subject: str,
        view: str | None,
        signed_by_all: str | None,
        is_forged: str | None,
    ) -> None:
        kind = next(kind for kind, name in CERTIFICATE_NAMES.items() if name == noun)
        signers = range(self.net.n) if signed_by_all else None
        if kind is VoteKind.NULLIFY:
            certificate = self.net.nullification(int(subject), signers)
        else:
            block = self._block(subject)
            value = block.value if view is None else Value(block.view, block.hash)
            certificate = self.net.certificate(kind, int(view or block.view), value, signers)
        if is_forged:
            forged = bytes(len(certificate.signatures))
            certificate = msgspec.structs.replace(certificate, signatures=forged)
        self._deliver(letter, CertificateMessage((certificate,)))

    def _arrives(self, name: str, parent: str | None) -> None:
        block = self._block(name, parent)
        self.node.feed(ports.BlockReceived(block.header, block.parent_certificate))

    def _reports_status(
        self, letter: str, verb: str, view: str, unproven: str | None, votes: str | None
    ) -> None:
        proof = None if view == "1" or unproven else self.net.nullification(int(view) - 1)
        first_voting_view = (
            None if votes == "cannot vote" else View(int((votes or "1").split()[-1]))
        )
        status = Status(
            nonce=NONCE if verb == "responds" else b"",
            epoch=self.net.epoch,
            view=View(int(view)),
            executed_height=Height(0),
            previous_view=proof,
            notarization=None,
            finalization=None,
            first_voting_view=first_voting_view,
        )
        self._deliver(letter, status)

    def _restarts(self, loses: str | None) -> None:
        restored: dict[str, Any] = {}
        if self.previous_net is not None:
            restored = {
                "finalized": self.blocks[self.base],
                "closing_certificates": (self.closing_certificate,),
            }
        self.node = self.node.restart(lose_unsynced=bool(loses), **restored)
        self.node.auto_verdict = None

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

    def _find_index(self, letter: str) -> int | None:
        return self.net.validators.index_of_key(self.validators[letter].consensus_key)

    def _index(self, letter: str) -> int:
        index = self._find_index(letter)
        assert index is not None
        return index

    def _peer(self, letter: str) -> PeerId:
        return PeerId(self.validators[letter].node_key)

    # --- Formatting effects -----------------------------------------------------------------------

    def _status(self) -> str:
        status = self.node.replica.status()
        facts = [f"view {status.view}", "active" if status.active else "idle"]
        facts.append(f"height {status.finalized_height} final")
        if status.quarantined:
            facts.append("quarantined")
        if status.closed:
            facts.append("closed")
        if status.silent:
            facts.append(f"not voting: {''.join(map(self._letter, status.silent))}")
        timers = sorted(timer.kind.name for timer in status.timers)
        return ", ".join([*facts, f"timers: {' '.join(timers) or 'none'}"])

    def _letter(self, index: int) -> str:
        wanted = self.net.validators[index]
        return next(letter for letter, validator in self.validators.items() if validator == wanted)

    def _letters(self, peers: Iterable[PeerId]) -> str:
        nodes = set(peers)
        return ", ".join(
            letter
            for letter, validator in self.validators.items()
            if PeerId(validator.node_key) in nodes
        )

    def _name(self, value: Value, view: View) -> str:
        name = self.names.get(value.block_hash, value.block_hash.hex()[:8])
        block = self.blocks.get(name)
        is_repeated = block is not None and block.view < view
        return f"{name} in view {view}" if is_repeated else name

    def _certificate(self, certificate: Certificate) -> str:
        if certificate.kind is VoteKind.NULLIFY:
            return f"nullification of {certificate.view}"
        block_name = self._name(certificate.value, certificate.view)
        return f"{CERTIFICATE_NAMES[certificate.kind]} of {block_name}"

    def _vote(self, vote: Vote) -> str:
        is_null = vote.kind is VoteKind.NULLIFY
        return f"{vote.kind.name} {vote.view if is_null else self._name(vote.value, vote.view)}"

    def _message(self, message: ConsensusMessage) -> str:
        if isinstance(message, Vote):
            return f"vote {self._vote(message)}"
        if isinstance(message, Proposal):
            skips = ", ".join(str(skip.view) for skip in message.skips)
            text = f"proposal {self._name(message.value, message.view)}"
            return f"{text}, skipping {skips}" if skips else text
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

    def _format_effect(self, effect: Effect, now_ms: int) -> str:
        """Return the transcript line for an effect."""
        match effect:
            case ports.Persist():
                records = [f"vote {self._vote(vote)}" for vote in effect.votes]
                records += [f"block {self.names[digest]}" for digest in effect.blocks]
                records += map(self._certificate, effect.certificates)
                if effect.proposal is not None:
                    records.append("the proposal")
                if effect.sign_floor is not None:
                    records.append(f"sign floor at view {effect.sign_floor.view}")
                return f"sync to disk: {', '.join(records)}"
            case ports.Store():
                return f"write: {', '.join(map(self._certificate, effect.certificates))}"
            case ports.Broadcast():
                return f"to all: {self._message(effect.message)}"
            case ports.Send():
                return f"to {self._letters([effect.peer])}: {self._message(effect.message)}"
            case ports.SetTimer():
                after_ms = effect.at_ms - now_ms
                return f"set {effect.timer.kind.name} in {after_ms} ms"
            case ports.CancelTimer():
                return f"cancel {effect.timer.kind.name}"
            case ports.RequestProposal():
                name = next(n for n, b in self.blocks.items() if b.header == effect.parent)
                return f"request a block for view {effect.view} on {name}"
            case ports.RequestValidation():
                return f"request validation of {self.names[effect.block_hash]}"
            case ports.FetchBlock():
                part = "" if effect.outline is None else "the rest of "
                name = self.names[effect.block_hash]
                return f"fetch {part}{name} from {self._letters(effect.peers)}"
            case ports.CancelFetch():
                return f"cancel the fetch of {self.names[effect.block_hash]}"
            case ports.FetchChain():
                source = f" from {self._letters(effect.peers)}" if effect.target is None else ""
                return f"fetch the chain from height {effect.first}{source}"
            case ports.Finalize():
                return f"finalize {', '.join(self.names[digest] for digest in effect.blocks)}"
            case ports.ReportEvidence():
                votes = f"{self._vote(effect.first)} and {self._vote(effect.second)}"
                return f"evidence against {self._letter(effect.first.voter)}: {votes}"
            case ports.Penalize():
                return f"penalize {self._letters([effect.peer])}: {effect.reason}"
            case ports.Halt():
                return f"halt: {effect.reason}"


def play(text: str) -> str:
    """Return the transcript with its effect lines replaced by the actual effects."""
    lines: list[str] = []
    scenario: Scenario | None = None
    for line in text.splitlines():
        heading = HEADING.search(line)
        if heading is not None:
            size = int(heading[1] or 2), int(heading[2] or 2)
            scenario = Scenario(*size, heading[3], quarantined=heading[4] is not None)
        if line.startswith("    "):
            continue
        lines.append(line)
        if line.startswith("* "):
            if scenario is None:
                raise ValueError(f"expected 'this node is X' before the input {line!r}")
            lines += ["    " + effect for effect in scenario.run_input(line[2:])]
    return "\n".join(lines) + "\n"
