"""``mbi dev``: a throw-away local network that lives as long as the command."""

from __future__ import annotations

import contextlib
import json
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Final

import click

from mbi.cli.base import MbiCommand, Session, any_path
from mbi.cli.output import Output
from mbi.errors import command
from mbi.localnet.builder import build_network
from mbi.localnet.genesis import DEV_ASSET_DECIMALS
from mbi.localnet.network import PORT_DEFAULT, Network, demand_free, plan, quorum_text
from mbi.localnet.processes import READY_TIMEOUT_S, last_words, running
from mbi.wallet import units_text
from node.keyfiles import replace_private_file

WATCH_S: Final = 0.2
"""Between two looks at the children."""


@click.command(cls=MbiCommand)
@click.option("--validators", default=4, show_default=True, help="Nodes that vote.")
@click.option("--observers", default=1, show_default=True, help="Nodes that only follow.")
@click.option("--port", default=PORT_DEFAULT, show_default=True, help="First port; ten per node.")
@click.option("--seed", help="Any text: the same text gives the same keys and chain id.")
@click.option("--keep", type=any_path(), metavar="DIR", help="Make it in DIR and keep it.")
@click.option("--ready-file", type=any_path(), help="Write the JSON of --json here when ready.")
def dev(
    session: Session,
    validators: int,
    observers: int,
    port: int,
    seed: str | None,
    keep: Path | None,
    ready_file: Path | None,
) -> None:
    r"""Run a local network until Ctrl-C; its data is deleted at the end.

    Validators alternate between the government and the commercial chamber. Everything listens on
    127.0.0.1 only.

    \b
    Examples:
      mbi dev
      mbi dev --validators 7 --observers 2 --seed demo
      mbi dev --json --ready-file ready.json &
    """
    nodes = plan(validators, observers, port)
    demand_free(nodes)
    _end_by_signal()
    output, directory = session.output, keep or Path(tempfile.mkdtemp(prefix="mbi-dev-"))
    try:
        with output.busy("making keys, genesis and databases"):
            network = build_network(directory, nodes, seed)
        with running(network.nodes, session.wait_s(READY_TIMEOUT_S), output.note) as children:
            document = network.to_json({name: child.pid for name, child in children.items()})
            if ready_file is not None:
                replace_private_file(ready_file, (json.dumps(document, indent=2) + "\n").encode())
            with contextlib.suppress(KeyboardInterrupt):
                output.document(document)
                _banner(output, network)
                _report_deaths(output, network, children)
    finally:
        if keep is None:
            shutil.rmtree(directory, ignore_errors=True)
        if ready_file is not None:
            ready_file.unlink(missing_ok=True)
    if keep is not None:
        output.note(f"kept in {keep}; run it again with: {command('localnet', 'start', keep)}")


def _end_by_signal() -> None:
    """Let the first signal interrupt us; whoever is impatient does not interrupt the stopping."""
    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        # Under nohup the end of the terminal is to be ignored, and stays so.
        numbers.append(signal.SIGHUP)

    def interrupt(_number: int, _frame: object) -> None:
        for number in numbers:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    for number in numbers:
        signal.signal(number, interrupt)


def _report_deaths(
    output: Output, network: Network, children: dict[str, subprocess.Popen[bytes]]
) -> None:
    """Tell about nodes that end, until we are interrupted; the others go on."""
    while True:
        for name in [name for name, child in children.items() if child.poll() is not None]:
            code = children.pop(name).returncode
            how = f"exit code {code}" if code >= 0 else f"signal {signal.Signals(-code).name}"
            output.warn(last_words(network.node(name), f"ended with {how}"))
            again = command("localnet", "node", "start", name, "--dir", network.directory)
            output.note(f"start it again: {again}")
        time.sleep(WATCH_S)


def _banner(output: Output, network: Network) -> None:
    size = [node.chamber for node in network.nodes].count
    quorum = quorum_text(size("government"), size("commercial"))
    output.text("MBI development network is ready", "bold green")
    output.fields({"chain id": network.chain_id, "quorum": quorum, "data": network.directory})
    output.text("")
    output.table(
        ("node", "role", "chamber", "http"),
        ((node.name, node.role, node.chamber, node.http) for node in network.nodes),
    )
    output.text("")
    output.text("Accounts for trying out; show a key with: mbi keys export NAME --reveal", "bold")
    for account in network.accounts:
        balance = units_text(int(account.balance), DEV_ASSET_DECIMALS)
        output.text(f"  {account.name:9}{account.address}  {balance} {account.asset}")
    first, second = network.accounts[0], network.accounts[1]
    output.text("")
    output.text("Try in another terminal:", "bold")
    keys = shlex.quote(str(network.accounts_directory))
    output.text(f"  export MBI_KEYS={keys} MBI_NODE={network.nodes[0].http}")
    send = ("tx", "send", "--from", first.name, "--to", second.name, "--asset", first.asset)
    output.text(f"  {command(*send, '--amount', 100, '--wait')}")
    output.text(f"  {command('account', 'new', 'mary')}")
    output.text("")
    output.text("Ctrl-C stops everything.")
    output.text(f"Open {network.nodes[0].http}", "bold green")
