"""``mbi localnet advance`` moves the time of a whole local network, which keeps working."""

import json
from pathlib import Path
from time import time
from typing import Final

import pytest

from ledger.records import Organisation
from ledger.values import DAY_MS
from mbi.localnet.builder import reset_network
from tests.cluster.api import Response
from tests.cluster.cluster import Cluster, Node, paused
from tests.cluster.waiting import wait_until
from tests.unit.mbi.commands import mbi, mbi_json

YEAR_MS: Final = 366 * DAY_MS


def post(node: Node, path: str, **document: object) -> Response:
    body = json.dumps(document).encode()
    return node.api.request("POST", path, body, Content_Type="application/json")


def is_moved(node: Node) -> bool:
    return bool(node.api.status()["now_ms"] > time() * 1000 + DAY_MS)


@pytest.mark.usefixtures("user")
def test_clock_moves_on_all_nodes_until_the_network_is_reset(tmp_path: Path) -> None:
    directory = tmp_path / "net"
    with Cluster.build(directory, validators=2, observers=1) as cluster:
        cluster.start()
        first, second, observer = cluster.nodes
        before = first.api.status()
        observer.terminate()

        moved = mbi_json(f"localnet advance 366d --node {first.entry.http}")
        assert moved["time_ms"] >= before["now_ms"] + YEAR_MS
        assert first.api.status()["state_root"] == before["state_root"]
        key = Organisation.key("issuer").hex()
        mbi(f"audit proof --key {key} --out proof --node {first.entry.http}")
        proven = mbi_json("audit check proof --genesis net/genesis.json")
        assert proven["time_ms"] >= before["now_ms"] + YEAR_MS
        observer.start()
        for node in cluster.nodes:
            node.wait_ready()
            assert is_moved(node)

        payment = post(second, "/dev/faucet", address=cluster.address("bob"), amount="1")
        cluster.wait_final(payment.document["outcome"]["id"])
        wait_until("the clocks are compared", lambda: has_clock_offsets(first))
        assert all(abs(peer["clock_offset_ms"]) < DAY_MS for peer in first.peers().values())

        repeated = post(observer, "/dev/clock", now_ms=before["now_ms"])
        assert repeated.document["now_ms"] >= moved["now_ms"]
        in_seconds = post(observer, "/dev/clock", now_ms=moved["now_ms"] // 1000)
        assert (in_seconds.status, "not seconds" in in_seconds.document["detail"]) == (400, True)
        assert post(observer, "/dev/clock", now_ms=10**13).document["code"] == "invalid_body"
        back = mbi(f"localnet advance 2020-01-01T00:00Z --node {first.entry.http}", code=2)
        assert "cannot move back" in back.err

        # The error for a past time shows that a node has responded, and needs no quorum.
        with paused(first):
            back = mbi("localnet advance 2020-01-01T00:00Z --dir net", code=2)
            assert "cannot move back" in back.err
        with paused(*cluster.nodes):
            assert "localnet start" in mbi("localnet advance 1d --dir net", code=1).err

        cluster.stop()
        reset_network(cluster.network)
        first.start()
        first.wait_height(0)
        assert not is_moved(first)


def has_clock_offsets(node: Node) -> bool:
    return all(peer["clock_offset_ms"] is not None for peer in node.peers().values())
