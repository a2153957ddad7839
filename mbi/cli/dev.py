"""The command ``mbi dev``, which runs a local network in the foreground."""

import json
import os
import shlex
import shutil
import signal
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import psutil
from msgspec.structs import replace

from ledger.values import grouped_units_text
from mbi.cli.common.background_stderr import background_stderr
from mbi.cli.common.base import PATH, LocalCommand, Session, timeout_option
from mbi.cli.common.keystore import KeyStore
from mbi.cli.common.output import Output
from mbi.cli.common.signals import interrupt_on_signals
from mbi.cli.dev_lines import in_background, show_line, watch_nodes_until_stopped
from mbi.cli.localnet import (
    add_sample,
    explain_failed_start,
    print_sample,
    require_startable,
    warn_of_edited_genesis,
    warn_of_ignored_variables,
)
from mbi.cli.localnet_options import NETWORK_OPTIONS, NetworkOptions
from mbi.errors import OutcomeUnknown, ProcessFailed, Unreachable, UsageError, command_line
from mbi.localnet import processes
from mbi.localnet.activity import Activity
from mbi.localnet.dev_directory import UNFINISHED, create_network, mark_as_used, reserve_network
from mbi.localnet.genesis import DEV_ASSET_DECIMALS
from mbi.localnet.network import (
    NETWORK_FILE,
    LocalNetwork,
    chamber_sizes,
    describe_quorum,
    load_network,
    lock_directory,
)
from mbi.localnet.ports import nodes_on_free_ports
from mbi.sdk.client import Client
from mbi.sdk.keys import DEV_DIRECTORY_PREFIX
from node.home.files import PRIVATE_FILE_MODE, lock_for_update, replace_file
from storage.files import is_directory, is_link, path_exists

POLL_INTERVAL_S: Final = 0.2
"""Interval at which the command checks the process of ``--exit-with``."""

TIMEOUT_OPTION: Final = timeout_option(
    f"How long to wait for the nodes.  [default: {processes.TEST_READY_TIMEOUT_S:g}]"
)


@click.command(params=[*NETWORK_OPTIONS, TIMEOUT_OPTION], cls=LocalCommand)
@click.option(
    "--dir",
    "directory",
    type=PATH,
    help="Keep the network in this directory, or resume the one that is there.  "
    "[default: a temporary directory]",
)
@click.option(
    "--ready-file",
    type=PATH,
    help="When the network is ready, write its description as JSON to this new file. The file "
    "is deleted on exit.",
)
@click.option("--empty", is_flag=True, help="Do not add the sample economy to a new network.")
@click.option("--quiet", is_flag=True, help="Do not print a line for each transaction.")
@click.option(
    "--exit-with",
    type=click.IntRange(min=1),
    metavar="PID",
    help="Stop the network when this process ends, such as the test that starts it.",
)
@interrupt_on_signals(only_once=True)
def dev(
    session: Session,
    directory: Path | None,
    ready_file: Path | None,
    empty: bool,
    quiet: bool,
    exit_with: int | None,
    **values: Any,
) -> None:
    r"""Run a local network until Ctrl-C.

    The network starts with funded test accounts and a small sample economy, and its data is deleted
    on exit. With --dir, the data is kept, and the same command or `mbi localnet start` resumes the
    network. All nodes listen on 127.0.0.1 only.

    Each transaction gets a line on standard error, with the reason if it failed or was rejected.
    Above 20 a second, the command prints counts instead.

    The last example starts a network for a test in any language; see docs/local-network.md.

    \b
    Examples:
      mbi dev
      mbi dev --dir localnet
      mbi dev --validators 7 --observers 2 --seed demo
      mbi dev --government mof,lhdn,jpn --commercial bank-a,bank-b
      mbi dev --port 0 --exit-with $$ --ready-file ready.json &
    """
    if ready_file is not None:
        _require_new(ready_file)
    output = session.output
    warn_of_ignored_variables(output)
    options = NetworkOptions(**values)
    timeout_s = session.wait_timeout_s(processes.TEST_READY_TIMEOUT_S)
    with ExitStack() as cleanup:
        last_cleanup = cleanup.enter_context(ExitStack())
        if exit_with is not None:
            cleanup.enter_context(_terminate_with(exit_with, output))
        if directory is None:
            directory = Path(tempfile.mkdtemp(prefix=DEV_DIRECTORY_PREFIX))
            cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
        elif path_exists(directory) and not is_directory(directory):
            raise UsageError(f"--dir {directory} is a file; name a directory")
        directory.resolve().mkdir(parents=True, exist_ok=True, mode=0o700)
        lock = cleanup.enter_context(ExitStack())
        lock.enter_context(lock_directory(directory))
        network = _open_network(output, directory, options, cleanup)
        try:
            children = cleanup.enter_context(
                processes.run_nodes(network.nodes, timeout_s, output.note, lock)
            )
            links = _finish_first_start(session, network, timeout_s, empty=empty)
            height = _latest_height(network, timeout_s)
            network = _with_balances_at(network, height, timeout_s)
        except ProcessFailed as error:
            raise explain_failed_start(network, network.nodes, error) from None
        except (Unreachable, OutcomeUnknown) as error:
            advice = "add --timeout SECONDS, which for `make dev` belongs in ARGS"
            raise type(error)(f"{error}; to wait longer, {advice}") from error
        document = network.to_json(pids={name: child.pid for name, child in children.items()})
        document["sample"] = links
        # This marks where the lines begin, so it precedes the ready file, after which tests pay.
        activity = None if quiet else Activity(network, height, partial(show_line, output))
        # Once the network is ready, Ctrl-C is the normal way to end the command.
        with suppress(KeyboardInterrupt):
            if ready_file is not None:
                _write_ready_file(ready_file, document, last_cleanup)
            output.document(document)
            _print_banner(output, network, links)
            last_cleanup.enter_context(background_stderr())
            if activity is not None:
                cleanup.enter_context(in_background(activity))
            watch_nodes_until_stopped(output, network, children)


