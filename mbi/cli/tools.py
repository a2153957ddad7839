"""Utility commands: ``mbi status``, ``wait``, ``doctor``, ``version`` and ``completions``."""

from __future__ import annotations

import platform
import shutil
import time
from pathlib import Path
from typing import Any, Final

import click
from click.shell_completion import get_completion_class

from mbi.cli.common.base import EXISTING_DIRECTORY, MbiCommand, Session
from mbi.cli.common.output import print_line
from mbi.cli.operator.checks import CheckResult
from mbi.errors import ExitCode, MbiError, NotReady, OutcomeUnknown, Unreachable, UsageError
from mbi.versions import dependency_versions, installed_version

WAIT_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.2
"""Interval at which ``mbi wait`` polls the node, which may not be listening yet."""
DISK_FREE_BYTES_MIN: Final = 1024**3
"""Free disk space that ``mbi doctor`` expects. A busy local network writes about 100 MB an hour."""


@click.command(cls=MbiCommand)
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
    # The fields that end in "_ms" are timestamps. Show them as dates, without that suffix.
    fields = {
        name.removesuffix("_ms"): time_text(value) if name.endswith("_ms") and value else value
        for name, value in document.items()
    }
    session.output.fields(fields, title=f"Node {client.url}")


@click.command(cls=MbiCommand)
@click.option("--ready", is_flag=True, help="Wait until the node is ready (the default).")
@click.option(
    "--height", type=click.IntRange(min=0), help="Wait until the node has executed this block."
)
@click.option(
    "--can-stop",
    metavar="VALIDATOR",
    help="Wait until the validators that vote form a quorum without this one.",
)
def wait(session: Session, ready: bool, height: int | None, can_stop: str | None) -> None:
    r"""Wait until a node is ready, a height is reached, or a validator can be stopped safely.

    The command gives up after 60 seconds, or after --timeout.

    \b
    Examples:
      mbi wait --ready --timeout 30
      mbi wait --height 100 --node http://127.0.0.1:26111
      mbi wait --can-stop gov-1
    """
    conditions = [ready, height is not None, can_stop is not None]
    if sum(conditions) > 1:
        raise UsageError("specify only one of --ready, --height and --can-stop")
    timeout_s = session.wait_timeout_s(WAIT_TIMEOUT_S)
    client = session.client()
    deadline = time.monotonic() + timeout_s
    last_error: MbiError
    while True:
        try:
            if can_stop is not None:
                _require_can_stop(client.get("/v1/consensus"), can_stop)
                text = f"{can_stop} can be stopped: the other validators that vote form a quorum"
                session.output.result({"can_stop": True}, text)
                return
            if height is None:
                client.get("/readyz")  # Raises an error unless the node is ready.
                session.output.result({"ready": True}, f"node {client.url} is ready")
                return
            current_height = int(client.get("/v1/status")["height"])
            progress = f"node {client.url} is at height {current_height}"
            if current_height >= height:
                session.output.result({"height": current_height}, progress)
                return
            # This error is raised only if the deadline passes before the height is reached.
            last_error = OutcomeUnknown(f"{progress}, not {height}, after {timeout_s:g} s")
        except Unreachable as error:  # This includes its subclass NotReady.
            last_error = error
        if time.monotonic() > deadline:
            raise last_error
        time.sleep(POLL_INTERVAL_S)


def _require_can_stop(consensus: dict[str, Any], name: str) -> None:
    """Raise NotReady unless the network would keep finalizing without the named validator."""
    validators = {item["name"]: item for item in consensus["validators"]}
    if name not in validators:
        raise UsageError(f"no validator is named {name}; expected {', '.join(sorted(validators))}")
    if validators[name]["can_stop"]:
        return
    absent = sorted(other for other, item in validators.items() if not item["voting"])
    node_problem = consensus["reason"]
    reason = node_problem or "the other validators that vote are not a quorum"
    if absent and not node_problem:
        reason += f"; not voting: {', '.join(absent)}"
    raise NotReady(f"do not stop {name}: {reason}")


