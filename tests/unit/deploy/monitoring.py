"""Loads the compose file, the alert rules and the Grafana dashboard for tests."""

import json
import re
from pathlib import Path
from typing import Any, Final

import yaml
from prometheus_client.parser import text_string_to_metric_families

ROOT: Final = Path(__file__).parent.parent.parent.parent
COMPOSE: Final = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
MONITORING: Final = ROOT / "deploy" / "monitoring"
DASHBOARD: Final = MONITORING / "grafana" / "boards" / "mbi.json"
METRIC: Final = re.compile(r"\bmbi_[a-z0-9_]+")

SUFFIXES: Final = {
    "counter": ("_total",),
    "histogram": ("_bucket", "_sum", "_count"),
    "gauge": ("",),
}
"""The suffixes of a metric family's series, by metric type."""


def alerts() -> list[dict[str, Any]]:
    """Return the alert rules."""
    document = yaml.safe_load((MONITORING / "rules.yml").read_text())
    return [rule for group in document["groups"] for rule in group["rules"]]


def dashboard() -> Any:
    """Return the Grafana dashboard."""
    return json.loads(DASHBOARD.read_text())


def expressions() -> dict[str, str]:
    """Return every PromQL expression of the alerts and the dashboard, keyed by its source."""
    found = {f"rule {rule['alert']}": rule["expr"] for rule in alerts()}
    for panel in dashboard()["panels"]:
        for target in panel.get("targets", ()):
            found[f"panel {panel['title']} {target['refId']}"] = target["expr"]
    for annotation in dashboard()["annotations"]["list"]:
        found[f"annotation {annotation['name']}"] = annotation["expr"]
    return found


def metrics_used() -> set[str]:
    """Return the name of every series that the alerts and the dashboard query."""
    return {name for text in expressions().values() for name in METRIC.findall(text)}


def metrics_exposed(page: str) -> set[str]:
    """Return the names of the series that a ``/metrics`` page contains or declares.

    A metric family with no label values yet is declared by its type line but has no samples.
    """
    return {
        family.name + suffix
        for family in text_string_to_metric_families(page)
        for suffix in SUFFIXES[family.type]
    }
