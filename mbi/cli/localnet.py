"""Networks on this machine: ``mbi localnet`` keeps one running, ``mbi dev`` throws it away."""

from __future__ import annotations

import contextlib
import functools
import json
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Literal

import click

from ledger.values import units_text
from mbi.cli.base import PATH, MbiCommand, MbiGroup, Output, Session
from mbi.errors import OperationFailed, UsageError, command
from mbi.localnet import processes
from mbi.localnet.builder import add_node, build_network, keep_or_build_network, reset_network
from mbi.localnet.genesis import DEV_ASSET_DECIMALS
from mbi.localnet.network import (
    NETWORK_FILE,
    PORT_DEFAULT,
    LocalNetwork,
    NodeEntry,
    chamber_size_advice,
    load_network,
    plan_nodes,
    quorum_text,
    require_free_ports,
)
from node.keyfiles import replace_private_file

DIRECTORY_DEFAULT: Final = Path("localnet")
WATCH_S: Final = 1.0
"""Between two pictures: faster ones cannot be read."""
FOLLOW_S: Final = 0.2
"""Between two looks at a log file that grows, or at children that may end."""
LOG_LINES: Final = 50
COLUMNS: Final = ("name", "role", "chamber", "state", "height", "pid", "http")

NETWORK_OPTIONS: Final = (
    click.Option(["--validators"], default=4, help="Nodes that vote."),
    click.Option(["--observers"], default=1, help="Nodes that only follow."),
    click.Option(["--port"], default=PORT_DEFAULT, help="First port; ten per node."),
    click.Option(["--seed"], help="Any text: the same text gives the same keys and chain id."),
)
"""Of both commands that make a network."""

Decorated = Callable[..., Any]


def network_argument(function: Decorated) -> Decorated:
    """Add ``[DIR]`` and the equal option ``--dir``; the command gets the network."""
    return click.argument("directory", type=PATH, required=False)(network_option(function))


def node_argument(function: Decorated) -> Decorated:
    """Add ``NODE`` and ``--dir``; the command gets the name and the network."""
    return click.argument("name", metavar="NODE")(network_option(function))


def network_option(function: Decorated) -> Decorated:
    """Add ``--dir``; the command gets the network, which is the nearest if none is named."""

    @functools.wraps(function)
    def with_network(
        *words: Any, directory_flag: Path | None, directory: Path | None = None, **named: Any
    ) -> Any:
        near = Path() if Path(NETWORK_FILE).exists() else DIRECTORY_DEFAULT
        network = load_network(directory or directory_flag or near)
        return function(*words, network=network, **named)

    return click.option(
        "--dir",
        "directory_flag",
        type=PATH,
        help="Directory of the network (default: this one if it holds one, otherwise ./localnet).",
    )(with_network)


@click.group(cls=MbiGroup)
def localnet() -> None:
    r"""Make and run a network of nodes on this machine, in the background.

    \b
    Example:
      mbi localnet init demo && mbi localnet start demo
      mbi localnet status demo
      mbi localnet node stop gov-2 --dir demo
      mbi localnet stop demo

    Validators alternate between the government and the commercial chamber. A block needs more than
    two thirds of all validators and at least half of each chamber. An odd number in each chamber is
    recommended for production: then not even a whole chamber that lies can cause a fork.
    """


@localnet.command(params=[*NETWORK_OPTIONS])
@click.argument("directory", type=PATH, default=DIRECTORY_DEFAULT)
@click.option("--government", type=int, help="How many of them are government (default: half).")
@click.option(
    "--containers",
    is_flag=True,
    help="Each node has a machine of its own under its name; a network that is there is kept.",
)
def init(
    session: Session,
    directory: Path,
    validators: int,
    government: int | None,
    observers: int,
    port: int,
    seed: str | None,
    containers: bool,
) -> None:
    r"""Write keys, genesis, certificates and homes of a new network into DIRECTORY.

    \b
    Example:
      mbi localnet init demo --validators 7 --observers 2
      mbi localnet init /network --containers
    """
    if containers and port != PORT_DEFAULT:
        raise UsageError(f"--port has no use with --containers: every node has {PORT_DEFAULT}")
    nodes = plan_nodes(validators, observers, port, government, in_containers=containers)
    make = keep_or_build_network if containers else build_network
    with session.output.busy("making keys, genesis and databases"):
        network = make(directory, nodes, seed)
    session.output.document(network.to_json({}))
    session.output.text(f"network {network.chain_id[:16]} with {len(nodes)} nodes: {directory}")
    if not containers:
        session.output.note(f"start it with: {command('localnet', 'start', directory)}")
    size = [node.chamber for node in nodes].count
    if hint := chamber_size_advice(size("government"), size("commercial")):
        session.output.note(hint)


