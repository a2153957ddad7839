"""A search finds final blocks only, and lets other tasks run while it scans."""

from __future__ import annotations

import asyncio

from ledger.block import block_hash
from ledger.records import Asset, Organisation
from node.http.routes.search import search
from tests.support.chain import Chain
from tests.support.genesis import make_economy, make_network
from tests.support.node import make_observer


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


async def test_ids_are_found_in_capitals_and_with_a_prefix() -> None:
    chain = Chain(make_network())
    header = chain.block(chain.anchor())
    node = make_observer(chain)
    for digest in (chain.ids[-1], block_hash(chain.chain_id, header)):
        (result,) = (await search(node, digest.hex())).items
        for query in (digest.hex().upper(), f"0x{digest.hex()}", f"0x{digest.hex()}".upper()):
            assert (await search(node, query)).items == [result]
    assert (await search(node, "0x1")).items == []


async def test_other_tasks_run_after_each_scanned_organisation_and_asset() -> None:
    node = make_observer(Chain(make_economy()))
    scanned = [*node.state.keys(Organisation.prefix), *node.state.keys(Asset.prefix)]
    task = asyncio.create_task(search(node, "no such name"))
    turns = 0
    while not task.done():
        turns += 1
        await asyncio.sleep(0)
    assert task.result().items == []
    assert turns > len(scanned)
