"""``mbi dev --dir`` with real nodes: the network survives every kind of stop."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from mbi.localnet.dev_directory import UNFINISHED
from mbi.localnet.network import load_network
from mbi.localnet.processes import process_of, stop_nodes
from tests.cluster.programs import MBI, has_ended
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

DEV = "dev --dir net --validators 1 --observers 0 --port 0 --ready-file ready.json"
READY = Path("ready.json")
ERRORS = Path("errors")
PAY = "tx send --from alice --to bob --asset issuer/MYR --amount 1"


@contextmanager
def started() -> Iterator[subprocess.Popen[bytes]]:
    with ERRORS.open("w") as errors:
        process = subprocess.Popen([*MBI, *DEV.split()], stdout=subprocess.DEVNULL, stderr=errors)
    with process:
        try:
            yield process
        finally:
            process.terminate()


def document_of(process: subprocess.Popen[bytes]) -> Any:
    wait_until("mbi dev is ready", lambda: READY.exists() or process.poll() is not None)
    assert READY.exists(), ERRORS.read_text()
    return json.loads(READY.read_text())


@pytest.fixture
def no_nodes_remain(user: None) -> Iterator[None]:
    yield
    stop_nodes(load_network(Path("net")).nodes)


@pytest.mark.usefixtures("no_nodes_remain")
def test_network_survives_a_killed_first_start_and_is_shared_with_localnet(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with started() as process:
        wait_until("the network exists", Path("net/network.json").exists)
        (node,) = load_network(Path("net")).nodes
        orphan = wait_until("the node has a process", lambda: process_of(node))
        os.kill(orphan.pid, signal.SIGSTOP)  # The node cannot notice that the command has died.
        process.kill()
    monkeypatch.setenv("MBI_KEYS", "net/accounts")
    monkeypatch.setenv("MBI_NODE", node.http)

    with started() as process:
        first = document_of(process)
        assert len(first["sample"]) == 6
        assert has_ended(orphan.pid)
    assert process.returncode == 0

    Path("net", UNFINISHED).mkdir()  # Once it has been used, even such a network is not new.
    mbi(f"localnet start --dir net --timeout {DEADLINE_S}")
    assert "localnet stop --dir" in mbi_error(DEV)
    old_payment = mbi_json(PAY)["id"]
    mbi("localnet stop --dir net")

    with started() as process:
        second = document_of(process)
        new_payment = mbi_json(PAY)["id"]
        wait_until("the payment has a line", lambda: new_payment in ERRORS.read_text())
    assert old_payment not in ERRORS.read_text()
    assert (second["chain_id"], second["sample"]) == (first["chain_id"], {})
    assert int(second["accounts"][0]["balance"]) == int(first["accounts"][0]["balance"]) - 100
    assert process_of(node) is None
