"""Follows the nodes of a local network and the readiness of its chain, for ``mbi dev`` to print."""

import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

import psutil

from mbi.errors import MbiError, command_line
from mbi.localnet import processes
from mbi.localnet.activity_lines import Line
from mbi.localnet.logs import last_errors
from mbi.localnet.network import LocalNetwork, NodeEntry, load_network
from mbi.sdk.client import Client

CHAIN_INTERVAL_S: Final = 1.0
"""Interval at which readiness and the list of nodes are read, which costs more than the rest."""


class NodeWatcher:
    """Reports each change since ``children``, the processes of all nodes, became ready."""

    def __init__(
        self,
        network: LocalNetwork,
        children: dict[str, subprocess.Popen[bytes]],
        show: Callable[[Line], None],
    ) -> None:
        self._network = network
        self._children = dict(children)
        self._show = show
        self._processes = {name: psutil.Process(child.pid) for name, child in children.items()}
        """The processes of the nodes, whoever has started them."""
        self._paused_nodes: set[str] = set()
        self._is_chain_paused = False
        self._chain_checked_s = 0.0

    def check(self) -> None:
        """Show what has changed since the last call."""
        for node in self._network.nodes:
            with suppress(OSError, MbiError, psutil.Error):  # The process may be exiting.
                self._check_node(node)
        if time.monotonic() - self._chain_checked_s < CHAIN_INTERVAL_S:
            return
        self._chain_checked_s = time.monotonic()
        # The folder may have been deleted, and a node that does not respond may only be busy.
        with suppress(OSError, MbiError):
            self._network = load_network(self._network.directory)  # It may have a new node.
            self._check_chain()

    def _report(self, place: str, status: str, text: str) -> None:
        self._show(Line(datetime.now(UTC), place, status, text))

    def _check_node(self, node: NodeEntry) -> None:
        name = node.name
        if name in self._processes and not processes.is_alive(self._processes[name]):
            del self._processes[name]
            self._paused_nodes.discard(name)
            self._report_exit(node)
        if name not in self._processes:
            if process := processes.process_of(node):
                self._processes[name] = process
                self._report(name, "started", f"at {node.http}")
        elif self._processes[name].status() == psutil.STATUS_STOPPED:
            if name not in self._paused_nodes:
                self._paused_nodes.add(name)
                self._report(name, "paused", f"resume it with: {self._start_command(node)}")
        elif name in self._paused_nodes:
            self._paused_nodes.remove(name)
            self._report(name, "resumed", f"at {node.http}")

    def _report_exit(self, node: NodeEntry) -> None:
        child = self._children.pop(node.name, None)
        return_code = child.poll() if child else None  # Only a parent learns how a process ended.
        event = processes.describe_exit(return_code) if return_code else "exited"
        self._report(node.name, "stopped", f"{event}; restart it with: {self._start_command(node)}")
        for error in last_errors(node):
            self._report(node.name, "error", error.strip())

    def _start_command(self, node: NodeEntry) -> str:
        directory = self._network.directory
        return command_line("localnet", "node", "start", node.name, "--dir", directory)

    def _check_chain(self) -> None:
        """Report a pause only if no node is ready, because one may be cut off or starting."""
        reasons = []
        for node in self._network.nodes:
            if node.name in self._processes and node.name not in self._paused_nodes:
                with Client(node.http, timeout=processes.QUERY_TIMEOUT_S, retry=False) as client:
                    reason = client.get("/v1/status")["reason"]
                if reason is None:
                    if self._is_chain_paused:
                        self._report("chain", "resumed", "transactions become final again")
                    self._is_chain_paused = False
                    return
                reasons.append(f"{node.name} says: {reason}")
        if not self._is_chain_paused:
            self._report("chain", "paused", reasons[0] if reasons else "no node is running")
        self._is_chain_paused = True
