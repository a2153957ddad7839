"""``mbi tx send-many``: shows a list of payments, pays it once, and reports every line."""

from collections.abc import Sequence
from typing import Any, BinaryIO

import click

from ledger.errors import TooLarge, quote_input
from ledger.instruments.accounts import address_of
from ledger.values import TITLE_SEPARATOR, PublicKey, format_address
from mbi.cli.common.base import (
    KEY_OPTIONS,
    OFFLINE_OPTIONS,
    PATH,
    MbiCommand,
    Session,
    require_asset_id,
    timeout_option,
)
from mbi.cli.common.confirm import YES_OPTION
from mbi.cli.common.staleness import stale_reason
from mbi.cli.common.uncertainty import reporting_outcome
from mbi.cli.tx.connecting import first_contact, sending_client_options
from mbi.cli.tx.default_sender import reject_foreign_keys
from mbi.cli.tx.operation_options import resolve_public_key
from mbi.cli.tx.outcomes import WAIT_TIMEOUT_S
from mbi.cli.tx.pay_run.job import Job
from mbi.cli.tx.pay_run.options import Options
from mbi.cli.tx.pay_run.paying import NEW_BLOCK_WAIT_S
from mbi.cli.tx.pay_run.report import SAFE_TO_REPEAT, document
from mbi.cli.tx.pay_run.trial import BAD_LINES_MAX
from mbi.cli.tx.sending_options import AT_OPTION, COSIGNER_OPTION, SENDER_OPTION, signers_option
from mbi.cli.tx.signing import resolve_sender
from mbi.errors import NotReady, UsageError
from mbi.pay_run.payment_list import LIST_BYTES_MAX, PaymentList, read_payments
from mbi.pay_run.run import REVISION_MAX, RUN_NAME, PayRun
from mbi.pay_run.sheet import require_writable, save_sheet
from mbi.pay_run.written_amounts import AmountColumn
from mbi.sdk.client import Client
from storage.files import path_exists, read_bounded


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
        signers_option(required=False),
        SENDER_OPTION,
        COSIGNER_OPTION,
        AT_OPTION,
        timeout_option(
            "How long to wait for a response (by default MBI_TIMEOUT, or 10), for progress "
            f"while paying ({WAIT_TIMEOUT_S:g}), and with an approval, for its window (no limit) "
            f"and for a new block ({NEW_BLOCK_WAIT_S:g})."
        ),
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
@click.option(
    "--ignore-column",
    "ignored_headings",
    multiple=True,
    metavar="HEADING",
    help="Neither check nor publish this column. Every row is then paid, whatever the column "
    "says. Repeatable.",
)
@click.option(
    "--revision",
    type=click.IntRange(1, REVISION_MAX),
    metavar="N",
    help="Pay a corrected list in place of the run's latest one. N is the next number, which the "
    "refusal of that list names. The first correction is 2.",
)
@click.option(
    "--again-after",
    type=_parse_run_name,
    metavar="RUN",
    help="Pay every line, although RUN has just paid some or all of them. It must be the "
    "latest such run, which the refusal names.",
)
@click.option(
    "--csv",
    "sheet",
    type=PATH,
    metavar="FILE",
    help="Write the list with each line's outcome, transaction, time and reason to this file, even "
    "if the run fails. An earlier sheet is moved to a numbered name, and any other file is "
    "refused.",
)
@click.option(
    "--out", type=PATH, help="Send nothing, and write the signatures to this new approval file."
)
@click.option("--approval", type=PATH, help="The approval file of the previous officer.")
@click.option(
    "--dry-run",
    is_flag=True,
    help=f"Sign nothing, and try every unpaid line, until {BAD_LINES_MAX:,} have failed. Exit with "
    "code 1 if a line would stay unpaid. With --sender, it needs no --from.",
)
def send_many(
    session: Session,
    /,
    file: BinaryIO,
    asset: str,
    name: str,
    ignored_headings: tuple[str, ...],
    **values: Any,
) -> None:
    r"""Pay each line of a CSV file exactly once.

    The file needs a header with the columns "to" and "amount", and may have a column "memo", which
    is public for ever. Amounts are written as 1250.50, not in minor units. The command shows the
    sum and what it ignores, and asks for confirmation. It sends nothing if a line is invalid, the
    balance is too low, or another column names another currency, has a mixed or forbidding status,
    or holds a reference that would be dropped.

    A run pays each address at most once, so it is safe to repeat the command. Another --run or
    another sender pays everybody again, but lines that another run has just paid need
    --again-after. Before its first payment, a run anchors the hash of its list, and from then on
    refuses any other. A corrected list needs --revision, and must keep every address that the run
    has paid.

    If the sender's keys are on several machines, the first officer signs with --cosigner, --at and
    --out. The next gives that file as --approval, with his own copy of the list and the same
    options. His command waits for the window and pays, or with --out, signs for a further officer.

    Exits with code 0 only if all lines are paid, now or earlier, or the approval is written, and
    with code 4 if the outcome of any line is unknown.

    \b
    Example:
      mbi tx send-many wages.csv --from employer --asset issuer/MYR --run wages-2031-02

    \b
    With two officers:
      mbi tx send-many aid.csv --sender TREASURY --asset issuer/MYR --run aid-2031-02 \
          --from alice --cosigner BOBS_PUBLIC_KEY --at 2h --out approval.json
      mbi tx send-many aid.csv --sender TREASURY --asset issuer/MYR --run aid-2031-02 \
          --from bob --approval approval.json
    """
    options = Options(**values)
    options.validate()
    if options.sheet is not None:
        require_writable(options.sheet)
    source = _read_list(session, file, require_asset_id(asset), ignored_headings)
    keys = [session.keys.open(signer) for signer in options.signers]
    address = resolve_sender(session, options.sender) or address_of(keys[0].public_key)
    run = PayRun(name, format_address(address), asset, source.payments)
    # Only the ledger knows who else signs for the shares of a title, such as a creditor.
    if options.sender is None and TITLE_SEPARATOR not in asset:
        later_keys = [bytes.fromhex(resolve_public_key(session, key)) for key in options.cosigners]
        reject_foreign_keys(
            session,
            [*(key.public_key for key in keys), *map(PublicKey, later_keys)],
            idempotency_keys=(line.key for line in run.lines),
            run_name=name,
        )
    session.interruption_advice = f"nothing was paid; {SAFE_TO_REPEAT}"
    with Client(session.settings.node, **sending_client_options(session)) as client:
        # If this fails, no result is written, because it could show paid lines as not sent.
        job = Job(session, client, run, options, keys)
        try:
            details = job.carry_out(source)
        except BaseException:
            session.unsaved_result = document(run) | session.unsaved_result
            try:
                _write_sheet(session, source, run, options, may_replace=job.has_results)
            except OSError as error:  # The first error says what has become of the payments.
                session.output.warn(f"{options.sheet} was not written: {error.strerror}")
            raise
    session.unsaved_result = document(run) | details
    with reporting_outcome(f"the run {run.name}", SAFE_TO_REPEAT):
        _write_sheet(session, source, run, options, may_replace=True)
        session.output.document(session.unsaved_result)


