"""``mbi node rejoin`` syncs the genesis, and warns if the validator may not vote again."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Any, Final

import pytest

from ledger.genesis import chain_id, parse_genesis
from ledger.json_codec import to_json
from mbi.localnet.genesis import KeySource
from mbi.pods.trial import trial_files
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json
from tests.unit.mbi.fake_node import FakeNode

FILES: Final = trial_files(4, KeySource("s" * 32))
GENESIS: Final = parse_genesis(FILES.network["genesis.json"].encode())
ITEM: Final = to_json(GENESIS.validators[0])


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """A validator's home without a database."""
    home = tmp_path / "home"
    (home / "keys").mkdir(parents=True, mode=0o700)
    (home / "genesis.json").write_text(FILES.network["genesis.json"])
    for name, content in FILES.validators["gov-1"].items():
        (home / "keys" / name).touch(mode=0o600)
        (home / "keys" / name).write_text(content)
    return home


def test_the_genesis_is_on_disk_before_the_database(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = home / "genesis.json"
    original = installed.rename(home.parent / "genesis.json")
    syncs: list[tuple[int, bool]] = []
    monkeypatch.setattr(
        os, "fsync", lambda synced: syncs.append((os.fstat(synced).st_ino, installed.exists()))
    )
    mbi_json(f"node rejoin --home {home} --genesis {original}")
    # The content is synced before the file gets its name, and the directory afterwards.
    assert syncs[:2] == [(installed.stat().st_ino, False), (home.stat().st_ino, True)]


@pytest.mark.usefixtures("node")
def test_the_refusal_is_short_and_names_its_consequence() -> None:
    mbi("localnet init --dir net --validators 1 --observers 0")
    shutil.rmtree("net/nodes/gov-1/data")
    refusal = mbi_error("node rejoin --home net/nodes/gov-1")
    assert "would never vote again" in refusal
    assert len(refusal.split()) <= 70


def test_a_home_without_keys_gets_a_warning(home: Path) -> None:
    shutil.rmtree(home / "keys")
    (warning,) = mbi_json(f"node rejoin --home {home}")["warnings"]
    assert "cannot tell whether this node is a validator" in warning


@pytest.mark.parametrize(
    ("path", "document"),
    [
        ("/v1/status", 7),
        ("/v1/consensus", {}),
        ("/v1/consensus", {"validators": []}),
        ("/v1/consensus", {"validators": [7]}),
        ("/v1/consensus", {"validators": [{"name": "gov-1", "voting": True}]}),
        ("/v1/consensus", {"validators": [ITEM]}),
        ("/v1/consensus", {"validators": [ITEM | {"voting": True, "node_key": []}]}),
    ],
)
def test_an_invalid_response_counts_as_no_response(
    home: Path, node: FakeNode, path: str, document: Any
) -> None:
    node.status["chain_id"] = chain_id(GENESIS).hex()
    node.documents[path] = document
    (warning,) = mbi_json(f"node rejoin --home {home} --node {node.url}")["warnings"]
    assert "cannot tell whether the other validators have a quorum" in warning
    reason = "not a node's response" if path == "/v1/status" else "invalid response"
    assert reason in warning
