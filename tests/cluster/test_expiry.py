"""Transaction expiry: a node reports ``expired`` only if the transaction can never be final."""

import time
from pathlib import Path
from typing import Final

from tests.cluster.clock import WallClock
from tests.cluster.cluster import WAIT_FOR_FINALITY, Cluster, Node, paused
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.support.wallet import SignedTransaction
from tests.unit.mbi.commands import mbi

SHORT_VALIDITY_S: Final = 0.5
PAST_EXPIRY_S: Final = 2.5
"""Time to wait after the expiry; longer than the interval of a node's mempool housekeeping."""


def short_lived(cluster: Cluster, valid_for_s: float) -> SignedTransaction:
    """Return a transfer with this validity period; a negative period is already over."""
    return cluster.wallet().sign([cluster.payment()], valid_for_s=valid_for_s)


def latest_block_time_s(node: Node) -> float:
    """Return the time of the latest block in seconds since the Unix epoch."""
    return float(node.api.get("/v1/blocks/latest")["time_ms"]) / 1000


def test_transaction_stays_pending_while_a_block_could_still_include_it(cluster: Cluster) -> None:
    """A client that sees ``expired`` signs again, and would pay twice if the status were wrong."""
    suspended = cluster.nodes[:2]
    active = cluster.nodes[2:]
    with paused(*suspended):
        payments = [short_lived(cluster, SHORT_VALIDITY_S) for _ in range(6)]
        for payment in payments:
            assert active[0].api.submit(payment.wire).status == 202
        for node in active:
            for payment in payments:
                node.wait_for(f"/v1/transactions/{payment.id}", status="pending")
        expiry_s = max(payment.until_ms for payment in payments) / 1000
        wait_until(
            "the validity period is well over", lambda: time.time() > expiry_s + PAST_EXPIRY_S
        )
        for node in active:
            assert {node.api.transaction(item.id)["status"] for item in payments} == {"pending"}
    statuses = [[node.outcome(item.id)["status"] for item in payments] for node in active]
    assert statuses[0] == statuses[1] == statuses[2]
    assert set(statuses[0]) <= {"finalized", "expired"}
    for payment, status in zip(payments, statuses[0], strict=True):
        assert status == "finalized" or latest_block_time_s(active[0]) > payment.until_ms / 1000


def test_idle_network_makes_a_block_to_expire_a_transaction(
    cluster: Cluster,
) -> None:
    """Only a later block proves expiry, and an idle network would otherwise not make one."""
    node = cluster.nodes[-1]
    cluster.wait_idle()
    wait_until(
        "the latest block is one second old", lambda: time.time() > latest_block_time_s(node) + 1
    )
    expired = short_lived(cluster, -SHORT_VALIDITY_S)
    response = node.api.submit(expired.wire, WAIT_FOR_FINALITY)
    assert response.document["status"] == "expired", response.body
    assert latest_block_time_s(node) > expired.until_ms / 1000
    again = node.api.submit(expired.wire)
    assert (again.status, again.document["code"]) == (422, "expired")
    assert "expired" in mbi(f"tx status {expired.id} --node {node.entry.http}", 1).out


def test_fast_clock_on_one_node_does_not_expire_a_transaction(
    cluster: Cluster, tmp_path: Path
) -> None:
    """The node forwards the transaction although its own clock is past the expiry."""
    node = cluster.nodes[-1]
    clock = WallClock(tmp_path / "clock")
    assert not node.is_validator
    clock.shift(2 * DEADLINE_S)
    node.terminate()
    node.start(**clock.environment)
    try:
        node.wait_for("/v1/status", state="clock_wrong")
        payment = short_lived(cluster, DEADLINE_S)
        response = node.api.submit(payment.wire, WAIT_FOR_FINALITY)
        assert response.document["status"] == "finalized", response.body
    finally:
        node.terminate()
