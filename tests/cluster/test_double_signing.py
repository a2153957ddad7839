"""Two processes share a validator key: the others obtain evidence and remove the validator.

A process stops voting as soon as it sees a vote by its own key that it did not cast. To equivocate,
both processes must therefore propose before either hears of the other. The test duplicates the
leader of the first view, in which the chain is idle until a transaction arrives, and pauses the
nodes that could relay votes until both processes have proposed.
"""

import shutil
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from consensus.rules import leader, leader_order
from ledger.genesis import chain_id, parse_genesis
from ledger.validators import ValidatorSet
from ledger.values import Epoch, View
from mbi.localnet.network import LOOPBACK, make_node_entry
from tests.cluster.cluster import Cluster, Node, free_port, paused
from tests.cluster.membership import Membership, epoch, wait_members
from tests.cluster.waiting import wait_until

SEED: Final = "double signing"
FIRST_VIEW: Final = View(1)


def first_leader(cluster: Cluster) -> str:
    """Return the name of the validator that leads the first view."""
    genesis = parse_genesis((cluster.nodes[0].home / "genesis.json").read_bytes())
    validators = ValidatorSet(genesis.validators)
    order = leader_order(chain_id(genesis), Epoch(0), validators)
    return validators[leader(order, FIRST_VIEW)].name


def make_twin(cluster: Cluster, original: Node, neighbors: list[Node]) -> Node:
    """Copy a node, including its keys, and split its peers between the two processes.

    Args:
        cluster: The cluster, which must not be running yet.
        original: The node to copy.
        neighbors: The nodes that connect to the copy. All others connect to the original.
    """
    port = free_port(1)
    home = shutil.copytree(original.home, original.home.with_name("twin"))
    entry = make_node_entry(original.name, original.entry.chamber, LOOPBACK, port)
    twin = Node(replace(entry, home=str(home)), cluster.key_leaks)
    for old, new in zip(original.entry.ports, entry.ports, strict=True):
        twin.configure(f"port = {old}\n", f"port = {new}\n")
    twin.keep_peers({node.name for node in neighbors})
    original.keep_peers({node.name for node in cluster.others(*neighbors)})
    for node in neighbors:
        node.configure(original.entry.p2p, entry.p2p)
    return twin


def has_vote(node: Node, voter: str) -> bool:
    """Return whether a node has counted the voter's notarize vote in the first view."""
    seen = node.consensus()
    assert seen["view"] == FIRST_VIEW, seen
    return voter in seen["votes"]["notarize"]


def has_evidence(node: Node, culprit: str) -> bool:
    """Return whether a node holds evidence against the culprit."""
    accused = [item["validator"]["name"] for item in node.api.get("/v1/evidence")["items"]]
    assert accused in ([], [culprit]), accused
    return bool(accused)


def has_stopped_voting(node: Node) -> bool:
    """Return whether a node has left the validator set or halted."""
    seen = node.consensus()
    return seen["validator"] is None or bool(seen["halted"])


def test_validator_that_runs_twice_is_detected_and_removed(tmp_path: Path) -> None:
    """Both processes propose in one view, and the network continues without their key."""
    cluster = Cluster.build(tmp_path / "net", validators=6, observers=1, seed=SEED)
    culprit = first_leader(cluster)
    original = cluster.node(culprit)
    honest = cluster.others(original)
    near, *far, observer = honest
    twin = make_twin(cluster, original, [near, observer])
    with cluster, ExitStack() as cleanup:
        twin.start()
        cleanup.callback(twin.terminate)
        cluster.start()
        # The twin's neighbors are not a quorum, so the twin never becomes ready.
        sides = {near.name, observer.name}, {node.name for node in far}
        wait_until(
            "both processes are connected",
            lambda: (twin.connected(), original.connected()) == sides,
        )

        with paused(far[0]):  # Without this validator neither block gets a quorum.
            with paused(near, observer):
                for node in (twin, original):
                    assert not has_vote(node, culprit)
                    assert node.api.submit(cluster.transfer()[1]).status == 202
                    wait_until("the process has proposed", partial(has_vote, node, culprit))
            # On a busy machine the first view may time out before the vote is observed.
            wait_until(
                "the twin's neighbor has processed the proposal",
                lambda: near.consensus()["view"] > FIRST_VIEW or has_vote(near, culprit),
            )

        for node in honest:
            wait_until(f"{node.name} has the evidence", partial(has_evidence, node, culprit))
        Membership(cluster).remove(culprit)
        wait_members(honest, [node.name for node in (near, *far)])

        cluster.wait_final(cluster.finalize_one(near), honest)
        for node in honest:
            assert node.consensus()["halted"] is None
            assert not list(node.home.glob("halt-*.json"))
            assert epoch(node) == 1
        for node in (twin, original):
            wait_until("the process has stopped voting", partial(has_stopped_voting, node))
        original.terminate()  # If it has halted, it no longer serves its chain.
        cluster.assert_equal_chains()
