"""Adds the state of the pods to the report of a failed test."""

from collections.abc import Generator
from typing import Any

import pytest

from tests.deploy.kubernetes.release import Release


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    """Describe the release that a failed test used."""
    report = yield
    release = getattr(item, "funcargs", {}).get("release")
    if report.failed and isinstance(release, Release):
        report.sections.append(("pods", release.describe()))
    return report
