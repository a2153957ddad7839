"""Keeps the answer of a node that is out of date from passing for the ledger's current state.

A node is *stale* if its route ``/readyz/reads`` fails. A command that shows the current state
refuses such a node. A command that shows history, or helps to diagnose an outage, only warns.
"""

from typing import Final

import click

from mbi.cli.common.base import Session
from mbi.errors import NotReady
from mbi.results import Json
from mbi.sdk.client import Client


def _store_allow_stale(context: click.Context, _: click.Parameter, value: bool) -> None:
    context.ensure_object(Session).allows_stale = value


ALLOW_STALE_OPTION: Final = click.Option(
    ["--allow-stale"],
    is_flag=True,
    expose_value=False,
    callback=_store_allow_stale,
    help="Show the node's answer, with a warning, even if the node may be out of date.",
)


def require_current(session: Session, *, must_be_ready: bool = False) -> None:
    """Raise ``NotReady`` if the node is stale. With ``--allow-stale``, only warn.

    Args:
        session: The session of a command that has ``ALLOW_STALE_OPTION``.
        must_be_ready: Whether to refuse every node that is not ready, even if it is not stale yet.
    """
    status = session.view.require_node()
    reason = stale_reason(session.client(), status, must_be_ready=must_be_ready)
    if reason and not session.allows_stale:
        raise NotReady(
            f"{reason}; ask another node with --node URL, or add --allow-stale to see this "
            "node's answer anyway"
        )
    _warn(session, reason)


def warn_if_stale(session: Session) -> None:
    """If the node is stale, say so on stderr and in the field ``stale`` of the JSON document."""
    _warn(session, stale_reason(session.client(), session.view.require_node()))


def _warn(session: Session, reason: str | None) -> None:
    if reason and session.output.stale_reason is None:
        session.output.warn(reason)
        session.output.stale_reason = reason


def stale_reason(client: Client, status: Json, *, must_be_ready: bool = False) -> str | None:
    """Return why a node with this ``/v1/status`` may be out of date, or None if it is current."""
    if status["ready"]:
        return None
    reason = f"node {client.url} may be out of date at block {status['height']}: {status['reason']}"
    if must_be_ready:
        return reason
    try:
        client.get("/readyz/reads")
    except NotReady:
        return reason
    return None
