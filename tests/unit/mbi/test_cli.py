"""The command: exit codes, one JSON document on stdout, and errors that say what to do."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from mbi.cli import COMMANDS
from mbi.cli.keys import KeyStore
from node.keyfiles import is_encrypted, read_key
from storage.leveldb import LevelDBStore
from tests.unit.mbi.commands import Runner
from tests.unit.mbi.fake_node import CHAIN_ID, FakeNode

ADDRESS = "mbi1svwayl0l3lj6nkr4rzuyvg2pmcta4cez9260vs"
NOWHERE = "http://127.0.0.1:1"
"""No program listens on this port."""


def test_every_command_has_help(mbi: Runner) -> None:
    listed = mbi("--help").out
    assert "5 integrity violation" in listed
    for name, (_, purpose) in COMMANDS.items():
        assert f"  {name} " in listed
        assert purpose in listed
        shown = mbi(f"{name} --help")
        assert shown.code == 0
        assert "--json" in shown.out
        assert "\\b" not in shown.out


@pytest.mark.parametrize(
    "line",
    [
        "nonsense",
        "localnet nonsense",
        "block show --nonsense",
        "tx send --from alice",
        "wait --height x",
        "wait --ready --height 1",
        "dev --validators 0",
        "dev --port 1",
        "--node ftp://x validators",
        "validators --timeout -1",
        "validators --timeout nan",
        "validators --timeout 2592001",
        "asset show MYR",
        "title show MYR",
        "anchor list --limit 0",
        "tx decode nofile",
        "keys show nobody",
        "keys export nobody",
        "keys show 'a b'",
        "keys show é",
        "genesis hash nofile",
        "node id",
        "node init --home /",
        "audit verify nodir",
        "localnet status nodir",
        "localnet init net --containers --port 3000",
        "bench run --rate 1 --closed 1",
        "bench run --closed 5 --batch 100",
        "bench run --kill-at 9 --duration 5",
        "bench run --workload nonsense",
        "bench run --steps 100",
    ],
)
def test_usage_errors_exit_with_2_and_one_line(mbi: Runner, line: str) -> None:
    """A wrong call is refused before anything is done."""
    found = mbi(line)
    assert found.code == 2
    assert found.out == ""
    assert found.err.startswith("error: ")
    assert found.err.count("\n") == 1
    told = mbi(f"--json {line}").document["error"]
    assert (told["exit_code"], f"error: {told['detail']}\n") == (2, found.err)


@pytest.mark.parametrize(
    ("line", "code", "told"),
    [
        (f"node status --node {NOWHERE}", 3, "mbi dev"),
        ("wait --timeout 0.3", 3, "peers: 1"),
        ("wait --height 99 --timeout 0.3", 4, "is at height 7, not 99"),
        ("wait --height 7", 0, "is at height 7"),
        ("doctor --node {url}", 1, "1 of 5 checks failed: node"),
    ],
)
def test_the_exit_code_says_what_is_wrong_with_a_node(
    mbi: Runner, node: FakeNode, line: str, code: int, told: str
) -> None:
    node.ready = False
    found = mbi(line.format(url=node.url) if "--node" in line else f"{line} --node {node.url}")
    assert found.code == code
    assert told in found.out + found.err


def test_flag_is_over_environment_over_file(
    mbi: Runner, node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = Path("config/mbi/config.toml")
    file.parent.mkdir(parents=True)
    file.write_text(f'node = "{node.url}"\ntimeout = 3\n')
    for line in ("--json node status", "node status --json"):
        found = mbi(line)
        assert found.document["chain_id"] == CHAIN_ID
        assert found.err == ""
    monkeypatch.setenv("MBI_NODE", NOWHERE)
    assert mbi("node status").code == 3
    assert mbi(f"--node {NOWHERE} node status --node {node.url}").code == 0


@pytest.mark.parametrize(
    ("content", "variable", "reason"),
    [
        ("nodes = 1", "", "config.toml: Object contains unknown field `nodes`"),
        ("timeout = -1", "", "config.toml: Expected `float` > 0.0 - at `timeout`"),
        ("keys = 5", "", "config.toml: Expected `str`, got `int` - at `keys`"),
        ("node = ", "", "config.toml: not valid TOML"),
        ("", "abc", "MBI_TIMEOUT: Expected `float`, got `str` - at `timeout`"),
    ],
)
def test_wrong_settings_are_named_with_their_place(
    mbi: Runner, monkeypatch: pytest.MonkeyPatch, content: str, variable: str, reason: str
) -> None:
    file = Path("config/mbi/config.toml")
    file.parent.mkdir(parents=True)
    file.write_text(content)
    monkeypatch.setenv("MBI_TIMEOUT", variable)
    found = mbi("validators")
    assert found.code == 2
    assert reason in found.err


# --- Queries --------------------------------------------------------------------------------------


def test_records_are_listed_by_kind_with_times_and_amounts_for_people(
    mbi: Runner, node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MBI_NODE", node.url)
    plain = {"id": "issuer/MYR", "decimals": 2, "supply": "12345", "policy": {}, "document": None}
    title = {"id": "land/LOTS:GRN-1", "decimals": 0, "supply": "6", "policy": {}, "document": "aa"}
    node.documents["/v1/assets"] = [plain, title]
    node.documents["/v1/anchors"] = [{"account": ADDRESS, "reference": "r", "time_ms": 0}]
    assets = mbi("asset list").out
    assert "123.45" in assets
    assert "GRN-1" not in assets
    assert "policy" not in assets
    assert mbi("title list --json").document == {"items": [title]}
    anchors = mbi("anchor list").out
    assert ADDRESS in anchors
    assert "1970-01-01T00:00:00" in anchors
    assert mbi("anchor show r --json").document["items"] == node.documents["/v1/anchors"]
    assert mbi("anchor show s --json").document == {"items": []}
    assert "issuer/MYR" in mbi("asset show issuer/MYR").out


def test_what_a_node_says_does_not_steer_the_terminal(mbi: Runner, node: FakeNode) -> None:
    """Whoever reads another's node would else see what that node wants."""
    node.documents["/v1/organisations/x"] = {"id": "x", "name": "\x1b]0;a\x07\x9b2J\r\u202ebank"}
    shown = mbi(f"organisation show x --node {node.url}").out
    assert "bank" in shown
    assert not set("\x1b\x07\x9b\r\u202e") & set(shown)


