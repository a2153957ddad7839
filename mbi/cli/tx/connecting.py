"""The clients of ``send-many`` and ``give-up``, which outlast failures of single requests."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from mbi.cli.common.base import Session
from mbi.cli.tx.outcomes import WAIT_TIMEOUT_S
from mbi.errors import Unreachable
from mbi.sdk.client import Client

FIRST_CONTACT_S: Final = 2.0
"""How long a node that has never responded is retried. Its URL is probably wrong."""


@contextmanager
def first_contact(session: Session) -> Iterator[None]:
    """Enclose a command's first check of the node, and make the session retry afterwards.

    If the check cannot reach the node, its error is raised only if a short retry finds no node that
    is up to date. A load balancer may have given the check to a broken node.
    """
    try:
        yield
    except Unreachable:
        if not _is_current_on_retry(session.settings.node):
            raise
    session.retry_requests(session.wait_timeout_s(WAIT_TIMEOUT_S))
    session.view.require_node()


def _is_current_on_retry(url: str) -> bool:
    with Client(url, timeout=FIRST_CONTACT_S) as client:
        try:
            client.get("/readyz/reads")
        except Unreachable:
            return False
    return True


def sending_client_options(session: Session) -> dict[str, Any]:
    """Return the arguments for a client that signs for the session's chain, and that retries."""
    timeout_s = session.wait_timeout_s(WAIT_TIMEOUT_S)
    return {"chain_id": session.view.chain_id.hex(), "timeout": timeout_s}
