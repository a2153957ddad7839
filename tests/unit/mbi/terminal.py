"""Runs commands in a real terminal, and shows when they take their turns."""

import os
import select
import shlex
import signal
import subprocess
import sys
from contextlib import closing, suppress

import pytest

from tests.unit.waiting import DEADLINE_S

needs_lock = pytest.mark.skipif(sys.platform != "linux", reason="needs a lockable terminal")

# The test run may have inherited ignored signals, which bash could not undo.
_START_SHELL = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.SIG_DFL)
signal.signal(signal.SIGTSTP, signal.SIG_DFL)
os.login_tty(0)
os.execvp("bash", ["bash", "-c", sys.argv[1]])
"""
_TRACED_MBI = """
import fcntl, os, sys, mbi.cli
terminal = os.open("/dev/tty", os.O_WRONLY)
def trace(event, arguments):
    if event == "fcntl.lockf":
        os.write(terminal, b"<unlock>" if arguments[1] == fcntl.LOCK_UN else b"<lock>")
    if event == "http.client.send":
        os.write(terminal, b"<request>")
sys.addaudithook(trace)
mbi.cli.main()
"""
MBI = shlex.join([sys.executable, "-c", _TRACED_MBI])
"""The ``mbi`` command, which also prints <lock>, <unlock> or <request> before each such step."""


class Terminal:
    """A pseudo-terminal that runs one bash script."""

    def __init__(self, script: str) -> None:
        self._keyboard, self.device = os.openpty()
        command = [sys.executable, "-c", _START_SHELL, script]
        self.shell = subprocess.Popen(command, stdin=self.device)

    def read_until(self, text: str) -> str:
        """Return the output since the previous call, up to and including the text."""
        shown = b""
        while not shown.endswith(text.encode()):
            assert select.select([self._keyboard], [], [], DEADLINE_S)[0], shown
            shown += os.read(self._keyboard, 1)
        return shown.decode()

    def type(self, text: str) -> None:
        os.write(self._keyboard, text.encode())

    def close(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.wait()
        os.close(self._keyboard)
        os.close(self.device)


def assert_one_turn(line: str, *texts: str) -> None:
    """Run a command and agree to it. Its first turn must show the texts, and make no request."""
    with closing(Terminal(f"{MBI} {line}; echo ended with $?.")) as terminal:
        terminal.type("y\n")
        shown = terminal.read_until("ended with ")
        assert terminal.read_until(".") == "0.", shown
    turn, end, _ = shown.partition("<lock>")[2].partition("<unlock>")
    assert end, shown
    assert all(text in turn for text in texts), shown
    assert "<request>" not in turn
    assert "<lock>" not in turn
