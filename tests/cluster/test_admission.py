"""The way of transactions into the network: what one customer does costs nobody else anything."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import pytest

from ledger.crypto import SigningKey
from ledger.values import SIGNATURE_BYTES
from mbi.client import Client
from mbi.localnet.genesis import DEV_ASSET
from tests.cluster.api import MSGPACK
from tests.cluster.cluster import Cluster

LATE_RATE: Final = 1_000
"""Transactions per second that one customer posts to two validators in turn."""
LATE_BATCH: Final = 50
LATE_BATCHES: Final = 100
LATE_S: Final = 0.02
"""What such a transaction has left when it is signed: about its way to the other nodes."""
ABSURD_ITEMS: Final = 500_000


def post_late(cluster: Cluster) -> None:
    """Submit transactions that expire at about the time their gossip reaches the other nodes."""
    wallet = cluster.wallet("bob")
    operations = [cluster.payment(to=cluster.address("alice"))]
    for number in range(LATE_BATCHES):
        wires = [wallet.sign(operations, valid_for_s=LATE_S).wire for _ in range(LATE_BATCH)]
        cluster.validators[number % 2].api.submit_batch(wires)
        time.sleep(LATE_BATCH / LATE_RATE)  # Spread the batches over many blocks.


def test_nobody_is_charged_for_what_ends_on_its_way(cluster: Cluster) -> None:
    """A peer cannot know when its gossip will be read, so it is not to blame for expiry."""
    with ThreadPoolExecutor() as pool:
        posting = pool.submit(post_late, cluster)
        while not posting.done():
            cluster.finalize_one(cluster.validators[2])
    posting.result()
    for node in cluster.nodes:
        for peer in node.peers().values():
            assert peer["connected"], (node, peer)
            assert not any((peer["penalty_points"], peer["banned_seconds"])), (node, peer)
    cluster.assert_equal_chains()


def test_a_stranger_cannot_set_the_status_of_a_transaction(cluster: Cluster) -> None:
    """An id covers what is signed: anybody can post it with another signature."""
    signed = cluster.wallet().transfer(DEV_ASSET, cluster.address("bob"), 1)
    stranger = SigningKey(b"stranger".ljust(32))
    forged = signed.wire[:-SIGNATURE_BYTES] + stranger.sign(b"")
    for node in cluster.nodes:
        assert node.api.submit(forged).document["code"] == "invalid_signature"
        assert Client(node.entry.http).transaction(signed.id).status == "unknown"
    cluster.nodes[0].api.submit(signed.wire)
    cluster.wait_final(signed.id)


@pytest.mark.parametrize("form", ["json", "json objects", "msgpack"])
def test_an_absurd_batch_is_refused_before_it_is_taken_apart(cluster: Cluster, form: str) -> None:
    """A limit that is looked at after the work protects from nothing."""
    api = cluster.nodes[0].api
    if form == "msgpack":
        body = b"\xdd" + ABSURD_ITEMS.to_bytes(4, "big") + b"\xc4\x00" * ABSURD_ITEMS
        content_type = MSGPACK
    else:
        item: Any = 0 if form == "json" else {}
        count = ABSURD_ITEMS if form == "json" else ABSURD_ITEMS * 2 // 3
        body = json.dumps([item] * count, separators=(",", ":")).encode()
        content_type = "application/json"
    answer = api.request("POST", "/v1/transactions/batch", body, Content_Type=content_type)
    assert answer.document["code"] == "invalid_body", answer.body
