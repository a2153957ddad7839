"""The lines that ``mbi dev`` prints while its network runs."""

import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from mbi.cli.common.output import Output, escape_text
from mbi.cli.common.signals import has_signal_arrived
from mbi.localnet.activity import Activity
from mbi.localnet.activity_lines import Line
from mbi.localnet.activity_nodes import NodeWatcher
from mbi.localnet.network import LocalNetwork

POLL_INTERVAL_S: Final = 0.25
"""Interval at which the command checks the nodes. A start that fails sooner may get no line."""
LAST_LINES_TIMEOUT_S: Final = 2.0
"""Longest wait for the last transactions to be read, when the command stops."""
STATUS_STYLES: Final = {
    **dict.fromkeys(["failed", "rejected", "expired"], "red"),
    **dict.fromkeys(["duplicate", "stopped", "paused", "error"], "yellow"),
}


def show_line(output: Output, line: Line) -> None:
    """Print a line on standard error, in the colour of its status."""
    output.row(line.format(escape_text), STATUS_STYLES.get(line.status, ""), err=True)


@contextmanager
def in_background(activity: Activity) -> Iterator[None]:
    """Print the lines from another thread while the block runs."""
    stop = threading.Event()
    thread = threading.Thread(target=activity.run, args=[stop], name="activity", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(LAST_LINES_TIMEOUT_S)


def watch_nodes_until_stopped(
    output: Output, network: LocalNetwork, children: dict[str, subprocess.Popen[bytes]]
) -> None:
    """Print a line whenever a node stops or returns, or the chain pauses or resumes."""
    watcher = NodeWatcher(network, children, partial(show_line, output))
    while not has_signal_arrived():
        watcher.check()
        time.sleep(POLL_INTERVAL_S)
