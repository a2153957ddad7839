"""Runs the project's programs as a user does, with the code under test, and sees processes end."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Final

import psutil

from mbi.localnet.processes import child_environment
from tests.cluster.waiting import DEADLINE_S

MBI: Final = (sys.executable, "-m", "mbi")
NODE: Final = (sys.executable, "-m", "node")


def run(
    *command: str,
    directory: Path | None = None,
    settings: dict[str, str] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run a program to its end; return its exit code and what it printed.

    ``settings`` are added to its environment, from which those of the user's own nodes are gone.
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
    """Tell whether a process that is no child of ours is gone, or a mere entry nobody collects."""
    try:
        return psutil.Process(pid).status() in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    except psutil.NoSuchProcess:
        return True
