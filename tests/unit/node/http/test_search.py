"""A search by hash finds final blocks only."""

from __future__ import annotations

from ledger.block import block_hash
from node.http.routes.search import search
from tests.world.chain import Chain
from tests.world.genesis import make_network
from tests.world.node import make_observer


async def test_hash_of_a_proposal_that_lost_does_not_find_the_winning_block() -> None:
    chain = Chain(make_network())
    loser = chain.next_block([chain.anchor()])
    winner_hash = block_hash(chain.chain_id, chain.block())
    loser_hash = block_hash(chain.chain_id, loser.header)
    node = make_observer(chain)
    batch = node.home.store.batch()
    node.chain.add_block(batch, loser_hash, loser)
    node.home.store.write(batch)

    assert node.chain.height_of(loser_hash) == 1
    assert (await search(node, loser_hash.hex())).items == []
    assert [item.page for item in (await search(node, winner_hash.hex())).items] == ["/block/1"]
