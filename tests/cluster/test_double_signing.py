"""Two processes with one validator key: proven, removed by the others, and nobody else is hurt.

A process that hears of a vote of its own key that it did not make stops voting, before it has
done anything that contradicts it. So both have to propose before word of the one is at the other.
The culprit leads the first view, in which the chain rests until somebody has work for it, and who
could carry the word is paused until both have proposed.
"""

from __future__ import annotations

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


def copy(cluster: Cluster, original: Node, beside: list[Node]) -> Node:
    """Copy a node, key and all; some reach the copy under its name, the others the original."""
    port, home = free_port(1), shutil.copytree(original.home, original.home.with_name("twin"))
    entry = make_node_entry(original.name, original.entry.chamber, LOOPBACK, port)
    twin = Node(replace(entry, home=str(home)), cluster.secrets)
    for old, new in zip(original.entry.ports, entry.ports, strict=True):
        twin.configure(f"port = {old}\n", f"port = {new}\n")
    twin.keep_peers({node.name for node in beside})
    original.keep_peers({node.name for node in cluster.others(*beside)})
    for node in beside:
        node.configure(original.entry.p2p, entry.p2p)
    return twin


def has_vote(node: Node, voter: str) -> bool:
    """Tell whether a node counts a vote of this validator for a block of the first view."""
    seen = node.consensus()
    assert seen["view"] == FIRST_VIEW, seen
    return voter in seen["votes"]["notarize"]


def is_proven(node: Node, culprit: str) -> bool:
    """Tell whether a node knows the evidence."""
    accused = [item["validator"]["name"] for item in node.api.get("/v1/evidence")["items"]]
    assert accused in ([], [culprit]), accused
    return bool(accused)


def is_silent(node: Node) -> bool:
    """Tell whether a node has left the set, or stopped voting for good."""
    seen = node.consensus()
    return seen["validator"] is None or bool(seen["halted"])


def test_a_key_in_two_processes_is_proven_and_removed(tmp_path: Path) -> None:
    """Both lead one view; the blocks are evidence; the others go on without the key."""
    cluster = Cluster.build(tmp_path / "net", validators=6, observers=1, seed=SEED)
    culprit = first_leader(cluster)
    original = cluster.node(culprit)
    honest = cluster.others(original)
    near, *far, observer = honest
    twin = copy(cluster, original, [near, observer])
    with cluster, ExitStack() as in_the_end:
        twin.start()
        in_the_end.callback(twin.terminate)
        cluster.start()
        # The neighbours of the twin are no quorum, so it is never ready.
        sides = {near.name, observer.name}, {node.name for node in far}
        wait_until("connected", lambda: (twin.connected(), original.connected()) == sides)

        with paused(far[0]):  # without it neither block gets a quorum
            with paused(near, observer):
                for node in (twin, original):
                    assert not has_vote(node, culprit)
                    assert node.api.submit(cluster.transfer()[1]).status == 202
                    wait_until("it has proposed", partial(has_vote, node, culprit))
            # On a busy machine the first view may time out before the vote is observed.
            wait_until(
                "the twin's neighbor has processed the proposal",
                lambda: near.consensus()["view"] > FIRST_VIEW or has_vote(near, culprit),
            )

        for node in honest:
            wait_until(f"{node.name} has the evidence", partial(is_proven, node, culprit))
        Membership(cluster).dismiss(culprit)
        wait_members(honest, [node.name for node in (near, *far)])

        cluster.wait_final(cluster.finalize_one(near), honest)
        for node in honest:
            assert node.consensus()["halted"] is None
            assert not list(node.home.glob("halt-*.json"))
            assert epoch(node) == 1
        for node in (twin, original):
            wait_until("the key votes no more", partial(is_silent, node))
        cluster.assert_equal_chains()
