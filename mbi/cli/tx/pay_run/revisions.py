"""Holds a run to the latest revision of its list.

A key stops a second payment only to the same address. A corrected address has a new key, and last
month's name makes most of this month's lines look paid. Both change the hash of the list.

Any other list needs the next number, which the user states. It is never chosen for him, so an
option that is left in an old command does no harm, and of two simultaneous corrections only one
gets its anchor.
"""

from typing import Final

from ledger.instruments.anchors import AnchorExists
from ledger.values import time_text
from mbi.cli.common.base import Session
from mbi.cli.tx.pay_run.options import Options
from mbi.cli.tx.pay_run.report import (
    LATE_PAYMENTS,
    NEW_PAYDAY,
    give_up_command,
    print_lines,
)
from mbi.errors import OperationFailed
from mbi.pay_run.run import PAID, Anchor, PayRun
from mbi.plurals import counted

ANCHOR_MISSING: Final = "anchor_missing"
"""The reason in the error for a run without an anchor that has paid lines, or is to be revised."""


def require_latest_list(session: Session, run: PayRun, options: Options) -> None:
    """Raise :class:`OperationFailed` unless the list is the latest revision, or may become it."""
    latest = run.latest_anchor
    if run.is_anchored or options.revision == run.next_revision:
        return
    paid = run.with_outcome(*PAID)
    if latest is not None:
        reason = AnchorExists.code
        text = _other_list_text(session, run, options, latest)
    elif paid and (options.revision is not None or run.with_outcome("not_sent")):
        reason = ANCHOR_MISSING
        first = time_text(min(line.time_ms or 0 for line in paid))
        text = (
            f"the run {run.name} began no later than {first} without an anchor, so its list is "
            f"unknown.\n{NEW_PAYDAY}\nTo continue the run, take its current list, "
            + revising(session, run, options)
        )
    elif options.revision is not None:
        raise not_begun(run)
    else:
        return
    print_lines(session, run)
    raise OperationFailed(f"nothing was sent, because {text}", reason=reason)


def not_begun(run: PayRun) -> OperationFailed:
    """Return the error for ``--revision`` with a run of which the ledger has no trace."""
    return OperationFailed(
        f"nothing was sent, because {run.sender} has not begun a run {run.name}, so there is "
        "nothing to revise; check --run and --sender, and only if nothing has been sent for this "
        "payday, leave out --revision",
        reason=ANCHOR_MISSING,
    )


def _other_list_text(session: Session, run: PayRun, options: Options, latest: Anchor) -> str:
    dated = f"revision {latest.revision}, which was anchored at {time_text(latest.time_ms)}"
    same = run.revisions_with_this_list
    if latest.revision in same:
        return (
            f"the run {run.name} already has this list as {dated}.\n{NEW_PAYDAY}\n"
            "To finish the run, repeat this command without --revision."
        )
    cause = f"the run {run.name} has another list or asset"
    if same:
        cause = f"this list is revision {same[-1]} of the run {run.name}, which is superseded"
    if options.revision is not None:
        cause += f", and its next revision is {run.next_revision}, not {options.revision}"
    paid_count = len(run.with_outcome(*PAID))
    finishing = (
        f"The run has paid {paid_count:,} of these {counted(len(run.lines), 'line')} "
        f"as they stand. Its latest list is {dated}. To finish the run, use that file, without "
        "--revision."
    )
    # An unknown list is often the next payday's, but a superseded one is rarely meant to be paid.
    first, second = (finishing, NEW_PAYDAY) if same else (NEW_PAYDAY, finishing)
    return (
        f"{cause}.\n{first}\n{second}\n"
        "A correction starts from that file too, because an older one would bring back removed "
        f"lines. Edit it, {revising(session, run, options)}"
    )


def revising(session: Session, run: PayRun, options: Options) -> str:
    """Return the advice for paying a corrected list as the next revision of a run."""
    give_up = give_up_command(session, run, options, f"{run.name}/OLD_ADDRESS", "give-up.json")
    return (
        "make sure that all earlier commands of the run have ended, and pay it with "
        f"--revision {run.next_revision}.\n"
        "If an earlier command crashed, was interrupted or left an outcome unknown, "
        f"{LATE_PAYMENTS}. Then first give up the key of each address that you have replaced or "
        f"removed:\n  {give_up}"
    )
