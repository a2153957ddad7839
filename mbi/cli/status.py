"""The commands ``mbi status``, ``mbi wait`` and ``mbi version``."""

import platform
import time
from typing import Any, Final

import click

from mbi.cli.common.base import LocalCommand, MbiCommand, Session, timeout_option
from mbi.cli.common.output import quote_name
from mbi.errors import MbiError, NotReady, OutcomeUnknown, Unreachable, UsageError
from mbi.results import Json
from mbi.versions import dependency_versions, installed_version

WAIT_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.2
"""Interval at which ``mbi wait`` polls the node, which may not be listening yet."""


@click.command(cls=MbiCommand)
def status(session: Session) -> None:
    r"""Show the height, role and readiness of a running node, and why each peer is missing.

    A public proxy hides the node's peers. To see them, connect to the node directly.

    \b
    Example:
      mbi status --node http://127.0.0.1:26111
    """
    from ledger.values import time_text

    client = session.client()
    document = client.get("/v1/status")
    missing_peers = _missing_peers(session)
    session.output.document({**document, "missing_peers": missing_peers})
    # Apart from one duration, the fields that end in "_ms" are timestamps, and are shown as dates.
    fields = {}
    for name, value in document.items():
        if name == "validity_window_ms" or not name.endswith("_ms"):
            fields[name] = value
        else:
            fields[name.removesuffix("_ms")] = time_text(value) if value else value
    if "network" in fields:
        fields["network"] = quote_name(fields["network"])
    session.output.fields(fields, title=f"Node {client.url}")
    for peer in missing_peers or ():
        session.output.text(f"Peer {peer['name']} is not connected: {peer['reason']}", "yellow")


def _missing_peers(session: Session) -> list[Json] | None:
    """Return the node's peers that are not connected, or None if the list cannot be read."""
    try:
        peers = _get_from_node(session, "/v1/peers", "items")["items"]
    except MbiError as error:
        session.output.note(f"the node's peers are not shown: {error}")
        return None
    return [peer for peer in peers if not peer["connected"]]


@click.command(
    cls=MbiCommand, params=[timeout_option(f"How long to wait.  [default: {WAIT_TIMEOUT_S:g}]")]
)
@click.option(
    "--height", type=click.IntRange(min=0), help="Wait until the node has executed this block."
)
@click.option(
    "--can-stop",
    metavar="VALIDATOR",
    help="Wait until the validators that vote form a quorum without this one.",
)
def wait(session: Session, height: int | None, can_stop: str | None) -> None:
    r"""Wait until a node is ready, a height is reached, or a validator can be stopped safely.

    Without --height or --can-stop, the command waits until the node is ready. It gives up after
    60 seconds, or after --timeout.

    \b
    Examples:
      mbi wait --timeout 30
      mbi wait --height 100 --node http://127.0.0.1:26111
      mbi wait --can-stop gov-1
    """
    if height is not None and can_stop is not None:
        raise UsageError("specify either --height or --can-stop, not both")
    timeout_s = session.wait_timeout_s(WAIT_TIMEOUT_S)
    client = session.client()
    deadline = time.monotonic() + timeout_s
    last_error: MbiError
    while True:
        try:
            if can_stop is not None:
                _require_can_stop(_get_from_node(session, "/v1/consensus", "validators"), can_stop)
                text = f"{can_stop} can be stopped: the other validators that vote form a quorum"
                session.output.result({"can_stop": True}, text)
                return
            if height is None:
                _get_from_node(session, "/readyz", "checks")  # This fails unless the node is ready.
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


def _get_from_node(session: Session, path: str, field: str) -> Json:
    """Return a document, or raise Unreachable if it lacks a field that a node would send."""
    client = session.client()
    document = client.get(path)
    if not isinstance(document, dict) or field not in document:
        raise Unreachable(
            f"{client.url} responded to GET {path} with JSON that is not a node's response; "
            "check the URL and any proxy"
        )
    return document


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


@click.command(cls=LocalCommand)
def version(session: Session) -> None:
    """Print the versions of mbi and its dependencies, and whether the native verifier is in use.

    The native verifier is an optional Rust extension that checks signatures twice as fast. To add
    it, install Rust (https://rustup.rs) and a C compiler. Then, in a clone of the repository, run
    `pip install ./native` with the pip of the environment that contains mbi, such as .venv/bin/pip.
    """
    from ledger.crypto import IS_NATIVE

    session.output.result(
        {
            "mbi": installed_version("mbi-node"),
            "python": platform.python_version(),
            "platform": platform.platform(),
            "native_verifier": IS_NATIVE,
            **dependency_versions(),
        }
    )
