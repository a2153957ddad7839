"""The process stops when its parent exits, and stops the HTTP server before the node."""

import asyncio
import signal
from contextlib import suppress
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from node.home.config import NodeConfig
from node.home.directory import OpenHome
from node.process import run as process
from tests.support.node import DEADLINE_S


@pytest.fixture
def isolated_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let ``run_process`` run without a home, and without changing the test process's settings."""
    tuning = ("tune_process", "tune_garbage_collector", "resource")
    monkeypatch.setattr(process, "load_config", lambda *_: NodeConfig())
    for name in ("OpenHome", "configure_logging", *tuning):
        monkeypatch.setattr(process, name, Mock())
    monkeypatch.setattr(process, "_watch_members", lambda *_: asyncio.sleep(0))


@pytest.mark.usefixtures("isolated_process")
def test_the_node_stops_if_its_parent_exits_during_loading(monkeypatch: pytest.MonkeyPatch) -> None:
    getppid = Mock(return_value=4242)

    async def run_until_stopped() -> None:
        await asyncio.sleep(DEADLINE_S)
        raise AssertionError("the node did not notice that its parent has exited")

    def load_node(_home: OpenHome, _new_network: object) -> Mock:
        getppid.return_value = 1  # The parent exits, and the init process adopts the node.
        return Mock(run=run_until_stopped)

    monkeypatch.setattr("os.getppid", getppid)
    monkeypatch.setattr(process, "Node", load_node)
    monkeypatch.setattr(process, "serve_http", lambda *_: asyncio.sleep(0))
    assert process.run_process(Path(), {process.EXIT_WITH_PARENT: "1"}) == 0


@pytest.mark.usefixtures("isolated_process")
def test_the_http_server_stops_before_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """Requests in progress need the node for their responses."""
    ended = []

    async def run(name: str, turns_to_end: int) -> None:
        signal.raise_signal(signal.SIGTERM)
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        for _ in range(turns_to_end):
            await asyncio.sleep(0)
        ended.append(name)

    monkeypatch.setattr(process, "Node", lambda *_: Mock(run=lambda: run("node", 0)))
    monkeypatch.setattr(process, "serve_http", lambda *_: run("server", 9))
    assert process.run_process(Path(), {}) == 0
    assert ended == ["server", "node"]


@pytest.mark.usefixtures("isolated_process")
def test_a_running_node_collects_garbage(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        signal.raise_signal(signal.SIGTERM)

    collector = AsyncMock()
    monkeypatch.setattr(process, "collect_when_memory_grows", collector)
    monkeypatch.setattr(process, "Node", lambda *_: Mock(run=run))
    monkeypatch.setattr(process, "serve_http", lambda *_: asyncio.sleep(0))
    assert process.run_process(Path(), {}) == 0
    collector.assert_awaited_once()
