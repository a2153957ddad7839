"""Transaction admission on a real network: one client's bad input does not harm others."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import pytest

from ledger.crypto import SigningKey
from ledger.values import SIGNATURE_BYTES
from mbi.localnet.genesis import DEV_ASSET
from tests.cluster.api import MSGPACK
from tests.cluster.cluster import Cluster

EXPIRING_RATE: Final = 1_000
"""The highest rate, in transactions per second, at which the client submits."""
EXPIRING_BATCH: Final = 50
EXPIRING_BATCHES: Final = 100
EXPIRING_VALID_S: Final = 0.02
"""The validity period of these transactions, which is about the delay of gossip."""
OVERSIZED_ITEMS: Final = 500_000


def submit_expiring(cluster: Cluster) -> None:
    """Submit transactions that expire at about the time their gossip reaches the other nodes."""
    wallet = cluster.wallet("bob")
    operations = [cluster.payment(to=cluster.address("alice"))]
    for number in range(EXPIRING_BATCHES):
        wires = [
            wallet.sign(operations, valid_for_s=EXPIRING_VALID_S).wire
            for _ in range(EXPIRING_BATCH)
        ]
        cluster.validators[number % 2].api.submit_batch(wires)
        time.sleep(EXPIRING_BATCH / EXPIRING_RATE)  # Spread the batches over many blocks.


def test_expired_gossip_does_not_penalize_the_sender(cluster: Cluster) -> None:
    """A peer cannot know when its gossip will be read, so it is not to blame for expiry."""
    with ThreadPoolExecutor() as pool:
        posting = pool.submit(submit_expiring, cluster)
        while not posting.done():
            cluster.finalize_one(cluster.validators[2])
    posting.result()
    for node in cluster.nodes:
        for peer in node.peers().values():
            assert peer["connected"], (node, peer)
            assert not any((peer["penalty_points"], peer["banned_seconds"])), (node, peer)
    cluster.assert_equal_chains()


def test_forged_signature_does_not_change_the_status_of_a_transaction(cluster: Cluster) -> None:
    """The id does not cover the signatures, so an attacker can reuse it with a forged one."""
    signed = cluster.wallet().transfer(DEV_ASSET, cluster.address("bob"), 1)
    attacker = SigningKey(b"attacker".ljust(32))
    forged = signed.wire[:-SIGNATURE_BYTES] + attacker.sign(b"")
    for node in cluster.nodes:
        assert node.api.submit(forged).document["code"] == "invalid_signature"
        assert node.api.get(f"/v1/transactions/{signed.id}")["status"] == "unknown"
    cluster.nodes[0].api.submit(signed.wire)
    cluster.wait_final(signed.id)


@pytest.mark.parametrize("form", ["json", "json objects", "msgpack"])
def test_batch_with_too_many_items_is_rejected(cluster: Cluster, form: str) -> None:
    api = cluster.nodes[0].api
    if form == "msgpack":
        body = b"\xdd" + OVERSIZED_ITEMS.to_bytes(4, "big") + b"\xc4\x00" * OVERSIZED_ITEMS
        content_type = MSGPACK
    else:
        item: Any = 0 if form == "json" else {}
        count = OVERSIZED_ITEMS if form == "json" else OVERSIZED_ITEMS * 2 // 3
        body = json.dumps([item] * count, separators=(",", ":")).encode()
        content_type = "application/json"
    response = api.request("POST", "/v1/transactions/batch", body, Content_Type=content_type)
    assert response.document["code"] == "invalid_body", response.body
