"""A peer that cannot be reached: what a person needs to mend it is said, and the node can stop."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.clock import SITE
from tests.cluster.cluster import Cluster, free_port
from tests.cluster.waiting import wait_until


@pytest.fixture
def quiet(tmp_path: Path) -> Iterator[Cluster]:
    """A network of which nothing runs yet."""
    cluster = Cluster.build(tmp_path / "net", validators=6, observers=1)
    yield cluster
    cluster.stop()


def test_each_peer_that_cannot_be_reached_has_a_reason(quiet: Cluster, tmp_path: Path) -> None:
    """In ``/v1/peers``, and once in the log: wrong names, ports, certificates, lists."""
    node, reached = quiet.node("obs-1"), quiet.node("gov-1")
    other = Cluster.build(tmp_path / "other", validators=1, observers=0)
    reached.keep_peers({"com-1"})
    closed = f"127.0.0.1:{free_port(1)}"
    with other, socket.create_server(("127.0.0.1", 0)) as silent:
        cases = {
            "com-1": ("nowhere.invalid:26100", "cannot resolve nowhere.invalid"),
            "gov-2": (closed, f"connection refused by {closed}"),
            "com-2": (f"127.0.0.1:{silent.getsockname()[1]}", "timed out"),
            "gov-3": (other.nodes[0].entry.p2p, "certificate"),
            "com-3": (reached.entry.p2p, "another node"),
            "gov-1": (reached.entry.p2p, "is not on the peer list"),
        }
        for name, (address, _) in cases.items():
            node.configure(quiet.node(name).entry.p2p, address)
        for one in (other.nodes[0], reached, node):
            one.start()

        def times_logged() -> set[int]:
            said = {name: str(peer["reason"]) for name, peer in node.peers().items()}
            assert all(words in said[name] for name, (_, words) in cases.items()), said
            log = [line.get("reason") for line in map(json.loads, node.log().splitlines())]
            assert all(reason in log for reason in said.values())
            return {log.count(reason) for reason in said.values()}

        assert wait_until("all reasons, also in the log", times_logged) == {1}


def test_look_up_of_a_name_does_not_hold_up_the_end(quiet: Cluster) -> None:
    """A name server that does not answer keeps no process alive."""
    node = quiet.node("obs-1")
    node.configure(quiet.node("com-1").entry.p2p, "com-1.example:26100")
    node.start(PYTHONPATH=str(SITE), TEST_NO_RESOLVER="1")

    wait_until("a long look-up", lambda: ".example" in str(node.peers()["com-1"]["reason"]))
    assert node.terminate() == 0