def _open_network(
    output: Output, directory: Path, options: NetworkOptions, cleanup: ExitStack
) -> LocalNetwork:
    """Load or create the network of a locked directory, and reserve it until ``cleanup`` closes."""
    is_new = not path_exists(directory / NETWORK_FILE)
    if is_new:
        nodes = cleanup.enter_context(nodes_on_free_ports(options.plan_nodes, options.port))
        with output.busy("creating keys, genesis and databases"):
            create_network(directory, nodes, options.seed)
    network = load_network(directory)
    options.require_match(network)
    warn_of_edited_genesis(output, network)
    cleanup.enter_context(reserve_network(network))
    require_startable(network.nodes)
    if not is_new:
        output.note(f"resuming the network in {directory}")
        if path_exists(directory / UNFINISHED):
            output.note("completing its first start; --empty skips the rest of the sample economy")
    return network


def _finish_first_start(
    session: Session, network: LocalNetwork, timeout_s: float, *, empty: bool
) -> dict[str, str]:
    """Add or complete the sample economy if the network has never been ready. Return its links."""
    if not path_exists(network.directory / UNFINISHED):
        return {}
    keys = KeyStore(network.accounts_directory)
    links = {} if empty else add_sample(session, network.nodes[0].http, keys, timeout_s)
    mark_as_used(network.directory)
    return links


def _latest_height(network: LocalNetwork, timeout_s: float) -> int:
    """Ask every node, because one that stopped early is ready while it is a few blocks behind."""
    heights: list[int] = []
    for node in network.nodes:
        with Client(node.http, timeout=timeout_s) as client:
            heights.append(client.get("/v1/status")["height"])
    return max(heights)


def _with_balances_at(network: LocalNetwork, height: int, timeout_s: float) -> LocalNetwork:
    """Wait until the first node has that block, and replace the initial balances by its own."""
    accounts = []
    with Client(network.nodes[0].http, timeout=timeout_s) as client:
        for account in network.accounts:
            path = f"/v1/accounts/{account.address}/balances"
            page = client.get(path, asset=account.asset, min_height=height)
            accounts.append(replace(account, balance=page["items"][0]["amount"]))
    return replace(network, accounts=tuple(accounts))


