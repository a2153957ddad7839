"""The lines that ``mbi dev`` prints while its network runs."""

import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from mbi.cli.common.output import Output, escape_text
from mbi.cli.common.signals import has_signal_arrived
from mbi.errors import command_line
from mbi.localnet import processes
from mbi.localnet.activity import Activity
from mbi.localnet.activity_lines import Line
from mbi.localnet.network import LocalNetwork
from mbi.sdk.client import Client

POLL_INTERVAL_S: Final = 0.2
"""Interval at which the command checks for nodes that have exited."""
LAST_LINES_TIMEOUT_S: Final = 2.0
"""Longest wait for the last transactions to be read, when the command stops."""
STATUS_STYLES: Final = {"failed": "red", "rejected": "red", "expired": "red", "duplicate": "yellow"}


def new_activity(output: Output, network: LocalNetwork, timeout_s: float) -> Activity:
    """Prepare to print the transactions that follow those of the sample economy."""

    def show(line: Line) -> None:
        output.row(line.format(escape_text), STATUS_STYLES.get(line.status, ""), err=True)

    with Client(network.nodes[0].http, timeout=timeout_s) as client:
        return Activity(network, client.get("/v1/status")["height"], show)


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
    """Print a warning whenever a node process exits. The remaining nodes keep running."""
    while not has_signal_arrived():
        exited = [name for name, child in children.items() if child.poll() is not None]
        for name in exited:
            event = processes.describe_exit(children.pop(name).returncode)
            output.warn(processes.describe_with_log(network.node(name), event))
            restart = command_line("localnet", "node", "start", name, "--dir", network.directory)
            output.note(f"restart it with: {restart}")
        time.sleep(POLL_INTERVAL_S)
