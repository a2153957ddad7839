"""A node applies each kind of network change to its components when it executes the change."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from consensus import ports
from ledger.instruments.governance import SetOrganisation, SetParameters
from node.blocks.pool import PoolBlock
from node.node import Node
from tests.support.chain import Chain
from tests.support.genesis import address, make_network, validator
from tests.support.node import make_observer, running, until


class Follower:
    """A node with a database of its own, which executes the blocks of the chain ``source``."""

    def __init__(self) -> None:
        self.source = Chain(make_network())
        self.database = Chain(make_network())
        self.node = make_observer(self.database)
        self.node.core.now_ms = lambda: self.database.next_time_ms

    async def execute_new_blocks(self) -> None:
        node = self.node
        source = self.source
        for step in source.steps[node.progress.height + 1 :]:
            block = PoolBlock(step.digest, step.block, source.decoded(step.block.transactions))
            node.executor.enqueue(block, step.certificate)
        with running(node.executor.run()):
            await until(lambda: node.progress.height == source.state.height)


@pytest.fixture
def follower() -> Iterator[Follower]:
    follower = Follower()
    yield follower
    follower.node.close()


def has_large_share(node: Node, organisation: str) -> bool:
    """Return whether an organisation may use half of a mempool that another one has filled."""
    mempool = node.mempool
    mempool.weight = mempool.admission_limit = 1_000
    rejection = mempool.capacity_rejection(
        address(organisation), organisation, unverified_weight=500, is_new_request=True
    )
    mempool.weight = 0
    return rejection is None


async def test_a_new_throughput_weight_reaches_the_mempool_at_once_and_after_a_restart(
    follower: Follower,
) -> None:
    assert not has_large_share(follower.node, "com-1")
    change = SetOrganisation("com-1", weight=1000, powers=(), admin=address("com-1"))
    assert follower.source.submit_change(change).code == "ok"
    await follower.execute_new_blocks()
    follower.database.restart()
    for node in (follower.node, make_observer(follower.database)):
        assert has_large_share(node, "com-1")
        assert not has_large_share(node, "com-2")


async def test_a_joining_validator_may_connect_early_and_a_leaving_one_until_the_epoch_ends(
    follower: Follower,
) -> None:
    def peer_names() -> set[str]:
        return {peer.config.name for peer in follower.node.network.peers()}

    staying = {"gov-1", "gov-2", "com-1", "com-2"}
    assert peer_names() == staying | {"com-3"}
    follower.source.schedule_set_change(validator("com-8"), without=["com-3"])
    await follower.execute_new_blocks()
    assert peer_names() == staying | {"com-3", "com-8"}
    follower.source.advance_to_next_epoch()
    await follower.execute_new_blocks()
    assert peer_names() == staying | {"com-8"}


async def test_the_engine_receives_the_validators_of_a_new_epoch(follower: Follower) -> None:
    follower.source.change_validators(validator("com-8"))
    await follower.execute_new_blocks()
    inbox = follower.node.driver.inbox
    (opened,) = (event for event in inbox if isinstance(event, ports.EpochOpened))
    assert opened.config.epoch == 1
    assert opened.config.validators.members == follower.source.members.members


async def test_new_parameters_drop_the_pending_transactions_that_no_block_may_include(
    follower: Follower,
) -> None:
    source = follower.source
    mempool = follower.node.mempool
    (pending,) = source.decoded([source.anchor()])
    mempool.add(pending, "gov-1", source.next_time_ms)
    shorter = replace(source.state.parameters, validity_window_ms=30_000)
    assert source.submit_change(SetParameters(shorter)).code == "ok"
    await follower.execute_new_blocks()
    assert len(mempool) == 1
    source.advance_to_next_epoch()
    await follower.execute_new_blocks()
    assert len(mempool) == 0
