"""``mbi node rejoin`` syncs the genesis, stores checkpoints, and warns of a missing quorum."""

import os
import shutil
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import pytest

from ledger.genesis import chain_id, parse_genesis
from ledger.json_codec import to_json
from mbi.localnet.genesis import KeySource
from mbi.pods.trial import trial_files
from node.home.directory import checkpoint_texts
from storage.leveldb import LevelDBStore
from storage.signer import read_checkpoints
from tests.support.genesis import first_checkpoint
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json
from tests.unit.mbi.fake_node import NO_RESPONSE, NOT_READY, FakeNode

FILES: Final = trial_files(4, KeySource("s" * 32))
GENESIS: Final = parse_genesis(FILES.network["genesis.json"].encode())
ITEM: Final = to_json(GENESIS.validators[0])
FIRST: Final = first_checkpoint(GENESIS)
SECOND: Final = f"1:{'11' * 32}"
LATEST: Final = f"2:{'22' * 32}"
FUTURE: Final = f"3:{'33' * 32}"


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
    mbi_json(f"node rejoin --home {home} --genesis {original} --checkpoint {FIRST}")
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
    about_key, _ = mbi_json(f"node rejoin --home {home} --checkpoint {FIRST}")["warnings"]
    assert "cannot tell whether this node is a validator" in about_key


@pytest.mark.parametrize(
    ("path", "document"),
    [
        ("/v1/status", 7),
        ("/v1/consensus", {}),
        ("/v1/consensus", {"validators": []}),
        ("/v1/consensus", {"validators": [7]}),
        ("/v1/consensus", {"validators": [{"name": "gov-1", "voting": True}]}),
        ("/v1/consensus", {"validators": [ITEM]}),
        ("/v1/consensus", {"validators": [ITEM | {"voting": True, "name": "all is well"}]}),
        ("/v1/consensus", {"validators": [ITEM | {"voting": True, "node_key": []}]}),
    ],
)
def test_an_invalid_response_counts_as_no_response(
    home: Path, node: FakeNode, path: str, document: Any
) -> None:
    node.status["chain_id"] = chain_id(GENESIS).hex()
    node.documents[path] = document
    warning, _ = mbi_json(f"node rejoin --home {home} --checkpoint {FIRST}")["warnings"]
    assert "cannot tell whether the other validators have a quorum" in warning
    reason = "not a node's response" if path == "/v1/status" else "invalid response"
    assert reason in warning


@pytest.fixture
def source(node: FakeNode) -> FakeNode:
    """A node of this chain that is in epoch 2, and whose validators all vote."""
    validators = [to_json(validator) | {"voting": True} for validator in GENESIS.validators]
    node.status["chain_id"] = chain_id(GENESIS).hex()
    node.documents["/v1/consensus"] = {"validators": validators}
    node.list_epochs(LATEST, SECOND, FIRST)
    return node


def stored_checkpoints(home: Path) -> list[str]:
    with closing(LevelDBStore.open(home / "data")) as store:
        return checkpoint_texts(read_checkpoints(store))


@pytest.mark.usefixtures("source")
@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ([], [LATEST]),
        ([LATEST], [LATEST]),
        ([SECOND, FIRST], [FIRST, SECOND, LATEST]),
    ],
)
def test_rejoin_stores_the_latest_checkpoint_beside_the_given_ones(
    home: Path, given: list[str], expected: list[str]
) -> None:
    command = f"node rejoin --home {home}" + "".join(f" --checkpoint {text}" for text in given)
    result = mbi_json(command)
    assert (result["checkpoints"], result["warnings"]) == (expected, [])
    assert stored_checkpoints(home) == expected
    shutil.rmtree(home / "data")
    printed = mbi(command).out
    assert all(f"stored the checkpoint {text}" in printed for text in expected)


@pytest.mark.usefixtures("source")
@pytest.mark.parametrize("other", [f"2:{'ab' * 32}", FUTURE])
def test_init_stores_only_the_given_checkpoint(home: Path, other: str) -> None:
    assert mbi_json(f"node init --home {home} --checkpoint {other}")["checkpoints"] == [other]
    assert stored_checkpoints(home) == [other]


@pytest.mark.usefixtures("source")
@pytest.mark.parametrize(("command", "epoch"), [("rejoin", 1), ("rejoin", 2), ("init", 0)])
def test_a_contradicted_checkpoint_creates_nothing(home: Path, command: str, epoch: int) -> None:
    before = sorted(home.rglob("*"))
    checkpoint = f"{epoch}:{'ab' * 32}"
    assert checkpoint in mbi_error(f"node {command} --home {home} --checkpoint {checkpoint}", 5)
    assert sorted(home.rglob("*")) == before


