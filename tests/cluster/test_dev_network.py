"""``mbi dev`` with real nodes: a new user's first commands work, and shutdown cleans up."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, NamedTuple

import psutil
import pytest

from mbi.cli.common.catalog import RECORD_COMMANDS
from mbi.localnet.processes import child_environment
from mbi.sdk.client import Client
from tests.cluster.programs import MBI, has_ended
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.support.samples import ROOT, assert_sample_is_printed
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

ERRORS: Final = Path("errors")
PAY: Final = "tx send --from alice --asset issuer/MYR --amount 0.50 --wait --to"
FOR_A_TEST: Final = "dev --validators 1 --observers 0 --empty --port 0"
"""The command of the local network guide, without its last two options."""


class Dev(NamedTuple):
    """A running ``mbi dev``."""

    process: subprocess.Popen[str]
    document: Any
    directory: Path

    def stop(self, number: signal.Signals) -> tuple[int, str]:
        """Send a signal to the command and return its exit code and standard output."""
        self.process.send_signal(number)
        printed, _ = self.process.communicate(timeout=DEADLINE_S)
        return self.process.returncode, printed

    def all_nodes_exited(self) -> bool:
        return all(has_ended(node["pid"]) for node in self.document["nodes"])


@pytest.fixture
def dev(
    user: None, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Dev]:
    """A ready ``mbi dev`` with the test's options. Other commands use its first node."""
    ready = Path("ready.json")
    arguments = f"dev --port 0 --ready-file {ready} {request.param}".split()
    # A killed command cannot delete its temporary files, so keep them in the test's directory.
    environment = child_environment(exit_with_parent=False) | {"TMPDIR": str(Path.cwd())}
    with ERRORS.open("w") as errors:
        process = subprocess.Popen(
            [*MBI, *arguments], stdout=subprocess.PIPE, stderr=errors, text=True, env=environment
        )
    with process:
        try:
            wait_until("mbi dev is ready", lambda: ready.exists() or process.poll() is not None)
            assert ready.exists(), ERRORS.read_text()
            document = json.loads(ready.read_text())
            directory = Path(document["key_directory"]).parent
            monkeypatch.setenv("MBI_KEYS", document["key_directory"])
            monkeypatch.setenv("MBI_NODE", document["nodes"][0]["http"])
            yield Dev(process, document, directory)
        finally:
            process.terminate()


@pytest.mark.parametrize("dev", [""], indirect=True)
def test_new_user_starts_a_network_pays_and_stops_it(dev: Dev) -> None:
    """After Ctrl-C no processes or files remain."""
    nodes = dev.document["nodes"]
    assert [node["role"] for node in nodes] == 4 * ["validator"] + ["observer"]
    chambers = sorted(str(node["chamber"]) for node in nodes)
    assert chambers == ["None", *2 * ["commercial"], *2 * ["government"]]
    for node in nodes:
        assert Client(node["http"]).get("/readyz")["ready"]
        assert Client(node["http"]).get("/v1/status")["chain_id"] == dev.document["chain_id"]

    mary = mbi_json("account new mary")["address"]
    mbi(re.findall(r"^\.venv/bin/mbi (tx send .*)", (ROOT / "README.md").read_text(), re.M)[0])
    wait_until("the payment has its line", lambda: "mary paid" in ERRORS.read_text())
    assert_sample_is_printed("README.md", ERRORS.read_text(), varying=r"^\S+|(?<=block )\d+|ID")
    payment = mbi_json(f"{PAY} mary")["id"]
    for node in nodes:
        assert "finalized" in mbi(f"tx wait {payment} --node {node['http']}").out
    assert "88.00" in mbi(f"account show {mary}").out
    for kind in RECORD_COMMANDS:
        mbi(f"{kind} list")
    assert mbi_json("licence show issuer")["items"]
    mbi(f"audit verify {nodes[4]['http']}")

    names = [account["name"] for account in dev.document["accounts"]]
    public_keys = {name: mbi_json(f"keys show {name}")["public_key"] for name in names}

    code, printed = dev.stop(signal.SIGINT)
    assert code == 0, ERRORS.read_text()
    assert_sample_is_printed("docs/local-network.md", printed, varying=r"26\d{3}")
    assert all(node["http"] in printed for node in nodes)
    assert dev.document["chain_id"] in printed
    assert f"Open {nodes[0]['http']}\n" in printed
    assert len(dev.document["sample"]) == 6
    assert all(url in printed for url in dev.document["sample"].values())
    for account in dev.document["accounts"]:
        assert account["address"] in printed
        assert account["private_key"] not in printed
        assert account["public_key"] == public_keys[account["name"]]
    assert "all nodes stopped" in printed + ERRORS.read_text()
    assert dev.all_nodes_exited()
    assert not dev.directory.exists()
    assert "copy the new `export MBI_KEYS` line" in mbi_error("account new nora")


