"""What holds for every test: its event loop, its files, and how hard Hypothesis searches.

Coroutine tests run on uvloop, as nodes do.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import uvloop
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadScopeScheduling

UNDER_LOAD = "tests/cluster/test_{}.py"
LOADED = (
    *("benchmark", "crash", "hostile", "admission", "expiry", "lost_disk"),
    *("set_changes", "settlements", "transactions"),
)
"""Modules whose tests share a network or load the machine."""
MEMORY = Path("/dev/shm")
"""Where Linux keeps files in memory."""
MEMORY_FREE_BYTES = 1 << 30
"""So much room, or tests use the disk: far more than they write."""

# A busy machine is not a defect of the code, so no profile has a deadline or a speed check.
settings.register_profile(
    "dev", max_examples=50, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
# The same examples on every run: a failure belongs to the change that shows it.
settings.register_profile(
    "ci", parent=settings.get_profile("dev"), max_examples=200, derandomize=True, database=None
)
settings.register_profile(
    "release",
    parent=settings.get_profile("dev"),
    max_examples=20_000,
    print_blob=True,
)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "dev"))


def scope_of(nodeid: str) -> str:
    """Return what a test has to share a worker with: its module, or all tests under load.

    Two of those at a time would disturb each other; the other worker has a core for the rest.
    """
    module = nodeid.partition("::")[0]
    return UNDER_LOAD if module in map(UNDER_LOAD.format, LOADED) else module


class LoadTogether(LoadScopeScheduling):
    """Deals out scopes as ``scope_of`` tells them."""

    def _split_scope(self, nodeid: str) -> str:
        return scope_of(nodeid)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(
    config: pytest.Config, log: Callable[..., None]
) -> LoadScopeScheduling:
    """Choose how `pytest -n` deals tests out to its workers."""
    return LoadTogether(config, log)


@pytest.fixture
def tmp_path(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """Where a test has its files: in memory, unless it runs real processes.

    Elsewhere tests make crashes and damage themselves, so waiting for a disk at every sync shows
    nothing.
    """
    is_real = any(request.node.get_closest_marker(name) for name in ("cluster", "docker"))
    if is_real or not MEMORY.exists() or shutil.disk_usage(MEMORY).free < MEMORY_FREE_BYTES:
        yield tmp_path
        return
    with TemporaryDirectory(dir=MEMORY) as path:
        yield Path(path)


@pytest.fixture
def user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands run in an empty home directory, away from the settings of whoever tests."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("MBI_")]:
        monkeypatch.delenv(name)


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Return the loop on which a coroutine test runs."""
    return {"uvloop": uvloop.new_event_loop}