def test_what_a_list_shortens_and_names_of_keys_are_understood(
    mbi: Runner, node: FakeNode, keys: Path
) -> None:
    wanted = "b" * 64
    items = [{"id": id, "is_order": False} for id in ("a" * 64, wanted)]
    node.documents["/v1/settlements"] = items
    node.documents[f"/v1/settlements/{wanted}"] = {"settlement": items[1]}
    listed = mbi(f"settlement list --node {node.url}").out
    shortened = next(word for word in listed.split() if word.startswith("b"))
    assert wanted in mbi(f"settlement show {shortened} --node {node.url}").out

    address = mbi("keys show alice --json").document["address"]
    balance = {"asset": "issuer/MYR", "amount": "150", "decimals": 2}
    found = {"account": {"address": address}, "balances": [balance]}
    node.documents[f"/v1/accounts/{address}"] = found
    assert "1.50" in mbi(f"account show alice --node {node.url}").out


# --- Keys -----------------------------------------------------------------------------------------


def secret_file(name: str, content: str) -> Path:
    path = Path(name)
    path.write_text(f"{content}\n")
    path.chmod(0o600)
    return path


def test_keys_are_encrypted_unless_told_otherwise(mbi: Runner) -> None:
    secret = secret_file("passphrase", "four random words here")
    made = mbi("keys new carol --passphrase-file passphrase --json").document
    assert is_encrypted(Path(made["file"]))
    assert mbi("keys show carol --passphrase-file passphrase --json").document == made
    assert "carol  yes" in mbi("keys list").out
    secret.write_text("four other words here\n")
    wrong = mbi("keys show carol --passphrase-file passphrase")
    assert wrong.code == 2
    assert "wrong passphrase" in wrong.err
    secret.write_text("short\n")
    assert "at least 12 characters" in mbi("keys new dan --passphrase-file passphrase").err


def test_a_passphrase_is_asked_for_once(tmp_path: Path) -> None:
    """A key may sign and be named in several fields of one command."""
    secret = secret_file(str(tmp_path / "passphrase"), "four random words here")
    store = KeyStore(tmp_path, secret)
    store.add("carol", b"c" * 32, is_encrypted=True)
    address = store.address("carol")
    secret.unlink()
    assert store.address("carol") == address


def test_secrets_are_printed_only_when_asked(mbi: Runner, keys: Path) -> None:
    """No command but `export --reveal` and the development banner shows a private key."""
    canary = read_key(keys / "alice.pem", None).hex()
    for line in ("keys list", "keys show alice", "doctor", "tx op burn", "keys export alice"):
        for form in ("", " --json"):
            found = mbi(line + form)
            assert canary not in found.out + found.err
    assert canary in mbi("keys export alice --reveal").out


def test_keys_are_imported_without_echo_and_never_replaced(mbi: Runner, keys: Path) -> None:
    secret_file("secret.hex", "11" * 32)
    found = mbi("keys import dan --file secret.hex --unencrypted --json")
    assert "11" * 32 not in found.out + found.err
    assert read_key(Path(found.document["file"]), None) == b"\x11" * 32
    before = (keys / "alice.pem").read_bytes()
    assert mbi("keys import alice --file secret.hex --unencrypted").code == 2
    assert mbi("keys new alice --unencrypted").code == 2
    assert (keys / "alice.pem").read_bytes() == before
    assert mbi("keys export alice --out plain.pem").code == 0
    assert mbi("keys import copy --file plain.pem --unencrypted").code == 0
    assert (keys / "copy.pem").read_bytes() == before


