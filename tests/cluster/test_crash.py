"""What happens to processes: nothing final is lost, and a quorum waits for nobody."""

from __future__ import annotations

import resource
import signal
from functools import partial
from typing import Final

from tests.cluster.cluster import Cluster, Node, paused
from tests.cluster.load import RATE, Load
from tests.cluster.waiting import wait_until

FILE_BYTES_MAX: Final = 128 * 1024
"""Far below what the database writes in seconds under load, far above the log of a quiet node."""


def kill(node: Node, _: Load) -> None:
    """End it without a chance to write."""
    node.kill()


def terminate(node: Node, _: Load) -> None:
    """SIGTERM ends a node in time, with exit code 0 and its last word."""
    assert node.terminate() == 0
    assert '"stopped"' in node.log().splitlines()[-1]


def pause(node: Node, load: Load) -> None:
    """Suspend the node until its peers have disconnected it and finalized more transactions."""
    peers = load.cluster.others(node)
    load.paused.add(node.name)
    with paused(node):
        wait_until(
            f"all peers have disconnected {node.name}",
            lambda: not any(node.name in peer.connected() for peer in peers),
        )
        load.wait_more(RATE)
    load.paused.discard(node.name)


def fill_disk(node: Node, _: Load) -> None:
    """A write that fails ends the node, which says so."""
    # Every file of the process is limited from now on: the next append to the log of the database
    # fails as it does on a full disk.
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (FILE_BYTES_MAX, FILE_BYTES_MAX))
    code = node.wait_exit()
    assert code not in (0, -signal.SIGXFSZ), f"exit code {code}"
    last = node.log().splitlines()[-1]
    assert last.startswith("node stopped: disk_full: ")
    assert "Free space" in last


def test_what_happens_to_one_validator_costs_nobody_anything(cluster: Cluster) -> None:
    """One accident after the other: the others go on, and it comes back to the head."""
    with Load(cluster).running() as load:
        leader = cluster.node(cluster.nodes[-1].consensus()["leader"])
        first, second, third = (node for node in cluster.validators if node is not leader)
        for node, accident in (
            (leader, kill),
            (first, kill),
            (second, terminate),
            (third, pause),
            (first, fill_disk),
        ):
            accident(node, load)
            load.wait_more(RATE)
            if not node.is_running:
                node.start()
            cluster.wait_caught_up(node)
        load.wait_more(RATE)
    assert cluster.assert_equal_chains() > 0
    cluster.assert_on_every_node(load.finalized)


def test_nothing_final_is_lost_when_all_nodes_are_killed(cluster: Cluster) -> None:
    """Kill -9 of all nodes at once; what any node called final is on all of them."""
    with Load(cluster).running() as load:
        load.wait_more(2 * RATE)
        for node in cluster.nodes:
            node.kill()
    height_before = max(load.finalized.values())
    cluster.start()
    cluster.finalize_one(cluster.nodes[0])
    assert cluster.assert_equal_chains() > height_before
    cluster.assert_on_every_node(load.finalized)


def test_two_of_four_stopped_halt_the_chain_and_are_named(cluster: Cluster) -> None:
    """Without a quorum nothing becomes final; the missing are named; then it goes on."""
    cluster.come_to_rest()
    stopped, left = cluster.nodes[:2], cluster.nodes[2:]
    assert [node.terminate() for node in stopped] == [0, 0]
    names = sorted(node.name for node in stopped)

    def sees_halt(node: Node) -> bool:
        seen = node.consensus()
        assert sorted(seen["missing"]) == names, seen
        return seen["state"] == "halted" and "1 more" in seen["reason"]

    for node in left:
        wait_until(f"{node.name} names the missing", partial(sees_halt, node))
        assert all(name in node.why_not_ready("quorum") for name in names)
        assert node.api.request("GET", "/healthz").status == 200

    heights = [node.api.height() for node in left]
    identifier = cluster.submit_in_vain(left[0])
    assert [node.api.height() for node in left] == heights

    for node in stopped:
        node.start()
    cluster.wait_final(identifier)
    assert cluster.assert_equal_chains() > max(heights)