@pytest.mark.usefixtures("source")
@pytest.mark.parametrize("options", ["", "--force", f"--checkpoint {SECOND}"])
def test_rejoin_refuses_an_epoch_that_the_node_has_not_reached(home: Path, options: str) -> None:
    genesis = (home / "genesis.json").rename(home.parent / "genesis.json")
    before = sorted(home.rglob("*"))
    command = f"node rejoin --home {home} --genesis {genesis} --checkpoint {FUTURE} {options}"
    error = mbi_json(command, 5)["error"]
    assert error["code"] == "checkpoint_mismatch"
    for text in ("epoch 2", FUTURE, "keep it, and ask another node"):
        assert text in error["detail"]
    assert sorted(home.rglob("*")) == before


@pytest.mark.parametrize(
    ("status", "documents"),
    [
        ({}, {"/v1/status": NO_RESPONSE}),
        ({"chain_id": "22" * 32}, {}),
        ({"ready": False, "state": "catching_up"}, {"/readyz/reads": NOT_READY}),
        # A node that is cut off still serves reads for a minute.
        ({"ready": False, "state": "cut_off"}, {"/readyz/reads": {}}),
        ({"ready": False, "state": "disk_stalled"}, {"/readyz/reads": {}}),
        ({}, {"/v1/epochs": []}),
        ({}, {"/v1/epochs": [7]}),
        ({}, {"/v1/epochs": [{"epoch": "2", "hash": "22" * 32}]}),
        ({}, {"/v1/epochs": [{"epoch": 2**64, "hash": "22" * 32}]}),
        ({}, {"/v1/epochs": [{"epoch": 2, "hash": "22"}]}),
    ],
)
def test_without_a_source_only_an_observer_needs_no_given_checkpoint(
    home: Path, source: FakeNode, status: dict[str, Any], documents: dict[str, Any]
) -> None:
    source.status |= status
    source.documents |= documents
    command = f"node rejoin --home {home} --force"
    error = mbi_json(command, 2)["error"]
    assert error["code"] == "checkpoint_required"
    assert all(text in error["detail"] for text in ("--node URL", "--checkpoint EPOCH:", FIRST))
    assert not (home / "data").exists()

    result = mbi_json(f"{command} --checkpoint {SECOND} --checkpoint {FUTURE}")
    assert stored_checkpoints(home) == [SECOND, FUTURE]
    assert "only what --checkpoint gave" in result["warnings"][-1]
    assert mbi_json(command, 2)["error"]["code"] == "store_exists"

    shutil.rmtree(home / "data")
    (home / "keys/validator.pem").unlink()
    (home / "keys/node.pem").unlink()
    mbi(f"keys new node --unencrypted --key-dir {home / 'keys'}")
    (warning,) = mbi_json(command)["warnings"]
    assert "retired keys could lead this node onto a fork" in warning
    assert stored_checkpoints(home) == []


def test_a_node_of_a_stopped_chain_is_a_source(home: Path, source: FakeNode) -> None:
    source.status |= {"ready": False, "state": "no_quorum"}
    source.documents["/readyz/reads"] = {}
    assert mbi_json(f"node rejoin --home {home}")["checkpoints"] == [LATEST]


@pytest.mark.usefixtures("node")
def test_a_home_without_a_node_key_needs_a_checkpoint(home: Path) -> None:
    shutil.rmtree(home / "keys")
    assert mbi_json(f"node rejoin --home {home}", 2)["error"]["code"] == "checkpoint_required"


@pytest.mark.usefixtures("node")
def test_a_validator_without_its_consensus_key_needs_a_checkpoint(home: Path) -> None:
    # One validator is in the genesis. The other has joined later, and is only in its member file.
    mbi("member new acme --name Acme --kind commercial --home later --address h:1 --unencrypted")
    for own_home in (home, Path("later")):
        (own_home / "keys/validator.pem").unlink()
    for options in (f"--home {home}", f"--home later --genesis {home / 'genesis.json'} acme.toml"):
        assert mbi_json(f"node rejoin {options}", 2)["error"]["code"] == "checkpoint_required"


def test_a_stale_node_still_shows_that_a_checkpoint_is_outdated(
    home: Path, source: FakeNode
) -> None:
    source.status |= {"ready": False, "state": "starting", "reason": "x" * 9000}
    source.documents["/readyz/reads"] = NOT_READY
    refusal = mbi_error(f"node rejoin --home {home}")
    warning = mbi_json(f"node rejoin --home {home} --checkpoint {FIRST}")["warnings"][-1]
    for message in (refusal, warning):
        assert "x...; it has already reached epoch 2" in message

    shutil.rmtree(home / "data")
    source.list_epochs(SECOND, FIRST)
    assert "already reached epoch 1" in mbi_error(f"node rejoin --home {home}")
    warning = mbi_json(f"node rejoin --home {home} --checkpoint {SECOND}")["warnings"][-1]
    assert "already reached" not in warning


def test_the_help_names_the_command_to_use_instead() -> None:
    init = " ".join(mbi("node init --help").out.split())
    assert "Never use this command with a key that has voted on this chain" in init
    assert "`mbi node rejoin` or `mbi node restore`" in init
