"""Each alert fires on a real Prometheus for its real fault, and clears when the fault is repaired.

The rules are used with their real delays, so these tests mostly wait. Run `make alert-drill`.
"""

import asyncio
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from unittest.mock import Mock

import pytest

from consensus.ports import PeerId
from ledger.crypto import SigningKey
from ledger.validators import Value, Vote, VoteKind, vote_signing_bytes
from ledger.values import Digest, Epoch, View
from node.home.directory import read_node_key
from node.home.keyfiles import read_key
from p2p.messages import EvidenceMessage, Priority
from p2p.network import Network
from p2p.peers import PeerConfig
from tests.cluster.clock import FAULT_INJECTION_PATH, WallClock
from tests.cluster.cluster import Cluster, Node, paused
from tests.cluster.load import Load
from tests.cluster.membership import Membership
from tests.deploy.alerts.prometheus import DEADLINE_S, Prometheus, monitoring
from tests.unit.deploy.monitoring import expressions

pytestmark = [pytest.mark.prometheus, pytest.mark.timeout(2 * DEADLINE_S)]

IDLE_BLOCKS: Final = {"MBI_CONSENSUS__IDLE_BEAT_MS": "30000"}
"""The production default, which the other cluster tests turn off."""
IDLE_S: Final = 130
"""Time for which a healthy chain is watched. It exceeds the delay of every rule about the chain."""
NO_FINALITY_S_MAX: Final = 30


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Four validators, and an observer whose only peer is the first validator."""
    with Cluster.build(tmp_path / "net", validators=4, observers=1) as cluster:
        own, *others, observer = cluster.nodes
        observer.keep_peers({own.name})
        for node in others:
            node.keep_peers({validator.name for validator in cluster.validators})
        cluster.start(**IDLE_BLOCKS)
        yield cluster


@pytest.fixture
def prometheus(cluster: Cluster, tmp_path: Path) -> Iterator[Prometheus]:
    """A Prometheus that scrapes the cluster."""
    with monitoring(cluster, tmp_path / "prometheus") as prometheus:
        yield prometheus


def restart(node: Node, **environment: str) -> None:
    node.terminate()
    node.start(**IDLE_BLOCKS, **environment)
    node.wait_ready()


def test_a_disk_that_is_almost_full(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g", "none", disk], check=False)
    if mounted.returncode != 0:
        pytest.skip("mounting a small file system needs root; `make alert-test` covers this rule")
    try:
        with Cluster.build(disk / "net", validators=1, observers=0) as cluster:
            cluster.start(**IDLE_BLOCKS)
            with monitoring(cluster, tmp_path / "prometheus") as prometheus:
                prometheus.wait_firing("MbiDiskLow")
                subprocess.run(["mount", "-o", "remount,size=20g", disk], check=True)
                prometheus.wait_cleared("MbiDiskLow")
    finally:
        subprocess.run(["umount", disk], check=True)


def test_a_healthy_idle_chain_raises_no_alert(cluster: Cluster, prometheus: Prometheus) -> None:
    """Restarting one validator, as an upgrade does, raises none either."""
    time.sleep(IDLE_S)
    restart(cluster.validators[-1])
    prometheus.wait_all_clear()
    assert prometheus.ever_fired() == set()
    for expression in expressions().values():
        prometheus.query(expression)  # Fails if Prometheus rejects a query of the dashboard.


def test_two_validators_fail(cluster: Cluster, prometheus: Prometheus) -> None:
    """The second one hangs, which takes longer to notice than a closed connection."""
    own, _, stopped, hanging, observer = cluster.nodes
    stopped.kill()
    prometheus.wait_firing("MbiNodeDown", instance=stopped.name)
    prometheus.wait_firing("MbiQuorumAtRisk")
    prometheus.wait_firing("MbiValidatorNotVoting", validator=stopped.name)
    assert not prometheus.firing("MbiNoFinality")
    active_since = prometheus.query('ALERTS_FOR_STATE{alertname="MbiQuorumAtRisk"}')[0]["value"][1]

    with paused(hanging):
        elapsed_s = prometheus.wait_firing("MbiNoFinality", instance=own.name)
        elapsed_s += prometheus.wait_firing("MbiNoFinality", instance=observer.name)
        assert elapsed_s <= NO_FINALITY_S_MAX
        prometheus.wait_firing("MbiNodeNotReady", instance=observer.name)
        (at_risk,) = prometheus.query('ALERTS_FOR_STATE{alertname="MbiQuorumAtRisk"}')
        assert at_risk["value"][1] == active_since  # The alert has not resolved in between.
    stopped.start(**IDLE_BLOCKS)
    prometheus.wait_all_clear()


def test_a_validator_with_its_previous_key(cluster: Cluster, prometheus: Prometheus) -> None:
    restored = cluster.validators[1]
    Membership(cluster).rotate(restored)
    restored.wait_for("/v1/consensus", epoch=1)
    restored.kill()
    key = restored.home / "keys" / "validator-next.pem"
    hidden = key.rename(restored.home / "hidden.pem")
    restored.rejoin()
    prometheus.wait_firing("MbiQuorumAtRisk")
    prometheus.wait_firing("MbiValidatorNotVoting", validator=restored.name)
    assert not prometheus.firing("MbiNodeDown")
    hidden.replace(key.with_name("validator.pem"))
    restart(restored)
    prometheus.wait_all_clear()


def test_wrong_clocks(cluster: Cluster, prometheus: Prometheus, tmp_path: Path) -> None:
    """The observer has only one peer with which to compare its clock."""
    clock = WallClock(tmp_path / "clock")
    wrong = cluster.nodes[-2:]
    for node in wrong:
        restart(node, **clock.environment)
    clock.shift(1.5)
    for node in wrong:
        prometheus.wait_firing("MbiClockOffset", instance=node.name)
    assert len(prometheus.query('ALERTS{alertname="MbiClockOffset"}')) == len(wrong)
    clock.shift(0)
    prometheus.wait_all_clear()


def test_a_node_with_a_slow_disk(cluster: Cluster, prometheus: Prometheus, tmp_path: Path) -> None:
    observer = cluster.nodes[-1]
    switch = tmp_path / "slow"
    restart(observer, PYTHONPATH=str(FAULT_INJECTION_PATH), TEST_SLOW_DISK=str(switch))
    load = Load(cluster, rate=100)
    load.paused.add(observer.name)
    with load.running():
        switch.touch()
        prometheus.wait_firing("MbiNodeLagging", instance=observer.name)
    assert observer.api.request("GET", "/readyz/reads").status == 503
    switch.unlink()
    prometheus.wait_all_clear()
    assert prometheus.ever_fired() == {"MbiNodeLagging"}


def test_a_validator_that_halts(cluster: Cluster, prometheus: Prometheus, tmp_path: Path) -> None:
    """It is restored from an old backup, and finds its own later votes in certificates."""
    _, damaged, stopped, *_ = cluster.nodes
    stopped.kill()  # Every certificate now contains a vote of the damaged validator.
    cluster.finalize_one(damaged)
    with paused(damaged):
        shutil.copytree(damaged.home, tmp_path / "backup")
    for _ in range(3):
        cluster.finalize_one(damaged)
    damaged.kill()
    shutil.rmtree(damaged.home)
    shutil.copytree(tmp_path / "backup", damaged.home)
    damaged.start()
    prometheus.wait_firing("MbiNodeHalted", instance=damaged.name)
    stopped.start()
    damaged.kill()
    damaged.rejoin()
    damaged.wait_ready()
    prometheus.wait_cleared("MbiNodeHalted")
    prometheus.wait_all_clear()


def test_a_validator_that_signs_twice(cluster: Cluster, prometheus: Prometheus) -> None:
    """A thief of the validator's keys signs two blocks of one view, and sends both votes."""
    witness, culprit, *_ = cluster.nodes
    index = witness.validator_status(culprit.name)["index"]
    key = SigningKey(read_key(culprit.home / "keys" / "validator.pem", None))
    epoch = Epoch(0)
    view = View(1000)
    votes = []
    for block in (b"a", b"b"):
        value = Value(parent_view=View(0), block_hash=Digest(block * 32))
        message = vote_signing_bytes(cluster.chain_id, VoteKind.NOTARIZE, epoch, view, value)
        votes.append(Vote(VoteKind.NOTARIZE, epoch, view, value, index, key.sign(message)))
    culprit.kill()
    asyncio.run(send_as(culprit, witness, cluster.chain_id, EvidenceMessage(*votes)))
    culprit.start()
    prometheus.wait_firing("MbiEvidence", instance=witness.name)
    culprit.wait_for("/v1/evidence", **witness.api.get("/v1/evidence"))
    for node in cluster.nodes:
        restart(node)
    prometheus.wait_all_clear()


async def send_as(sender: Node, receiver: Node, chain_id: Digest, message: EvidenceMessage) -> None:
    """Connect with the node key of a stopped node, and send evidence until it is accepted."""
    handler = Mock(has_backlog=lambda _: False)
    network = Network(read_node_key(sender.home), chain_id, "127.0.0.1", 0, handler)
    peer = PeerId(read_node_key(receiver.home).node_id)
    port = min(receiver.entry.ports)
    network.update_peers([PeerConfig(receiver.name, peer, "127.0.0.1", port, is_validator=True)])
    network.bind()
    task = asyncio.create_task(network.run())
    while not receiver.api.get("/v1/evidence")["items"]:
        network.send(peer, message, priority=Priority.CONSENSUS)
        await asyncio.sleep(0.2)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
