"""Unreachable peers: the node reports a useful reason for each and can still shut down."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.clock import FAULT_INJECTION_PATH
from tests.cluster.cluster import Cluster, free_port
from tests.cluster.waiting import wait_until
from tests.unit.mbi.commands import mbi


@pytest.fixture
def stopped_cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A network in which no node has been started."""
    cluster = Cluster.build(tmp_path / "net", validators=6, observers=1)
    yield cluster
    cluster.stop()


def test_each_unreachable_peer_has_a_reason(stopped_cluster: Cluster, tmp_path: Path) -> None:
    """The reason appears in ``/v1/peers``, in ``mbi status``, and exactly once in the log."""
    node = stopped_cluster.node("obs-1")
    reachable = stopped_cluster.node("gov-1")
    other = Cluster.build(tmp_path / "other", validators=1, observers=0)
    reachable.keep_peers({"com-1"})
    closed = f"127.0.0.1:{free_port(1)}"
    with other, socket.create_server(("127.0.0.1", 0)) as silent:
        cases = {
            "com-1": ("nowhere.invalid:26100", "cannot resolve nowhere.invalid"),
            "gov-2": (closed, f"connection refused by {closed}"),
            "com-2": (f"127.0.0.1:{silent.getsockname()[1]}", "timed out"),
            "gov-3": (other.nodes[0].entry.p2p, "does not have the key"),
            "com-3": (reachable.entry.p2p, "another node"),
            "gov-1": (reachable.entry.p2p, "id is among that node's peers"),
        }
        for name, (address, _) in cases.items():
            node.configure(stopped_cluster.node(name).entry.p2p, address)
        for starting in (other.nodes[0], reachable, node):
            starting.start()

        def times_logged() -> set[int]:
            reasons = {name: str(peer["reason"]) for name, peer in node.peers().items()}
            assert all(expected in reasons[name] for name, (_, expected) in cases.items()), reasons
            log = [line.get("reason") for line in map(json.loads, node.log().splitlines())]
            assert all(reason in log for reason in reasons.values())
            return {log.count(reason) for reason in reasons.values()}

        assert wait_until("all reasons are reported and logged", times_logged) == {1}
        shown = mbi(f"status --node {node.entry.http}").out
        assert f"Peer gov-2 is not connected: {node.peers()['gov-2']['reason']}" in shown


def test_hanging_dns_lookup_does_not_block_shutdown(stopped_cluster: Cluster) -> None:
    node = stopped_cluster.node("obs-1")
    node.configure(stopped_cluster.node("com-1").entry.p2p, "com-1.example:26100")
    node.start(PYTHONPATH=str(FAULT_INJECTION_PATH), TEST_NO_RESOLVER="1")

    wait_until(
        "the hanging lookup is reported", lambda: ".example" in str(node.peers()["com-1"]["reason"])
    )
    assert node.terminate() == 0
