"""Commands for scripts and first aid: wait, doctor, version, completions."""

from __future__ import annotations

import platform
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import click
from click.shell_completion import get_completion_class

from mbi.cli.base import MbiCommand, Session, print_line
from mbi.errors import ExitCode, OutcomeUnknown, Unreachable, UsageError
from mbi.versions import dependency_versions, installed_version

WAIT_S: Final = 60.0
POLL_S: Final = 0.2
"""Between two attempts to reach a node that is still starting, so that nothing can be waited on."""
DISK_FREE_BYTES_MIN: Final = 1024**3
"""A local network under load writes some 100 MB an hour; below 1 GB one should know."""


@click.command(cls=MbiCommand)
@click.option("--ready", is_flag=True, help="Wait until the node is ready (the default).")
@click.option("--height", type=click.IntRange(min=0), help="Wait until this height is executed.")
def wait(session: Session, ready: bool, height: int | None) -> None:
    r"""Wait until a node is ready, or has reached a height.

    \b
    Examples:
      mbi wait --ready --timeout 30
      mbi wait --height 100 --node http://127.0.0.1:26111
    """
    if ready and height is not None:
        raise UsageError("give either --ready or --height")
    limit_s, client = session.wait_s(WAIT_S), session.client()
    deadline = time.monotonic() + limit_s
    while True:
        try:
            if height is None:
                client.get("/readyz")
                session.output.answer({"ready": True}, f"node {client.url} is ready")
                return
            reached = int(client.status()["height"])
            where = f"node {client.url} is at height {reached}"
            if reached >= height:
                session.output.answer({"height": reached}, where)
                return
            last: Exception = OutcomeUnknown(f"{where}, not {height}, after {limit_s:g} s")
        except Unreachable as error:
            last = error
        if time.monotonic() > deadline:
            raise last
        time.sleep(POLL_S)


class Finding(NamedTuple):
    """One thing that ``mbi doctor`` looked at."""

    name: str
    value: str
    ok: bool = True


@click.command(cls=MbiCommand)
def doctor(session: Session) -> None:
    """Look for what could stop a node or this command from working, and say what to do."""
    findings = list(_findings(session))
    session.output.document({"checks": [finding._asdict() for finding in findings]})
    for finding in findings:
        sign, style = ("ok  ", "") if finding.ok else ("FAIL", "red")
        session.output.text(f"{sign}  {finding.name}: {finding.value}", style)
    if failed := [finding.name for finding in findings if not finding.ok]:
        session.output.error(f"{len(failed)} of {len(findings)} checks failed: {', '.join(failed)}")
        raise click.exceptions.Exit(ExitCode.FAILED)  # an error would print a second document


def _findings(session: Session) -> Iterator[Finding]:
    from ledger.crypto import IS_NATIVE
    from mbi.localnet.network import PORT_DEFAULT, plan_nodes, taken_ports
    from node.keyfiles import KeyFileError, is_encrypted

    missing = ", ".join(name for name, version in dependency_versions().items() if version is None)
    found = f"{missing} missing; run: make setup" if missing else "all there"
    yield Finding("packages", found, not missing)
    slow = (
        "checked one by one, which takes twice as long; with Rust (https://rustup.rs) run: "
        "rm -f .venv/.native-done; make setup"
    )
    yield Finding("signatures", "checked in groups, in native code" if IS_NATIVE else slow)
    free = shutil.disk_usage(Path.cwd()).free
    value = f"{free >> 20} MiB free in {Path.cwd()}; a node wants {DISK_FREE_BYTES_MIN >> 20}"
    yield Finding("disk", value, free >= DISK_FREE_BYTES_MIN)
    taken = ", ".join(map(str, taken_ports(plan_nodes(4, 1))))
    used = f"{taken} in use: a network runs already, or use --port with mbi dev"
    yield Finding("ports", used if taken else f"{PORT_DEFAULT} and up are free")
    yield _node(session)
    for path in session.keys.paths():
        try:
            value = "encrypted" if is_encrypted(path) else "not encrypted: for development only"
            yield Finding(f"key {path.stem}", value)
        except KeyFileError as error:
            yield Finding(f"key {path.stem}", str(error), ok=False)


def _node(session: Session) -> Finding:
    client = session.client()
    try:
        status = client.status()
    except Unreachable as error:
        # Only a node that was asked for has to be there.
        return Finding("node", str(error), "node" not in session.flags)
    value = f"{client.url}: height {status['height']}, {status['reason'] or 'ready'}"
    return Finding("node", value, not status["reason"])


@click.command(cls=MbiCommand)
def version(session: Session) -> None:
    """Print the version of this software and of what it runs on."""
    machine = {"python": platform.python_version(), "platform": platform.platform()}
    session.output.answer(
        {"mbi": installed_version("mbi-node"), **machine, **dependency_versions()}
    )


@click.command(cls=MbiCommand)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completions(_: Session, shell: str) -> None:
    r"""Print a completion script for your shell.

    \b
    Examples:
      mbi completions bash > ~/.local/share/bash-completion/completions/mbi
      mbi completions zsh > ~/.zfunc/_mbi
    """
    cli = click.get_current_context().find_root().command
    kind = get_completion_class(shell)
    assert kind is not None
    print_line(kind(cli, {}, "mbi", "_MBI_COMPLETE").source())
