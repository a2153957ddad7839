"""The command ``mbi localnet advance``, which moves the clock of a local network."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import click

from ledger.values import time_text
from mbi.cli.common.base import PATH, MbiCommand, Session
from mbi.cli.common.units import parse_time
from mbi.errors import OperationFailed, UsageError, command_line
from mbi.localnet import processes
from mbi.localnet.network import NETWORK_FILE, load_network

DEFAULT_DIRECTORIES: Final = (Path(), Path("localnet"))
"""Where to look for a network if the user names none. ``Path()`` is the current directory."""


@click.command(cls=MbiCommand)
@click.option("--dir", "directory", type=PATH, help="Directory of the network.")
@click.argument("target", metavar="DURATION|TIME")
def advance(session: Session, directory: Path | None, target: str) -> None:
    r"""Move the clock of a running local network forward, by a duration or to a time.

    All nodes move together, and the command returns once a block with the new time is final. Only
    `mbi localnet reset` moves the clock back.

    Choose the network with --dir, --node or MBI_NODE. Without these, the command looks for a
    network in the current directory, then in ./localnet, and finally uses the network of `mbi dev`.

    \b
    Examples:
      mbi localnet advance 366d
      mbi localnet advance 2040-01-01T00:00Z --dir demo
    """
    _select_node(session, directory)

    client = session.client()
    now_ms = client.get("/v1/status")["now_ms"]
    # `parse_time` normally reads a date without a time as the end of that day, which would be
    # surprising here. `is_start` makes it reject such a date instead.
    target_ms = parse_time(target, "DURATION|TIME", now_ms, is_start=True)
    if target_ms < now_ms:
        raise UsageError(f"the clock cannot move back, and it already shows {time_text(now_ms)}")
    state = client.post("/dev/clock", {"now_ms": target_ms})
    text = f"the time is now {time_text(state['now_ms'])}, as of block {state['height']}"
    session.output.result(state, text)


def _select_node(session: Session, directory: Path | None) -> None:
    """Point the session's client at a running node of the network in ``directory``.

    If ``directory`` is None, a node given with --node or MBI_NODE is used. If there is no such node
    either, the network is looked for in ``DEFAULT_DIRECTORIES``.
    """
    if directory is not None and "node" in session.flags:
        raise UsageError("give either --dir or --node")
    is_node_named = "node" in session.flags or bool(os.environ.get("MBI_NODE"))
    if directory is None and not is_node_named:
        existing = (path for path in DEFAULT_DIRECTORIES if (path / NETWORK_FILE).exists())
        directory = next(existing, None)
    if directory is None:
        return  # The session keeps its configured node, by default a node of `mbi dev`.
    running = [node for node in load_network(directory).nodes if processes.process_of(node)]
    if not running:
        raise OperationFailed(
            f"the network in {directory} is not running; name another network with --node, or "
            f"start this one with: {command_line('localnet', 'start', '--dir', directory)}"
        )
    session.flags["node"] = running[0].http
