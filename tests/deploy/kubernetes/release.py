"""Drives one release of the chart with ``helm`` and ``kubectl``, as docs/kubernetes.md does."""

import json
import os
import re
import secrets
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

CHART: Final = Path(__file__).parents[3] / "deploy" / "helm"
DEADLINE_S: Final = 900
"""Longest wait for one step. It only ends a hung test, also on a small and busy cluster."""
POLL_S: Final = 2.0

READ_URL: Final = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read().decode())"


def run(*command: str, stdin: str = "") -> str:
    """Run a program, assert that it succeeds, and return its standard output."""
    result = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False
    )
    assert result.returncode == 0, f"{shlex.join(command)}\n{result.stdout}{result.stderr}"
    return result.stdout


def wait_until(description: str, condition: Callable[[], object]) -> None:
    """Poll until the condition is true. A condition that fails an assertion is not yet true."""
    deadline_s = time.monotonic() + DEADLINE_S
    last_error = ""
    while time.monotonic() < deadline_s:
        try:
            if condition():
                return
        except AssertionError as error:
            last_error = str(error)
        time.sleep(POLL_S)
    raise AssertionError(f"timed out while waiting until {description}. {last_error}")


class Release:
    """A release named ``mbi`` in a new namespace that enforces the restricted security profile."""

    def __init__(self) -> None:
        assert "MBI_IMAGE" in os.environ, "set MBI_IMAGE to an image that the cluster can pull"
        self.image = os.environ["MBI_IMAGE"]
        self.namespace = f"mbi-test-{secrets.token_hex(3)}"

    def __enter__(self) -> Release:
        self.kubectl(f"create namespace {self.namespace}")
        label = "pod-security.kubernetes.io/enforce=restricted"
        self.kubectl(f"label namespace {self.namespace} {label}")
        return self

    def __exit__(self, *_: object) -> None:
        self.kubectl(f"delete namespace {self.namespace} --wait=false")

    def kubectl(self, line: str, stdin: str = "") -> str:
        """Run ``kubectl`` with a shell-style command line."""
        return run("kubectl", "-n", self.namespace, *shlex.split(line), stdin=stdin)

    def helm(self, line: str, stdin: str = "") -> str:
        """Run ``helm`` with a shell-style command line."""
        return run("helm", "-n", self.namespace, *shlex.split(line), stdin=stdin)

    def install(self, values: dict[str, Any]) -> None:
        """Install the chart without waiting for its pods."""
        self.helm(f"install mbi {CHART} -f -", json.dumps({"image": self.image, **values}))

    def upgrade(self, values: dict[str, Any]) -> None:
        """Change some values without waiting for the pods."""
        self.helm(f"upgrade mbi {CHART} --reuse-values -f -", json.dumps(values))

    def get(self, what: str) -> Any:
        """Return a Kubernetes object or list."""
        return json.loads(self.kubectl(f"get {what} -o json"))

    def pods(self, role: str) -> list[Any]:
        """Return the pods of the validators or of the observers."""
        return list(self.get(f"pods -l app.kubernetes.io/component={role}")["items"])

    def is_rolled_out(self) -> bool:
        """Return whether exactly the wanted pods exist, and all are ready and up to date."""
        for item in self.get("statefulsets")["items"]:
            status = item["status"]
            counts = {
                status.get(key, 0) for key in ("replicas", "readyReplicas", "updatedReplicas")
            }
            is_observed = status.get("observedGeneration") == item["metadata"]["generation"]
            if not is_observed or counts != {item["spec"]["replicas"]}:
                return False
        return all(map(is_ready, self.pods("validator") + self.pods("observer")))

    def wait_rolled_out(self) -> None:
        """Wait until :meth:`is_rolled_out`."""
        wait_until("all pods are ready", self.is_rolled_out)

    def exec(self, pod: str, line: str) -> str:
        """Run a command beside the node in a pod."""
        return self.kubectl(f"exec {pod} -c node -- {line}")

    def read(self, pod: str, path: str, host: str = "127.0.0.1") -> Any:
        """Send a GET request from a pod, by default to its own node."""
        return json.loads(self.exec(pod, f"python -c '{READ_URL}' http://{host}:26101{path}"))

    def prepare_log(self, pod: str) -> str:
        """Return the output of ``mbi pod prepare`` in a pod."""
        return self.kubectl(f"logs {pod} -c prepare")

    def lose_volume(self, pod: str) -> None:
        """Delete a pod together with its volume."""
        self.kubectl(f"delete pvc/home-{pod} pod/{pod}")

    def store(self, kind: str, name: str, folder: Path) -> None:
        """Create or update a ``configmap`` or a ``secret generic`` with the files in a folder."""
        manifest = self.kubectl(
            f"create {kind} {name} --from-file={folder} --dry-run=client -o yaml"
        )
        # Unlike `replace`, this keeps the owner with which a trial's Secret is deleted.
        self.kubectl("apply --server-side --force-conflicts -f -", manifest)

    def approve(self, pod: str, change: Path) -> None:
        """Approve a change with the keys that a validator's pod has."""
        self.kubectl(f"cp -c node {change} {pod}:/tmp/change.json")
        self.exec(pod, "mbi network approve /tmp/change.json --home /var/lib/mbi --yes")
        change.write_text(self.exec(pod, "cat /tmp/change.json"))

    @contextmanager
    def forward(self, target: str) -> Iterator[str]:
        """Yield a local URL of a pod's API."""
        command = ["kubectl", "-n", self.namespace, "port-forward", target, ":26101"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                address = re.search(r"127\.0\.0\.1:\d+", process.stdout.readline())
                assert address is not None
                yield f"http://{address[0]}"
            finally:
                process.terminate()

    def describe(self) -> str:
        """Return the pods and the end of their logs."""
        logs = "logs -l app.kubernetes.io/instance=mbi --all-containers --prefix --ignore-errors"
        return self.kubectl("get pods,pvc") + self.kubectl(logs)


def is_ready(pod: Any) -> bool:
    """Return whether a pod is ready and is not being deleted."""
    conditions = {item["type"]: item["status"] for item in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]
