"""A running node keeps its peers while it cannot read the member files."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from node.process import run
from tests.support.permissions import closed
from tests.unit.mbi.commands import mbi
from tests.unit.waiting import until


@pytest.mark.usefixtures("user")
async def test_a_closed_members_folder_is_logged_and_removes_no_peer(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    mbi("member new bank --kind commercial --home home --observer --unencrypted")
    mbi("node peers --home home bank.toml --yes")
    monkeypatch.setattr(run, "MEMBERS_POLL_S", 0.001)
    node = Mock()
    node.home.path = Path("home")
    configure = node.peers.configure
    watcher = asyncio.create_task(run._watch_members(node, {}))  # noqa: SLF001 - needs no network
    try:
        await until(lambda: configure.call_count == 1)
        with closed(Path("home/members")):
            await until(lambda: "peers_not_reloaded" in caplog.messages)
        assert configure.call_count == 1
        await until(lambda: configure.call_count == 2)
    finally:
        watcher.cancel()
