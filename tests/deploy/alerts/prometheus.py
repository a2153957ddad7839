"""Runs a real Prometheus with the shipped configuration against a cluster."""

import json
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from tests.cluster.api import Api
from tests.cluster.cluster import Cluster, free_port
from tests.cluster.waiting import wait_until
from tests.unit.deploy.monitoring import MONITORING

DEADLINE_S: Final = 900.0
"""Longest wait for an alert. It is above the ten minutes that the slowest rule needs."""
POLL_S: Final = 0.5
NOT_DISK: Final = 'alertname!="MbiDiskLow"'
"""A matcher that leaves out the one alert that other programs on this machine can cause."""


class Prometheus:
    """The API of a running Prometheus."""

    def __init__(self, url: str) -> None:
        self._api = Api(url)

    def query(self, expression: str) -> list[Any]:
        """Return the series of an instant query."""
        document = self._api.get(f"/api/v1/query?{urlencode({'query': expression})}")
        return list(document["data"]["result"])

    def firing(self, alert: str, **labels: str) -> bool:
        """Return whether an alert with these labels is firing."""
        matchers = "".join(f',{name}="{value}"' for name, value in labels.items())
        return bool(self.query(f'ALERTS{{alertstate="firing",alertname="{alert}"{matchers}}}'))

    def ever_fired(self) -> set[str]:
        """Return the names of all alerts that have fired since Prometheus started."""
        series = self.query(f'count_over_time(ALERTS{{alertstate="firing",{NOT_DISK}}}[1h])')
        return {item["metric"]["alertname"] for item in series}

    def wait_firing(self, alert: str, **labels: str) -> float:
        """Wait until an alert fires, and return the seconds that this took."""
        return _wait(f"{alert} {labels} fires", lambda: self.firing(alert, **labels))

    def wait_cleared(self, alert: str) -> None:
        """Wait until an alert is no longer firing."""
        _wait(f"{alert} has cleared", lambda: not self.firing(alert))

    def wait_all_clear(self) -> None:
        """Wait until no alert is firing or pending, and every node is being scraped."""
        problems = f"ALERTS{{{NOT_DISK}}} or up == 0"
        _wait("all alerts have cleared", lambda: not self.query(problems))

    def close(self) -> None:
        """Close the connection."""
        self._api.close()


def _wait(description: str, condition: Callable[[], bool]) -> float:
    started_s = time.monotonic()
    while not condition():
        assert time.monotonic() - started_s < DEADLINE_S, f"timed out waiting until {description}"
        time.sleep(POLL_S)
    elapsed_s = time.monotonic() - started_s
    print(f"after {elapsed_s:.0f} s: {description}")  # noqa: T201 - the report shows the timeline
    return elapsed_s


@contextmanager
def monitoring(cluster: Cluster, directory: Path) -> Iterator[Prometheus]:
    """Run Prometheus in a new directory, and wait until it has scraped all nodes."""
    directory.mkdir()
    for name in ("prometheus.yml", "rules.yml"):
        shutil.copy(MONITORING / name, directory)
    targets = [
        {"targets": [node.entry.http.removeprefix("http://")], "labels": {"node": node.name}}
        for node in cluster.nodes
    ]
    (directory / "targets.json").write_text(json.dumps(targets))
    address = f"127.0.0.1:{free_port(1)}"
    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
        "--log.level=error",
    ]
    prometheus = Prometheus(f"http://{address}")
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            wait_until(
                "Prometheus has scraped all nodes",
                lambda: len(prometheus.query("up == 1")) == len(targets),
            )
            yield prometheus
        finally:
            prometheus.close()
            process.terminate()
