"""Scenarios in which a node loses its disk shortly before or after it becomes a validator (EP8)."""

from typing import Final

from consensus.rules import is_boundary
from ledger.instruments.governance import SetValidators
from ledger.validators import ValidatorSet, Vote, VoteKind
from ledger.values import Digest
from p2p.messages import Message
from tests.simulation.options import Options
from tests.simulation.test_scenarios import GOVERNANCE_MS, Scenario

JOINER: Final = 4
"""The index of the first joiner."""


def start_with_joiners(*names: str) -> Scenario:
    """Start a network of four, with joiners whose databases have replaced lost ones."""
    scenario = Scenario(Options(joiners=names, real_signatures=True))
    world = scenario.world
    scenario.wait_final(scenario.clients.submit(0), 1_000)
    for name in names:
        world.replace_disk(world.nodes[world.names[name]])
    return scenario


def admit_joiners(scenario: Scenario) -> None:
    world = scenario.world
    members = world.universe.all_validators
    change = SetValidators(ValidatorSet(members.values()).members)
    until_ms = world.wall_ms() + GOVERNANCE_MS
    wire = world.universe.change(world.random, 1, until_ms, change, members)
    scenario.clients.submit_wire(0, wire)


def test_two_restored_nodes_join_although_the_founders_are_no_quorum_without_them() -> None:
    scenario = start_with_joiners("g2", "c2")
    scenario.wait(3_000)
    admit_joiners(scenario)
    scenario.wait_epoch(1, 10_000, range(6))
    scenario.wait_final(scenario.clients.submit(0), 10_000, range(6))


def test_a_restored_joiner_stands_in_for_a_failed_founder_after_a_restart() -> None:
    scenario = start_with_joiners("g2")
    world = scenario.world
    scenario.wait(3_000)
    world.crash(world.nodes[3], "permanently")
    admit_joiners(scenario)
    running = (0, 1, 2, JOINER)
    scenario.wait_epoch(1, 10_000, running)
    world.crash(world.nodes[JOINER], "for a restart")
    world.boot(world.nodes[JOINER])
    scenario.wait_final(scenario.clients.submit(0), 10_000, running)


def test_a_joiner_that_has_voted_replays_the_old_epoch_and_votes_again() -> None:
    scenario = start_with_joiners("g2")
    world = scenario.world
    admit_joiners(scenario)
    scenario.wait_epoch(1, 10_000, range(5))
    scenario.wait_final(scenario.clients.submit(0), 10_000, range(5))
    world.replace_disk(world.nodes[JOINER])
    scenario.wait_epoch(1, 10_000, [JOINER])
    scenario.wait_all("voting", lambda p: not p.replica.status().quarantined, 10_000, [JOINER])
    world.crash(world.nodes[0], "permanently")
    scenario.wait_final(scenario.clients.submit(1), 10_000, range(1, 5))


def test_a_joiner_does_not_vote_twice_if_only_it_had_opened_the_new_epoch() -> None:
    """The founders still respond in the old epoch, although the joiner has voted in the new one.

    If their responses ended its quarantine, it would contradict its lost votes of the new epoch's
    first view, which the checker reports (I3).
    """
    scenario = start_with_joiners("g2")
    world = scenario.world
    joiner = world.nodes[JOINER]
    new_votes: list[Vote] = []

    def finalizes_boundary(message: Message) -> bool:
        if not isinstance(message, Vote) or message.kind is not VoteKind.FINALIZE:
            return False
        return is_boundary(world.checker.headers[Digest(message.value.block_hash)])

    def lose_and_record(_target: int, message: Message) -> None:
        if isinstance(message, Vote) and message.kind is VoteKind.NULLIFY:
            new_votes.append(message)

    scenario.wait(3_000)
    scenario.drop(lambda target, message: target != JOINER and finalizes_boundary(message))
    joiner.filter = lose_and_record
    admit_joiners(scenario)
    scenario.wait_epoch(1, 10_000, [JOINER])
    scenario.clients.submit(JOINER)
    assert scenario.wait(10_000, lambda: bool(new_votes))

    scenario.drop(lambda _, message: finalizes_boundary(message))
    world.replace_disk(joiner)
    scenario.wait(10_000)
    assert {process.replica.epoch for process in world.running().values()} == {0}

    scenario.drop(None)
    scenario.wait_epoch(1, 10_000, range(5))
    scenario.wait_final(scenario.clients.submit(0), 30_000, range(5))
