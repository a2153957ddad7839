"""The pending transactions of a node that cannot propose reach a leader, or are removed."""

from pathlib import Path
from typing import Final

from tests.cluster.cluster import WAIT_FOR_FINALITY, Cluster
from tests.cluster.waiting import wait_until
from tests.support.genesis import make_key
from tests.support.wallet import operation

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


def test_an_observer_forgets_a_payment_whose_key_was_replaced(tmp_path: Path) -> None:
    with Cluster.build(tmp_path / "net", validators=1, observers=1) as cluster:
        validator, observer = cluster.nodes
        keys = [{"public_key": make_key("new").public_key.hex(), "weight": 1}]
        fields = {"keys": keys, "transfer_threshold": 1, "admin_threshold": 1}
        change = cluster.wallet().sign([operation("set_keys", fields)])
        cluster.start([validator])
        assert validator.api.submit(change.wire, WAIT_FOR_FINALITY).status == 200
        validator.terminate()

        observer.start()
        observer.wait_for("/v1/mempool", transactions=0)
        identifier, wire = cluster.transfer()
        assert observer.api.submit(wire).document["status"] == "pending"
        validator.start()
        observer.wait_for(f"/v1/transactions/{identifier}", status="unknown", code=None)
        assert observer.api.submit(wire).document["code"] == "insufficient_signatures"
