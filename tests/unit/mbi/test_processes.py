"""Starting, monitoring and stopping node processes. Small scripts stand in for the nodes."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
from msgspec.structs import replace

from mbi.errors import OperationFailed, ProcessFailed, Unreachable, UsageError
from mbi.localnet import processes
from mbi.localnet.network import NodeEntry, load_network, lock_directory
from mbi.localnet.ports import require_free_ports
from mbi.localnet.processes import (
    child_environment,
    log_tail,
    run_nodes,
    send_signal,
    start_node,
    state_of,
    stop_nodes,
    wait_ready,
)
from storage.leveldb import is_in_use
from tests.cluster.cluster import free_port
from tests.unit.mbi.commands import mbi
from tests.unit.mbi.fake_node import NOT_READY, FakeNode
from tests.unit.waiting import DEADLINE_S, wait_until

SLEEPS = "import time; print('up', flush=True); time.sleep(600)"
IGNORES_SIGTERM = f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); {SLEEPS}"
LOSES_MAIN_THREAD = """
import ctypes, fcntl, signal, threading, time
lock = open("LOCK", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
threading.Thread(target=time.sleep, args=(600,)).start()
signal.signal(signal.SIGTERM, lambda *_: ctypes.CDLL(None).pthread_exit(None))
print("up", flush=True)
while True:
    time.sleep(0.01)
"""
"""After SIGTERM, this stays as a dying node briefly is: a zombie that still has its files open."""
EXITS_AT_ONCE = "import sys; print('disk full'); sys.exit(3)"


@pytest.fixture
def entry(tmp_path: Path, node: FakeNode) -> NodeEntry:
    """An observer whose HTTP API is served by the fake node."""
    return NodeEntry("com-3", "observer", None, node.url, "127.0.0.1:1", str(tmp_path))


StartScript = Callable[[str], subprocess.Popen[bytes]]


@pytest.fixture
def start_script(entry: NodeEntry, monkeypatch: pytest.MonkeyPatch) -> Iterator[StartScript]:
    """A function that starts a script as the node."""
    children = []

    def run(script: str) -> subprocess.Popen[bytes]:
        use_script_as_node(monkeypatch, script)
        children.append(start_node(entry, exit_with_parent=True))
        return children[-1]

    yield run
    stop_nodes([entry], grace_s=0.0)
    for child in children:
        child.wait(DEADLINE_S)


@pytest.fixture
def script_owns_port(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the fake node, which runs in the test's process, respond on behalf of the script."""
    monkeypatch.setattr(processes, "_is_listening", lambda _process, _port: True)


def use_script_as_node(monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    """Make every node process run this Python source."""
    monkeypatch.setattr(processes, "NODE_COMMAND", (sys.executable, "-c", script))


@pytest.mark.parametrize(
    ("script", "paused", "ended_by"),
    [(SLEEPS, False, "SIGTERM"), (SLEEPS, True, "SIGTERM"), (IGNORES_SIGTERM, False, "SIGKILL")],
)
def test_stop_terminates_a_running_paused_or_unresponsive_node(
    entry: NodeEntry, start_script: StartScript, script: str, paused: bool, ended_by: str
) -> None:
    """A node that ignores SIGTERM is killed, and its name is returned."""
    child = start_script(script)
    wait_until(lambda: log_tail(entry.log_path) == ["up"])
    assert state_of(entry) == "running"
    # The child has its own session, so Ctrl-C reaches only the command.
    assert os.getsid(child.pid) == child.pid != os.getsid(0)
    if paused:
        send_signal(entry, signal.SIGSTOP)
        wait_until(lambda: state_of(entry) == "paused")
    killed = stop_nodes([entry], grace_s=0.2 if script == IGNORES_SIGTERM else DEADLINE_S)
    assert killed == (["com-3"] if script == IGNORES_SIGTERM else [])
    assert child.wait(DEADLINE_S) == -signal.Signals[ended_by]
    assert state_of(entry) == "stopped"


def test_stop_waits_until_a_dying_node_has_released_its_database(
    entry: NodeEntry, start_script: StartScript
) -> None:
    child = start_script(LOSES_MAIN_THREAD)
    try:
        wait_until(lambda: log_tail(entry.log_path) == ["up"])
        assert is_in_use(entry.home_path)
        stop_nodes([entry], grace_s=0.2)
        assert not is_in_use(entry.home_path)
    finally:
        child.kill()


def test_node_that_exits_during_startup_is_reported_with_its_log(
    entry: NodeEntry, node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error is raised at once instead of after the readiness timeout."""
    use_script_as_node(monkeypatch, EXITS_AT_ONCE)
    node.documents["/readyz"] = NOT_READY
    messages: list[str] = []
    with (
        pytest.raises(ProcessFailed, match=r"(?s)node com-3 has exited.*disk full"),
        run_nodes([entry], DEADLINE_S, messages.append),
    ):
        pytest.fail("the node must not count as ready")
    assert messages[-1] == "all nodes stopped"


@pytest.mark.usefixtures("script_owns_port")
@pytest.mark.parametrize("paused", [False, True])
def test_child_without_a_pid_file_is_still_stopped(
    entry: NodeEntry, monkeypatch: pytest.MonkeyPatch, paused: bool
) -> None:
    use_script_as_node(monkeypatch, SLEEPS)
    with run_nodes([entry], DEADLINE_S, print) as children:
        if paused:
            send_signal(entry, signal.SIGSTOP)
            wait_until(lambda: state_of(entry) == "paused")
        entry.pid_path.unlink()
    assert children["com-3"].returncode == -signal.SIGTERM


@pytest.mark.usefixtures("user")
def test_all_listed_nodes_are_stopped_while_another_command_keeps_the_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mbi("localnet init --dir net --validators 1 --observers 1")
    first, added = load_network(Path("net")).nodes
    use_script_as_node(monkeypatch, SLEEPS)
    monkeypatch.setattr(processes, "wait_ready", lambda *_: None)
    monkeypatch.setattr(processes, "ADD_NODE_WAIT_S", 0.1)
    with lock_directory(Path("net")), run_nodes([first], DEADLINE_S, print) as children:
        added_child = start_node(added, exit_with_parent=True)
    assert children[first.name].returncode == added_child.wait(DEADLINE_S) == -signal.SIGTERM


def test_killed_node_counts_as_crashed_before_it_is_reaped(
    entry: NodeEntry, start_script: StartScript
) -> None:
    start_script(SLEEPS).send_signal(signal.SIGKILL)
    wait_until(lambda: state_of(entry) == "crashed")


@pytest.mark.parametrize("content", ["", "abc", "1 2", "{own}"])
def test_foreign_or_invalid_pid_is_never_signaled(entry: NodeEntry, content: str) -> None:
    """A pid file left from before a reboot may name another program."""
    entry.pid_path.write_text(content.format(own=os.getpid()))
    assert state_of(entry) == "crashed"
    send_signal(entry, signal.SIGKILL)
    assert stop_nodes([entry]) == []
    assert state_of(entry) == "stopped"


def test_stop_fails_and_keeps_the_pid_file_of_another_users_node(
    entry: NodeEntry, start_script: StartScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens after ``sudo mbi localnet start``."""
    start_script(SLEEPS)
    with monkeypatch.context() as other_user:
        other_user.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with pytest.raises(OperationFailed, match="node com-3 runs as the user"):
            stop_nodes([entry])
    assert state_of(entry) == "running"


def test_process_belongs_to_a_moved_home_and_not_to_a_copy(
    entry: NodeEntry, monkeypatch: pytest.MonkeyPatch
) -> None:
    original, copy, moved = (replace(entry, home=f"{entry.home}/{name}") for name in "abc")
    original.home_path.mkdir()
    use_script_as_node(monkeypatch, SLEEPS)
    child = start_node(original, exit_with_parent=True)
    try:
        shutil.copytree(original.home, copy.home)
        stop_nodes([copy])
        original.home_path.rename(moved.home)
        assert state_of(moved) == "running"
        stop_nodes([moved])
        assert child.wait(DEADLINE_S) == -signal.SIGTERM
    finally:
        child.kill()
        child.wait()


def test_config_overrides_are_not_passed_to_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_taken_port_is_reported_with_an_alternative() -> None:
    port = free_port(1)
    taken = NodeEntry("a", "observer", None, f"http://h:{port + 1}", f"h:{port}")
    with (
        socket.create_server(("127.0.0.1", port)),
        pytest.raises(UsageError, match=rf"port {port} on .* --port {port + 2000}"),
    ):
        require_free_ports([taken])
    require_free_ports([taken])


@pytest.mark.parametrize(
    ("arguments", "are_shown"),
    [(["-m", "node", "--home", "/deleted/observer-1"], True), (["--password", "sesame"], False)],
)
def test_taken_port_names_its_process_but_only_the_arguments_of_a_node(
    monkeypatch: pytest.MonkeyPatch, arguments: list[str], are_shown: bool
) -> None:
    monkeypatch.setattr(psutil.Process, "cmdline", lambda _: ["python", *arguments])
    with socket.create_server(("127.0.0.1", 0)) as server:
        taken = NodeEntry("a", "observer", None, "http://h:1025", f"h:{server.getsockname()[1]}")
        with pytest.raises(UsageError, match=rf"by process {os.getpid()} \([^)]+\);") as error:
            require_free_ports([taken])
    assert (arguments[-1] in str(error.value)) == are_shown


def test_a_process_that_cannot_be_inspected_has_not_ended(
    entry: NodeEntry, start_script: StartScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(*_: object) -> None:
        raise psutil.AccessDenied

    child = start_script(SLEEPS)
    process = psutil.Process(child.pid)
    with monkeypatch.context() as patch:
        patch.setattr(psutil.Process, "status", deny)
        patch.setattr(psutil.Process, "cwd", deny)
        assert processes.is_alive(process)
        with pytest.raises(OperationFailed, match="may not inspect"):
            stop_nodes([entry])
        assert entry.pid_path.exists()
        child.kill()
        child.wait(DEADLINE_S)
        assert not processes.is_alive(process)


def test_taken_port_is_reported_if_its_process_is_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(*_: object) -> None:
        raise psutil.AccessDenied

    monkeypatch.setattr(psutil.Process, "net_connections", deny)
    with socket.create_server(("127.0.0.1", 0)) as server:
        taken = NodeEntry("a", "observer", None, "http://h:1025", f"h:{server.getsockname()[1]}")
        with pytest.raises(UsageError, match="in use by another program"):
            require_free_ports([taken])


@pytest.mark.usefixtures("script_owns_port")
def test_unready_node_is_reported_with_the_reason(
    entry: NodeEntry, node: FakeNode, start_script: StartScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "QUERY_TIMEOUT_S", DEADLINE_S)
    start_script(SLEEPS)
    wait_ready([entry], DEADLINE_S)
    node.documents["/readyz"] = NOT_READY
    # Each reading advances this clock by a second, so the node is queried before the deadline.
    clock = SimpleNamespace(monotonic=count().__next__, sleep=time.sleep)
    monkeypatch.setattr(processes, "time", clock)
    with pytest.raises(Unreachable, match=r"com-3: .*peers: 1"):
        wait_ready([entry], 3)


def test_node_is_not_ready_when_another_program_responds_on_its_port(
    entry: NodeEntry, start_script: StartScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fake node stands for another network, which was started at the same moment."""
    monkeypatch.setattr(processes, "QUERY_TIMEOUT_S", DEADLINE_S)
    start_script(SLEEPS)
    clock = SimpleNamespace(monotonic=count().__next__, sleep=time.sleep)
    monkeypatch.setattr(processes, "time", clock)
    with pytest.raises(Unreachable, match="com-3: another program responds"):
        wait_ready([entry], 3)
