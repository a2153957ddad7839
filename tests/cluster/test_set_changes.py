"""Validator sets that change in a running network: join, leave, rotate, and what is refused."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from typing import Final

import pytest

from mbi.client import Client
from tests.cluster.cluster import Cluster, Node
from tests.cluster.load import Load
from tests.cluster.membership import Membership, epoch, members, wait_members
from tests.cluster.waiting import wait_until

SEED: Final = "set changes"
RATE: Final = 100
FIRST: Final = ("com-1", "com-2", "gov-1", "gov-2")
JOINERS: Final = (("obs-1", "gov-1"), ("obs-2", "com-1"), ("obs-3", "gov-2"))
"""Observers, and the organisation for which each becomes a validator."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Four validators and three observers."""
    directory = tmp_path_factory.mktemp("sets") / "net"
    with Cluster.build(directory, observers=3, seed=SEED) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def membership(network: Cluster) -> Iterator[Membership]:
    """The validators of the network, with every node up; afterwards the first set is back."""
    network.repair()
    yield Membership(network)
    network.repair()
    Membership(network).shrink_to(FIRST)


def test_the_set_grows_to_seven_and_shrinks_back_under_load(
    network: Cluster, membership: Membership
) -> None:
    """Six epochs, each with another set, without a pause."""
    before = epoch(network.nodes[0])
    with Load(network, RATE).running() as load:
        membership.grow_to(JOINERS)
        load.wait_more(RATE)
        joined = network.node("obs-1")
        assert joined.consensus()["validator"] == joined.name
        assert joined.api.status()["role"] == "validator"
        membership.shrink_to(FIRST)
        load.wait_more(RATE)
    assert {epoch(node) for node in network.nodes} == {before + 6}
    assert joined.api.status()["role"] == "observer"
    network.assert_equal_chains()
    network.assert_on_every_node(load.finalized)


def test_every_key_is_rotated_without_a_restart(network: Cluster, membership: Membership) -> None:
    """One validator after the other votes with another key from one epoch to the next."""
    old = {member["consensus_key"] for member in members(network.nodes[0]).values()}
    with Load(network, RATE).running() as load:
        for number, node in enumerate(network.validators, epoch(network.nodes[0]) + 1):
            key = membership.rotate(node).hex()
            for witness in network.nodes:
                witness.wait_for("/v1/consensus", epoch=number)
                assert members(witness)[node.name]["consensus_key"] == key
            assert node.consensus()["validator"] == node.name
            witness.wait_vote_of(node)
        load.wait_more(RATE)
    new = {member["consensus_key"] for member in members(network.nodes[0]).values()}
    assert len(new) == 4
    assert not new & old
    network.assert_equal_chains()


def test_who_is_down_may_be_removed_but_not_who_is_needed(
    network: Cluster, membership: Membership
) -> None:
    """With two of seven down, a removal that leaves too few to decide is refused, and why.

    Removing those that are down is not; started again they follow, over epochs they have missed.
    """
    membership.grow_to(JOINERS)
    down = [network.node("obs-1"), network.node("obs-2")]
    for node in down:
        node.kill()
    with Load(network, RATE).running() as load:
        witness = network.running[0]
        change = membership.signed(membership.with_members(without=["gov-1"]))
        refused = Client(witness.entry.http).simulate(network.wallet().sign([change]).wire)
        assert refused["code"] == "quorum_missing"
        assert all(node.name in refused["detail"] for node in down), refused["detail"]
        assert membership.send(change)["code"] == "quorum_missing"

        present = [name for name in members(witness) if name not in ("obs-1", "obs-2")]
        membership.shrink_to(present)
        load.wait_more(RATE)
    for node in down:
        node.start()
    for node in down:
        network.wait_caught_up(node)
    wait_members(down, present)
    assert [node.api.status()["role"] for node in down] == ["observer", "observer"]
    assert [epoch(node) for node in down] == [epoch(witness)] * 2
    network.assert_equal_chains()


def test_a_validator_killed_around_boundaries_comes_back(
    network: Cluster, membership: Membership
) -> None:
    """Killed before a boundary block, which it misses, and when an epoch has just begun."""
    victim, joiner = network.node("com-2"), network.node("obs-1")
    began = epoch(victim)
    with Load(network, RATE).running() as load:
        membership.admit(joiner, "gov-1")
        restart(victim)
        wait_members(network.nodes, (*FIRST, joiner.name))
        membership.dismiss(joiner.name)
        wait_members([joiner], FIRST)
        restart(victim)
        for node in network.nodes:
            node.wait_for("/v1/consensus", epoch=began + 2)
        network.wait_caught_up(victim)
        assert victim.api.status()["role"] == "validator"
    network.assert_equal_chains()
    network.assert_on_every_node(load.finalized)


def restart(node: Node) -> None:
    """Kill a node and start it again."""
    node.kill()
    node.start()


def test_a_peer_off_the_list_is_dropped_without_a_restart(
    network: Cluster, membership: Membership
) -> None:
    """Gone within 5 s of SIGHUP, refused afterwards, back when it is back on the list.

    A member of the set stays connected although it is on no list: the chain has admitted it.
    """
    node = network.node("gov-1")
    everyone = {other.name for other in network.others(node)}
    before = node.keep_peers(everyone - {"obs-3", "com-2"})
    node.signal(signal.SIGHUP)
    wait_until("obs-3 is dropped", lambda: "obs-3" not in node.connected())
    wait_until("nobody else is", lambda: node.connected() == everyone - {"obs-3"})
    node.config.write_text(before)
    node.signal(signal.SIGHUP)
    wait_until("obs-3 is back", lambda: node.connected() == everyone)
