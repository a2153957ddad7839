"""Node processes: started, watched and stopped; with small programs in the place of nodes."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from mbi.errors import ProcessFailed, Unreachable, UsageError
from mbi.localnet import processes
from mbi.localnet.network import NodeEntry, require_free_ports
from mbi.localnet.processes import (
    child_environment,
    log_tail,
    running,
    send_signal,
    start_node,
    state_of,
    stop_nodes,
    wait_ready,
)
from tests.unit.mbi.fake_node import NOT_READY, FakeNode
from tests.unit.waiting import DEADLINE_S, wait_until

PATIENT = "import time; print('up', flush=True); time.sleep(600)"
STUBBORN = f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); {PATIENT}"
DYING = "import sys; print('disk full'); sys.exit(3)"


@pytest.fixture
def entry(tmp_path: Path, node: FakeNode) -> NodeEntry:
    """A node that was added as an observer, whose answers are those of a fake."""
    return NodeEntry("com-3", "observer", None, node.url, "127.0.0.1:1", str(tmp_path))


Begin = Callable[[str], subprocess.Popen[bytes]]


@pytest.fixture
def begin(entry: NodeEntry, monkeypatch: pytest.MonkeyPatch) -> Iterator[Begin]:
    """Starts a small program in the place of the node."""
    children = []

    def run(text: str) -> subprocess.Popen[bytes]:
        become(monkeypatch, text)
        children.append(start_node(entry, exit_with_parent=True))
        return children[-1]

    yield run
    stop_nodes([entry], grace_s=0.0)
    for child in children:
        child.wait(DEADLINE_S)


def become(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    """Let every node be this program."""
    monkeypatch.setattr(processes, "PROGRAM", (sys.executable, "-c", text))


@pytest.mark.parametrize(
    ("text", "paused", "ended_by"),
    [(PATIENT, False, "SIGTERM"), (PATIENT, True, "SIGTERM"), (STUBBORN, False, "SIGKILL")],
)
def test_a_child_is_stopped_and_forgotten(
    entry: NodeEntry, begin: Begin, text: str, paused: bool, ended_by: str
) -> None:
    """Also a paused one; whoever does not stop is killed and named."""
    child = begin(text)
    wait_until(lambda: log_tail(entry.log_path) == ["up"])
    assert state_of(entry) == "running"
    # A session of its own: the terminal's signal goes to the command only.
    assert os.getsid(child.pid) == child.pid != os.getsid(0)
    if paused:
        send_signal(entry, signal.SIGSTOP)
        wait_until(lambda: state_of(entry) == "paused")
    killed = stop_nodes([entry], grace_s=0.2 if text == STUBBORN else DEADLINE_S)
    assert killed == (["com-3"] if text == STUBBORN else [])
    assert child.wait(DEADLINE_S) == -signal.Signals[ended_by]
    assert state_of(entry) == "stopped"


def test_a_node_that_ends_at_once_is_an_error_with_its_last_words(
    entry: NodeEntry, node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody waits for a node that cannot become ready."""
    become(monkeypatch, DYING)
    node.documents["/readyz"] = NOT_READY
    said: list[str] = []
    with (
        pytest.raises(ProcessFailed, match=r"(?s)node com-3 has ended.*disk full"),
        running([entry], DEADLINE_S, said.append),
    ):
        pytest.fail("it is not ready")
    assert said[-1] == "all nodes stopped"


def test_a_child_whose_home_was_deleted_is_stopped_too(
    entry: NodeEntry, monkeypatch: pytest.MonkeyPatch
) -> None:
    become(monkeypatch, PATIENT)
    with running([entry], DEADLINE_S, print) as children:
        entry.pid_path.unlink()
    assert children["com-3"].returncode == -signal.SIGTERM


def test_a_killed_node_has_crashed_before_anybody_collects_it(
    entry: NodeEntry, begin: Begin
) -> None:
    begin(PATIENT).send_signal(signal.SIGKILL)
    wait_until(lambda: state_of(entry) == "crashed")


@pytest.mark.parametrize("content", ["", "abc", "1 2", "{own}"])
def test_a_number_that_is_not_the_nodes_is_never_signalled(entry: NodeEntry, content: str) -> None:
    """A pid file left from before a reboot may name another program."""
    entry.pid_path.write_text(content.format(own=os.getpid()))
    assert state_of(entry) == "crashed"
    send_signal(entry, signal.SIGKILL)
    assert stop_nodes([entry]) == []
    assert state_of(entry) == "stopped"


def test_settings_of_one_node_do_not_reach_a_network(monkeypatch: pytest.MonkeyPatch) -> None:
    """MBI_HTTP__PORT in the shell would give every node the same port."""
    monkeypatch.setenv("MBI_HTTP__PORT", "1")
    monkeypatch.setenv("MBI_NODE", "http://x")
    environment = child_environment(exit_with_parent=True)
    assert "MBI_HTTP__PORT" not in environment
    assert (environment["MBI_NODE"], environment["MBI_EXIT_WITH_PARENT"]) == ("http://x", "1")
    assert child_environment(exit_with_parent=False)["MBI_EXIT_WITH_PARENT"] != "1"


def test_log_tail_returns_the_last_lines(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    path.write_text("".join(f"line {number}\n" for number in range(5000)))
    assert log_tail(path, 2) == ["line 4998", "line 4999"]
    assert log_tail(path, 4000)[0] == "line 1000"
    assert log_tail(tmp_path / "none") == log_tail(path, 0) == []


def test_taken_port_is_named_with_a_way_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        taken = NodeEntry("a", "observer", None, "http://h:1025", f"h:{port}")
        with pytest.raises(UsageError, match=rf"port {port} on .* --port {port + 2000}"):
            require_free_ports([taken])
    require_free_ports([taken])


def test_who_is_not_ready_in_time_is_named_with_the_reason(
    entry: NodeEntry, node: FakeNode, begin: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "QUERY_TIMEOUT_S", DEADLINE_S)
    begin(PATIENT)
    wait_ready([entry], DEADLINE_S)
    node.documents["/readyz"] = NOT_READY
    # Each reading advances this clock by a second, so the node is queried before the deadline.
    clock = SimpleNamespace(monotonic=count().__next__, sleep=time.sleep)
    monkeypatch.setattr(processes, "time", clock)
    with pytest.raises(Unreachable, match=r"com-3: .*peers: 1"):
        wait_ready([entry], 3)