def _write_sheet(
    session: Session, source: PaymentList, run: PayRun, options: Options, *, may_replace: bool
) -> None:
    if options.sheet is None:
        return
    # A wrong file, or a question that was left open, must not cost the sheet of the real run.
    if path_exists(options.sheet) and not may_replace:
        session.output.note(f"{options.sheet} is left as it was, because this command paid nothing")
        return
    if earlier := save_sheet(options.sheet, source, run):
        session.output.note(f"moved the earlier sheet to {earlier}")
    session.output.note(f"wrote {options.sheet}")


def _read_list(
    session: Session, file: BinaryIO, asset: str, ignored_headings: Sequence[str]
) -> PaymentList:
    try:
        data = read_bounded(file, LIST_BYTES_MAX)
    except TooLarge as error:
        raise UsageError(f"nothing was sent, because of {file.name}: {error}; split it") from error
    with first_contact(session):
        if reason := stale_reason(session.client(), session.view.require_node()):
            raise NotReady(
                f"nothing was sent, because {reason}; repeat this command when that node has "
                "caught up, or with the --node of another"
            )
    decimals = session.view.require_decimals(asset)
    amounts = AmountColumn(decimals, is_stated=asset in session.asset_decimals)
    try:
        return read_payments(data, amounts, asset, ignored_headings)
    except UsageError as error:
        raise UsageError(f"nothing was sent, because of {file.name}: {error}") from error
