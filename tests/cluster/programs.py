"""Helpers that run the project's programs as subprocesses, as a user would."""

import subprocess
import sys
from pathlib import Path
from typing import Final

import psutil

from mbi.localnet.processes import child_environment
from tests.cluster.waiting import DEADLINE_S

MBI: Final = (sys.executable, "-P", "-m", "mbi")
NODE: Final = (sys.executable, "-P", "-m", "node")


def run(
    *command: str,
    directory: Path | None = None,
    settings: dict[str, str] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run a program to completion and return its exit code and output.

    Args:
        *command: The program and its arguments.
        directory: The working directory.
        settings: Extra environment variables. Node settings in the user's own environment are not
            passed on.
    """
    return subprocess.run(
        command,
        cwd=directory,
        env=child_environment(exit_with_parent=True) | (settings or {}),
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def has_ended(pid: int) -> bool:
    """Return whether a process is gone or is a zombie. It need not be a child of this one."""
    try:
        return psutil.Process(pid).status() in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    except psutil.NoSuchProcess:
        return True
