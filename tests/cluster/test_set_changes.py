"""Validator set changes on a running network: joining, leaving and key rotation."""

import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from mbi.sdk.client import Client
from tests.cluster.cluster import Cluster, Node
from tests.cluster.load import Load
from tests.cluster.membership import Membership, epoch, members, wait_members
from tests.cluster.waiting import wait_until
from tests.unit.mbi.commands import mbi, mbi_json

SEED: Final = "set changes"
RATE: Final = 100
GENESIS_VALIDATORS: Final = ("com-1", "com-2", "gov-1", "gov-2")
JOINERS: Final = (("obs-1", "gov-1"), ("obs-2", "com-1"), ("obs-3", "gov-2"))
"""The observers that become validators, each with its organisation."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Four validators and three observers."""
    directory = tmp_path_factory.mktemp("sets") / "net"
    with Cluster.build(directory, observers=3, seed=SEED) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def membership(network: Cluster) -> Iterator[Membership]:
    """A helper for set changes. The genesis validators are the only members after the test."""
    network.repair()
    yield Membership(network)
    network.repair()
    Membership(network).shrink_to(GENESIS_VALIDATORS)


def test_the_set_grows_to_seven_and_shrinks_back_under_load(
    network: Cluster, membership: Membership
) -> None:
    """The network passes through six epochs and loses no finalized transaction."""
    before = epoch(network.nodes[0])
    with Load(network, RATE).running() as load:
        membership.grow_to(JOINERS)
        load.wait_more(RATE)
        joined = network.node("obs-1")
        assert joined.consensus()["validator"] == joined.name
        assert joined.api.status()["role"] == "validator"
        membership.shrink_to(GENESIS_VALIDATORS)
        load.wait_more(RATE)
    assert {epoch(node) for node in network.nodes} == {before + 6}
    assert joined.api.status()["role"] == "observer"
    network.assert_equal_chains()
    network.assert_on_every_node(load.finalized)


def test_every_key_is_rotated_without_a_restart(network: Cluster, membership: Membership) -> None:
    """Each validator in turn votes with a new key from the next epoch on."""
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


def test_a_validator_rejoins_after_a_rotation_only_with_a_true_checkpoint(tmp_path: Path) -> None:
    with Cluster.build(tmp_path / "net", observers=0) as cluster:
        cluster.start()
        node, witness, *_ = cluster.validators
        Membership(cluster).rotate(node)
        for validator in cluster.validators:
            validator.wait_for("/v1/consensus", epoch=1)
        keys = node.home / "keys"
        (keys / "validator-next.pem").replace(keys / "validator.pem")
        node.terminate()

        shutil.rmtree(node.home / "data")
        false_checkpoint = f"1:{'ab' * 32}"
        rejoin = f"node rejoin --home {node.home} --checkpoint {false_checkpoint}"
        mbi(f"{rejoin} --node {witness.entry.http}", 5)
        mbi(f"{rejoin} --node {node.entry.http}")
        for _start in range(2):
            node.start()
            assert false_checkpoint in node.wait_for("/v1/status", state="halted")["reason"]
            node.terminate()
            (node.home / "data/halted").unlink()
        mbi(f"audit verify {node.home}", 5)

        shutil.rmtree(node.home / "data")
        result = mbi_json(f"node rejoin --home {node.home} --node {witness.entry.http}")
        latest = witness.api.get("/v1/epochs")["items"][-1]
        assert result["checkpoints"] == [f"1:{latest['hash']}"]
        cluster.start([node])
        witness.kill()  # The next block needs the vote of the validator that has rejoined.
        cluster.finalize_one(node)


def test_removal_requires_a_quorum_of_the_next_set(
    network: Cluster, membership: Membership
) -> None:
    """With two of seven validators down, removing a running one leaves no quorum and fails.

    Removing the stopped validators succeeds. When restarted, they catch up across the epochs that
    they missed and become observers.
    """
    membership.grow_to(JOINERS)
    down = [network.node("obs-1"), network.node("obs-2")]
    for node in down:
        node.kill()
    with Load(network, RATE).running() as load:
        witness = network.running[0]
        change = membership.signed(membership.with_members(without=["gov-1"]))
        document = {"tx": network.wallet().sign([change]).wire.hex()}
        simulated = Client(witness.entry.http).post("/v1/transactions/simulate", document)
        assert simulated["code"] == "quorum_missing"
        assert all(node.name in simulated["detail"] for node in down), simulated["detail"]
        assert membership.send(change)["code"] == "quorum_missing"

        remaining = [name for name in members(witness) if name not in ("obs-1", "obs-2")]
        membership.shrink_to(remaining)
        load.wait_more(RATE)
    for node in down:
        node.start()
    for node in down:
        network.wait_caught_up(node)
    wait_members(down, remaining)
    assert [node.api.status()["role"] for node in down] == ["observer", "observer"]
    assert [epoch(node) for node in down] == [epoch(witness)] * 2
    network.assert_equal_chains()


def test_validator_killed_around_epoch_boundaries_recovers(
    network: Cluster, membership: Membership
) -> None:
    """The validator is killed once just after a change is finalized, and once in a new epoch."""
    victim = network.node("com-2")
    joiner = network.node("obs-1")
    first_epoch = epoch(victim)
    with Load(network, RATE).running() as load:
        membership.admit(joiner, "gov-1")
        restart(victim)
        wait_members(network.nodes, (*GENESIS_VALIDATORS, joiner.name))
        membership.remove(joiner.name)
        wait_members([joiner], GENESIS_VALIDATORS)
        restart(victim)
        for node in network.nodes:
            node.wait_for("/v1/consensus", epoch=first_epoch + 2)
        network.wait_caught_up(victim)
        assert victim.api.status()["role"] == "validator"
    network.assert_equal_chains()
    network.assert_on_every_node(load.finalized)


def restart(node: Node) -> None:
    """Kill a node and start it again."""
    node.kill()
    node.start()


def test_sighup_applies_changes_to_the_peer_list(network: Cluster, membership: Membership) -> None:
    """An unlisted observer is disconnected, and reconnects once it is listed again.

    An unlisted validator stays connected, because the validator set admits it.
    """
    node = network.node("gov-1")
    everyone = {other.name for other in network.others(node)}
    before = node.keep_peers(everyone - {"obs-3", "com-2"})
    node.signal(signal.SIGHUP)
    wait_until("obs-3 is dropped", lambda: "obs-3" not in node.connected())
    wait_until("all other peers are connected", lambda: node.connected() == everyone - {"obs-3"})
    node.config.write_text(before)
    node.signal(signal.SIGHUP)
    wait_until("obs-3 has reconnected", lambda: node.connected() == everyone)