@localnet.command()
@network_argument
def start(session: Session, network: LocalNetwork) -> None:
    """Start every node that is not running, and wait until all are ready."""
    _start([node for node in network.nodes if not processes.process_of(node)])
    _wait_ready(session, network.nodes)
    _show(session, network)


@localnet.command()
@network_argument
def stop(session: Session, network: LocalNetwork) -> None:
    """Stop every node."""
    running = [node.name for node in network.nodes if processes.process_of(node)]
    killed = _stop(session, network.nodes)
    session.output.answer({"stopped": running, "killed": killed}, f"stopped {len(running)} nodes")


@localnet.command()
@network_argument
@click.option("--watch", is_flag=True, help="Show it again every second until Ctrl-C.")
def status(session: Session, network: LocalNetwork, watch: bool) -> None:
    """Show every node: state, process and height."""
    while watch:
        click.clear()
        _show(session, network, session.output.stream_item)
        time.sleep(WATCH_S)
    _show(session, network)


@localnet.command()
@node_argument
@click.option("-f", "--follow", is_flag=True, help="Go on until Ctrl-C.")
@click.option("--lines", default=LOG_LINES, help="How many of the last lines.")
def logs(session: Session, name: str, network: LocalNetwork, follow: bool, lines: int) -> None:
    r"""Print the log of a node.

    \b
    Example:
      mbi localnet logs -f gov-1
    """
    path = network.node(name).log_path
    for line in processes.log_tail(path, lines):
        click.echo(line)
    if not follow:
        return
    with path.open("rb") as file:
        file.seek(0, 2)
        while True:
            if block := file.read():
                click.echo(block.decode(errors="replace"), nl=False)
            else:
                time.sleep(FOLLOW_S)


@localnet.command()
@network_argument
@click.option("--yes", is_flag=True, help="Do not ask.")
def reset(session: Session, network: LocalNetwork, yes: bool) -> None:
    """Stop the network and delete its chain; genesis, keys and ports stay."""
    if not yes and not session.output.is_json:
        click.confirm(f"Delete the chain of {network.directory}?", abort=True, err=True)
    _stop(session, network.nodes)
    with session.output.busy("making databases"):
        reset_network(network)
    session.output.answer(
        {"reset": str(network.directory)}, f"{network.directory} is back at its genesis"
    )


@localnet.group("node")
def one_node() -> None:
    """Stop, kill, pause or start one node, to see what the others do; add one."""


@one_node.command("stop")
@node_argument
def node_stop(session: Session, name: str, network: LocalNetwork) -> None:
    """Stop one node."""
    _halt(session, network.node(name), "stopped")


@one_node.command("kill")
@node_argument
def node_kill(session: Session, name: str, network: LocalNetwork) -> None:
    """Kill one node without warning (SIGKILL)."""
    _halt(session, network.node(name), "killed")


@one_node.command("pause")
@node_argument
def node_pause(session: Session, name: str, network: LocalNetwork) -> None:
    """Freeze one node (SIGSTOP); `node start` lets it go on."""
    _halt(session, network.node(name), "paused")


def _halt(session: Session, node: NodeEntry, state: Literal["stopped", "killed", "paused"]) -> None:
    name, process = node.name, processes.process_of(node)
    if process is None:
        raise OperationFailed(f"node {name} is {processes.state_of(node)}, not running")
    if state == "killed":
        processes.send_signal(node, signal.SIGKILL)
    if state == "paused":
        processes.send_signal(node, signal.SIGSTOP)
    else:
        _stop(session, [node])
    facts = {"name": name, "state": state, "pid": process.pid}
    session.output.answer(facts, f"node {name} {state}")