@click.command(cls=MbiCommand)
@click.option("--home", type=EXISTING_DIRECTORY, help="Check the node with this home directory.")
def doctor(session: Session, home: Path | None) -> None:
    """Check this machine, or one node, for common problems.

    Checks the installed packages, signature verification, disk space, ports, the selected node and
    your key files. Exits with code 1 if a check fails.

    With --home, the command checks the packages, signature verification and the node in that
    directory: its configuration, genesis, keys, permissions, disk, ports and clock. The command
    also connects to each peer, to check that the peer has the expected key and accepts the node.
    The node may be stopped or running.
    """
    results = [_check_packages(), _check_signature_verification()]
    if home is None:
        results += [_check_disk_space(), _check_ports(), _check_node(session)]
        results += [_check_key_file(path) for path in session.keys.paths()]
    else:
        from mbi.cli.operator.home_checks import check_home

        results += check_home(session, home)
    session.output.document({"checks": [result._asdict() for result in results]})
    for result in results:
        if result.ok:
            session.output.text(f"ok    {result.name}: {result.value}")
        else:
            session.output.text(f"FAIL  {result.name}: {result.value}", "red")
    failed = [result.name for result in results if not result.ok]
    if failed:
        session.output.error(f"{len(failed)} of {len(results)} checks failed: {', '.join(failed)}")
        # With --json, an MbiError would be printed as a second JSON document after the checks.
        raise click.exceptions.Exit(ExitCode.FAILED)


# The checks import their dependencies locally, so that `mbi wait` and `mbi version` start quickly.


def _check_packages() -> CheckResult:
    missing = [name for name, version in dependency_versions().items() if version is None]
    if missing:
        return CheckResult("packages", f"{', '.join(missing)} missing; run: make setup", ok=False)
    return CheckResult("packages", "all installed")


def _check_signature_verification() -> CheckResult:
    from ledger.crypto import IS_NATIVE

    if IS_NATIVE:
        return CheckResult("signatures", "verified in batches by the native extension")
    return CheckResult(
        "signatures",
        "verified one at a time, which takes twice as long; to build the native extension, "
        "install Rust (https://rustup.rs) and run: rm -f .venv/.native-done; make setup",
    )


def _check_disk_space() -> CheckResult:
    free_bytes = shutil.disk_usage(Path.cwd()).free
    free_mib = free_bytes // 1024**2
    minimum_mib = DISK_FREE_BYTES_MIN // 1024**2
    return CheckResult(
        "disk",
        f"{free_mib} MiB free in {Path.cwd()} (minimum: {minimum_mib} MiB)",
        ok=free_bytes >= DISK_FREE_BYTES_MIN,
    )


def _check_ports() -> CheckResult:
    """Report which ports of the default local network are in use. This check never fails."""
    from mbi.localnet.network import PORT_DEFAULT, plan_nodes, taken_ports

    default_nodes = plan_nodes(validators=4, observers=1)
    taken = ", ".join(map(str, taken_ports(default_nodes)))
    if taken:
        return CheckResult(
            "ports", f"{taken} in use, probably by a running network; `mbi dev --port` uses others"
        )
    return CheckResult("ports", f"the default ports from {PORT_DEFAULT} are free")


def _check_node(session: Session) -> CheckResult:
    client = session.client()
    try:
        status = client.get("/v1/status")
    except Unreachable as error:
        # An unreachable node is a failure only if the user named it with --node.
        return CheckResult("node", str(error), ok="node" not in session.flags)
    not_ready_reason = status["reason"]
    summary = f"{client.url}: height {status['height']}, {not_ready_reason or 'ready'}"
    return CheckResult("node", summary, ok=not not_ready_reason)


def _check_key_file(path: Path) -> CheckResult:
    from node.home.keyfiles import KeyFileError, is_encrypted

    name = f"key {path.stem}"
    try:
        encrypted = is_encrypted(path)
    except KeyFileError as error:
        return CheckResult(name, str(error), ok=False)
    return CheckResult(name, "encrypted" if encrypted else "not encrypted (for development only)")


@click.command(cls=MbiCommand)
def version(session: Session) -> None:
    """Print the versions of mbi and its dependencies."""
    session.output.result(
        {
            "mbi": installed_version("mbi-node"),
            "python": platform.python_version(),
            "platform": platform.platform(),
            **dependency_versions(),
        }
    )


@click.command(cls=MbiCommand)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completions(_: Session, shell: str) -> None:
    r"""Print a shell completion script.

    \b
    Examples:
      mbi completions bash > ~/.local/share/bash-completion/completions/mbi
      mbi completions zsh > ~/.zfunc/_mbi
    """
    root_command = click.get_current_context().find_root().command
    completion_class = get_completion_class(shell)
    assert completion_class is not None
    completion = completion_class(
        root_command, ctx_args={}, prog_name="mbi", complete_var="_MBI_COMPLETE"
    )
    print_line(completion.source())
