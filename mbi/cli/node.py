"""``mbi node``: run and inspect a single node.

A node's *home* is the directory that holds its configuration, genesis file, keys and database.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from mbi.cli.base import EXISTING_DIRECTORY, MbiGroup, Session
from mbi.cli.restore import restore

_home_option = click.option(
    "--home",
    type=EXISTING_DIRECTORY,
    required=True,
    help="The node's home directory, with its configuration, keys and database.",
)


@click.group(cls=MbiGroup)
def node() -> None:
    """Run and inspect a single node."""


node.add_command(restore)


@node.command()
@_home_option
def start(_: Session, home: Path) -> None:
    r"""Run a node in the foreground.

    Ctrl-C or SIGTERM stops the node within five seconds. Settings are read from config.toml in the
    home directory. Environment variables such as MBI_HTTP__PORT override them.

    \b
    Example:
      mbi node start --home localnet/nodes/gov-1
    """
    # Replace this process, so that signals reach the node and the shell sees its exit code.
    os.execv(sys.executable, [sys.executable, "-m", "node", "--home", str(home)])


@node.command()
@_home_option
def init(session: Session, home: Path) -> None:
    """Create the database of a new node.

    Run this once before the first start. An existing database is never replaced.
    """
    _create_database(session, home, rejoin=False)


@node.command()
@_home_option
def rejoin(session: Session, home: Path) -> None:
    """Create a new database for a validator that lost its data.

    After it starts, the validator does not vote until it is certain that a new vote cannot
    contradict one that it cast before it lost its data. Rejoin only one validator at a time, and
    wait until it is ready before you rejoin the next one.
    """
    _create_database(session, home, rejoin=True)


def _create_database(session: Session, home: Path, *, rejoin: bool) -> None:
    from node.home import init_home

    message = init_home(home, rejoin=rejoin)
    session.output.result({"home": str(home), "created": True}, message)


@node.command()
def status(session: Session) -> None:
    r"""Show the height, role and readiness of a running node.

    \b
    Example:
      mbi status --node http://127.0.0.1:26111
    """
    from ledger.values import time_text

    client = session.client()
    document = client.get("/v1/status")
    session.output.document(document)
    fields = {
        name.removesuffix("_ms"): time_text(value) if name.endswith("_ms") and value else value
        for name, value in document.items()
    }
    session.output.fields(fields, title=f"Node {client.url}")


@node.command("id")
@_home_option
def node_id(session: Session, home: Path) -> None:
    r"""Print a node's id.

    The id is the public key that the node uses for peer-to-peer connections. Other nodes need it
    for their list of peers.

    \b
    Example:
      mbi node id --home localnet/nodes/gov-1
    """
    id_hex = node_key(home).hex()
    session.output.result({"node_id": id_hex}, id_hex)


def node_key(home: Path) -> bytes:
    """Return a node's 32-byte peer-to-peer public key."""
    from node.home import read_node_key

    return read_node_key(home).node_id
