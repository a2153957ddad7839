"""``mbi tx send-many``: shows a list of payments, pays it once, and reports every line."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, BinaryIO, Final, NoReturn, get_args

import click

from ledger.crypto import SigningKey
from ledger.errors import AccountUnknown, InsufficientBalance, TooLarge, quote_input
from ledger.instruments.accounts import address_of
from ledger.values import format_address, time_text
from mbi.cli.common.base import (
    KEY_OPTIONS,
    OFFLINE_OPTIONS,
    MbiCommand,
    Session,
    require_asset_id,
    timeout_option,
)
from mbi.cli.common.confirm import YES_OPTION, Preview, confirm, terminal_turn
from mbi.cli.common.output import node_text
from mbi.cli.common.staleness import ALLOW_STALE_OPTION, require_current
from mbi.cli.common.uncertainty import reporting_outcome
from mbi.cli.tx.outcomes import WAIT_TIMEOUT_S
from mbi.cli.tx.pay_run import PAID, Line, Outcome, PayRun
from mbi.cli.tx.payment_list import LIST_BYTES_MAX, Payment, listing, read_payments
from mbi.cli.tx.sending import SENDER_HINT
from mbi.cli.tx.sending_options import DRY_RUN_OPTION, SENDER_OPTION, signers_option
from mbi.cli.tx.signing import resolve_sender
from mbi.cli.tx.written_amounts import AmountColumn
from mbi.errors import (
    IdempotencyConflict,
    OperationFailed,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from mbi.results import Json
from mbi.sdk.client import Client
from storage.files import read_bounded

RUN_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,20}")
"""With a slash and an address, the longest name fills the 64 characters of an idempotency key. A
name has no capitals, so that it cannot be typed in two ways."""
SAFE_TO_REPEAT: Final = "it is safe to repeat this command, which pays only the unpaid lines"
GIVE_UP_FIRST: Final = (
    "an earlier attempt may still succeed, so before you pay a line in another way or to another "
    'address, give up its key; see "Giving up a payment" in docs/sdk.md'
)


def _parse_run_name(text: str) -> str:
    if not RUN_NAME.fullmatch(text):
        raise click.BadParameter(
            "expected up to 21 lower-case letters, digits and hyphens, starting with a letter or "
            f"digit, got {quote_input(text)}"
        )
    return text


@click.command(
    "send-many",
    cls=MbiCommand,
    params=[
        signers_option(required=True),
        SENDER_OPTION,
        timeout_option(
            "How long to wait for a response (by default MBI_TIMEOUT, or 10), and for progress "
            f"while paying ({WAIT_TIMEOUT_S:g})."
        ),
        DRY_RUN_OPTION,
        ALLOW_STALE_OPTION,
        YES_OPTION,
        *OFFLINE_OPTIONS,
        *KEY_OPTIONS,
    ],
)
@click.argument("file", type=click.File("rb"))
@click.option("--asset", required=True, metavar="ASSET", help="The asset, such as issuer/MYR.")
@click.option(
    "--run",
    "name",
    required=True,
    type=_parse_run_name,
    metavar="NAME",
    help="A name that this list keeps for ever, such as wages-2031-02. It has up to 21 lower-case "
    "letters, digits and hyphens.",
)
def send_many(
    session: Session,
    file: BinaryIO,
    asset: str,
    name: str,
    signers: tuple[str, ...],
    sender: str | None,
    dry_run: bool,
    yes: bool,
) -> None:
    r"""Pay each line of a CSV file exactly once.

    The file needs a header with the columns "to" and "amount", and may have a column "memo", which
    is public. Amounts are written as 1250.50, not in minor units. The command shows the sum and
    asks for confirmation. It sends nothing if a line is invalid, or if the balance is too low.

    A run pays each address at most once, so it is safe to repeat the command. Another --run or
    another sender pays everybody again.

    Exits with code 0 only if all lines are paid, now or earlier, and with code 4 if the outcome of
    any line is unknown.

    \b
    Example:
      mbi tx send-many wages.csv --from employer --asset issuer/MYR --run wages-2031-02
    """
    payments = _read_list(session, file, require_asset_id(asset))
    keys = [session.keys.open(signer) for signer in signers]
    address = resolve_sender(session, sender) or address_of(keys[0].public_key)
    run = PayRun(name, format_address(address), asset, payments)
    session.interruption_advice = "nothing was sent; " + SAFE_TO_REPEAT
    require_current(session)
    _look_up(session, run)
    preview = _check(session, run)
    count = len(run.with_outcome("not_sent"))
    with terminal_turn():
        preview.show(session.output)
        if count and not dry_run:
            confirm(f"Pay {_lines_text(count)}?", yes=yes)
    if not count:
        session.output.result(
            _document(run),
            f"nothing was sent, because every line was paid earlier in the run {name}; only if "
            "these are new payments, give them a new name with --run",
        )
    elif dry_run:
        session.output.result(
            _document(run),
            f"{_lines_text(count)} to pay; nothing was sent, and the payees and the signing keys "
            "were not checked",
        )
    else:
        _pay(session, run, keys)


def _read_list(session: Session, file: BinaryIO, asset: str) -> list[Payment]:
    try:
        data = read_bounded(file, LIST_BYTES_MAX)
    except TooLarge as error:
        raise UsageError(f"nothing was sent, because of {file.name}: {error}; split it") from error
    session.view.require_node()
    decimals = session.view.require_decimals(asset)
    try:
        return read_payments(
            data, AmountColumn(decimals, is_stated=asset in session.asset_decimals)
        )
    except UsageError as error:
        raise UsageError(f"nothing was sent, because of {file.name}: {error}") from error


def _client_options(session: Session) -> dict[str, Any]:
    """Unlike the session's client, a run's clients retry, so that it outlasts a node's restart."""
    timeout_s = session.wait_timeout_s(WAIT_TIMEOUT_S)
    return {"chain_id": session.view.chain_id.hex(), "timeout": timeout_s}


