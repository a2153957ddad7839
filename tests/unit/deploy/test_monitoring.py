"""Rules and board ask for what nodes expose; each alert has a text on what to do."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
import yaml

from tests.unit.deploy.monitoring import (
    COMPOSE,
    MONITORING,
    ROOT,
    alerts,
    board,
    expressions,
    metrics_exposed,
    metrics_used,
)
from tests.world.node import metrics_page

NAMES = [rule["alert"] for rule in alerts()]
PANELS = [panel for panel in board()["panels"] if panel["type"] != "row"]


def test_every_metric_that_rules_and_board_name_is_exposed() -> None:
    used = metrics_used()
    assert len(used) > 25
    assert used - metrics_exposed(metrics_page()) == set()


def test_a_metric_that_nobody_exposes_is_noticed() -> None:
    exposed = metrics_exposed(metrics_page())
    assert "mbi_chain_blocks_total" in exposed
    assert "mbi_chain_blocks" not in exposed
    assert "mbi_chain_finality_latency_seconds_bucket" in exposed
    assert "mbi_chain_finality_latency_seconds" not in exposed


@pytest.mark.parametrize("rule", alerts(), ids=NAMES)
def test_alert_leads_to_what_to_do(rule: dict[str, Any]) -> None:
    page = (ROOT / "docs" / "operating.md").read_text()
    assert rule["alert"] in re.findall(r"^### (\w+)$", page, re.MULTILINE)
    assert rule["annotations"]["runbook"] == f"docs/operating.md#{rule['alert'].lower()}"
    assert rule["annotations"]["summary"]
    assert rule["labels"]["severity"] in {"warning", "critical"}


def test_every_node_of_the_compose_network_is_scraped() -> None:
    groups = json.loads((MONITORING / "targets.json").read_text())
    nodes = {name for name in COMPOSE["services"] if re.match(r"(gov|com|obs)-\d", name)}
    assert {group["labels"]["node"] for group in groups} == nodes
    for group in groups:
        assert group["targets"] == [f"{group['labels']['node']}:26101"]
        wanted = "observer" if group["labels"]["node"].startswith("obs") else "validator"
        assert group["labels"]["role"] == wanted


def test_panels_do_not_overlap() -> None:
    taken: set[tuple[int, int]] = set()
    for panel in board()["panels"]:
        place = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert place["x"] + place["w"] <= 24, panel["title"]
        assert not cells & taken, panel["title"]
        taken |= cells
    assert len({panel["id"] for panel in board()["panels"]}) == len(board()["panels"])


def test_board_reads_from_the_provisioned_source() -> None:
    path = MONITORING / "grafana" / "provisioning" / "datasources" / "prometheus.yml"
    (source,) = yaml.safe_load(path.read_text())["datasources"]
    panels = [*PANELS, *(target for panel in PANELS for target in panel["targets"])]
    assert {panel["datasource"]["uid"] for panel in panels} == {source["uid"]}
    address = re.fullmatch(r"http://(\w+):(\d+)", source["url"])
    assert address is not None
    published = COMPOSE["services"][address[1]]["ports"]
    assert any(port.endswith(f":{address[2]}") for port in published)


def test_grafana_finds_the_board_where_it_is_mounted() -> None:
    path = MONITORING / "grafana" / "provisioning" / "dashboards" / "mbi.yml"
    (provider,) = yaml.safe_load(path.read_text())["providers"]
    grafana = COMPOSE["services"]["grafana"]
    mounts = dict(reversed(volume.split(":")[:2]) for volume in grafana["volumes"])
    folder = mounts[provider["options"]["path"]]
    assert sorted(file.name for file in (ROOT / folder).iterdir()) == ["mbi.json"]
    assert (ROOT / mounts["/etc/grafana/provisioning"] / "dashboards" / "mbi.yml").exists()
    home = grafana["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"]
    assert home == f"{provider['options']['path']}/mbi.json"


def test_no_two_expressions_share_a_place() -> None:
    targets = sum(len(panel["targets"]) for panel in PANELS)
    assert len(expressions()) == len(NAMES) + targets + len(board()["annotations"]["list"])
