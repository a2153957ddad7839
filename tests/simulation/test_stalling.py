"""Scenarios in which stallers attack a longer or larger network than random seeds produce."""

import dataclasses

import pytest
from msgspec.structs import replace

from consensus.blocks import UNREQUESTED_HEIGHTS_MAX
from consensus.catchup import FETCH_BY_HASH_MAX
from ledger.instruments.governance import SetParameters
from node.sync.fetches import REQUEST_TIMEOUT_MS
from p2p.messages import CHAIN_BLOCKS_MAX
from tests.simulation.byzantine import Staller, Tactic
from tests.simulation.options import Options
from tests.simulation.scenario import GOVERNANCE_MS, HOUR_MS, Scenario
from tests.simulation.simulation import require_progress_despite_stallers
from tests.simulation.universe import Universe

DRIP = Tactic(delay_ms=REQUEST_TIMEOUT_MS - 1_000, page_blocks=1, uncertified_blocks=10**9)
"""Sends one block at a time, each just before the timeout, and never a certificate."""


class Attack(Scenario):
    """A network with as many stallers as it tolerates, and one honest validator that is down.

    The stallers come first in the validator order, so they are the first to be asked for blocks.
    """

    def __init__(self, size: int, tactic: Tactic, page_blocks: int = 16) -> None:
        options = Options(government=size, commercial=0, idle_ms=50, page_blocks=page_blocks)
        self.names = [member.name for member in Universe(options).validators]
        stallers = tuple((name, "staller") for name in self.names[: (size - 1) // 3])
        super().__init__(dataclasses.replace(options, byzantine=stallers))
        self._tactic = tactic

    def prepare(self) -> None:
        for actor in self.world.actors.values():
            assert isinstance(actor, Staller)
            actor.tactic = self._tactic
        *_, self.other, self.behind = self.world.honest
        self.world.honest[self.behind].kill("to fall behind")

    def grow_chain(self, blocks: int) -> None:
        chain = self.world.checker.chain
        length = len(chain) + blocks
        assert self.wait(HOUR_MS, lambda: len(chain) >= length)

    def require_progress(self) -> None:
        require_progress_despite_stallers(self.world, self.clients, self.behind, self.other)
        assert self.world.faults["stalled page"] >= len(self.world.actors)


@pytest.mark.campaign
def test_certificate_withheld_for_more_blocks_than_the_engine_accepts() -> None:
    """The staller responds at once, so its segment is never overdue."""
    with Attack(
        4, Tactic(uncertified_blocks=UNREQUESTED_HEIGHTS_MAX + 1), CHAIN_BLOCKS_MAX
    ) as attack:
        attack.grow_chain(UNREQUESTED_HEIGHTS_MAX + 2 * CHAIN_BLOCKS_MAX)
        attack.require_progress()


def test_three_stallers_of_ten_do_not_keep_a_validator_from_the_honest_peers() -> None:
    with Attack(10, DRIP) as attack:
        attack.grow_chain(2 * FETCH_BY_HASH_MAX)
        attack.require_progress()


def test_staller_does_not_delay_a_validator_again_in_each_epoch_that_it_missed() -> None:
    with Attack(4, DRIP) as attack:
        world = attack.world
        for epoch in range(1, 7):
            parameters = attack.node(attack.other).state.parameters
            change = SetParameters(replace(parameters, block_transactions_max=epoch))
            until_ms = world.wall_ms() + GOVERNANCE_MS
            wire = world.universe.change(world.random, epoch, until_ms, change, attack.names)
            attack.clients.submit_wire(attack.other, wire)
            attack.wait_epoch(epoch, 30_000, [attack.other])
            attack.grow_chain(FETCH_BY_HASH_MAX + 1)
        attack.require_progress()
