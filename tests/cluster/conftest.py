"""Fixtures for the cluster tests. The report of a failed test includes its nodes' logs."""

from collections.abc import Generator, Iterator
from typing import Any, Final

import pytest

from tests.cluster.cluster import Cluster

SEED: Final = "cluster tests"
"""The key seed. Networks with this seed but different nodes share accounts, not a chain id."""


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark every test in this directory and allow it more time before it counts as hung."""
    item.add_marker(pytest.mark.cluster)
    item.add_marker(pytest.mark.timeout(900))


@pytest.fixture(scope="session")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Four validators and an observer, shared by all tests that need no network of their own."""
    with Cluster.build(tmp_path_factory.mktemp("cluster") / "net", seed=SEED) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def cluster(network: Cluster) -> Cluster:
    """The shared network with every node up and ready."""
    network.repair()
    return network


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    """Add the nodes' last log lines to the report of a failed test."""
    report = yield
    if report.failed:
        for value in getattr(item, "funcargs", {}).values():
            if isinstance(value, Cluster):
                report.sections.append(("nodes", value.describe()))
                break
    return report