def test_key_files_that_cannot_be_used_are_named(mbi: Runner, keys: Path) -> None:
    secret_file("other.pem", "no key")
    assert "other.pem: is not a private key" in mbi("keys show ./other.pem").err
    (keys / "alice.pem").chmod(0o644)
    for line in ("keys show alice", "keys list"):
        found = mbi(line)
        assert found.code == 2
        assert "chmod 600" in found.err


# --- Networks -------------------------------------------------------------------------------------


def test_genesis_is_made_from_member_files(mbi: Runner) -> None:
    public = [
        mbi(f"keys new {name} --unencrypted --json").document["public_key"]
        for name in ("admin", "consensus", "channel")
    ]
    example = mbi("genesis new --example").out
    for key in public:
        example = example.replace("<64 hex digits>", key, 1)
    Path("member.toml").write_text(example)
    made = mbi("genesis new member.toml --network N --out g.json --json")
    assert made.code == 0, made.err
    assert made.document["development"] is False
    assert mbi("genesis hash g.json").out.strip() == made.document["chain_id"]
    assert mbi("genesis verify g.json --json").document == made.document
    assert mbi("genesis new member.toml --network N --out g.json").code == 2
    for wrong, place in (
        (example.replace('"bank-one"', '"B"'), "member.toml: organisation.id"),
        (example.replace(public[0], "x"), "member.toml: organisation.admin_key"),
        (example.replace("[[val", "[[vol"), "member.toml: Object contains unknown field"),
    ):
        Path("member.toml").write_text(wrong)
        found = mbi("genesis new member.toml --network N")
        assert found.code == 2
        assert place in found.err


def test_a_network_begins_anew_with_what_a_stopped_node_holds(mbi: Runner) -> None:
    """Who has its home and the member files makes the genesis; a new home accepts it."""
    assert mbi("localnet init net --validators 1 --observers 0").code == 0
    (home,) = Path("net/nodes").iterdir()
    public = [mbi(f"keys new {name} --unencrypted --json").document["public_key"] for name in "abc"]
    Path("member.toml").write_text(
        f'[organisation]\nid = "issuer"\nname = "Issuer"\nkind = "commercial"\n'
        f'admin_key = "{public[0]}"\n'
        f'[[validators]]\nname = "i"\nconsensus_key = "{public[1]}"\nnode_key = "{public[2]}"\n'
    )
    running = LevelDBStore.open(home / "data")
    refused = mbi(f"genesis export {home} member.toml")
    running.close()
    assert refused.code == 2
    assert "in use by another process" in refused.err
    made = mbi(f"genesis export {home} member.toml --out next.json --json").document
    former = mbi("genesis verify net/genesis.json --json").document
    for name in ("organisations", "assets"):
        assert made[name] == sorted(former[name])
    assert made["accounts"] == former["accounts"]
    assert made["chain_id"] != former["chain_id"]
    Path("new").mkdir()
    Path("next.json").rename("new/genesis.json")
    assert mbi("node init --home new").code == 0
    shutil.rmtree("new/data")
    assert "run `mbi node init" in mbi("node init --home new").err, "it may have voted"
    assert "before another validator" in mbi("node rejoin --home new").out


def test_local_network_is_made_with_advice(mbi: Runner) -> None:
    found = mbi("localnet init net --json --seed x")
    assert found.code == 0
    assert [entry["name"] for entry in found.document["nodes"]][-1] == "obs-1"
    fields: dict[str, Any] = {name: set(found.document[name][0]) for name in ("nodes", "accounts")}
    assert fields == {
        "nodes": {"name", "role", "chamber", "http", "p2p", "pid", "home"},
        "accounts": {"name", "address", "private_key", "asset", "balance"},
    }
    assert "odd number" in found.err
    status = mbi("localnet status net --json").document["nodes"][0]
    assert (status["state"], status["height"], status["pid"]) == ("stopped", None, None)
    assert mbi("localnet node stop gov-1 --dir net").code == 1
    assert mbi("localnet init net").code == 2


# --- The terminal ---------------------------------------------------------------------------------


def test_scripts_get_completions_and_versions(mbi: Runner) -> None:
    assert "_MBI_COMPLETE" in mbi("completions bash").out
    assert {"mbi", "python", "plyvel"} <= mbi("version --json").document.keys()


def test_readers_that_leave_and_unwanted_colours(keys: Path) -> None:
    """A reader who has seen enough is no failure; NO_COLOR and pipes get plain text."""
    command = [sys.executable, "-m", "mbi", "keys", "list", "--key-dir", str(keys)]
    reader, writer = os.pipe()
    os.close(reader)
    gone = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, check=False)
    os.close(writer)
    assert (gone.returncode, gone.stderr) == (0, b"")
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert "\x1b[" not in done.stdout
    assert "alice" in done.stdout
