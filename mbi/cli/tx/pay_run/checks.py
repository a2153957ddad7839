"""Reads the state of a run from the ledger, and refuses a run that cannot be paid."""

from collections.abc import Sequence
from typing import NamedTuple

from ledger.errors import InsufficientBalance, InsufficientSignatures
from ledger.values import PublicKey
from mbi.cli.common.base import Session
from mbi.cli.tx.pay_run.options import Options
from mbi.cli.tx.pay_run.report import NEW_APPROVAL, conflict_advice, summary, without_revision
from mbi.cli.tx.sender_keys import SenderKeys, read_sender_keys
from mbi.errors import IdempotencyConflict, OperationFailed, UsageError
from mbi.pay_run.anchor import read_anchors
from mbi.pay_run.payment_list import listing, memo_problem
from mbi.pay_run.run import PayRun, total
from mbi.sdk.client import Client


class Payer(NamedTuple):
    """The state of the paying account."""

    keys: SenderKeys
    balance: int
    """The available amount of the run's asset, in minor units."""


def survey(session: Session, client: Client, run: PayRun) -> Payer:
    """Update the lines and the anchors of a run, and return the state of its sender.

    The same run may be paying elsewhere, so the order of the reads matters. A balance that was read
    after the keys could lack money for lines that seemed unpaid. An anchor that was read before the
    keys could seem to be missing, although lines are paid.
    """
    lines = run.with_outcome("not_sent")
    keys = read_sender_keys(client, run.sender)
    page = client.get(f"/v1/accounts/{run.sender}/balances", asset=run.asset)
    with session.output.progress("looking for earlier payments", len(lines)) as progress:
        run.look_up(client, lines, progress.update)
    run.anchors = read_anchors(client, run.sender, run.name)
    return Payer(keys=keys, balance=int(page["items"][0]["amount"]))


def require_payable(
    session: Session, run: PayRun, payer: Payer, signers: Sequence[PublicKey], options: Options
) -> None:
    """Raise an error unless the lines that were not sent may be signed."""
    if not options.dry_run:  # It reports them together with the other bad lines.
        _reject_damaged_memos(run)
    if not run.is_anchored:
        _reject_conflicts(run)
    if run.has_work:
        _require_signers(payer.keys, signers, options)
    # The money for an approval may arrive until its window opens, and a dry run reports it later.
    must_have_money = options.out is None and not options.dry_run
    if must_have_money and (text := shortfall(session, run, payer)):
        raise OperationFailed(
            f"nothing was sent, because {text}, and repeat this command",
            reason=InsufficientBalance.code,
        )


def _reject_damaged_memos(run: PayRun) -> None:
    # A paid line is not checked, because it must keep the memo with which it was paid.
    problems = [
        f"line {line.payment.line}: {problem}"
        for line in run.with_outcome("not_sent")
        if (problem := memo_problem(line.payment.memo))
    ]
    if problems:
        raise UsageError(
            f"nothing was sent; correct these lines:{listing(problems, len(problems))}"
        )


def _require_signers(keys: SenderKeys, signers: Sequence[PublicKey], options: Options) -> None:
    strangers = ", ".join(signer.hex() for signer in signers if not keys.weight_of(signer))
    if options.approval is not None:
        if keys.total_weight(signers) < keys.threshold:
            removed = f"the key {strangers} was removed from the sender, and " if strangers else ""
            raise OperationFailed(
                f"nothing was sent, because {removed}the approval's signers no longer reach the "
                f"transfer threshold of {keys.address}; {NEW_APPROVAL}",
                reason=InsufficientSignatures.code,
            )
        return
    advice = "add a key with --from, or one on another machine with --cosigner and --out"
    if strangers:
        advice = (
            f"{strangers} is not, or no longer, a key of it, so check --sender, or use one of its "
            "present keys"
        )
    keys.require_threshold(signers, advice)
    # A wrong --sender, such as the first officer's own account, would pay the list.
    if strangers and options.out is not None:
        raise OperationFailed(
            f"nothing was signed, because {strangers} is not a key of the sender "
            f"{keys.address}; name the officers' account with --sender, or correct --cosigner"
        )


def shortfall(session: Session, run: PayRun, payer: Payer) -> str | None:
    """Describe the money that the sender lacks, or return None if it has enough."""
    unpaid = run.with_outcome("not_sent")
    missing = total(unpaid) - payer.balance
    if missing <= 0:
        return None
    return (
        f"{run.sender} has only {session.view.amount_text(payer.balance, run.asset)}, and must "
        f"still pay {summary(session, run, unpaid)}; add "
        + session.view.amount_text(missing, run.asset)
    )


def _reject_conflicts(run: PayRun) -> None:
    if not run.with_outcome("conflict"):
        return
    remedy = "remove the line from the file and from any total"
    if run.revision > 1:  # The statement's check would demand the line back.
        remedy = without_revision(run)
    raise OperationFailed(
        f"nothing was sent, because {conflict_advice(run, remedy)}",
        reason=IdempotencyConflict.code,
    )
