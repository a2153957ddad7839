"""What a client acts on: `expired` and `rejected` are said of what can never be final."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from mbi.wallet import SignedTransaction
from tests.cluster.clock import WallClock
from tests.cluster.cluster import WAIT_FOR_FINALITY, Cluster, Node, paused
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.unit.mbi.commands import mbi

SHORT_S: Final = 0.5
LONG_AFTER_S: Final = 2.5
"""Past the end: longer than any node takes to look for what has ended."""


def short_lived(cluster: Cluster, valid_for_s: float) -> SignedTransaction:
    """Return a transfer that ends so soon, or has ended."""
    return cluster.wallet().sign([cluster.payment()], valid_for_s=valid_for_s)


def time_of(node: Node) -> float:
    """Return the time of the latest block, in seconds."""
    return float(node.api.get("/v1/blocks/latest")["time_ms"]) / 1000


def test_nothing_is_expired_while_a_block_may_still_take_it(cluster: Cluster) -> None:
    """Whoever is told `expired` signs again: if the first one is final after all, both are paid."""
    away, here = cluster.nodes[:2], cluster.nodes[2:]
    with paused(*away):
        payments = [short_lived(cluster, SHORT_S) for _ in range(6)]
        for payment in payments:
            assert here[0].api.submit(payment.wire).status == 202
        for node in here:
            for payment in payments:
                node.wait_for(f"/v1/transactions/{payment.id}", status="pending")
        end_s = max(payment.until_ms for payment in payments) / 1000
        wait_until("long after", lambda: time.time() > end_s + LONG_AFTER_S)
        for node in here:
            assert {node.api.transaction(item.id)["status"] for item in payments} == {"pending"}
    words = [[node.outcome(item.id)["status"] for item in payments] for node in here]
    assert words[0] == words[1] == words[2]
    assert set(words[0]) <= {"finalized", "expired"}
    for payment, word in zip(payments, words[0], strict=True):
        assert word == "finalized" or time_of(here[0]) > payment.until_ms / 1000


def test_an_idle_network_makes_a_block_to_say_that_a_transaction_has_ended(
    cluster: Cluster,
) -> None:
    """Nobody else would ever say it: without work there are no blocks."""
    node = cluster.nodes[-1]
    cluster.come_to_rest()
    wait_until("an idle second", lambda: time.time() > time_of(node) + 1)
    ended = short_lived(cluster, -SHORT_S)
    answer = node.api.submit(ended.wire, WAIT_FOR_FINALITY)
    assert answer.document["status"] == "expired", answer.body
    assert time_of(node) > ended.until_ms / 1000
    again = node.api.submit(ended.wire)
    assert (again.status, again.document["code"]) == (422, "expired")
    assert "expired" in mbi(f"tx status {ended.id} --node {node.entry.http}").out


def test_the_clock_of_one_node_ends_no_transaction(cluster: Cluster, tmp_path: Path) -> None:
    """A node that is a minute ahead passes on what the others still take."""
    node, clock = cluster.nodes[-1], WallClock(tmp_path / "clock")
    assert not node.is_validator
    clock.shift(2 * DEADLINE_S)
    node.terminate()
    node.start(**clock.environment)
    try:
        node.wait_ready()
        payment = short_lived(cluster, DEADLINE_S)
        answer = node.api.submit(payment.wire, WAIT_FOR_FINALITY)
        assert answer.document["status"] == "finalized", answer.body
    finally:
        node.terminate()
