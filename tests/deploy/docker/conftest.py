"""Fixtures that share one Compose network. Without Docker the tests fail with a reason."""

import os
import subprocess
from collections.abc import Generator, Iterator
from typing import Any

import pytest

from tests.cluster.waiting import wait_until
from tests.deploy.docker.compose import ComposeNetwork, missing_tools


@pytest.fixture(scope="session")
def image() -> None:
    """Build the node image."""
    problem = missing_tools()
    if problem:
        pytest.fail(problem, pytrace=False)
    ComposeNetwork("mbi-build").build()


@pytest.fixture(scope="session")
def shared_network(image: None) -> Iterator[ComposeNetwork]:
    """Four validators and an observer in containers, which the fixture ``network`` starts."""
    network = ComposeNetwork(f"mbi-test-{os.getpid()}")
    try:
        yield network
    finally:
        network.down()


@pytest.fixture
def network(shared_network: ComposeNetwork) -> ComposeNetwork:
    """The shared network, with every node running and connected."""
    try:
        complete = shared_network.is_complete()
    except OSError:
        complete = False
    if not complete:
        shared_network.up()
        wait_until("all nodes are connected", shared_network.is_complete)
    return shared_network


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    """Add the nodes' last log lines to the report of a failed test."""
    report = yield
    if report.failed:
        fixtures = getattr(item, "funcargs", {}).values()
        for used in {each for each in fixtures if isinstance(each, ComposeNetwork)}:
            try:
                logs = used.compose("logs", "--no-color", "--tail", "20")
            except (AssertionError, subprocess.TimeoutExpired) as error:
                # An error in this hook would end the run and hide the test's own failure.
                logs = f"The logs are not available: {error}"
            report.sections.append((used.name, logs))
    return report
