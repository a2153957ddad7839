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
from tests.cluster.waiting import PATIENCE

LATE_RATE: Final = 1_000
"""Transactions per second that one customer posts to two validators in turn."""
LATE_BATCH: Final = 50
LATE_S: Final = 0.02
"""What such a transaction has left when it is signed: about its way to the other nodes."""
LATE_FOR_S: Final = 6.0
FINAL_S: Final = 1.0
ABSURD_ITEMS: Final = 500_000
REFUSED_S: Final = 0.02
"""To take in and refuse a megabyte."""


def post_late(cluster: Cluster) -> int:
    """Be a customer whose transactions end while they are on their way; return how many."""
    wallet, pay = cluster.wallet("bob"), [cluster.payment(to=cluster.address("alice"))]
    began, posted = time.monotonic(), 0
    while (elapsed := time.monotonic() - began) < LATE_FOR_S:
        time.sleep(max(0.0, posted / LATE_RATE - elapsed))
        wires = [wallet.sign(pay, valid_for_s=LATE_S).wire for _ in range(LATE_BATCH)]
        cluster.validators[posted // LATE_BATCH % 2].api.submit_batch(wires)
        posted += LATE_BATCH
    return posted


def test_nobody_is_charged_for_what_ends_on_its_way(cluster: Cluster) -> None:
    """A peer cannot know when it is heard: it answers for its bytes, not for the time."""
    waits = []
    with ThreadPoolExecutor() as pool:
        late = pool.submit(post_late, cluster)
        while not late.done():
            waits.append(cluster.seconds_to_final(cluster.validators[2]))
    for node in cluster.nodes:
        for peer in node.peers().values():
            assert peer["connected"], (node, peer)
            assert not any((peer["penalty_points"], peer["banned_seconds"])), (node, peer)
    assert late.result() > LATE_RATE * LATE_FOR_S / 2, "too few to show anything"
    assert max(waits) < FINAL_S * PATIENCE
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
    took = []
    for _ in range(5):
        began = time.monotonic()
        answer = api.request("POST", "/v1/transactions/batch", body, Content_Type=content_type)
        took.append(time.monotonic() - began)
        assert answer.document["code"] == "invalid_body", answer.body
    assert min(took) < REFUSED_S * PATIENCE
