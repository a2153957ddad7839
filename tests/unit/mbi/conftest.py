"""Fixtures of tests that run commands: the command, a node to talk to, a key."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.mbi.commands import Runner
from tests.unit.mbi.fake_node import FakeNode, in_thread, serving
from tests.unit.waiting import wait_until


@pytest.fixture
def mbi(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Runner:
    """The command, with an empty home directory."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("MBI_")]:
        monkeypatch.delenv(name)
    return Runner(capsys)


@pytest.fixture
def node() -> Iterator[FakeNode]:
    """A running fake node."""
    fake = FakeNode()

    async def serve() -> None:
        async with serving(fake):
            await asyncio.Future()

    with in_thread(serve()):
        wait_until(lambda: bool(fake.url))
        yield fake


@pytest.fixture
def keys(mbi: Runner) -> Path:
    """A key directory with an unencrypted key `alice`."""
    assert mbi("keys", "new", "alice", "--unencrypted").code == 0
    return Path("data/mbi/keys").resolve()
