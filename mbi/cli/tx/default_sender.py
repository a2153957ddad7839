"""Applies the rule of :mod:`mbi.sdk.default_sender` to a command that has no ``--sender``."""

from collections.abc import Iterable, Sequence
from typing import Final

from ledger.operation import Operation
from ledger.values import PublicKey
from mbi.cli.common.base import Session
from mbi.pay_run.anchor import read_anchors
from mbi.sdk.client import run_steps
from mbi.sdk.default_sender import (
    find_advice,
    find_doubt,
    find_foreign_key,
    finishing_advice,
    naming_advice,
    refusal_error,
)

_OPTION: Final = "`--sender ADDRESS`"
_DRAFT_OPTION: Final = f"{_OPTION} (for `mbi tx sign`, in a new draft)"


def reject_foreign_keys(
    session: Session,
    signers: Sequence[PublicKey],
    *,
    operations: Sequence[Operation] = (),
    idempotency_keys: Iterable[str] = (),
    run_name: str | None = None,
    is_draft: bool = False,
) -> None:
    """Raise :class:`UsageError` if a key suggests another sender than the first key's account.

    Args:
        session: The command's session.
        signers: The public keys of all signers, including those who sign later.
        operations: The operations, which may name further accounts that sign.
        idempotency_keys: The idempotency keys that the command would use.
        run_name: The name of the pay run that the command would pay, if any.
        is_draft: Whether the sender may have to be named in a draft.
    """
    doubt = find_doubt(signers, operations)
    if doubt is None:
        return
    option = _DRAFT_OPTION if is_draft else _OPTION
    if session.view.status is None:
        advice = (
            f"The command is offline, because {session.view.offline_reason}, so first make sure "
            f"that no earlier attempt has paid from that account. {naming_advice(option)}"
        )
        raise refusal_error(doubt, doubt.keys[0], advice)
    client = session.client()
    foreign_key = run_steps(client, find_foreign_key, doubt)
    if foreign_key is None:
        return
    session.view.reject_stale_node()  # It could lack a new key, or an earlier payment.
    if run_name is not None and read_anchors(client, doubt.sender, run_name):
        advice = finishing_advice(f"begun the run {run_name}", option)
    else:
        advice = run_steps(client, find_advice, doubt.sender, idempotency_keys, option)
    raise refusal_error(doubt, foreign_key, advice)
