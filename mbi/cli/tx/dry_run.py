"""``--dry-run``: asks a node what a transaction would do, and prints the verdict."""

from typing import NoReturn

from ledger.transaction import DecodedTransaction
from ledger.values import time_text
from mbi.cli.common.base import Session
from mbi.cli.common.confirm import terminal_turn
from mbi.cli.common.effects import (
    deadline_warnings,
    describe_transaction,
    failure_text,
    request_simulation,
)
from mbi.cli.common.key_hints import key_hints
from mbi.cli.common.output import node_text
from mbi.cli.common.staleness import require_current
from mbi.cli.common.uncertainty import brief_node_errors
from mbi.cli.tx.signing import missing_signers, only_after_signing, sdk_transaction
from mbi.errors import OperationFailed
from mbi.results import Json
from mbi.sdk.simulation import SUBMITTED_CODES


def simulate_signed(
    session: Session, decoded: DecodedTransaction, *, secret_is_public: bool = False
) -> None:
    """Print what a signed transaction would do now. Raise ``OperationFailed`` if it would fail."""
    missing = missing_signers(decoded)
    require_current(session)  # This also fails if the node is unreachable or on another chain.
    simulation = request_simulation(session, decoded)
    if simulation["code"] not in SUBMITTED_CODES.values():
        session.view.reject_wrong_secrets(decoded.transaction)
    with key_hints(session.view, decoded.transaction, is_from_file=True):
        require_success(session, simulation, decoded)
    check_claims(session, decoded, secret_is_public=secret_is_public)
    if missing:
        verdict = f"the transaction would succeed {only_after_signing(missing)}"
        _fail_without_preview(session, decoded, verdict)
    print_dry_run(session, simulation, decoded)


@brief_node_errors()
def check_claims(session: Session, decoded: DecodedTransaction, *, secret_is_public: bool) -> None:
    """Raise the error with which a submission would withhold the secret of a hash lock."""
    if not secret_is_public:
        session.client().check_claims(sdk_transaction(session, decoded))


def require_success(session: Session, simulation: Json, decoded: DecodedTransaction) -> None:
    """Raise :class:`OperationFailed` if a simulation has failed."""
    if not simulation["would_succeed"]:
        text = node_text(failure_text(simulation, decoded.transaction.operations))
        verdict = f"submitting the transaction would not succeed: {text}"
        _fail_without_preview(session, decoded, verdict, reason=simulation["code"])


def _fail_without_preview(
    session: Session, decoded: DecodedTransaction, verdict: str, reason: str = ""
) -> NoReturn:
    """Print the deadline warnings that a preview would show, and raise ``OperationFailed``."""
    for warning in deadline_warnings(session.view, decoded.transaction):
        session.output.warn(warning)
    raise OperationFailed(_with_window_note(session, decoded, verdict), reason=reason)


def _with_window_note(session: Session, decoded: DecodedTransaction, verdict: str) -> str:
    """Keep the verdict of a simulation from passing for a prediction about a later window."""
    opens_ms = session.view.later_opening_ms(decoded.transaction)
    if opens_ms is None:
        return verdict
    return (
        f"tried against the present state, {verdict}; the result may differ when it becomes valid "
        f"at {time_text(opens_ms)}"
    )


def print_dry_run(session: Session, simulation: Json, decoded: DecodedTransaction) -> None:
    """Print the preview and the result of a simulation that has succeeded."""
    preview = describe_transaction(session, decoded)
    with terminal_turn():
        preview.show(session.output)
    verdict = _with_window_note(session, decoded, "the transaction would succeed")
    session.output.result(simulation, f"{verdict}; it was not submitted")
    if session.output.is_json and session.view.later_opening_ms(decoded.transaction):
        session.output.note(verdict)  # The document says only `would_succeed`.
