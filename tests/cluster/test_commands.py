"""What the shell gets from ``mbi``: the documented exit codes, one clear line, no traceback."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Final

import pytest

from mbi.cli import RECORDS
from storage.leveldb import LevelDBStore
from tests.cluster.cluster import Cluster, free_port
from tests.cluster.programs import COMMAND_S, MBI, run
from tests.cluster.waiting import PATIENCE

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

ADDRESS: Final = "mbi1svwayl0l3lj6nkr4rzuyvg2pmcta4cez9260vs"
ID: Final = "ab" * 32
RECEIPTS: Final = (b"r", b"s")
"""Where a database keeps what became of transactions (``storage.schema``)."""

WRONG: Final = {
    "dev": "--validators 0",
    "localnet": "status nowhere",
    "node": "id",
    "genesis": "hash nowhere",
    "keys": "show nobody",
    **dict.fromkeys(RECORDS, "show"),
    "block": "show --nonsense",
    "validators": "--timeout -1",
    "tx": "decode nowhere",
    "network": "submit nowhere",
    "bench": "run --rate 1 --closed 1",
    "audit": "verify nowhere",
    "wait": "--height x",
    "doctor": "--nonsense",
    "version": "--nonsense",
    "completions": "nonsense",
}
"""A wrong call of every command."""

ASKING: Final = (
    "node status",
    f"account show {ADDRESS}",
    "asset list",
    "block list",
    "validators",
    f"tx status {ID}",
    "order list",
    "audit checkpoints",
    "wait --timeout 0.2",
)
"""Calls that need a node."""

REFUSED: Final = (
    "keys new alice --unencrypted --key-dir file/keys",
    "keys list --key-dir file/keys",
    "dev --keep file/net",
    "localnet init file/net",
    "localnet status file/net",
    "localnet init {long}",
    "genesis hash folder",
    "tx decode folder",
    "tx sign folder --from alice",
    "node id --home folder",
    "audit check folder --genesis folder",
    "audit verify file/home",
)
"""Calls with a path that the system refuses: below a file, a directory for a file, too long."""


def mbi(directory: Path, line: str, **settings: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a directory, away from the user's own files."""
    own = {"HOME": str(directory), "XDG_CONFIG_HOME": str(directory), "XDG_DATA_HOME": "data"}
    return run(*MBI, *line.split(), directory=directory, settings=own | settings)


def complaint(done: subprocess.CompletedProcess[str]) -> str:
    """Return the one line in which a failed command says why."""
    assert "Traceback" not in done.stderr
    assert done.stdout == ""
    assert done.stderr.startswith("error: ")
    assert done.stderr.count("\n") == 1
    return done.stderr


def test_wrong_calls_of_every_command_exit_with_2(tmp_path: Path) -> None:
    listed = mbi(tmp_path, "--help").stdout.partition("Commands:")[2]
    assert re.findall(r"^  ([a-z]+) ", listed, re.MULTILINE) == list(WRONG)
    codes = {}
    for name, words in WRONG.items():
        done = mbi(tmp_path, f"{name} {words}")
        complaint(done)
        codes[name] = done.returncode
    assert codes == dict.fromkeys(WRONG, 2)


def test_commands_that_reach_no_node_exit_with_3(tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{free_port(1)}"
    codes = {}
    for line in ASKING:
        done = mbi(tmp_path, line, MBI_NODE=url)
        complaint(done)
        codes[line] = done.returncode
    assert codes == dict.fromkeys(ASKING, 3)


def test_what_the_system_refuses_is_one_line_and_no_traceback(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "folder" / "keys" / "node.crt").mkdir(parents=True)
    codes = {}
    for line in REFUSED:
        done = mbi(tmp_path, line.format(long="x" * 300))
        if done.returncode:
            complaint(done)
        codes[line] = done.returncode
    assert codes == dict.fromkeys(REFUSED, 2) | {"keys list --key-dir file/keys": 0}


def test_output_that_cannot_be_written_is_a_failure(tmp_path: Path) -> None:
    """A report on a full disk is no report."""
    with Path("/dev/full").open("w") as full:
        for words in (["version"], ["version", "--json"], ["--help"]):
            done = subprocess.run(
                [*MBI, *words], stdout=full, stderr=subprocess.PIPE, text=True, check=False
            )
            assert done.returncode == 1
            assert "No space left" in done.stderr
            assert done.stderr.count("\n") == 1


def test_refused_payments_exit_with_1_and_late_answers_with_4(
    cluster: Cluster, tmp_path: Path
) -> None:
    settings = {
        "MBI_NODE": cluster.nodes[0].entry.http,
        "MBI_KEYS": str(cluster.network.accounts_directory),
    }
    pay = f"tx send --from alice --to bob --asset {cluster.asset} --wait --amount"
    assert mbi(tmp_path, f"{pay} 1", **settings).returncode == 0
    assert mbi(tmp_path, f"{pay} 99999999999999", **settings).returncode == 1
    assert mbi(tmp_path, "wait --height 999999 --timeout 0.5", **settings).returncode == 4


def test_interrupted_commands_exit_with_130(cluster: Cluster) -> None:
    # A shell that runs the tests in the background has them ignore it, and what they start, too.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    command = [*MBI, "localnet", "logs", "-f", "gov-1", "--dir", str(cluster.network.directory)]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline()
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=COMMAND_S * PATIENCE)
    assert process.returncode == 130
    assert errors.strip() == "error: interrupted"