# --- Before paying --------------------------------------------------------------------------------


def _look_up(session: Session, run: PayRun) -> None:
    with session.output.progress("looking for earlier payments", len(run.lines)) as progress:
        try:
            run.look_up(session.settings.node, _client_options(session), progress.update)
        except Unreachable as error:
            raise Unreachable(f"nothing was sent: {node_text(error)}; {SAFE_TO_REPEAT}") from error


def _check(session: Session, run: PayRun) -> Preview:
    """Return the preview of a run, or raise an error if it cannot be paid completely."""
    if conflicts := run.with_outcome("conflict"):
        session.unsaved_result = _document(run)
        names = [
            f"line {line.payment.line}: {line.detail}, by transaction "
            + node_text(line.transaction_id)
            for line in conflicts
        ]
        raise OperationFailed(
            f"nothing was sent, because the run {run.name} has already used the keys of these "
            "lines; inspect each transaction with `mbi tx status ID`, and remove its line from the "
            "file and from any total; a new --run would pay every line of the file, so choose one "
            f"only for new payments:{listing(names)}",
            reason=IdempotencyConflict.code,
        )
    balance = _balance(session, run)
    unpaid = run.with_outcome("not_sent")
    if _sum(unpaid) > balance:
        missing = session.view.amount_text(_sum(unpaid) - balance, run.asset)
        session.unsaved_result = _document(run)
        raise OperationFailed(
            f"nothing was sent, because {run.sender} has only "
            f"{session.view.amount_text(balance, run.asset)}, and must still pay "
            f"{_summary(session, run, unpaid)}; add {missing}, and repeat this command",
            reason=InsufficientBalance.code,
        )
    values = {"sender": run.sender, "to pay": _summary(session, run, unpaid)}
    if earlier := run.with_outcome("paid_earlier"):
        first = time_text(min(line.time_ms or 0 for line in earlier))
        values["paid earlier"] = f"{_summary(session, run, earlier)}, the first at {first}"
    values["balance"] = session.view.amount_text(balance, run.asset)
    preview = Preview(key_names=session.keys.names())
    preview.add(f"Run {run.name}", values)
    return preview


