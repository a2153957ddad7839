"""The aged chain is valid and can be extended, and the pruning measurement runs."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from node.history.audit import audit_home
from tools.measure.aged_chain.builder import BLOCK_REGISTRATIONS, AgedChain, open_network
from tools.measure.aged_chain.measurements import measure_pruning


def test_every_node_gets_a_chain_that_passes_the_audit(tmp_path: Path) -> None:
    directory = tmp_path / "network"
    for _ in range(2):
        with closing(AgedChain(open_network(directory))) as chain:
            chain.register_accounts(BLOCK_REGISTRATIONS + 1)
            chain.add_payments(60, rate=1000)
    report = audit_home(open_network(directory).nodes[-1].home_path, lambda _: None)
    assert report.height == 2 + 2 * 2  # The second run adds only payments.
    assert report.transactions == 6 + 2 * 60


def test_the_pruning_measurement_prunes() -> None:
    *_, last = measure_pruning(accounts=2, rate=1, retention_s=900, periods=6)
    assert 0 < last["first_height"] < last["height"]
