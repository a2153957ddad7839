"""The steps of ``mbi tx send-many``, once its list is read and its keys are open."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ledger.crypto import SigningKey
from ledger.errors import InsufficientBalance
from ledger.instruments.transfers import DayLimitExceeded
from ledger.values import PublicKey
from mbi.cli.common.base import Session
from mbi.cli.common.confirm import confirm, terminal_turn
from mbi.cli.common.output import node_text
from mbi.cli.tx.pay_run import officers, report
from mbi.cli.tx.pay_run.approval import Approval
from mbi.cli.tx.pay_run.checks import require_payable, shortfall, survey
from mbi.cli.tx.pay_run.daily_limit import excess_over_daily_limit
from mbi.cli.tx.pay_run.memos import reject_changed_memos
from mbi.cli.tx.pay_run.options import Options
from mbi.cli.tx.pay_run.paying import ApprovalSender, KeySender, Sender, anchor_list, pay_lines
from mbi.cli.tx.pay_run.preview import describe_run
from mbi.cli.tx.pay_run.repeats import reject_repeat
from mbi.cli.tx.pay_run.revisions import require_latest_list
from mbi.cli.tx.pay_run.statement import PAID_ADDRESS_MISSING, StatementCheck
from mbi.cli.tx.pay_run.trial import try_run
from mbi.cli.tx.submitting import wait_for_window
from mbi.errors import (
    IntegrityViolation,
    MbiError,
    OperationFailed,
    OutcomeUnknown,
    RefusedByProxy,
    Unreachable,
)
from mbi.pay_run.anchor import read_anchors
from mbi.pay_run.payment_list import PaymentList
from mbi.pay_run.run import PayRun
from mbi.plurals import counted
from mbi.results import Json
from mbi.sdk.client import Client


class Job:
    """One use of the command. Creating it reads what the ledger knows about the run."""

    def __init__(
        self,
        session: Session,
        client: Client,
        run: PayRun,
        options: Options,
        keys: Sequence[SigningKey],
    ) -> None:
        self._session = session
        self._client = client
        self._run = run
        self._options = options
        self._keys = keys
        self._approval: Approval | None = None
        self._statement = StatementCheck(session, client, run)
        self.has_results = False
        """Whether the lines have been tried or paid, and not just refused or shown."""
        with _before_paying():
            self._payer = survey(session, client, run)
        latest = run.latest_anchor
        run.revision = options.revision or (1 if latest is None else latest.revision)

    def carry_out(self, source: PaymentList) -> Json:
        """Check and show the run, and then try it, sign it or pay it.

        Returns:
            The fields to add to the run's JSON document.
        """
        session, run, options = self._session, self._run, self._options
        self._approval = officers.open_approval(session, run, self._keys, self._payer.keys, options)
        self._check()
        sum_problems = self._sum_problems()
        preview = describe_run(session, run, source, self._payer, self._approval)
        will_sign = run.has_work and not options.dry_run
        if will_sign:
            preview.warnings += sum_problems.values()
        if will_sign and self._approval is not None and options.out is not None:
            preview.warnings.append(officers.signature_warning(self._approval))
        with terminal_turn():
            preview.show(session.output)
            if will_sign:
                confirm(self._question(), yes=options.yes)
        self.has_results = not will_sign
        if not run.has_work:
            report.report_nothing_to_pay(session, run, options)
            return {}
        if options.dry_run:
            return try_run(session, self._client, run, self._signers(), sum_problems)
        self._check_revision()  # The question may have waited for hours.
        if self._approval is not None:
            return self._approve(self._approval)
        self._pay(KeySender(self._client, run, self._keys))
        return {}

    def _question(self) -> str:
        count = len(self._run.with_outcome("not_sent"))
        subject = counted(count, "line")
        if self._run.revision > 1:
            subject += f" as revision {self._run.revision}"
        if self._options.out is not None:
            return f"Sign the approval of {subject}?"
        return f"Pay {subject}?" if count else f"Anchor revision {self._run.revision}?"

    def _signers(self) -> list[PublicKey]:
        if self._approval is not None:
            return self._approval.signers
        if self._keys:
            return [key.public_key for key in self._keys]
        return [PublicKey(bytes.fromhex(key)) for key in self._payer.keys.weights]

    # --- Checking ---------------------------------------------------------------------------------

    def _check(self) -> None:
        """Raise the first reason to send nothing, after a survey."""
        session, run = self._session, self._run
        require_latest_list(session, run, self._options)
        with _before_paying():
            if run.is_anchored:  # Any other list is refused for every conflict.
                reject_changed_memos(self._client, run)
            reject_repeat(self._session, self._client, run, self._options)
        require_payable(session, run, self._payer, self._signers(), self._options)
        if run.has_work and self._approval is not None:
            officers.require_time_left(session, self._approval)
        if run.has_work and run.revision > 1:
            self._check_revision()

    def _check_revision(self) -> None:
        """Raise an error if the run has a later list, or has paid an address that this lacks."""
        run = self._run
        known_anchors = run.anchors
        with _before_paying():
            self._read_news()
            if run.anchors != known_anchors and not run.is_anchored:
                # The refusal reports the lines, which another command may have paid meanwhile.
                run.look_up(self._client, run.with_outcome("not_sent"), lambda _: None)
        require_latest_list(self._session, run, self._options)
        if self._statement.unlisted:
            raise OperationFailed(
                f"nothing was paid, because the run {run.name} has paid addresses that this "
                "list lacks, so their owners could be paid twice. "
                + self._statement.describe_unlisted(),
                reason=PAID_ADDRESS_MISSING,
            )

    def _read_news(self) -> None:
        # The anchors come last, or the payments of a later revision could pass for old ones.
        if self._run.revision > 1:
            self._statement.read()
        self._run.anchors = read_anchors(self._client, self._run.sender, self._run.name)

    def _sum_problems(self) -> dict[str, str]:
        """Return the reasons why the lines cannot all be paid together, by error code."""
        session, run = self._session, self._run
        time_ms = session.view.now_ms()
        if self._approval is not None:
            time_ms = max(time_ms, self._approval.until_ms - session.view.window_ms)
        with _before_paying():
            excess = excess_over_daily_limit(session, self._client, run, self._signers(), time_ms)
        lack = shortfall(session, run, self._payer)
        if lack and self._options.out is not None:
            lack += " before the window opens"
        problems = {InsufficientBalance.code: lack, DayLimitExceeded.code: excess}
        return {code: text for code, text in problems.items() if text}

    # --- Signing and paying -----------------------------------------------------------------------

    def _approve(self, approval: Approval) -> Json:
        """Add this officer's signatures, and then pass the approval on, or pay it."""
        session = self._session
        with session.output.progress("signing", len(self._run.lines) + 1) as progress:
            approval.sign(self._keys, progress.update)
        if self._options.out is not None:
            return officers.pass_on(session, self._run, approval, self._options)
        wait_for_window(session, approval.transaction(None).decoded, may_wait=True)
        sender = ApprovalSender(session, self._client, approval)
        with _before_paying():  # Hours may have passed.
            self._payer = survey(session, self._client, self._run)
        self._check()
        self._pay(sender)
        return {}

    def _pay(self, sender: Sender) -> None:
        session, run = self._session, self._run
        if run.has_work:
            self._anchor(sender)
        self.has_results = True
        session.interruption_advice = f"some lines may have been paid; {report.SAFE_TO_REPEAT}"
        cause = None
        try:
            with session.output.progress("paying", len(run.with_outcome("not_sent"))) as progress:
                pay_lines(self._client, run, sender, progress.update)
        except Exception as error:  # Whatever has stopped the run, the user needs its results.
            cause = error
        is_outage = isinstance(cause, Unreachable) and not isinstance(cause, RefusedByProxy)
        if not is_outage and self._options.sheet is not None:
            self._look_up_times()
        failure = report.unpaid_error(session, run, self._options, cause)
        if not is_outage and run.revision > 1:
            failure = self._check_at_end(failure)
        report.print_lines(session, run)
        if failure is not None:
            raise failure from cause

    def _anchor(self, sender: Sender) -> None:
        """Return only once this list is the latest revision, and may be paid.

        The node may be behind, so the checks are repeated once the client has seen a recent block.
        It reads no older state after that. The anchor is sent even if it exists, and then fails.
        """
        run = self._run
        anchor_list(run, sender)
        with _before_paying():
            sender.wait_for_recent_block()
            run.look_up(self._client, run.with_outcome("not_sent"), lambda _: None)
        # Another command may have taken the number, or have paid a line of the previous list.
        self._check_revision()
        if not run.is_anchored:
            raise IntegrityViolation(
                "nothing was paid, because the node says both that the list has an anchor, and "
                "that it has none; check any proxy, or use another node"
            )
        with _before_paying():
            reject_changed_memos(self._client, run)
            reject_repeat(self._session, self._client, run, self._options)

    def _look_up_times(self) -> None:
        try:
            self._run.look_up_times(self._client)
        except MbiError as error:
            self._session.output.warn(
                f"the sheet lacks times ({node_text(error)}); repeat this command to add them"
            )

    def _check_at_end(self, failure: MbiError | None) -> MbiError | None:
        """Return the error of the whole run, after a last look for a late payment."""
        run = self._run
        try:
            self._read_news()
        except MbiError as error:
            return failure or Unreachable(
                "all lines are paid, but a late payment to a removed address could not be ruled "
                f"out ({node_text(error)}); to check, repeat this command with --dry-run and "
                f"--revision {run.next_revision}"
            )
        if not self._statement.unlisted or not run.is_anchored:
            return failure
        text = (
            f"an earlier command of the run {run.name} has meanwhile paid addresses that this list "
            "lacks. If their owners were also paid at a new address, they were paid twice, so ask "
            f"for one payment back. {self._statement.describe_unlisted()}"
        )
        if isinstance(failure, OutcomeUnknown):
            return OutcomeUnknown(f"{text}\n{failure}")
        return OperationFailed(text, reason=PAID_ADDRESS_MISSING)


@contextmanager
def _before_paying() -> Iterator[None]:
    """Say in the error of an outage that nothing was paid."""
    try:
        yield
    except Unreachable as error:
        advice = report.SAFE_TO_REPEAT
        raise Unreachable(f"nothing was paid: {node_text(error)}; {advice}") from error
