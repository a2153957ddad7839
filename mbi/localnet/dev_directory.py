"""Prepares the directory of ``mbi dev``, so that the command can be killed at any moment.

A new network is built in a subdirectory, and then moved up, with ``network.json`` last. No node
ever runs in that subdirectory, and nothing outside it is ever deleted. It stays, empty, until the
sample economy is complete, so that the next start can finish what an interrupted one began.
"""

import fcntl
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from mbi.errors import UsageError, command_line
from mbi.localnet import processes
from mbi.localnet.builder import build_network
from mbi.localnet.network import NETWORK_FILE, LocalNetwork, NodeEntry
from storage.files import path_exists

UNFINISHED: Final = ".mbi-dev-unfinished"
"""The subdirectory that exists only until a network's first start is complete."""


def create_network(directory: Path, nodes: Sequence[NodeEntry], seed: str | None) -> None:
    """Create a network in a locked directory, or raise ``UsageError`` if it has other files."""
    unfinished = directory / UNFINISHED
    is_built = path_exists(unfinished / NETWORK_FILE)
    # If a complete network was waiting here, some of its files may have been moved up already.
    obstacles = set(os.listdir(directory)) - {UNFINISHED}
    if is_built:
        obstacles &= set(os.listdir(unfinished))
    if obstacles:
        raise UsageError(
            f"{directory} has no {NETWORK_FILE}, but other files, such as {min(obstacles)!r}; "
            "give --dir a new or empty directory, or that of a local network"
        )
    if not is_built:
        if path_exists(unfinished):
            shutil.rmtree(unfinished)
        build_network(unfinished, nodes, seed)
    for path in sorted(unfinished.iterdir(), key=lambda path: path.name == NETWORK_FILE):
        path.rename(directory / path.name)


def mark_as_used(directory: Path) -> None:
    """Record that a network is no longer new, so that ``mbi dev`` adds no sample economy to it."""
    with suppress(FileNotFoundError):
        (directory / UNFINISHED).rmdir()


@contextmanager
def reserve_network(network: LocalNetwork) -> Iterator[None]:
    """Keep any other ``mbi dev`` out of a stopped network. Its directory must be locked on entry.

    Raises:
        UsageError: The network is running, or belongs in containers.
    """
    directory = network.directory
    if network.nodes[0].in_container:
        raise UsageError(f"the network in {directory} is for containers; choose another --dir")
    # `mbi localnet` must still be able to lock the directory itself.
    descriptor = os.open(directory / "nodes", os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise UsageError(
                f"another `mbi dev` is running the network in {directory}; use that one, or stop "
                "it with Ctrl-C and repeat this command"
            ) from None
        processes.stop_nodes([node for node in network.nodes if processes.is_orphan(node)])
        if running := [node.name for node in network.nodes if processes.process_of(node)]:
            stop = command_line("localnet", "stop", "--dir", directory)
            raise UsageError(
                f"the network in {directory} is already running ({', '.join(running)}); "
                f"stop it with `{stop}`, and repeat this command"
            )
        yield
    finally:
        os.close(descriptor)
