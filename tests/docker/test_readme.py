"""Runs the README's Docker Compose commands verbatim in a fresh clone."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.cluster.waiting import wait_until
from tests.docker.compose import BUILD_TIMEOUT_S, ROOT, ComposeNetwork, compose_command, run
from tests.docker.transactions import wait_final

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]

PORT: Final = "26101"
"""The port that the README uses. The test overrides it, because it may be in use."""


def blocks() -> list[str]:
    """Return the shell blocks of the README's Compose section and of the operating guide."""
    text = (ROOT / "README.md").read_text()
    section = text[text.index("## Docker Compose") : text.index("## Benchmark")]
    return re.findall(
        r"```(?:ba)?sh\n(.*?)```", section + (ROOT / "docs/operating.md").read_text(), re.DOTALL
    )


class Shell:
    """Runs README commands in a clone, under a separate Compose project name."""

    def __init__(self, directory: Path, network: ComposeNetwork) -> None:
        self.directory = directory
        self.network = network

    def __call__(self, command: str) -> str:
        """Run a command and return its output."""
        words = " ".join(compose_command())
        text = command.replace("docker-compose", words).replace(
            f":{PORT}/", f":{self.network.port}/"
        )
        variables = self.network.variables | {"COMPOSE_PROJECT_NAME": self.network.name}
        bash = ("bash", "-o", "pipefail", "-c", text)
        return run(*bash, timeout_s=BUILD_TIMEOUT_S, directory=self.directory, **variables)


@pytest.fixture
def shell(image: None, tmp_path: Path) -> Iterator[Shell]:
    """A shell in a clone of the committed files. The build reuses Docker's cached layers."""
    clone = tmp_path / "clone"
    run("git", "clone", "--quiet", "--no-hardlinks", str(ROOT), str(clone))
    network = ComposeNetwork(f"mbi-readme-{os.getpid()}", directory=clone)
    try:
        yield Shell(clone, network)
    finally:
        network.down()


def identifier_of(text: str) -> str:
    """Return the transaction id in a command's output."""
    found = re.search(r"\b[0-9a-f]{64}\b", text)
    assert found is not None, text
    return found[0]


def test_readme_commands_work_as_described(shell: Shell) -> None:
    """The network survives one stopped validator, halts with two, resumes, and is removed."""
    commands = [line.split(" #")[0].strip() for line in blocks()[0].splitlines()]
    assert len(commands) == 10
    up, ready, send, stop_one, again, stop_two, show_missing, start, resumed, down = commands
    network = shell.network
    shell(up)
    assert json.loads(shell(ready))["ready"] is True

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

    posted = json.loads(shell(blocks()[1]))
    assert posted["status"] == "finalized"

    wait_final(network, posted["id"], *network.nodes)

    assert len(network.resources()) > len(network.nodes)
    shell(down)
    assert network.resources() == []
