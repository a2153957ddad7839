"""Commands about one node: ``mbi node``."""

from __future__ import annotations

import os
import ssl
import sys
from pathlib import Path

import click

from mbi.cli.base import EXISTING_DIRECTORY, MbiGroup, Session
from mbi.errors import UsageError

_home = click.option(
    "--home", type=EXISTING_DIRECTORY, required=True, help="Directory of the node."
)


@click.group(cls=MbiGroup)
def node() -> None:
    """Run and inspect one node."""


@node.command()
@_home
def start(_: Session, home: Path) -> None:
    r"""Run a node in the foreground; Ctrl-C or SIGTERM stops it within five seconds.

    Settings are in HOME/config.toml; variables such as MBI_HTTP__PORT override them.

    \b
    Example:
      mbi node start --home localnet/nodes/gov-1
    """
    # The node takes our place, so signals and the exit code are its own.
    os.execv(sys.executable, [sys.executable, "-m", "node", "--home", str(home)])


@node.command()
@_home
def init(session: Session, home: Path) -> None:
    """Create the database of a node. Needed once; an existing one is never replaced."""
    _create_database(session, home, rejoin=False)


@node.command()
@_home
def rejoin(session: Session, home: Path) -> None:
    """Create a new database for a validator that lost its own.

    It waits until it cannot contradict its earlier votes. One validator at a time; the next when
    this one is ready.
    """
    _create_database(session, home, rejoin=True)


def _create_database(session: Session, home: Path, *, rejoin: bool) -> None:
    from node.home import init_home

    session.output.answer({"home": str(home), "created": True}, init_home(home, rejoin=rejoin))


@node.command()
def status(session: Session) -> None:
    r"""Show where a node stands.

    \b
    Example:
      mbi node status --node http://127.0.0.1:26111
    """
    client = session.client()
    session.output.answer(client.status(), title=f"Node {client.url}")


@node.command("id")
@_home
def node_id(session: Session, home: Path) -> None:
    r"""Print a node's id: the public key of its channel, as other nodes list it.

    \b
    Example:
      mbi node id --home localnet/nodes/gov-1
    """
    value = node_key(home).hex()
    session.output.answer({"node_id": value}, value)


def node_key(home: Path) -> bytes:
    """Return the public key of a node's channel, 32 bytes, from its certificate."""
    from node.home import NODE_CERTIFICATE
    from p2p.identity import node_id_of

    certificate = home / NODE_CERTIFICATE
    try:
        return node_id_of(ssl.PEM_cert_to_DER_cert(certificate.read_text("ascii")))
    except ValueError as error:
        raise UsageError(f"{certificate} is not a certificate in PEM form") from error
