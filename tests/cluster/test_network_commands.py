"""What ``docs/operating.md`` shows for changes of the network, word for word on a real one."""

from __future__ import annotations

import json
import re
import shlex
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from mbi.localnet.network import load_network
from mbi.localnet.processes import stop_nodes
from tests.cluster.cluster import free_port
from tests.cluster.conftest import Figures
from tests.cluster.membership import EPOCH_S
from tests.cluster.programs import MBI, run
from tests.cluster.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

GUIDE: Final = Path(__file__).parents[2] / "docs" / "operating.md"
FIRST: Final = ["com-1", "com-2", "gov-1", "gov-2"]


def shown_under(heading: str) -> list[str]:
    """Return the commands of the first block of code under a heading of the guide."""
    found = re.search(rf"^### {heading}\n.*?^```\n(.*?)^```$", GUIDE.read_text(), re.S | re.M)
    assert found is not None, f"{GUIDE} shows no commands under {heading!r}"
    return found[1].splitlines()


class Shell:
    """A user's shell in the directory above the network ``demo``."""

    def __init__(self, directory: Path, port: int) -> None:
        self.directory = directory
        self._settings = {"MBI_NODE": f"http://127.0.0.1:{port + 1}", "MBI_KEYS": "demo/accounts"}

    def run(self, command: str, exit_code: int = 0) -> str:
        """Run one line that calls ``mbi``; return what it printed, on either stream."""
        words = shlex.split(command.removeprefix("mbi "), comments=True)
        done = run(*MBI, *words, directory=self.directory, settings=self._settings)
        assert done.returncode == exit_code, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def document(self, command: str) -> Any:
        """Return the JSON document of a command."""
        return json.loads(self.run(f"{command} --json"))

    def members(self) -> dict[str, Any]:
        """Return the validators of the present epoch by name."""
        return {item["name"]: item for item in self.document("mbi validators")["validators"]}

    def wait_members(self, names: list[str]) -> None:
        """Wait until an epoch has begun with these validators."""
        wait_until(f"the set is {names}", EPOCH_S, lambda: sorted(self.members()) == sorted(names))

    def wait_role(self, name: str, role: str) -> None:
        """Wait until a node says that it is this: each node begins an epoch by itself."""

        def has_role() -> bool:
            nodes = self.document("mbi localnet status demo")["nodes"]
            return (name, role) in {(node["name"], node["role"]) for node in nodes}

        wait_until(f"{name} is {role}", EPOCH_S, has_role)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """A shell next to a running network of four validators."""
    port = free_port(5)
    shell = Shell(tmp_path, port)
    shell.run(f"mbi localnet init demo --observers 0 --port {port}")
    try:
        shell.run("mbi localnet start demo")
        yield shell
    finally:
        stop_nodes(load_network(tmp_path / "demo").nodes)


def test_a_validator_joins_gets_a_new_key_and_leaves(shell: Shell, figures: Figures) -> None:
    """What the guide shows works as it stands there."""
    began = time.monotonic()
    assert sorted(shell.members()) == FIRST

    for command in shown_under("A validator joins"):
        shell.run(command)
    shell.wait_members([*FIRST, "com-3"])
    shell.wait_role("com-3", "validator")

    before = shell.members()["com-2"]["consensus_key"]
    for command in shown_under("A validator gets a new key"):
        shell.run(command)

    def has_new_key() -> bool:
        return bool(shell.members()["com-2"]["consensus_key"] != before)

    wait_until("com-2 votes with its new key", EPOCH_S, has_new_key)
    shell.wait_role("com-2", "validator")

    for command in shown_under("A validator leaves"):
        shell.run(command)
    shell.wait_members(FIRST)
    shell.wait_role("com-2", "validator")

    shell.run("mbi network propose change.json --remove gov-2")
    shell.run("mbi network approve change.json --home demo/nodes/gov-1")
    refused = shell.run("mbi network submit change.json --from alice", exit_code=1)
    assert "set_too_small: the set would have 3 validators; 4 are the least" in refused
    figures["documented network commands (s)"] = round(time.monotonic() - began, 1)
