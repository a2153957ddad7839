"""Fixtures for command tests: a fake node, a key directory, and a chain to restore."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mbi.cli.common.base import Session
from mbi.sdk.client import Client
from tests.unit.mbi.commands import mbi_json
from tests.unit.mbi.fake_node import FakeNode, serving
from tests.unit.node.history.snapshots.conftest import archive, parts, pruned, restored
from tests.unit.waiting import DEADLINE_S

__all__ = ["archive", "parts", "pruned", "restored"]


@pytest.fixture
def node(user: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    """A running fake node that commands connect to by default."""
    # A short --timeout must end a command's wait for an outcome, but not a request to this node.
    monkeypatch.setattr(
        Session, "client", lambda self: Client(self.settings.node, timeout=DEADLINE_S, retry=False)
    )
    with serving(FakeNode()) as fake:
        monkeypatch.setenv("MBI_NODE", fake.url)
        yield fake


@pytest.fixture
def keys(user: None) -> Path:
    """A key directory with an unencrypted key `alice`."""
    return Path(mbi_json("keys new alice --unencrypted")["file"]).parent
