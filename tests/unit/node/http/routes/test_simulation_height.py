"""A simulation names the block whose state it used."""

from unittest.mock import MagicMock

from node.http.routes.simulation import simulate_transaction
from tests.support.chain import Chain
from tests.support.genesis import make_genesis
from tests.support.node import make_observer
from tests.support.operations import pay


async def test_the_height_includes_a_block_that_is_executed_but_not_stored_yet() -> None:
    chain = Chain(make_genesis())
    node = make_observer(chain)
    chain.apply(chain.next_block())
    request_without_memory_limit = MagicMock()
    wire = chain.wire("alice", pay("bob", 1))
    simulation = await simulate_transaction(node, request_without_memory_limit, wire)
    assert node.progress.height == 0
    assert simulation.height == 1
