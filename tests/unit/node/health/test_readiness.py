"""Heights and times that peers merely claim cannot make a node not ready."""

import logging
from dataclasses import replace
from unittest.mock import Mock

import pytest

from consensus.ports import PeerId
from ledger.values import View
from node.health.readiness import Check
from node.home.config import NodeConfig, P2pConfig, PeerEntry
from node.http.collector import NodeCollector
from node.http.limits.connection import ConnectionTable
from node.http.routes.status import peers
from node.node import Node
from p2p.protocol import ClockOffset
from tests.support.chain import Chain
from tests.support.genesis import make_network
from tests.support.node import make_observer

OBSERVERS = [PeerId(bytes([number]) * 32) for number in range(10)]


@pytest.fixture
def node() -> Node:
    """Return a node at height 0 whose peers are four validators and ten observers."""
    entries = tuple(PeerEntry(f"obs-{peer[0]}", peer.hex()) for peer in OBSERVERS)
    return make_observer(Chain(make_network()), NodeConfig(p2p=P2pConfig(peers=entries)))


def validators(node: Node) -> list[PeerId]:
    return [PeerId(member.node_key) for member in node.validators]


def report(node: Node, peer_ids: list[PeerId], height: int = 0, offset_ms: int = 0) -> None:
    """Connect peers that report this height, and whose clocks have this offset."""
    connection = Mock(
        peer_height=height, clock_offset=ClockOffset(offset_ms, 10), round_trip_s=0.02
    )
    for peer in node.network.peers():
        if peer.peer_id in peer_ids:
            peer.on_connected(Mock(connection=connection))


def check(node: Node, name: str) -> Check:
    return next(check for check in node.readiness.assess().checks if check.name == name)


def test_a_false_height_of_one_validator_and_all_observers_is_ignored(node: Node) -> None:
    report(node, [*OBSERVERS, validators(node)[0]], height=10**9)
    assert [peer.height for peer in node.network.peers()].count(10**9) == 11
    assert node.readiness.assess().network_height == 0
    assert check(node, "synced").ok


def test_a_claim_counts_up_to_the_height_that_a_finalization_allows(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = replace(node.replica.status(), decided_view=View(100))
    monkeypatch.setattr(node.replica, "status", lambda: status)
    report(node, OBSERVERS[:1], height=80)
    assert node.readiness.assess().network_height == 80
    assert not check(node, "synced").ok
    report(node, OBSERVERS[:1], height=10**9)
    assert node.readiness.assess().network_height == 100


def test_a_height_counts_if_an_honest_validator_must_be_among_its_sources(node: Node) -> None:
    report(node, validators(node)[:1], height=10**9)
    report(node, validators(node)[1:2], height=500)
    assert node.readiness.assess().network_height == 500


@pytest.mark.parametrize("honest_count", [0, 1, 2, 3])
@pytest.mark.parametrize("lie_ms", [-(10**12), 10**12])
def test_a_false_clock_of_one_validator_and_all_observers_is_ignored(
    node: Node, honest_count: int, lie_ms: int
) -> None:
    liar, *honest = validators(node)
    report(node, honest[:honest_count])
    report(node, [liar, *OBSERVERS], offset_ms=lie_ms)
    offsets = [peer.clock_offset for peer in node.network.peers()]
    assert offsets.count(ClockOffset(lie_ms, 10)) == 11
    assert check(node, "clock_offset").ok


@pytest.mark.parametrize(
    ("offset_ms", "words"), [(-5010, "5.0 s ahead of"), (5010, "5.0 s behind")]
)
def test_a_node_whose_clock_differs_from_the_median_is_not_ready(
    node: Node, offset_ms: int, words: str
) -> None:
    liar, *honest = validators(node)
    report(node, honest, offset_ms=offset_ms)
    report(node, [liar, *OBSERVERS])
    assert words in check(node, "clock_offset").detail


def test_the_offset_of_a_peer_is_exported_and_logged_once_per_change(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    for offset_ms in (0, 5000, 5000, 0, 0, -5000):
        report(node, OBSERVERS[:1], offset_ms=offset_ms)
        node.clock_offsets.log_changes()
    assert caplog.messages == ["peer_clock_differs", "peer_clock_agrees", "peer_clock_differs"]
    metrics = NodeCollector(node, ConnectionTable(node.home.config.http, node.metrics)).collect()
    family = next(family for family in metrics if family.name == "mbi_p2p_clock_offset_seconds")
    assert [(sample.labels, sample.value) for sample in family.samples] == [({"peer": "obs-0"}, -5)]


async def test_only_a_disconnected_peer_has_a_reason(node: Node) -> None:
    report(node, OBSERVERS[:1])
    items = (await peers(node)).items
    assert [peer.reason for peer in items if peer.connected] == [None]
    assert all(peer.reason for peer in items if not peer.connected)
