"""Finds free ports for a local network, and explains why a port is not free.

A port that is free now may be taken before a node listens on it, a second or more later. A network
that chooses its ports therefore *claims* them first: its process binds the unused port that follows
each node's HTTP port. The operating system grants a claim to only one process, and ends it when
that process ends. A claim also keeps the ports of a stopped node from looking free.
"""

import errno
import shlex
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from secrets import SystemRandom
from typing import Final

import psutil

from mbi.errors import ProcessFailed, UsageError
from mbi.localnet.network import LOOPBACK, PORT_STEP, NodeEntry
from node import PACKAGE

ANY_PORT: Final = 0
"""The value of ``--port`` that lets a temporary network choose its ports."""
FIRST_PORTS: Final = range(12_000, 24_000, PORT_STEP)
"""The choices for a network's first port. Even the largest network then stays below the default
ports, and below those from 32768 up, which the operating system assigns to outgoing connections."""
SUGGESTED_PORT_OFFSET: Final = 2000
"""If a port is in use, the error message suggests that port plus this offset. The offset exceeds
the range of ports that the largest network uses."""

type Planner = Callable[[int], tuple[NodeEntry, ...]]
"""Takes the first port of a network, and returns its nodes."""


@contextmanager
def nodes_on_free_ports(
    plan: Planner, port: int = ANY_PORT, advice: str = ""
) -> Iterator[tuple[NodeEntry, ...]]:
    """Yield the nodes of a temporary network, which must end before the ``with`` block does.

    Args:
        plan: Returns the nodes, given the first port.
        port: The first port. With ``ANY_PORT``, free ports are chosen and claimed.
        advice: Passed to :func:`require_free_ports`.

    Raises:
        UsageError: ``port`` is given, and a node's port is unavailable.
        ProcessFailed: No free ports were found.
    """
    if port != ANY_PORT:
        nodes = plan(port)
        require_free_ports(nodes, advice)
        yield nodes
        return
    # In a random order, the search is short, and a network rarely gets the ports of the last one.
    for first_port in SystemRandom().sample(FIRST_PORTS, len(FIRST_PORTS)):
        nodes = plan(first_port)
        with ExitStack() as claims:
            if all(_claim(node, claims) for node in nodes) and not taken_ports(nodes):
                yield nodes
                return
    raise ProcessFailed(
        f"found no free ports from {FIRST_PORTS.start} to {FIRST_PORTS.stop}; stop the local "
        "networks that you no longer need"
    )


def _claim(node: NodeEntry, claims: ExitStack) -> bool:
    """Claim a node's ports until ``claims`` closes. Return False if another network has them."""
    return _try_to_bind(claims.enter_context(socket.socket()), max(node.ports) + 1)


def _try_to_bind(unbound: socket.socket, port: int) -> bool:
    try:
        unbound.bind((LOOPBACK, port))
    except OSError as error:
        if error.errno in (errno.EADDRINUSE, errno.EACCES):
            return False
        raise
    return True


def taken_ports(nodes: Iterable[NodeEntry]) -> list[int]:
    """Return the nodes' ports that are currently unavailable."""
    return [port for node in nodes for port in node.ports if not _is_port_free(port)]


def _is_port_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # Nodes set this option too, so connections in TIME_WAIT do not block the port.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return _try_to_bind(probe, port)


def require_free_ports(nodes: Iterable[NodeEntry], advice: str = "") -> None:
    """Raise :class:`UsageError` if a node's port is unavailable. ``advice`` ends its message."""
    taken = taken_ports(nodes)
    if not taken:
        return
    listeners = " and ".join(_describe_listeners(taken))
    guess = "another program, perhaps another local network or a copy of this one"
    raise UsageError(
        f"port {', '.join(map(str, taken))} on {LOOPBACK} is already in use by "
        f"{listeners or guess}; stop the program if you no longer need it, or create a network "
        f"with --port {taken[0] + SUGGESTED_PORT_OFFSET}" + (f"; {advice}" if advice else "")
    )


def _describe_listeners(ports: Sequence[int]) -> Iterator[str]:
    """Yield the id and command of each visible process that listens on one of the ports."""
    addresses = {(host, port) for host in (LOOPBACK, "0.0.0.0", "::") for port in ports}
    # Each process is asked separately, because macOS shows the list of all sockets only to root.
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            sockets = process.net_connections("tcp")
            listening = {entry.laddr for entry in sockets if entry.status == psutil.CONN_LISTEN}
            if listening & addresses:
                yield f"process {process.pid} ({_describe_command(process)})"


def _describe_command(process: psutil.Process) -> str:
    """Return a node's command, or another program's name, as its arguments may hold secrets."""
    command = process.cmdline()
    is_node = command[-4:-1] == ["-m", PACKAGE, "--home"]
    return shlex.join(command) if is_node else process.name()
