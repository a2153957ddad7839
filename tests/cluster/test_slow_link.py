"""A node with three peers catches up over the slowest link that the operating guide allows."""

from pathlib import Path

from consensus.catchup import FETCH_BY_HASH_MAX
from tests.cluster.cluster import Cluster, free_port
from tests.cluster.slow_link import SlowLink
from tests.support.wallet import operation


def large_transaction(cluster: Cluster, number: int) -> bytes:
    """Return a transaction of about 10 KB."""
    references = (f"{number:032}{index:032}" for index in range(100))
    anchors = [
        operation("anchor_record", {"reference": reference, "document": "ab" * 32})
        for reference in references
    ]
    # One account's quota holds only 59 of these, and the rest would need a prompt block.
    sender = "alice" if number % 2 else "bob"
    return cluster.wallet(sender).sign(anchors).wire


def test_a_node_catches_up_at_2_mbit_per_second(tmp_path: Path) -> None:
    with (
        SlowLink(bits_per_s=2_000_000) as link,
        Cluster.build(tmp_path / "net", validators=3, observers=1) as cluster,
    ):
        observer = cluster.node("obs-1")
        first = cluster.validators[0]
        cluster.start(cluster.validators)
        # These 700 KB take three seconds on the link.
        for result in first.api.submit_batch([large_transaction(cluster, n) for n in range(70)]):
            assert result["status"] == "pending", result
            cluster.wait_final(result["id"], [first])
        height = first.api.height()
        while first.api.height() <= height + FETCH_BY_HASH_MAX:
            cluster.finalize_one(first)

        for peer in cluster.validators:
            observer.configure(peer.entry.p2p, link.route_to(peer.entry.ports[0]))
        # On another port, the validators cannot dial the observer and thereby avoid the link.
        observer.start(MBI_P2P__PORT=str(free_port(1)))
        cluster.wait_caught_up(observer)
