"""The profiles of the compose file: a real Prometheus on the nodes, and the load generator."""

from __future__ import annotations

import json
import os
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any, Final

import pytest

from tests.cluster.cluster import free_port
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.docker.compose import BUILD_TIMEOUT_S, NODES, ComposeNetwork, run
from tests.unit.deploy.monitoring import alerts, expressions

pytestmark = [pytest.mark.docker, pytest.mark.slow, pytest.mark.timeout(1200)]

PROMETHEUS: Final = "mbi-prometheus:compose-test"
DOCKERFILE: Final = """
FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends prometheus \
    && rm -rf /var/lib/apt/lists/* && mkdir -p /prometheus && chown 65534:65534 /prometheus
USER 65534:65534
ENTRYPOINT ["/usr/bin/prometheus"]
"""
"""Debian's Prometheus in the place of the image that the compose file names: no registry needed."""


@pytest.fixture(scope="module")
def watched(image: None) -> Iterator[ComposeNetwork]:
    """The network with Prometheus, published on a port of its own."""
    host = os.environ.get("MBI_BUILD_NETWORK", "default")
    words = ("docker", "build", "--quiet", "--network", host, "--tag", PROMETHEUS, "-")
    run(*words, stdin=DOCKERFILE, timeout_s=BUILD_TIMEOUT_S)
    port = str(free_port(1))
    network = ComposeNetwork(
        f"mbi-watched-{os.getpid()}", PROMETHEUS_IMAGE=PROMETHEUS, PROMETHEUS_PORT=port
    )
    try:
        network.compose("up", "-d", *NODES, "prometheus")
        wait_until("ready", lambda: network.get("/readyz").status == 200)
        yield network
    finally:
        network.compose("--profile", "monitoring", "--profile", "bench", "down", "-v")
    assert network.remains() == []


def prometheus(network: ComposeNetwork, path: str, **query: str) -> Any:
    """Ask Prometheus through its published port."""
    where = f"http://127.0.0.1:{network.variables['PROMETHEUS_PORT']}/api/v1/{path}"
    with urllib.request.urlopen(
        f"{where}?{urllib.parse.urlencode(query)}", timeout=DEADLINE_S
    ) as answer:
        return json.load(answer)["data"]


def test_every_node_is_scraped_under_its_name(watched: ComposeNetwork) -> None:
    def nodes_up() -> bool:
        targets = prometheus(watched, "targets")["activeTargets"]
        found = {(one["labels"]["instance"], one["health"]) for one in targets}
        assert found == {(name, "up") for name in NODES}, [one["lastError"] for one in targets]
        return True

    wait_until("all up", nodes_up)


def test_the_rules_of_the_project_are_loaded(watched: ComposeNetwork) -> None:
    groups = prometheus(watched, "rules")["groups"]
    loaded = {rule["name"]: rule["health"] for group in groups for rule in group["rules"]}
    assert loaded.keys() == {rule["alert"] for rule in alerts()}
    assert "err" not in loaded.values()


@pytest.mark.parametrize("place", expressions())
def test_expression_is_answered(watched: ComposeNetwork, place: str) -> None:
    """Syntax, functions and labels of every rule and panel, on real series."""
    assert "result" in prometheus(watched, "query", query=expressions()[place])


def test_prometheus_is_hardened(watched: ComposeNetwork) -> None:
    """What watches the nodes is no way to them."""
    found = watched.inspect("prometheus")
    host = found["HostConfig"]
    assert found["Config"]["User"] == "65534:65534"
    assert host["ReadonlyRootfs"] is True
    assert host["CapDrop"] == ["ALL"]
    assert any("no-new-privileges" in option for option in host["SecurityOpt"])
    binds = [mount for mount in found["Mounts"] if mount["Type"] == "bind"]
    assert binds
    assert not any(mount["RW"] for mount in binds)
    published = found["NetworkSettings"]["Ports"]["9090/tcp"]
    assert {place["HostIp"] for place in published} == {"127.0.0.1"}


def test_load_generator_measures_the_network(watched: ComposeNetwork) -> None:
    """Its run ends with a check of all nodes and balances; it would fail otherwise."""
    options = ("--rate", "50", "--duration", "5", "--accounts", "20", "--json")
    result = json.loads(watched.compose("run", "--rm", "-T", "bench", *options))
    assert result["integrity"]["verdict"] == "passed"
    assert result["transactions"]["finalized"] > 0
