"""The dashboard's queries give the right values in `promtool`. Run `make alert-test`."""

import json
import subprocess
from pathlib import Path
from typing import Final

import pytest

from tests.unit.deploy.monitoring import expressions

pytestmark = pytest.mark.prometheus

LATENCY: Final = "mbi_chain_finality_latency_seconds_bucket"
COUNTERS: Final = {
    # The increase per second on two healthy nodes, on one that catches up, and on an idle one.
    ("mbi_chain_transactions_total", 'status="ok"'): (5, 5, 22, 5),
    ("mbi_consensus_views_total", 'reason="notarized"'): (2, 2, 9, 2),
    ("mbi_consensus_missed_total", 'validator="a"'): (0, 0, 3, 0),
    ("mbi_consensus_stage_seconds_sum", 'stage="finalization"'): (1, 1, 30, 0),
    ("mbi_consensus_stage_seconds_count", 'stage="finalization"'): (2, 2, 2, 0),
    (LATENCY, 'le="1"'): (5, 5, 0, 0),
    (LATENCY, 'le="30"'): (5, 5, 22, 0),
    (LATENCY, 'le="+Inf"'): (5, 5, 22, 0),
}


def assert_panels(
    directory: Path, series: dict[str, str], panels: dict[str, dict[str, float]]
) -> None:
    """Check queries after a minute of samples, one per second.

    Args:
        directory: Receives promtool's input.
        series: The values of each series, in promtool's notation.
        panels: For each panel's title and query letter, the expected values by their labels.
    """
    checks = [
        {
            "expr": f"round({expressions()[f'panel {panel}']}, 0.01)",
            "eval_time": "1m",
            "exp_samples": [{"labels": labels, "value": value} for labels, value in values.items()],
        }
        for panel, values in panels.items()
    ]
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1s", "input_series": inputs, "promql_expr_test": checks}
    file = directory / "test.yml"
    file.write_text(json.dumps({"tests": [test]}))
    subprocess.run(["promtool", "test", "rules", file], check=True)


def test_a_node_that_catches_up_does_not_distort_the_network_figures(tmp_path: Path) -> None:
    series = {
        f'{name}{{instance="{node}",{label}}}': f"0+{rate}x60"
        for (name, label), rates in COUNTERS.items()
        for node, rate in enumerate(rates)
    }
    panels = {
        "Finalized transactions per second A": {'{status="ok"}': 5.0},
        "Finality latency A": {"{}": 0.5},
        "Finality latency B": {"{}": 0.99},
        "Consensus stage latency A": {'{stage="finalization"}': 0.5},
        "Views per second by outcome A": {'{reason="notarized"}': 2.0},
        "Views missed by leader A": {'{validator="a"}': 0.0},
    }
    assert_panels(tmp_path, series, panels)


def test_a_node_that_is_down_is_listed_as_not_ready(tmp_path: Path) -> None:
    series = {
        'up{job="mbi",instance="a"}': "1x60",
        'up{job="mbi",instance="b"}': "0x60",
        'mbi_node_state{job="mbi",instance="a",state="halted"}': "1x60",
        'mbi_chain_height{job="mbi",instance="a"}': "7x60",
    }
    reasons = {
        '{job="mbi",instance="a",state="halted"}': 1.0,
        '{job="mbi",instance="b",state="down"}': 1.0,
    }
    assert_panels(tmp_path, series, {"Why nodes are not ready A": reasons, "Evidence A": {"{}": 0}})


def test_no_tile_reports_good_news_when_all_nodes_are_down(tmp_path: Path) -> None:
    series = {'up{job="mbi",instance="a"}': "1x30 0x29", "mbi_chain_height": "7x30 stale"}
    unknown = ("Finalized height", "Spare validators", "Validators not voting", "Evidence")
    panels: dict[str, dict[str, float]] = {f"{title} A": {} for title in unknown}
    assert_panels(tmp_path, series, panels | {"Nodes not ready A": {"{}": 1}})
