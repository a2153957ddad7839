"""Runs a command whose Ctrl-C arrives in a destructor, where Python discards the exception."""

import shlex
import signal
import subprocess
import sys

from tests.unit.waiting import DEADLINE_S

_UNLUCKY_MBI = """
import signal, sys, mbi.cli

moments = [sys.argv.pop(1)]

class Destructor:
    def __del__(self):
        signal.raise_signal(signal.SIGINT)

def interrupt_once(event, arguments):
    if event in ("open", "http.client.send") and moments and moments[0] in str(arguments):
        moments.clear()
        Destructor()

signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job ignores SIGINT.
sys.addaudithook(interrupt_once)
mbi.cli.main()
"""


def stop_by_lost_ctrl_c(line: str, *, at: str) -> str:
    """Assert that a command stops although Python discards its Ctrl-C, and return its error.

    Args:
        line: The command line without the program name.
        at: A part of a file name or a request. Ctrl-C arrives when the command first uses it.
    """
    command = [sys.executable, "-c", _UNLUCKY_MBI, at, *shlex.split(line)]
    run = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert "Exception ignored" in run.stderr, run.stderr
    assert run.returncode == -signal.SIGINT, run.stderr
    error = run.stderr.splitlines()[-1]
    assert error.startswith("error: interrupted"), run.stderr
    return error