@contextmanager
def _terminate_with(process_id: int, output: Output) -> Iterator[None]:
    """Send SIGTERM to the block when a process ends, or raise ``UsageError`` if it has.

    The caller names the process, because a parent that ends while Python starts leaves no trace.
    """
    if process_id == os.getpid():
        raise UsageError(
            f"--exit-with: {process_id} is this command's own process, so the network would never "
            "stop; a shell that runs only one command, as in `bash -c`, replaces itself with it, "
            "so pass your test's process id in place of $$"
        )
    try:
        is_running = partial(processes.is_alive, psutil.Process(process_id))
    except psutil.NoSuchProcess, psutil.AccessDenied:  # It may only be hidden from this user.
        if not processes.pid_exists(process_id):
            raise UsageError(f"--exit-with: no process has the id {process_id}") from None
        is_running = partial(processes.pid_exists, process_id)
    main_thread_id = threading.get_ident()
    has_block_ended = threading.Event()

    def watch() -> None:
        while is_running():
            if has_block_ended.wait(POLL_INTERVAL_S):
                return
        with suppress(OSError):  # The terminal may have gone with that process.
            output.note(f"stopping, because process {process_id} has ended")
        signal.pthread_kill(main_thread_id, signal.SIGTERM)

    threading.Thread(target=watch, name="exit-with", daemon=True).start()
    try:
        yield
    finally:
        has_block_ended.set()


def _require_new(ready_file: Path) -> None:
    if is_directory(ready_file):
        raise UsageError(f"--ready-file {ready_file} is a folder; name a new file")
    if is_link(ready_file) or path_exists(ready_file):
        raise UsageError(
            f"--ready-file {ready_file} already exists; choose another name, or delete the file if "
            "it is left from a network that has stopped"
        )
    if not is_directory(ready_file.parent):
        raise UsageError(f"--ready-file {ready_file}: create the folder {ready_file.parent} first")


def _write_ready_file(path: Path, document: dict[str, Any], cleanup: ExitStack) -> None:
    """Create the file in one step, and delete it when ``cleanup`` closes.

    ``create_file`` would first create an empty file, which a waiting test could read.
    """
    content = json.dumps(document, indent=2) + "\n"
    with lock_for_update(path):
        _require_new(path)
        # A test may stop the command as soon as it sees the file.
        cleanup.callback(path.unlink, missing_ok=True)
        replace_file(path, content.encode(), PRIVATE_FILE_MODE)


def _print_banner(output: Output, network: LocalNetwork, links: dict[str, str]) -> None:
    quorum = describe_quorum(*chamber_sizes(network.nodes))
    output.text("MBI development network is ready", "bold green")
    output.fields({"chain id": network.chain_id, "quorum": quorum, "data": network.directory})
    output.text("")
    output.table(
        ("node", "role", "chamber", "http"),
        ((node.name, node.role, node.chamber, node.http) for node in network.nodes),
    )
    output.text("")
    output.text("Test accounts (print a private key with: mbi keys export NAME --reveal)", "bold")
    for account in network.accounts:
        balance = grouped_units_text(int(account.balance), DEV_ASSET_DECIMALS)
        output.row(f"  {account.name:9}{account.address}  {balance} {account.asset}")
    if links:
        output.text("")
        print_sample(output, links)

    payer, payee = network.accounts[:2]
    key_directory = shlex.quote(str(network.accounts_directory))
    payment = f"--from {payer.name} --to {payee.name} --asset {payer.asset} --amount 100"
    output.text("")
    output.text("Try this in another terminal:", "bold")
    output.row(f"  export MBI_KEYS={key_directory} MBI_NODE={network.nodes[0].http}")
    output.row(f"  {command_line('tx', 'send')} {payment}")
    if not path_exists(network.accounts_directory / "mary.pem"):
        output.row(f"  {command_line('account', 'new', 'mary')}")
    output.text("")
    output.text("Press Ctrl-C to stop the network. Each node also serves a block explorer.")
    output.text(f"Open {network.nodes[0].http}", "bold green")
