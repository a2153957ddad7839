"""Transactions whose gossip was lost still reach a leader from a node that cannot propose."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from tests.cluster.cluster import Cluster
from tests.cluster.waiting import wait_until

PAYMENTS: Final = 2_400
"""More than a new connection and the small resends together deliver before the payments expire."""
BATCH: Final = 400
VALID_FOR_S: Final = 60


def test_the_backlog_of_an_observer_behind_an_observer_becomes_final(tmp_path: Path) -> None:
    with Cluster.build(tmp_path / "net", validators=1, observers=2) as cluster:
        validator, near, far = cluster.nodes
        validator.keep_peers({near.name})
        far.keep_peers({near.name})
        far.start()
        before = wait_until("the observer answers", lambda: cluster.balance(far, "bob"))
        wallet = cluster.wallet()
        operations = [cluster.payment()]
        for _ in range(PAYMENTS // BATCH):
            wires = [wallet.sign(operations, valid_for_s=VALID_FOR_S).wire for _ in range(BATCH)]
            assert {item["status"] for item in far.api.submit_batch(wires)} == {"pending"}

        cluster.start([validator, near])
        cluster.wait_converged()
        assert cluster.balance(validator, "bob") - before == PAYMENTS
        for node in cluster.nodes:
            assert not any(peer["penalty_points"] for peer in node.peers().values())
