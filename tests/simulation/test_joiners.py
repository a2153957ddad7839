"""Scenarios in which a node loses its disk shortly before or after it becomes a validator (EP8)."""

from typing import Final

import pytest

from consensus.rules import is_boundary
from ledger.instruments.governance import SetValidators
from ledger.validators import ValidatorSet, Vote, VoteKind
from ledger.values import Digest
from p2p.messages import Message
from tests.simulation.options import Options
from tests.simulation.scenario import GOVERNANCE_MS, Scenario

JOINER: Final = 4
"""The index of the first joiner."""


class WithJoiners(Scenario):
    """A network of four, with joiners whose databases have replaced lost ones."""

    def __init__(self, *names: str) -> None:
        super().__init__(Options(joiners=names))

    def prepare(self) -> None:
        world = self.world
        self.wait_final(self.clients.submit(0), 1_000)
        for name in world.options.joiners:
            world.honest[world.names[name]].replace_disk()


def admit_joiners(scenario: Scenario) -> None:
    world = scenario.world
    members = world.universe.all_validators
    change = SetValidators(ValidatorSet(members.values()).members)
    until_ms = world.wall_ms() + GOVERNANCE_MS
    wire = world.universe.change(world.random, 1, until_ms, change, members)
    scenario.clients.submit_wire(0, wire)


def test_two_restored_nodes_join_although_the_founders_are_no_quorum_without_them() -> None:
    with WithJoiners("g2", "c2") as scenario:
        scenario.wait(3_000)
        admit_joiners(scenario)
        scenario.wait_epoch(1, 10_000, range(6))
        scenario.wait_final(scenario.clients.submit(0), 10_000, range(6))


def test_a_restored_joiner_stands_in_for_a_failed_founder_after_a_restart() -> None:
    with WithJoiners("g2") as scenario:
        world = scenario.world
        scenario.wait(3_000)
        world.honest[3].kill("permanently")
        admit_joiners(scenario)
        running = (0, 1, 2, JOINER)
        scenario.wait_epoch(1, 10_000, running)
        world.honest[JOINER].kill("for a restart")
        world.honest[JOINER].boot()
        scenario.wait_final(scenario.clients.submit(0), 10_000, running)


def test_a_joiner_that_has_voted_replays_the_old_epoch_and_votes_again() -> None:
    with WithJoiners("g2") as scenario:
        world = scenario.world
        admit_joiners(scenario)
        scenario.wait_epoch(1, 10_000, range(5))
        scenario.wait_final(scenario.clients.submit(0), 10_000, range(5))
        world.honest[JOINER].replace_disk()
        scenario.wait_epoch(1, 10_000, [JOINER])
        scenario.wait_all(
            "voting", lambda node: not node.replica.status().quarantined, 10_000, [JOINER]
        )
        world.honest[0].kill("permanently")
        scenario.wait_final(scenario.clients.submit(1), 10_000, range(1, 5))


@pytest.mark.campaign
def test_a_joiner_does_not_vote_twice_if_only_it_had_opened_the_new_epoch() -> None:
    """The founders still respond in the old epoch, although the joiner has voted in the new one.

    If their responses ended its quarantine, it would contradict its lost votes of the new epoch's
    first view, which the checker reports (I3).
    """
    with WithJoiners("g2") as scenario:
        world = scenario.world
        joiner = world.honest[JOINER]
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
        joiner.replace_disk()
        scenario.wait(10_000)
        assert {node.replica.epoch for node in world.running().values()} == {0}

        scenario.drop(None)
        scenario.wait_epoch(1, 10_000, range(5))
        scenario.wait_final(scenario.clients.submit(0), 30_000, range(5))
