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
from mbi.sdk.client import Client

POLL_INTERVAL_S: Final = 0.25
"""Interval at which the command checks the nodes. Even a start that fails takes longer."""
LAST_LINES_TIMEOUT_S: Final = 2.0
"""Longest wait for the last transactions to be read, when the command stops."""
STATUS_STYLES: Final = {
    **dict.fromkeys(["failed", "rejected", "expired"], "red"),
    **dict.fromkeys(["duplicate", "stopped", "paused", "error"], "yellow"),
}


def _show(output: Output, line: Line) -> None:
    output.row(line.format(escape_text), STATUS_STYLES.get(line.status, ""), err=True)


def new_activity(output: Output, network: LocalNetwork, timeout_s: float) -> Activity:
    """Prepare to print the transactions that follow those which the network has now."""
    heights = []
    for node in network.nodes:  # After a restart, even a ready node may be some blocks behind.
        with Client(node.http, timeout=timeout_s) as client:
            heights.append(client.get("/v1/status")["height"])
    return Activity(network, max(heights), partial(_show, output))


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


def report_exits_until_stopped(
    output: Output, network: LocalNetwork, children: dict[str, subprocess.Popen[bytes]]
) -> None:
    """Print a line whenever a node stops or returns, or the chain pauses or resumes."""
    watcher = NodeWatcher(network, children, partial(_show, output))
    while not has_signal_arrived():
        watcher.check()
        time.sleep(POLL_INTERVAL_S)
