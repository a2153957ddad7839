"""Fixtures of tests that run commands: a node to talk to, and a key."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.mbi.commands import mbi_json
from tests.unit.mbi.fake_node import FakeNode, serving


@pytest.fixture
def node(user: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    """A running fake node, which commands talk to."""
    with serving(FakeNode()) as fake:
        monkeypatch.setenv("MBI_NODE", fake.url)
        yield fake


@pytest.fixture
def keys(user: None) -> Path:
    """A key directory with an unencrypted key `alice`."""
    return Path(mbi_json("keys new alice --unencrypted")["file"]).parent