def test_violated_integrity_exits_with_5(cluster: Cluster, tmp_path: Path) -> None:
    """A database that was changed, a proof that proves nothing, a node of another chain."""
    node = cluster.nodes[-1]
    cluster.finalize_one(node)
    node.terminate()
    home = Path(shutil.copytree(node.home, tmp_path / "home"))
    genesis = home / "genesis.json"
    store = LevelDBStore.open(home / "data")
    changed = store.batch()
    key, _ = next(entry for entry in store.iterate(*RECEIPTS) if len(entry[1]) > 1)
    changed.put(key, b"\x90")
    store.write(changed)
    store.close()
    done = mbi(tmp_path, "audit verify home")
    assert done.returncode == 5
    assert "expected" in complaint(done)
    done = mbi(tmp_path, "audit verify home --json")
    assert done.returncode == 5
    assert json.loads(done.stdout)["error"]["code"] == "integrity_violation"

    (tmp_path / "false.proof").write_bytes(b"nothing")
    checked = mbi(tmp_path, f"audit check false.proof --genesis {genesis}")
    assert checked.returncode == 5
    assert "proves nothing" in complaint(checked)

    document = json.loads(genesis.read_text())
    document["network"] += "-2"
    genesis.write_text(json.dumps(document))
    url = cluster.nodes[0].entry.http
    assert mbi(tmp_path, f"audit verify {url} --genesis {genesis}").returncode == 5


def test_a_node_that_ends_at_once_is_no_success(cluster: Cluster, tmp_path: Path) -> None:
    """The reason is the last word of its log."""
    node = cluster.nodes[-1]
    start = f"localnet node start {node.name} --dir {cluster.network.directory}"
    stop = f"localnet node stop {node.name} --dir {cluster.network.directory}"
    node.terminate()
    (node.home / "data").rename(node.home / "moved")
    failed = mbi(tmp_path, start)
    (node.home / "moved").rename(node.home / "data")
    assert failed.returncode == 1
    assert "started" not in failed.stdout
    assert "store_missing: no database in" in failed.stderr

    assert mbi(tmp_path, start).returncode == 0
    assert node.api.request("GET", "/readyz").status == 200
    assert mbi(tmp_path, stop).returncode == 0
    assert mbi(tmp_path, stop).returncode == 1


def test_one_node_is_frozen_and_killed_while_the_others_go_on(
    cluster: Cluster, tmp_path: Path
) -> None:
    name, directory = cluster.nodes[-1].name, cluster.network.directory
    for act, state in (("pause", "paused"), ("start", "ready"), ("kill", "stopped")):
        done = mbi(tmp_path, f"localnet node {act} {name} --dir {directory}")
        assert done.returncode == 0, done.stderr
        found = json.loads(mbi(tmp_path, f"localnet status {directory} --json").stdout)
        assert found["nodes"][-1]["state"] == state
        assert {node["state"] for node in found["nodes"][:-1]} == {"ready"}
        cluster.finalize_one(cluster.nodes[0])


def test_printed_commands_can_be_pasted(tmp_path: Path) -> None:
    """With a blank and a quote in the path, in another directory, without `mbi` on the PATH."""
    directory = tmp_path / "don't keep me"
    made = run(*MBI, "localnet", "init", str(directory), "--port", str(free_port(5)))
    assert made.returncode == 0, made.stderr
    start = made.stderr.partition("start it with: ")[2].splitlines()[0]
    try:
        started = run("/bin/sh", "-c", start, directory=tmp_path)
        assert started.returncode == 0, started.stderr
    finally:
        stopped = run(*MBI, "localnet", "stop", str(directory))
    assert "stopped 5 nodes" in stopped.stdout


def test_second_process_on_a_home_is_refused(cluster: Cluster) -> None:
    """The database is locked; one line says so, and the first process goes on."""
    node = cluster.validators[0]
    second = node.run("start")
    assert second.returncode == 2
    assert second.stderr.splitlines()[-1].startswith("store_locked:")
    assert "Traceback" not in second.stderr
    cluster.finalize_one(node)
