"""A test run notices the nodes that it leaves running, and no others."""

import signal
import subprocess
import sys

import pytest

from tests.support.leftovers import forbid_leftover_nodes


def start_stand_in(home: str) -> subprocess.Popen[bytes]:
    """Start a process that looks like a node, and that runs until its input is closed."""
    script = "import sys; print(flush=True); sys.stdin.read()"
    command = [sys.executable, "-c", script, "--home", home]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert process.stdout is not None
    process.stdout.readline()
    return process


def test_only_a_node_of_this_run_is_reported_and_killed() -> None:
    foreign = start_stand_in("foreign")
    with pytest.raises(pytest.fail.Exception) as failure, forbid_leftover_nodes():
        own = start_stand_in("own")
    for process in (own, foreign):
        process.communicate()
    assert (own.returncode, foreign.returncode) == (-signal.SIGKILL, 0)
    failure.match(r"^.*test_only_a_node_of_this_run.* --home own$")
