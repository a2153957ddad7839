"""``mbi tx give-up``: uses up an idempotency key, so that its request can never take effect."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from ledger.crypto import SigningKey
from ledger.errors import InvalidAddress
from ledger.instruments.accounts import address_of
from ledger.json_codec import to_json
from ledger.values import ADDRESS_PREFIX, format_address, parse_address
from mbi.cli.common.base import (
    CHAIN_ID_OPTION,
    KEY_OPTIONS,
    PATH,
    MbiCommand,
    Session,
    timeout_option,
)
from mbi.cli.common.confirm import YES_OPTION, Preview, confirm, terminal_turn
from mbi.cli.common.effects import MISTYPED_KEY_WARNING
from mbi.cli.common.key_hints import strangers_hint
from mbi.cli.common.output import node_text
from mbi.cli.common.uncertainty import reporting_outcome, unknown_outcome
from mbi.cli.tx.connecting import first_contact, sending_client_options
from mbi.cli.tx.default_sender import reject_foreign_keys
from mbi.cli.tx.files import UnsignedTransaction, write_file
from mbi.cli.tx.outcomes import WAIT_TIMEOUT_S, given_up_text
from mbi.cli.tx.sender_keys import read_sender_keys
from mbi.cli.tx.sending_options import SENDER_OPTION, parse_idempotency_key, signers_option
from mbi.cli.tx.signing import InterruptibleKey, resolve_sender
from mbi.errors import IdempotencyConflict, OutcomeUnknown, UsageError
from mbi.pay_run.anchor import read_anchors
from mbi.pay_run.run import RUN_NAME
from mbi.results import Receipt
from mbi.sdk.client import Client
from mbi.sdk.requests import Request

_REPEAT: Final = (
    "the key may not be given up, so do not refund or pay in another way; remove the cause, and "
    "repeat this command"
)


@click.command(
    "give-up",
    cls=MbiCommand,
    params=[
        signers_option(required=False),
        SENDER_OPTION,
        timeout_option(
            "How long to wait for a response (by default MBI_TIMEOUT, or 10), and for finality "
            f"({WAIT_TIMEOUT_S:g})."
        ),
        YES_OPTION,
        CHAIN_ID_OPTION,
        *KEY_OPTIONS,
    ],
)
@click.argument("key", metavar="IDEMPOTENCY_KEY", type=parse_idempotency_key)
@click.option(
    "--out",
    type=PATH,
    help="Send nothing, and write a draft for `mbi tx sign` to this new file. It needs --sender.",
)
def give_up(
    session: Session,
    key: str,
    signers: tuple[str, ...],
    sender: str | None,
    out: Path | None,
    yes: bool,
) -> None:
    r"""Make sure that a payment can never take effect.

    The command uses up an idempotency key, with a transaction that pays nothing. Do so before you
    pay in another way or to another address, or refund outside the ledger or from another account.
    The key of a line of `mbi tx send-many` is RUN/ADDRESS.

    Exits with code 0 only if the key is given up, now or earlier. Exits with code 1 if a
    transaction has already used it, and with code 4 if the outcome is unknown: do not refund or pay
    again in either case. A mistyped key can be given up too, so check the sender and every
    character of the key. The answer holds only for those, and is the node's word.

    A refund from the same account should use the payment's own key instead, which is impossible
    once that key is given up. The command is safe to repeat, but refund only once.

    Never give up the key of a claim of a hash lock that you have submitted, and never send a claim
    under a key that you have tried to give up. The claim would fail, but still publish its secret.

    \b
    Example:
      mbi tx give-up invoice-17 --from alice

    \b
    With two officers:
      mbi tx give-up aid-2031-02/mbi1... --sender TREASURY --out draft.json
      mbi tx sign draft.json --from alice --cosigner BOBS_PUBLIC_KEY --at 2h --out partial.json
      mbi tx sign partial.json --from bob --out signed.json
      mbi tx submit signed.json --wait
    """
    if out is not None:
        if sender is None or signers:
            raise UsageError("a draft is not signed, so --out needs --sender, and takes no --from")
        _write_draft(session, key, sender, out)
        return
    if not signers:
        raise UsageError("specify the signing key with --from KEY, or write a draft with --out")
    keys = [session.keys.open(name) for name in signers]
    address = format_address(resolve_sender(session, sender) or address_of(keys[0].public_key))
    with first_contact(session):
        session.view.require_node()
    if sender is None:
        reject_foreign_keys(session, [signer.public_key for signer in keys], idempotency_keys=[key])
    _reject_capitals(session, address, key)
    receipt = _earlier_receipt(session, address, key)
    if receipt is None:
        _confirm(session, address, key, keys, yes=yes)
        receipt = _send(session, address, key, keys)
    _report(session, address, key, receipt)


def _report(session: Session, address: str, key: str, receipt: Receipt) -> None:
    result = {"sender": address, "idempotency_key": key, "id": receipt.id}
    when = "earlier" if receipt.replayed else "now"
    with reporting_outcome(f"giving up {key}", _REPEAT):
        session.output.result(
            result | {"is_given_up": True, "replayed": receipt.replayed},
            f"given up {when}, by transaction {receipt.id}; {given_up_text(address, key)}",
        )


def _write_draft(session: Session, key: str, sender: str, out: Path) -> None:
    address = resolve_sender(session, sender)
    assert address is not None
    if session.view.status is not None:
        _reject_capitals(session, format_address(address), key)
        # This spares the officers a signature if the key is already used, or is mistyped.
        if receipt := _earlier_receipt(session, format_address(address), key):
            _report(session, format_address(address), key, receipt)
            return
        if doubt := _doubt(session, format_address(address), key):
            session.output.warn(doubt)
    draft = UnsignedTransaction(operations=(), idempotency_key=key, sender=address)
    write_file(session, to_json(draft), draft.operations, out, summary={})
    session.output.note(
        "the key is not given up yet; the officers sign this draft with `mbi tx sign`, and submit "
        "it with `mbi tx submit`; see: mbi tx give-up --help"
    )


def _earlier_receipt(session: Session, sender: str, key: str) -> Receipt | None:
    """Return the receipt of giving up, or None for an unused key. Raise if it is too late."""
    (used,) = session.client().look_up(sender, [Request(idempotency_key=key)])
    if used is None:
        return None
    if used.use != "given_up":
        raise _too_late(session, sender, key, used.transaction_id)
    return Receipt(id=used.transaction_id, height=None, replayed=True)


def _confirm(
    session: Session, sender: str, key: str, keys: Sequence[SigningKey], *, yes: bool
) -> None:
    sender_keys = read_sender_keys(session.client(), sender)
    signers = [signer.public_key for signer in keys]
    advice = (
        "add a key with --from, or for keys on other machines, write a draft with --out in place "
        "of --from"
    )
    if strangers := [signer for signer in signers if not sender_keys.weight_of(signer)]:
        advice = strangers_hint(strangers, "that account")
    sender_keys.require_threshold(signers, f"the key is not given up; {advice}")
    preview = Preview(key_names=session.keys.names())
    preview.add("Give up for ever", {"sender": sender, "idempotency key": key})
    preview.warnings.append(_doubt(session, sender, key) or MISTYPED_KEY_WARNING)
    with terminal_turn():
        preview.show(session.output)
        confirm("Give up this key?", yes=yes)


def _doubt(session: Session, sender: str, key: str) -> str | None:
    """Return the reason why a key that looks like that of a pay run may be mistyped, if any."""
    name, _, address = key.partition("/")
    if not address.lower().startswith(f"{ADDRESS_PREFIX}1"):
        return None
    harm = "giving up a mistyped key stops no payment"
    try:
        parse_address(address)
    except InvalidAddress as error:
        return f"no pay run has this key ({error}); {harm}"
    if not _is_anchored_run(session, sender, name):
        return f"this sender has anchored no run {name}, so check the name and the sender; {harm}"
    return None


def _reject_capitals(session: Session, sender: str, key: str) -> None:
    # A list may have its addresses in capitals, but the keys of its run never do.
    name, _, address = key.partition("/")
    has_capitals = address != address.lower() and address.lower().startswith(f"{ADDRESS_PREFIX}1")
    if has_capitals and _is_anchored_run(session, sender, name):
        raise UsageError(
            f"nothing was given up, because the run {name} writes addresses in lower case, so this "
            f"key would stop no payment; repeat this command with the key {key.lower()}"
        )


def _is_anchored_run(session: Session, sender: str, name: str) -> bool:
    return bool(RUN_NAME.fullmatch(name) and read_anchors(session.client(), sender, name))


def _send(session: Session, sender: str, key: str, keys: Sequence[SigningKey]) -> Receipt:
    session.interruption_advice = _REPEAT
    with Client(session.settings.node, **sending_client_options(session)) as client:
        try:
            return client.account(*map(InterruptibleKey, keys), address=sender).give_up(key)
        except IdempotencyConflict as error:
            raise _too_late(session, sender, key, node_text(error.transaction_id)) from error
        except OutcomeUnknown as error:
            raise unknown_outcome(f"giving up {key}", error, _REPEAT) from error


def _too_late(session: Session, sender: str, key: str, original_id: str) -> IdempotencyConflict:
    session.unsaved_result = {"is_given_up": False, "original_id": original_id}
    return IdempotencyConflict(
        f"it is too late to give up the key {key} of {sender}, because it was already used, "
        "probably for the payment; do not refund it or pay it again before you have inspected "
        f"that transaction: {session.command_line('tx', 'status', original_id)}",
        IdempotencyConflict.code,
        original_id,
    )
