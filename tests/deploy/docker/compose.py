"""Controls a Docker Compose network of the project under a unique project name.

Docker is driven through its command line, as a user would drive it. The observer is queried through
its published HTTP port, and the validators from inside their containers.
"""

import contextlib
import json
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Final

from tests.cluster.api import Api, Response
from tests.cluster.cluster import free_port

ROOT: Final = Path(__file__).parents[3]
IMAGE: Final = "mbi-node:compose-test"
VALIDATORS: Final = ("gov-1", "com-1", "gov-2", "com-2")
OBSERVER: Final = "obs-1"
NODES: Final = (*VALIDATORS, OBSERVER)
COMMAND_TIMEOUT_S: Final = 300.0
BUILD_TIMEOUT_S: Final = 900.0

HTTP_GET_PROGRAM: Final = """
import http.client, sys
connection = http.client.HTTPConnection("127.0.0.1", 26101, timeout=60)
connection.request("GET", sys.argv[1])
response = connection.getresponse()
print(response.status, response.read().decode())
"""
"""Prints an HTTP response. It runs inside a container, since validators publish no ports."""


def run(
    *words: str,
    timeout_s: float = COMMAND_TIMEOUT_S,
    directory: Path = ROOT,
    stdin: str = "",
    **environment: str,
) -> str:
    """Run a command, assert that it succeeds, and return its standard output.

    Args:
        *words: The program and its arguments.
        timeout_s: Seconds after which the command counts as hung.
        directory: The working directory.
        stdin: The text for its standard input.
        **environment: Extra environment variables.
    """
    done = subprocess.run(
        words,
        cwd=directory,
        env={**os.environ, **environment},
        input=stdin,
        capture_output=True,
        text=True,
        timeout=timeout_s,
        check=False,
    )
    assert done.returncode == 0, f"{' '.join(words)}: {done.returncode}\n{done.stderr[-2000:]}"
    return done.stdout


def succeeds(*words: str) -> bool:
    """Return whether a command exists and exits with code 0."""
    try:
        return (
            subprocess.run(
                words, capture_output=True, timeout=COMMAND_TIMEOUT_S, check=False
            ).returncode
            == 0
        )
    except OSError, subprocess.TimeoutExpired:
        return False


def missing_tools() -> str:
    """Return a message that names the missing tool, or an empty string if none is missing."""
    if not succeeds("docker", "info"):
        return "no Docker engine responds to `docker info`: install and start one, then try again"
    if not succeeds("docker", "compose", "version"):
        return "`docker compose` does not work: run tests/deploy/docker/install, then try again"
    return ""


class ComposeNetwork:
    """The services of a compose file, isolated from other networks by a project name."""

    def __init__(self, name: str, *, directory: Path = ROOT, **variables: str) -> None:
        """Describe a network without starting it.

        Args:
            name: The Compose project name.
            directory: The directory that contains ``docker-compose.yml``.
            **variables: Values for the variables of the compose file.
        """
        self.name = name
        self.nodes = NODES
        self.port = str(free_port(1))
        """The host port on which the observer's HTTP API is published."""
        self.directory = directory
        self.variables = {"MBI_HTTP_PORT": self.port, "MBI_IMAGE": IMAGE, **variables}
        self._compose = ("docker", "compose", "-p", name)

    def compose(self, *words: str, timeout_s: float = COMMAND_TIMEOUT_S) -> str:
        """Run Compose for this network."""
        return run(
            *self._compose,
            *words,
            timeout_s=timeout_s,
            directory=self.directory,
            **self.variables,
        )

    def build(self) -> None:
        """Build the image, honoring the variables of the compose file."""
        self.compose("build", timeout_s=BUILD_TIMEOUT_S)

    def up(self) -> None:
        """Create any missing containers and start those that are stopped."""
        self.compose("up", "-d")

    def down(self) -> None:
        """Remove containers, networks and volumes."""
        self.compose("down", "-v")

    def container(self, service: str) -> str:
        """Return the id of a service's container, running or not."""
        label = f"label=com.docker.compose.project={self.name}"
        of_service = f"label=com.docker.compose.service={service}"
        return run("docker", "ps", "-aq", "--filter", label, "--filter", of_service).strip()

    def is_complete(self) -> bool:
        """Return whether all nodes run and the observer is ready and sees every validator."""
        label = f"label=com.docker.compose.project={self.name}"
        running = run("docker", "ps", "-q", "--filter", label).split()
        return (
            len(running) == len(self.nodes)
            and self.get("/readyz").status == 200
            and not self.get("/v1/consensus").document["missing"]
        )

    def all_ready(self) -> bool:
        """Return whether every node reports that it is ready."""
        return all(self.is_ready(service) for service in self.nodes)

    def inspect(self, service: str) -> Any:
        """Return the output of ``docker inspect`` for a service's container."""
        return json.loads(run("docker", "inspect", self.container(service)))[0]

    def python(self, service: str, program: str, *words: str, user: str | None = None) -> str:
        """Run Python source code in a container, by default as the container's own user."""
        options = () if user is None else ("--user", user)
        container = self.container(service)
        return run("docker", "exec", *options, container, "python", "-c", program, *words)

    def get_inside(self, service: str, path: str) -> Response:
        """Get a path of a node's HTTP API from inside its container."""
        status, _, body = self.python(service, HTTP_GET_PROGRAM, path).partition(" ")
        return Response(int(status), "application/json", body.encode())

    def is_ready(self, service: str) -> bool:
        """Return whether a node reports that it is ready."""
        return self.get_inside(service, "/readyz").status == 200

    def get(self, path: str) -> Response:
        """Get a path of the observer's HTTP API through the published port."""
        with contextlib.closing(Api(f"http://127.0.0.1:{self.port}")) as api:
            return api.request("GET", path)

    def network_file(self) -> Any:
        """Return ``network.json``: chain id and funded accounts with their keys."""
        source = f"{self.container('init')}:/network/network.json"
        # `docker cp` works on the stopped container, and is faster than starting another one.
        with tempfile.TemporaryDirectory() as directory:
            run("docker", "cp", source, directory)
            return json.loads((Path(directory) / "network.json").read_text())

    def resources(self) -> list[str]:
        """Return the ids of all containers, volumes and networks of this project."""
        label = f"label=com.docker.compose.project={self.name}"
        listings = (("ps", "-aq"), ("volume", "ls", "-q"), ("network", "ls", "-q"))
        found = [run("docker", *words, "--filter", label).split() for words in listings]
        return [identifier for ids in found for identifier in ids]
