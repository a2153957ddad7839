"""Runs nodes, as children or in the background, and asks them how they are.

Each node has its own session, so Ctrl-C reaches only the command that started it, which then stops
its children; and each child ends by itself when its parent is gone, so a killed command leaves no
orphans. A node is *crashed* when its pid file is left but its process is gone.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, Literal

import msgspec
import psutil

from mbi.client import Client, NotReady
from mbi.errors import MbiError, ProcessFailed, Unreachable
from mbi.localnet.network import NodeEntry

STOP_GRACE_S: Final = 8.0
"""A node promises to stop within 5 s; after this it is killed, and that is reported."""
POLL_S: Final = 0.05
"""Between two looks at what tells nobody: processes that are no children, nodes that start."""
QUERY_TIMEOUT_S: Final = 2.0
READY_TIMEOUT_S: Final = 30.0
LOG_TAIL_LINES: Final = 8

PROGRAM: Final = (sys.executable, "-m", "node")
EXIT_WITH_PARENT: Final = "MBI_EXIT_WITH_PARENT"
"""Set to 1, a node ends when the process that started it is gone: no orphans."""

ProcessState = Literal["running", "paused", "crashed", "stopped"]


def child_environment(*, exit_with_parent: bool) -> dict[str, str]:
    """Return our environment without settings of single nodes.

    ``MBI_HTTP__PORT`` in the user's shell is meant for one node; here it would give all nodes one
    port.
    """
    kept = {
        key: value
        for key, value in os.environ.items()
        if not (key.startswith("MBI_") and "__" in key)
    }
    return kept | {EXIT_WITH_PARENT: str(int(exit_with_parent))}


def start_node(
    node: NodeEntry, *, exit_with_parent: bool = False, **environment: str
) -> subprocess.Popen[bytes]:
    """Start a node; its output goes to its log."""
    with node.log_path.open("ab") as log:
        process = subprocess.Popen(
            [*PROGRAM, "--home", node.home],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            env=child_environment(exit_with_parent=exit_with_parent) | environment,
        )
    node.pid_path.write_text(str(process.pid), encoding="ascii")
    # The system shows its command line, by which it is found, a moment after it has begun.
    while process.poll() is None and process_of(node) is None:
        time.sleep(0.001)
    if not exit_with_parent:
        # It outlives this command on purpose, so nobody will wait for it.
        process.returncode = 0
    return process


@contextmanager
def running(
    nodes: Sequence[NodeEntry], timeout_s: float, tell: Callable[[str], None]
) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Run nodes as children, which are ready when the body begins and stopped when it ends.

    Raises what :func:`wait_ready` does.
    """
    children = {}
    try:
        for node in nodes:
            children[node.name] = start_node(node, exit_with_parent=True)
        wait_ready(nodes, timeout_s)
        yield children
    finally:
        tell("stopping the nodes")
        if killed := stop_nodes(nodes):
            tell(f"did not stop in time and were killed: {', '.join(killed)}")
        for child in children.values():
            # One that is still there has lost its pid file.
            child.terminate()
            child.wait()
        tell("all nodes stopped")


def process_of(node: NodeEntry) -> psutil.Process | None:
    """Return the process that runs a node; a number that another program got since is none."""
    try:
        process = psutil.Process(int(node.pid_path.read_text(encoding="ascii")))
        return process if process.cmdline()[-1:] == [node.home] else None
    except (FileNotFoundError, ValueError, psutil.NoSuchProcess):
        return None


def state_of(node: NodeEntry) -> ProcessState:
    """Look at the pid file and the process."""
    process = process_of(node)
    if process is None:
        return "crashed" if node.pid_path.exists() else "stopped"
    return "paused" if process.status() == psutil.STATUS_STOPPED else "running"


def send_signal(node: NodeEntry, number: signal.Signals) -> None:
    """Signal the node's process, if there is one."""
    with suppress(psutil.NoSuchProcess):
        if process := process_of(node):
            process.send_signal(number)


def stop_nodes(nodes: Sequence[NodeEntry], grace_s: float = STOP_GRACE_S) -> list[str]:
    """Stop nodes together; return the names of those that had to be killed."""
    asked = [node for node in nodes if process_of(node)]
    for node in asked:
        send_signal(node, signal.SIGTERM)
        send_signal(node, signal.SIGCONT)
    deadline = time.monotonic() + grace_s
    while (late := [node for node in asked if process_of(node)]) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    for node in late:
        send_signal(node, signal.SIGKILL)
    # Until a process is gone, it holds its ports and the lock of its home.
    while any(map(process_of, late)):
        time.sleep(POLL_S)
    for node in nodes:
        node.pid_path.unlink(missing_ok=True)
    return [node.name for node in late]


def log_tail(path: Path, lines: int = LOG_TAIL_LINES) -> list[str]:
    """Return the last lines of a log, for a report; empty if there is none."""
    try:
        with path.open(encoding="utf-8", errors="replace") as file:
            return [line.rstrip("\n") for line in deque(file, max(0, lines))]
    except FileNotFoundError:
        return []


def describe_with_log(node: NodeEntry, how: str = "has ended") -> str:
    """Say that a node ended, with the end of its log."""
    lines = "".join(f"\n    {line}" for line in log_tail(node.log_path))
    return f"node {node.name} {how}; last lines of {node.log_path}:{lines or ' none'}"


# --- Questions over HTTP --------------------------------------------------------------------------


def wait_ready(nodes: Iterable[NodeEntry], timeout_s: float) -> None:
    """Wait until every node's ``/readyz`` agrees.

    Raises:
        ProcessFailed: at once, if a node's process has ended; with the end of its log.
        Unreachable: the time is over; names the nodes that are not ready, and why.
    """
    deadline = time.monotonic() + timeout_s
    late = {node: f"no answer from {node.http}" for node in nodes}
    while late:
        if time.monotonic() >= deadline:
            reasons = "; ".join(f"{node.name}: {reason}" for node, reason in late.items())
            raise Unreachable(f"not ready after {timeout_s:g} s: {reasons}")
        for node in list(late):
            if process_of(node) is None:
                raise ProcessFailed(describe_with_log(node))
            try:
                Client(node.http, QUERY_TIMEOUT_S).get("/readyz")
                del late[node]
            except NotReady as error:
                late[node] = str(error)
            except MbiError:
                continue
        if late:
            time.sleep(POLL_S)


def report_all(nodes: Sequence[NodeEntry]) -> list[dict[str, Any]]:
    """Return what ``mbi localnet status --json`` says of each node, asking all of them at once."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(_report, nodes))


def _report(node: NodeEntry) -> dict[str, Any]:
    process = process_of(node)
    report: dict[str, Any] = msgspec.to_builtins(node)
    report |= {"pid": process and process.pid, "state": state_of(node), "height": None}
    if report["state"] != "running":
        return report
    client = Client(node.http, QUERY_TIMEOUT_S)
    try:
        status, consensus = client.status(), client.consensus()
    except MbiError as error:
        return report | {"state": "starting", "detail": str(error)}
    # Of the present epoch: the genesis may know the node as something else.
    chambers = {member["name"]: member["chamber"] for member in consensus["validators"]}
    return report | {
        "role": status["role"],
        "chamber": chambers.get(consensus["validator"]),
        "state": "ready" if status["ready"] else "not ready",
        "height": status["height"],
        "detail": status["reason"],
    }
