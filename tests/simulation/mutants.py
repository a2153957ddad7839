"""Nodes with one defence removed: the simulator must notice each of them.

A simulator that finds nothing proves little until it has found bugs that are known to be there.
Every mutant replaces parts of the production code for a while and names the invariants that it must
break, and how many seeds that may take; or it names the story that notices it, where other defences
hide it from random runs. Replacements live here, never in the code that they break.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from itertools import count, islice
from typing import Any, Final, NamedTuple
from unittest.mock import patch

import msgspec

from consensus import engine, rounds, rules
from consensus.catchup import CatchUp
from consensus.engine import Engine
from consensus.epochs import Replica
from consensus.guard import Guard, Quarantine
from consensus.messages import Certificate, Proposal
from consensus.ports import Effect, EpochOpened, Outbox, PeerId, Persist, Restored, Verdict
from consensus.rounds import Tally
from ledger.block import Block, Header, block_hash
from ledger.validators import ValidatorSet, Value, VoteKind
from ledger.values import ZERO_DIGEST, Digest, StrictDecoder, View
from node.blocks import validation
from node.blocks.validation import BlockValidator, payload_matches_header
from node.sync import fetches
from node.sync.fetches import BadResponse, Fetch, FetchedBlock
from p2p.messages import BLOCK_WIRE_BYTES_MAX, Response
from storage.chain import ChainStore
from tests.simulation import process
from tests.simulation import test_scenarios as stories
from tests.simulation.checker import Violation
from tests.simulation.options import Options, expand
from tests.simulation.simulation import run

Replacement = tuple[object, str, object]
"""Module or class, the name in it, and what stands there instead."""


def nothing(*_: object) -> None:
    """Do nothing, say nothing, refuse nothing."""


# --- own votes and what is on disk ----------------------------------------------------------------


def permits_without_nullified(self: Guard, kind: VoteKind, view: View, value: Value) -> bool:
    """The guard forgets that it gave a view up."""
    mine = [vote for vote in self.votes(view) if vote.kind is not VoteKind.NULLIFY]
    is_free = kind is VoteKind.NULLIFY or all(vote.value == value for vote in mine)
    return self.may_vote(view) and is_free


def persisting(**left_out: Any) -> Replacement:
    """Let every ``Persist`` lack a part."""
    take, without = Outbox.take, partial(msgspec.structs.replace, **left_out)

    def take_less(self: Outbox) -> list[Effect]:
        return [without(each) if isinstance(each, Persist) else each for each in take(self)]

    return Outbox, "take", take_less


restore = Engine.restore


def restore_without_count(self: Engine, restored: Restored) -> None:
    """After a restart own votes are sent again, but not counted here."""
    restore(self, restored)
    kept = [each for each in self.queue if each.func != self.count_vote]
    self.queue.clear()
    self.queue.extend(kept)


def restore_without_quarantine(self: Engine, restored: Restored) -> None:
    """A node that lost its disk votes at once."""
    restore(self, replace(restored, quarantined=False))


report = Quarantine.report


def report_once(self: Quarantine, index: int, view: View) -> View:
    """The first answer ends a quarantine."""
    report(self, index, view)
    return type(view)(self._highest_view + 1)


# --- quorums, and what is believed of others ------------------------------------------------------


def is_two_thirds(self: ValidatorSet, mask: int) -> bool:
    """``>=`` instead of ``>``: differs where three divides the number of validators."""
    return 3 * mask.bit_count() >= 2 * self.size and all(
        2 * (mask & chamber).bit_count() >= chamber.bit_count() for chamber in self._chambers
    )


def is_without_chambers(self: ValidatorSet, mask: int) -> bool:
    """Two thirds of all decide, whoever they are."""
    return 3 * mask.bit_count() > 2 * self.size


missing_ancestry = rules.missing_ancestry


def only_parent(*arguments: Any) -> list[View]:
    """A3 is not applied: skipped views need no nullification."""
    return [view for view in missing_ancestry(*arguments) if view == arguments[1]]


on_certificate = Engine.on_certificate


def take_stubbornly(self: Engine, certificate: Certificate, source: PeerId | None) -> None:
    """Who has given a view up takes no notarization of it."""
    has_nullified = self.guard.find_vote(certificate.view, VoteKind.NULLIFY) is not None
    if certificate.kind is not VoteKind.NOTARIZE or not has_nullified:
        on_certificate(self, certificate, source)


# --- epochs ---------------------------------------------------------------------------------------

validate_header = rules.validate_header


def check_as_usual(header: Header, parent: Header, *rest: Any) -> None:
    """A boundary block may have a child in its own epoch."""
    plain = msgspec.structs.replace(parent, next_validator_set_hash=ZERO_DIGEST)
    validate_header(header, plain, *rest)


open_epoch = Replica._open_epoch


def open_with_old_set(self: Replica, now_ms: int, event: EpochOpened) -> list[Effect]:
    """The engine of a new epoch counts by the set before."""
    config = replace(event.config, validators=self._config.validators)
    return open_epoch(self, now_ms, msgspec.structs.replace(event, config=config))


schedules = ChainStore.schedules


def schedules_with_base(self: ChainStore, above: int) -> Any:
    """The set that opened an epoch counts as scheduled in it (V5)."""
    return schedules(self, above - 1)


def is_whole(proposal: Proposal) -> bool:
    """A boundary block that is proposed again is refused for its empty payload."""
    return payload_matches_header(proposal.payload, proposal.header)


# --- fetching -------------------------------------------------------------------------------------

decode_block = StrictDecoder(Block, BLOCK_WIRE_BYTES_MAX).decode


def believe_body(chain_id: Digest, data: bytes) -> FetchedBlock:
    """A block is known by its header, whatever comes with it."""
    block = decode_block(data)
    return FetchedBlock(block_hash(chain_id, block.header), block)


take_answer = Fetch.on_response


def blame_silence(self: Fetch, peer: PeerId, answer: Response | None, now_ms: int) -> Any:
    """Who does not have a block, or whose answer was lost, is penalised."""
    if answer is None and not self.is_done:
        self.reject(peer, BadResponse("none"), now_ms)
        return None
    return take_answer(self, peer, answer, now_ms)


# --- the table ------------------------------------------------------------------------------------


def is_cheap(options: Options) -> bool:
    """Leave out what is slow to run, unless only that can show it."""
    return not options.real_signatures


def has(actor: str, options: Options) -> bool:
    """Say whether a validator of this behaviour takes part."""
    return actor in str(options.byzantine)


def changes(options: Options) -> bool:
    """Say whether sets change, for long enough."""
    return options.change_every_ms > 0 and options.safety_ms >= 6_000


def forged(rule: str) -> Callable[[], None]:
    """Return the story in which this rule is broken, and nothing else."""

    def story() -> None:
        stories.test_block_that_breaks_one_rule_gets_no_honest_vote(rule)

    story.__name__ = f"block that breaks {rule}"
    return story


has_forger, has_liar = partial(has, "forger"), partial(has, "liar")


@dataclass(frozen=True, slots=True)
class Mutant:
    """One removed defence."""

    name: str
    replaced: Replacement
    breaks: str = ""
    """Invariants of which one must be reported."""
    seeds_max: int = 40
    """Fitting seeds within which it must be found."""
    fits: Callable[[Options], bool] = is_cheap
    """Which seeds can show it."""
    story: Callable[[], None] | None = None
    """Notices it instead of random seeds."""
    also: Replacement | None = None
    """A second defence that would hide the lack of the first."""


MUTANTS: Final = (
    Mutant(
        "guard without nullified",
        (Guard, "permits", permits_without_nullified),
        "I3 I2 I1",
        200,
    ),
    Mutant("votes not persisted", persisting(votes=()), "I4"),
    Mutant("block bodies not persisted", persisting(blocks=()), "I4"),
    Mutant("notarizations not persisted", persisting(certificates=()), "I4"),
    Mutant("own proposals not persisted", persisting(proposal=None), "I4"),
    Mutant(
        "own votes not tallied after restart",
        (Engine, "restore", restore_without_count),
        story=stories.test_crash_of_all_nodes_after_a_synced_nullification_leaves_the_view,
    ),
    Mutant(
        "no quarantine after loss of the disk",
        (Engine, "restore", restore_without_quarantine),
        "I3 H",
        100,
        lambda options: options.disk_loss != "",
    ),
    Mutant(
        "quarantine ends after one answer",
        (Quarantine, "report", report_once),
        story=stories.test_quarantine_lasts_until_a_quorum_has_answered,
    ),
    Mutant(
        "quorum of at least two thirds",
        (ValidatorSet, "has_quorum", is_two_thirds),
        "I2",
        fits=lambda options: (options.government + options.commercial) % 3 == 0,
    ),
    Mutant(
        "chambers do not count",
        (ValidatorSet, "has_quorum", is_without_chambers),
        "I2",
        80,
        lambda options: options.commercial > 2,
    ),
    Mutant(
        "signatures unchecked",
        (Tally, "verify_vote", lambda *_: True),
        "I2 I9 I3 H",
        fits=has_liar,
    ),
    Mutant(
        "certificates unchecked",
        (rounds, "verify_certificate", nothing),
        "I2 H CRASH",
        fits=has_liar,
    ),
    Mutant(
        "headers unchecked",
        (engine, "validate_header", nothing),
        "V I7 I8 CRASH",
        fits=has_forger,
    ),
    Mutant("skips unchecked", (engine, "missing_ancestry", only_parent), "I6 I1 H", 80, has_forger),
    Mutant(
        "views ahead unlimited",
        (engine, "VIEWS_AHEAD_MAX", 2**63),
        "I10",
        10,
        lambda options: has("flooder", options) and options.safety_ms >= 6_000,
    ),
    Mutant(
        "used nonces unchecked",
        (validation, "AncestorNonces", lambda *_: frozenset()),
        story=forged("V6 transaction of an ancestor"),
    ),
    Mutant(
        "roots unchecked",
        (BlockValidator, "_validate_execution_results", lambda *_: Verdict.VALID),
        story=forged("V3 state root"),
    ),
    Mutant("clock unchecked", (validation, "TIME_AHEAD_MS_MAX", 2**62), "V", 200, has_forger),
    Mutant(
        "bodies unchecked",
        (validation, "validate_body", nothing),
        story=forged("V6 transaction twice"),
    ),
    Mutant(
        "fetched bodies believed",
        (fetches, "_decode_and_match", believe_body),
        "CRASH",
        fits=lambda options: has("false server", options) and is_cheap(options),
    ),
    Mutant("silence blamed", (Fetch, "on_response", blame_silence), "I9"),
    Mutant("nothing repeated", (Engine, "retry", nothing), "LIVE"),
    Mutant(
        "no relay",
        (Engine, "relay", nothing),
        story=stories.test_certificate_that_one_node_formed_reaches_the_others_before_any_retry,
    ),
    Mutant(
        "no certificates_missing_from",
        (CatchUp, "certificates_missing_from", nothing),
        story=stories.test_observer_that_missed_the_end_is_helped_by_idle_validators,
    ),
    Mutant(
        "certificates not asked for",
        (CatchUp, "request_certificates", nothing),
        story=stories.test_node_that_missed_more_nullifications_than_a_proposal_carries_asks_for_them,
    ),
    Mutant(
        "certificates not served",
        (CatchUp, "certificate_page", nothing),
        story=stories.test_node_that_missed_more_nullifications_than_a_proposal_carries_asks_for_them,
    ),
    Mutant(
        "nullifier ignores notarization",
        (Engine, "on_certificate", take_stubbornly),
        "LIVE",
        200,
    ),
    Mutant(
        "boundary extended instead of repeated",
        (engine, "is_boundary", lambda _: False),
        also=(engine, "validate_header", check_as_usual),
        story=stories.test_boundary_block_that_misses_its_view_is_proposed_again,
    ),
    Mutant(
        "repeated boundary block not taken",
        (process, "has_valid_payload", is_whole),
        story=stories.test_boundary_block_that_misses_its_view_is_proposed_again,
    ),
    Mutant(
        "votes counted by the old set",
        (Replica, "_open_epoch", open_with_old_set),
        "I1 I2 I4 I9 LIVE CRASH",
        fits=changes,
    ),
    Mutant(
        "schedule interval closed at both ends",
        (ChainStore, "schedules", schedules_with_base),
        "V5",
        200,
        changes,
    ),
    Mutant(
        "votes of the old epoch counted in the new one",
        (Engine, "is_current_epoch", lambda *_: True),
        "I1 I2 I3 I9 H CRASH",
        80,
        changes,
        also=(Replica, "_epoch_of", lambda self, _: self._config.epoch),
    ),
    Mutant(
        "closing certificate not served",
        (Replica, "_on_earlier_epoch", lambda *_: []),
        story=stories.test_straggler_learns_at_once_how_its_epoch_ended,
    ),
)
"""All mutants; each must be found."""


class Finding(NamedTuple):
    """How a mutant was found."""

    mutant: str
    by: str
    """Invariant, or the name of the story; empty if it was not found."""
    seeds: int
    """Fitting seeds run, the one that found it included; 0 for a story."""
    seed: int | None
    detail: str


def find(mutant: Mutant) -> Finding:
    """Run fitting seeds, or the story, until the mutant is noticed."""
    also = patch.object(*mutant.also) if mutant.also else nullcontext()
    with patch.object(*mutant.replaced), also:
        if mutant.story is not None:
            name = mutant.story.__name__.removeprefix("test_").replace("_", " ")
            try:
                mutant.story()
            except (AssertionError, Violation) as noticed:
                return Finding(mutant.name, name, 0, None, str(noticed).split("\n", 1)[0])
            return Finding(mutant.name, "", 0, None, "the story went on as usual")
        fitting = (options for options in map(expand, count()) if mutant.fits(options))
        seen: set[str] = set()
        for number, options in enumerate(islice(fitting, mutant.seeds_max), 1):
            result = run(options)
            if result.invariant and result.invariant in mutant.breaks.split():
                return Finding(mutant.name, result.invariant, number, options.seed, result.detail)
            if result.invariant is not None:
                seen.add(f"{result.invariant} of {options.seed}: {result.detail[:200]}")
    return Finding(mutant.name, "", mutant.seeds_max, None, "; ".join(sorted(seen)))
