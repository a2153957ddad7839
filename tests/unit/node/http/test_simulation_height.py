"""A simulation names the block whose state it used."""

from __future__ import annotations

from ledger.execution import simulate
from node.http.routes.submission import to_simulation
from tests.support.chain import Chain
from tests.support.genesis import make_genesis
from tests.support.node import make_observer
from tests.support.operations import pay


def test_the_height_includes_a_block_that_is_executed_but_not_stored_yet() -> None:
    chain = Chain(make_genesis())
    node = make_observer(chain)
    chain.apply(chain.next_block())
    (transaction,) = chain.decoded([chain.wire("alice", pay("bob", 1))])
    receipt, detail = simulate(node.state, transaction, chain.next_time_ms)
    assert node.progress.height == 0
    assert to_simulation(node, transaction, receipt, detail).height == 1
