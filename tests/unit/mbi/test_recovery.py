"""``mbi node rejoin`` syncs the genesis, and warns if the validator may not vote, or vote twice."""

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
from tests.unit.mbi.fake_node import NOT_READY, FakeNode

FILES: Final = trial_files(4, KeySource("s" * 32))
GENESIS: Final = parse_genesis(FILES.network["genesis.json"].encode())
ITEM: Final = to_json(GENESIS.validators[0])
UNKNOWN_SET: Final = "cannot tell whether the validator set has ever changed. If it has, "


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
    about_key, about_set = mbi_json(f"node rejoin --home {home}")["warnings"]
    assert "cannot tell whether this node is a validator" in about_key
    assert about_set.startswith(UNKNOWN_SET)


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
    warning, about_set = mbi_json(f"node rejoin --home {home} --node {node.url}")["warnings"]
    assert about_set.startswith(UNKNOWN_SET)
    assert "cannot tell whether the other validators have a quorum" in warning
    reason = "not a node's response" if path == "/v1/status" else "invalid response"
    assert reason in warning


def report_epoch(node: FakeNode, epoch: object) -> None:
    """Let the node report a network of this chain in which all validators vote."""
    validators = [to_json(validator) | {"voting": True} for validator in GENESIS.validators]
    node.status["chain_id"] = chain_id(GENESIS).hex()
    node.documents["/v1/consensus"] = {"epoch": epoch, "validators": validators}


def test_a_validator_is_told_to_restore_after_the_first_epoch(home: Path, node: FakeNode) -> None:
    report_epoch(node, 1)
    _, out, err = mbi(f"node rejoin --home {home}")
    assert "epoch 1, so the validator set may have changed" in err
    assert f"`mv -T {home}/data {home}/data.empty`" in err
    assert f"node restore --home {home} --checkpoint EPOCH:HASH URL`" in err
    assert "Only if you keep this database, start the node" in out
    shutil.rmtree(home / "data")
    (warning,) = mbi_json(f"node rejoin --home {home}")["warnings"]
    assert warning in err


def test_an_unchanged_network_and_an_observer_get_no_warning(home: Path, node: FakeNode) -> None:
    report_epoch(node, 0)
    assert mbi_json(f"node rejoin --home {home}")["warnings"] == []
    shutil.rmtree(home / "data")
    (home / "keys/validator.pem").unlink()
    report_epoch(node, 1)
    assert mbi_json(f"node rejoin --home {home}")["warnings"] == []


@pytest.mark.parametrize(
    ("epoch", "status"),
    [
        (0, {"ready": False, "state": "starting"}),
        (0, {"ready": False, "state": "cut_off"}),
        (0, {"chain_id": "22" * 32}),
        ("0", {}),
    ],
)
def test_the_rule_is_a_condition_if_the_node_cannot_tell(
    home: Path, node: FakeNode, epoch: object, status: dict[str, Any]
) -> None:
    report_epoch(node, epoch)
    node.status |= status
    # A node that is cut off still serves reads for a minute.
    node.documents["/readyz/reads"] = NOT_READY if status.get("state") == "starting" else {}
    assert mbi_json(f"node rejoin --home {home}")["warnings"][-1].startswith(UNKNOWN_SET)


@pytest.mark.usefixtures("node")
def test_force_keeps_the_rule_about_a_changed_set() -> None:
    mbi("localnet init --dir net --validators 1 --observers 0")
    shutil.rmtree("net/nodes/gov-1/data")
    about_quorum, about_set = mbi_json("node rejoin --home net/nodes/gov-1 --force")["warnings"]
    assert "would never vote again" in about_quorum
    assert about_set.startswith(UNKNOWN_SET)


def test_the_help_names_the_command_to_use_instead() -> None:
    init, rejoin = (" ".join(mbi(f"node {name} --help").out.split()) for name in ("init", "rejoin"))
    assert "Never use this command with a key that has voted on this chain" in init
    assert "`mbi node rejoin` or `mbi node restore`" in init
    assert "has ever changed, use `mbi node restore` with the latest checkpoint" in rejoin