def _balance(session: Session, run: PayRun) -> int:
    page = session.view.get(f"/v1/accounts/{run.sender}/balances?asset={run.asset}")
    if page is None:
        raise OperationFailed(
            f"nothing was sent, because account {run.sender} is not registered; {SENDER_HINT}",
            reason=AccountUnknown.code,
        )
    return int(page["items"][0]["amount"])


# --- Paying ---------------------------------------------------------------------------------------


def _pay(session: Session, run: PayRun, keys: Sequence[SigningKey]) -> None:
    session.interruption_advice = f"some lines may have been paid; {SAFE_TO_REPEAT}"
    cause = None
    try:
        with (
            Client(session.settings.node, **_client_options(session)) as client,
            session.output.progress("paying", len(run.with_outcome("not_sent"))) as progress,
        ):
            run.pay(client, keys, progress.update)
    except Exception as error:  # Whatever has stopped the run, the user needs its results.
        cause = error
    finally:
        session.unsaved_result = _document(run)
    with reporting_outcome(f"the run {run.name}", SAFE_TO_REPEAT):
        _print_lines(session, run)
        if len(run.with_outcome(*PAID)) == len(run.lines):
            session.output.document(session.unsaved_result)
            return
    _raise_unpaid(run, cause)


def _print_lines(session: Session, run: PayRun) -> None:
    """Print the lines that are not paid, and then the totals."""
    if unpaid := [line for line in run.lines if line.outcome not in PAID]:
        rows = (
            (line.payment.line, _words(line.outcome), line.reason, line.key, line.transaction_id)
            for line in unpaid
        )
        session.output.table(("line", "outcome", "reason", "key", "transaction"), rows)
    totals = {
        _words(outcome): _summary(session, run, lines)
        for outcome in get_args(Outcome)
        if (lines := run.with_outcome(outcome))
    }
    session.output.fields(totals, title=f"Run {run.name}")


def _raise_unpaid(run: PayRun, cause: Exception | None) -> NoReturn:
    count = len(run.lines) - len(run.with_outcome(*PAID))
    summary = f"{count:,} of {_lines_text(len(run.lines))}"
    because = "" if cause is None else f" ({node_text(cause)})"
    if run.with_outcome("unknown"):
        raise OutcomeUnknown(
            f"{summary} may not be paid{because}; {SAFE_TO_REPEAT}; {GIVE_UP_FIRST}"
        ) from cause
    error_type = Unreachable if isinstance(cause, Unreachable) else OperationFailed
    raise error_type(
        f"the run has not paid {summary}{because}; remove the cause, and then {SAFE_TO_REPEAT}; "
        f"{GIVE_UP_FIRST}"
    ) from cause


# --- Describing a run -----------------------------------------------------------------------------


def _document(run: PayRun) -> Json:
    totals = {}
    for outcome in get_args(Outcome):
        lines = run.with_outcome(outcome)
        totals[outcome] = {"count": len(lines), "amount": str(_sum(lines))}
    return {
        "run": run.name,
        "sender": run.sender,
        "asset": run.asset,
        "totals": totals,
        "lines": [_line_document(line) for line in run.lines],
    }


def _line_document(line: Line) -> Json:
    return {
        "line": line.payment.line,
        "to": line.payment.to,
        "amount": str(line.payment.amount),
        "memo": line.payment.memo,
        "idempotency_key": line.key,
        "outcome": line.outcome,
        "transaction_id": line.transaction_id,
        "reason": line.reason,
        "detail": line.detail,
    }


def _sum(lines: Sequence[Line]) -> int:
    return sum(line.payment.amount for line in lines)


def _summary(session: Session, run: PayRun, lines: Sequence[Line]) -> str:
    return f"{_lines_text(len(lines))}, {session.view.amount_text(_sum(lines), run.asset)}"


def _lines_text(count: int) -> str:
    return "1 line" if count == 1 else f"{count:,} lines"


def _words(outcome: str) -> str:
    return outcome.replace("_", " ")
