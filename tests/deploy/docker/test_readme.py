"""Runs the Compose commands of the README and the Compose guide in a fresh clone."""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from urllib.request import urlopen

import pytest

from tests.cluster.waiting import wait_until
from tests.deploy.docker.compose import BUILD_TIMEOUT_S, ROOT, ComposeNetwork, run
from tests.deploy.docker.transactions import wait_final

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]

PORT: Final = "26101"
"""The port that the README uses. The test overrides it, because it may be in use."""

GUIDE: Final = "docs/compose.md"

OWNER: Final = 1234 if os.geteuid() == 0 else os.geteuid()
"""The owner of the clone. If the tests run as root, the clone is given to an ordinary user."""


def blocks(page: str, heading: str) -> list[str]:
    """Return the shell blocks of one section of a document."""
    section = (ROOT / page).read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    return re.findall(r"```(?:ba)?sh\n(.*?)```", section, re.DOTALL)


class Shell:
    """Runs README commands in a clone, under a separate Compose project name."""

    def __init__(self, network: ComposeNetwork) -> None:
        self.directory = network.directory
        self.network = network

    def __call__(self, command: str) -> str:
        """Run a command and return its output."""
        text = command.replace(f":{PORT}/", f":{self.network.port}/")
        variables = self.network.variables | {"COMPOSE_PROJECT_NAME": self.network.name}
        bash = ("bash", "-o", "pipefail", "-c", text)
        return run(*bash, timeout_s=BUILD_TIMEOUT_S, directory=self.directory, **variables)


@pytest.fixture
def cloned(image: None, tmp_path: Path) -> Iterator[ComposeNetwork]:
    """The network of a clone as Git for Windows makes it. Its build reuses the cached layers."""
    clone = tmp_path / "clone"
    windows = ("--config", "core.symlinks=false", "--config", "core.autocrlf=true")
    run("git", "clone", "--quiet", "--no-hardlinks", *windows, str(ROOT), str(clone))
    os.chown(clone, OWNER, -1)
    network = ComposeNetwork(f"mbi-readme-{os.getpid()}", directory=clone)
    try:
        yield network
    finally:
        network.down()


def identifier_of(text: str) -> str:
    """Return the transaction id in a command's output."""
    found = re.search(r"\b[0-9a-f]{64}\b", text)
    assert found is not None, text
    return found[0]


def test_readme_commands_work_as_described(cloned: ComposeNetwork) -> None:
    """The network survives one stopped validator, halts with two, resumes, and is removed."""
    up, ready, send = "".join(blocks("README.md", "Docker Compose")).splitlines()
    faults, post_payment = blocks(GUIDE, "Rehearsing faults")
    tools = "".join(blocks(GUIDE, "Using the network")).splitlines()
    stop_one, again, stop_two, show_missing, start, resumed = faults.splitlines()
    new_account, pay, statement, bench, down = tools
    shell = Shell(cloned)
    network = shell.network
    shell(up)
    assert json.loads(shell(ready))["ready"] is True
    with urlopen(f"http://127.0.0.1:{network.port}/explorer/client/verify.js") as response:
        assert response.read() == (ROOT / "clients/js/verify.js").read_bytes()

    wait_final(network, identifier_of(shell(send)), *network.nodes)

    shell(stop_one)
    wait_final(network, identifier_of(shell(again)), "gov-1", "gov-2", "com-2")

    shell(stop_two)
    wait_until("the network has halted", lambda: network.get("/readyz").status == 503)
    output = shell(show_missing)
    assert "com-1" in output
    assert "com-2" in output

    shell(start)
    assert json.loads(shell(resumed))["ready"] is True

    posted = json.loads(shell(post_payment))
    assert posted["status"] == "finalized"

    wait_final(network, posted["id"], *network.nodes)

    # Each command runs in a new container, so the payment shows that Mary's key was kept.
    shell(new_account)
    payment = identifier_of(shell(pay))
    shell(statement)
    assert payment in (shell.directory / "mary.csv").read_text()
    shell(bench)
    (report,) = shell.directory.glob("bench-*/report.html")
    for path in (shell.directory / "mary.csv", report, report.parent):
        assert path.stat().st_uid == OWNER, path

    assert len(network.resources()) > len(network.nodes)
    shell(down)
    assert network.resources() == []
