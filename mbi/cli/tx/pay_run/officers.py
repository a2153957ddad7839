"""The steps of the command for a sender whose keys are on several machines."""

from collections.abc import Sequence

from ledger.crypto import SigningKey
from ledger.errors import Expired, InsufficientSignatures, quote_for_shell
from ledger.values import PublicKey, time_text
from mbi.cli.common.base import Session
from mbi.cli.tx.operation_options import resolve_public_key
from mbi.cli.tx.pay_run.approval import Approval
from mbi.cli.tx.pay_run.approval_file import save_approval
from mbi.cli.tx.pay_run.options import Options
from mbi.cli.tx.pay_run.report import NEW_APPROVAL
from mbi.cli.tx.sender_keys import SenderKeys
from mbi.cli.tx.signing import expiry_ms
from mbi.errors import OperationFailed, UsageError
from mbi.pay_run.run import PayRun
from mbi.results import Json


def open_approval(
    session: Session,
    run: PayRun,
    keys: Sequence[SigningKey],
    sender_keys: SenderKeys,
    options: Options,
) -> Approval | None:
    """Return the approval that this officer continues or begins, or None if he pays alone.

    Raises:
        UsageError: The file does not fit the run, or the officer's keys do not fit the file.
        OperationFailed: The approval is superseded, or needs a key that was removed.
    """
    chain_id = session.view.chain_id
    own = [key.public_key for key in keys]
    if options.approval is not None:
        with session.output.progress("verifying the approval", len(run.lines)) as progress:
            approval = Approval.load(chain_id, run, options.approval, progress.update)
        if own:  # A dry run needs no key.
            _require_fitting_keys(approval, own, sender_keys, options)
        return approval
    if options.out is None:
        return None
    others = [
        PublicKey(bytes.fromhex(resolve_public_key(session, key))) for key in options.cosigners
    ]
    return Approval.begin(chain_id, run, own + others, expiry_ms(session, options.at))


def _require_fitting_keys(
    approval: Approval, own: Sequence[PublicKey], sender_keys: SenderKeys, options: Options
) -> None:
    if strangers := [key.hex() for key in own if key not in approval.signers]:
        raise UsageError(
            f"nothing was signed, because key {strangers[0]} is not a signer of the approval; "
            "check --from, or ask the first officer for a new approval with this --cosigner"
        )
    missing = [key.hex() for key in approval.missing_signers if key not in own]
    if removed := [key for key in missing if key not in sender_keys.weights]:
        raise OperationFailed(
            f"nothing was signed, because the approval also needs the key {removed[0]}, which was "
            f"removed from the sender; {NEW_APPROVAL}",
            reason=InsufficientSignatures.code,
        )
    if missing and options.out is None:
        raise UsageError(
            f"nothing was signed, because {options.approval} also needs the signatures of "
            f"{', '.join(missing)}; add --out FILE, and give that file to the next officer"
        )


def require_time_left(session: Session, approval: Approval) -> None:
    """Raise :class:`OperationFailed` if the window of an approval has closed."""
    if approval.until_ms < session.view.now_ms():
        raise OperationFailed(
            f"nothing was sent, because the approval expired at {time_text(approval.until_ms)}; "
            + NEW_APPROVAL,
            reason=Expired.code,
        )


def pass_on(session: Session, run: PayRun, approval: Approval, options: Options) -> Json:
    """Write an approval, say what the next officer does with it, and return its JSON fields."""
    out = options.out
    assert out is not None
    save_approval(out, approval.content)
    session.output.text(f"wrote {out}; nothing was sent")
    missing = [key.hex() for key in approval.missing_signers]
    progress = f"still to sign: {', '.join(missing)}" if missing else "all signers have signed"
    correction = ""
    if run.revision > 1 and not run.is_anchored:
        correction = f"; he adds --revision {run.revision} once he has checked the correction"
    repeat = ""
    if options.again_after is not None:
        repeat = f"; he adds --again-after {options.again_after} if he agrees to pay lines again"
    session.output.note(
        f"{progress}; before {time_text(approval.until_ms)}, the next officer runs `mbi tx "
        f"send-many` on his own copy of the list, with his own --from, and with: --approval "
        f"{quote_for_shell(out)} --sender {run.sender} --asset {quote_for_shell(run.asset)} "
        f"--run {run.name}{correction}{repeat}"
    )
    return {"file": str(out), "missing_signers": missing, "until_ms": approval.until_ms}


def signature_warning(approval: Approval) -> str:
    """Return the warning for an officer whose signatures will leave his machine."""
    return (
        "your signatures cannot be withdrawn, and are valid in every block that is dated up to "
        f"{time_text(approval.until_ms)}, so a correction of the list must begin with stopping the "
        "last officer's waiting command"
    )