@pytest.mark.parametrize("dev", ["--json --empty --observers 0"], indirect=True)
def test_killed_node_is_reported_and_the_others_continue(dev: Dev) -> None:
    """The killed node can be restarted manually, and ``mbi dev`` still stops it at exit."""
    victim = dev.document["nodes"][1]
    os.kill(victim["pid"], signal.SIGKILL)
    expected = "com-1     stopped    exited with signal SIGKILL"
    wait_until("the node's exit is reported", lambda: expected in ERRORS.read_text())
    mbi(f"{PAY} bob")
    assert not mbi_json("settlement list")["items"], "--empty omits the sample economy"
    restarted = mbi_json(f"localnet node start com-1 --dir {dev.directory}")
    mbi(f"wait --node {victim['http']} --timeout {DEADLINE_S}")
    code, printed = dev.stop(signal.SIGTERM)
    assert code == 0
    assert json.loads(printed) == dev.document
    assert has_ended(restarted["pid"])


@pytest.mark.parametrize("dev", ["--empty --validators 1 --observers 0"], indirect=True)
def test_added_node_is_stopped_too(dev: Dev) -> None:
    added = mbi_json(f"localnet node add extra --dir {dev.directory} --timeout {DEADLINE_S}")
    code, _ = dev.stop(signal.SIGINT)
    assert code == 0, ERRORS.read_text()
    assert has_ended(added["pid"])
    assert not dev.directory.exists()


@pytest.mark.parametrize("dev", ["--empty --validators 1"], indirect=True)
def test_killed_supervisor_leaves_no_orphans(dev: Dev) -> None:
    """Nodes exit on their own when the command that started them is gone."""
    dev.stop(signal.SIGKILL)
    wait_until("all nodes have exited", dev.all_nodes_exited)


@pytest.mark.usefixtures("user")
def test_networks_that_start_together_choose_different_ports() -> None:
    ready_files = [Path(f"{number}.json") for number in range(3)]
    with ExitStack() as stack:
        for ready in ready_files:
            command = [*MBI, *FOR_A_TEST.split(), "--ready-file", str(ready)]
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.terminate)
        wait_until("all networks are ready", lambda: all(map(Path.exists, ready_files)))
        for ready in ready_files:
            document = json.loads(ready.read_text())
            with Client(document["nodes"][0]["http"]) as client:
                assert client.chain_id() == document["chain_id"]
    assert not any(map(Path.exists, ready_files))


KILLED_TEST: Final = """
import glob, os, subprocess, sys, time

command = [*sys.argv[2:], "--exit-with", str(os.getpid())]
child = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
print(child.pid, flush=True)
while not glob.glob(sys.argv[1]):
    time.sleep(0.005)
os.kill(os.getpid(), 9)
"""
"""Starts a command with pipes that nobody reads, and dies once a file matches a pattern."""


@pytest.mark.usefixtures("user")
@pytest.mark.parametrize(
    "awaited", [".", "mbi-dev-*/nodes/*/node.pid", "ready.json"], ids=["at once", "early", "ready"]
)
def test_killed_test_leaves_nothing_behind(awaited: str) -> None:
    command = [*MBI, *FOR_A_TEST.split(), "--ready-file", "ready.json"]
    killed = subprocess.run(
        [sys.executable, "-c", KILLED_TEST, awaited, *command],
        env=os.environ | {"TMPDIR": str(Path.cwd())},
        capture_output=True,
        timeout=DEADLINE_S,
        check=False,
    )
    wait_until("mbi dev has exited", lambda: has_ended(int(killed.stdout)))
    assert list(Path().iterdir()) == []


@pytest.mark.usefixtures("user")
def test_node_exits_if_the_command_is_killed_while_the_node_starts() -> None:
    environment = os.environ | {"TMPDIR": str(Path.cwd())}
    with subprocess.Popen([*MBI, *FOR_A_TEST.split()], env=environment) as process:
        node = wait_until("a node is starting", lambda: _starting_node(process.pid))
        process.kill()
    wait_until("the node has exited", lambda: has_ended(node.pid))


def _starting_node(command_id: int) -> psutil.Process | None:
    children = psutil.Process(command_id).children()
    return next((child for child in children if "--home" in child.cmdline()), None)


UNLUCKY_STOP: Final = """
import gc, os, psutil, runpy, signal, subprocess

status = psutil.Process.status

class Destructor:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)

def inside_poll():
    (child,) = (each for each in gc.get_objects() if type(each) is subprocess.Popen)
    child._waitpid_lock.acquire()
    signal.raise_signal(signal.SIGTERM)

def inside_destructor():
    Destructor()

def unlucky_status(process):
    if os.path.exists("ready.json"):
        psutil.Process.status = status
        {moment}()
    return status(process)

psutil.Process.status = unlucky_status
runpy.run_module("mbi", run_name="__main__")
"""
"""Runs ``mbi``, and sends it SIGTERM at a chosen moment once the network is ready."""


@pytest.mark.parametrize("moment", ["inside_poll", "inside_destructor"])
def test_stopping_ends_whenever_the_signal_arrives(user: None, moment: str) -> None:
    options = "--empty --validators 1 --observers 0 --port 0 --ready-file ready.json"
    command = [sys.executable, "-c", UNLUCKY_STOP.format(moment=moment), "dev", *options.split()]
    run = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (run.returncode, run.stderr.splitlines()[-1]) == (0, "all nodes stopped"), run.stderr