@one_node.command("start")
@node_argument
@click.option("--no-wait", is_flag=True, help="Do not wait until it is ready.")
def node_start(session: Session, name: str, network: LocalNetwork, no_wait: bool) -> None:
    """Start one node, or let a paused one go on, and wait until it is ready."""
    node = network.node(name)
    process, state = processes.process_of(node), processes.state_of(node)
    if state == "running":
        raise OperationFailed(f"node {name} runs already")
    if process:
        process.resume()
    else:
        _start([node])
    if not no_wait:
        _wait_ready(session, [node])
    session.output.answer(processes.report_all([node])[0], f"node {name} started")


@one_node.command("add")
@node_argument
def node_add(session: Session, name: str, network: LocalNetwork) -> None:
    r"""Add a node with keys of its own, and start it; for development only.

    It observes until the validators let it join (mbi network). In production an
    organisation makes its own keys: docs/operating.md.

    \b
    Example:
      mbi localnet node add com-3 --dir demo
    """
    with session.output.busy("making keys and a database"):
        network, node = add_node(network, name)
    _start([node])
    _wait_ready(session, [node])
    session.output.answer(processes.report_all([node])[0], f"node {name} observes: {node.http}")
    join = command("network", "propose", "change.json", "--join", node.home)
    session.output.note(f"to make it a validator, propose it: {join}")


def _start(nodes: Sequence[NodeEntry]) -> None:
    require_free_ports(nodes)
    for node in nodes:
        processes.start_node(node)


def _wait_ready(session: Session, nodes: Sequence[NodeEntry]) -> None:
    with session.output.busy("waiting until all is ready"):
        processes.wait_ready(nodes, session.wait_s(processes.READY_TIMEOUT_S))


def _stop(session: Session, nodes: Sequence[NodeEntry]) -> list[str]:
    """Stop nodes; return the names of those that had to be killed."""
    if killed := processes.stop_nodes(nodes):
        session.output.warn(f"did not stop in time and were killed: {', '.join(killed)}")
    return killed


def _show(
    session: Session, network: LocalNetwork, tell: Callable[[Any], None] | None = None
) -> None:
    reports = processes.report_all(network.nodes)
    directory = str(network.directory)
    document = {"chain_id": network.chain_id, "directory": directory, "nodes": reports}
    (tell or session.output.document)(document)
    session.output.table(COLUMNS, ([report[column] for column in COLUMNS] for report in reports))
    for report in reports:
        if report.get("detail"):
            session.output.note(f"{report['name']}: {report['detail']}")


# --- A network that lives as long as the command --------------------------------------------------


@click.command(cls=MbiCommand, params=[*NETWORK_OPTIONS])
@click.option("--keep", type=PATH, metavar="DIR", help="Make it in DIR and keep it.")
@click.option("--ready-file", type=PATH, help="Write the JSON of --json here when ready.")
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
    nodes = plan_nodes(validators, observers, port)
    require_free_ports(nodes)
    _end_by_signal()
    output, directory = session.output, keep or Path(tempfile.mkdtemp(prefix="mbi-dev-"))
    try:
        with output.busy("making keys, genesis and databases"):
            network = build_network(directory, nodes, seed)
        limit_s = session.wait_s(processes.READY_TIMEOUT_S)
        with processes.running(network.nodes, limit_s, output.note) as children:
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
    output: Output, network: LocalNetwork, children: dict[str, subprocess.Popen[bytes]]
) -> None:
    """Tell about nodes that end, until we are interrupted; the others go on."""
    while True:
        for name in [name for name, child in children.items() if child.poll() is not None]:
            code = children.pop(name).returncode
            how = f"exit code {code}" if code >= 0 else f"signal {signal.Signals(-code).name}"
            output.warn(processes.describe_with_log(network.node(name), f"ended with {how}"))
            again = command("localnet", "node", "start", name, "--dir", network.directory)
            output.note(f"start it again: {again}")
        time.sleep(FOLLOW_S)


def _banner(output: Output, network: LocalNetwork) -> None:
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
