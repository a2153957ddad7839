"""Prints the outcome of a transaction, and advises the user if it is not known."""

from typing import Final

from ledger.records import VALIDITY_WINDOW_MS_MAX
from ledger.transaction import DecodedTransaction
from ledger.values import format_address, time_text
from mbi.cli.common.attribution import has_given_up_key
from mbi.cli.common.base import Session, path_segment
from mbi.cli.common.effects import created_ids
from mbi.cli.common.output import node_text
from mbi.cli.common.uncertainty import brief_node_errors, reporting_outcome
from mbi.errors import DuplicateTransaction, OperationFailed
from mbi.results import Json
from mbi.sdk.client import run_steps
from mbi.sdk.queries import is_development_chain, may_be_pruned, validate_transaction_id

WAIT_TIMEOUT_S: Final = 30.0
"""Default time to wait for a transaction to be finalized."""
UNKNOWN_CAUSES: Final = (
    "the node has no record of this transaction. If it was rejected or is a duplicate, the "
    "response to its submission had the reason. It may also have expired, be pending at another "
    "node, or never have been submitted"
)


@brief_node_errors()
def look_up(session: Session, transaction_id: str) -> Json:
    """Return the node's document of a transaction, whose ``status`` may be ``unknown``."""
    return dict(session.client().get(f"/v1/transactions/{path_segment(transaction_id)}"))


def wait_for_outcome(session: Session, transaction_id: str) -> Json:
    """Return a transaction's document once its status is final, and explain a delay to the user.

    Raises:
        OutcomeUnknown: The timeout has passed.
    """
    return session.client().wait(
        transaction_id,
        timeout=session.wait_timeout_s(WAIT_TIMEOUT_S),
        on_delay=lambda reason: report_delay(session, reason),
    )


def report_delay(session: Session, reason: str) -> None:
    """Tell the user a node's reason why a transaction is not final yet."""
    session.output.note(f"not final yet: {node_text(reason)}", "yellow")


# --- Known outcomes -------------------------------------------------------------------------------


def print_outcome(
    session: Session,
    outcome: Json,
    sent: DecodedTransaction | None = None,
    *,
    replayed: bool = False,
) -> None:
    """Print a transaction's status, or raise :class:`OperationFailed` if it did not succeed.

    Args:
        session: The command's session.
        outcome: The node's JSON document of the transaction.
        sent: The transaction or its repeat, if the command has it. ``outcome`` lacks the operations
            if it is the response to a submission, or if the node does not have the block.
        replayed: Whether the transaction is the original of a request that this command repeated.
    """
    summary = f"transaction {node_text(outcome['id'])} {outcome['status']}"
    if outcome["status"] == "duplicate":
        if sent is not None and not sent.transaction.operations:
            session.output.note("its idempotency key was given up earlier, and nothing was paid")
        raise DuplicateTransaction(outcome["id"], node_text(outcome["original_id"]))
    code = outcome.get("code") or ""
    if outcome["status"] in ("failed", "rejected", "expired"):
        explanation = node_text(f"{code}: {outcome.get('detail')}")
        raise OperationFailed(f"{summary}: {explanation}", reason=code)
    if outcome.get("height") is not None:
        summary += f" in block {node_text(outcome['height'])}"
    if sent is None:
        created = []
        is_given_up = has_given_up_key(outcome)
    else:
        created = _created(sent)
        is_given_up = has_given_up_key(outcome | {"operations": list(sent.transaction.operations)})
    if is_given_up:
        summary += "; its idempotency key is given up, and nothing was paid"
        if sent is not None:
            sender = format_address(sent.transaction.sender)
            summary += f"; {given_up_text(sender, sent.transaction.idempotency_key)}"
    elif replayed:
        summary += "; it carried out this request earlier, so nothing more was done"
    findings = {"created": created, "replayed": replayed, "is_given_up": is_given_up}
    session.output.result(outcome | findings, summary)
    for item in created:
        session.output.text(f"{item['kind']} {item['id']}")
    note_if_pending(session, outcome)


def given_up_text(sender: str, key: str) -> str:
    """Say for what a given-up key vouches. Any mistyped key can be given up too."""
    return (
        f"the key {key} of {sender} has paid nothing, and can no longer be used; this says "
        "nothing about any other key or sender"
    )


def print_replay(session: Session, original_id: str, repeat: DecodedTransaction) -> None:
    """Print the outcome of the transaction that ``repeat`` is a duplicate of.

    Raises:
        DuplicateTransaction: The signers do not belong to the sender. The user may be a payee who
            was handed the draft of an old payment, and must not take it for a new one.
        OutcomeUnknown: The node refused a lookup, or the outcome could not be printed.
    """
    validate_transaction_id(original_id)  # It is the node's text, and goes into a command.
    lookup = session.command_line("tx", "wait", original_id)
    advice = repeat_advice(repeat, lookup, has_signed_file=False)
    with reporting_outcome(f"transaction {original_id}", advice):
        address = format_address(repeat.transaction.sender)
        with brief_node_errors():
            sender = session.client().get(f"/v1/accounts/{address}")
        senders_keys = {bytes.fromhex(key["public_key"]) for key in sender["account"]["keys"]}
        if senders_keys.isdisjoint(repeat.transaction.signers):
            raise DuplicateTransaction(repeat.id.hex(), original_id)
        session.transaction_id = original_id
        # The original has succeeded, even if the node has pruned its block and no longer knows it.
        outcome = {**look_up(session, original_id), "status": "finalized"}
        print_outcome(session, outcome, repeat, replayed=True)


def _created(decoded: DecodedTransaction) -> list[Json]:
    """Return the ``kind`` and ``id`` of each account or settlement that a transaction creates."""
    created = []
    for operation in decoded.transaction.operations:
        ids = created_ids(operation, decoded.transaction.sender)
        created += [{"kind": kind, "id": text} for kind, text in ids.items()]
    return created


def note_if_pending(session: Session, outcome: Json) -> None:
    """Keep the user from taking a pending transaction for one that has succeeded."""
    if outcome["status"] == "pending":
        wait = session.command_line("tx", "wait", node_text(outcome["id"]))
        session.output.note(
            f"the transaction is not final and can still fail; wait for its outcome with: {wait}",
            "yellow",
        )


# --- Unknown outcomes -----------------------------------------------------------------------------


def repeat_advice(decoded: DecodedTransaction, lookup: str, *, has_signed_file: bool) -> str:
    """Say what the user may repeat, and end with ``lookup``, the command that shows the outcome."""
    if decoded.transaction.idempotency_key:
        return f"repeating it with the same idempotency key is safe; find out with: {lookup}"
    if has_signed_file:
        return (
            "submitting the same signed file again is safe, but signing it again can make it "
            f"happen twice; find out with: {lookup}"
        )
    return (
        "repeating this command can make it happen twice, so do that only if the following "
        f"command shows that the transaction failed or expired: {lookup}"
    )


def lookup_advice(session: Session, transaction_id: str) -> str:
    """Return the advice on an undecided transaction of which the command has only the id."""
    return (
        "the transaction may have succeeded, or may still succeed, so do not sign it again yet; "
        "find out with: " + session.command_line("tx", "wait", transaction_id)
    )


def advice_after_waiting(session: Session, transaction_id: str) -> str:
    """Return how the user can learn the outcome of a transaction for which a wait has timed out."""
    # The status is read first, so that the lookup covers every block up to the time in the status.
    status = session.client().get("/v1/status")
    document = look_up(session, transaction_id)
    if document["status"] != "unknown":
        if status["ready"]:
            return "the node has it, and it may still succeed; wait again"
        return (
            "it may still succeed, but this node cannot tell until it is ready; ask another node "
            "with --node URL, or ask the operator"
        )
    safe_repeat = (
        "submit the same signed file again if you have one (never the draft), or, if the "
        "transaction had an idempotency key, repeat it with that key"
    )
    if may_be_pruned(document):
        return f"this node cannot rule out that it succeeded; {safe_repeat}"
    later = "ask again later"
    if not status["ready"]:
        later = f"ask another node, because this one is not ready: {node_text(status['reason'])}"
    warning = old_chain_warning(session, status, document)
    beware = f"Beware: {warning}. " if warning else ""
    old_chain_condition = "; (4) no old chain has executed it" if warning else ""
    return (
        f"to get a definite answer, {safe_repeat}. If you cannot, or the node rejects the repeat, "
        "find its expiry, which the earlier error or `mbi tx decode` prints. This node's latest "
        f"block is dated {time_text(status['time_ms'])}. Unless the expiry is earlier, {later}. "
        f"{beware}Sign it again, with the same idempotency key if it had one, only if all of this "
        "is true: (1) its expiry is earlier than that block; (2) its id is exact; (3) it was "
        f"signed for the network at {session.client().url}{old_chain_condition}"
    )


def old_chain_warning(session: Session, status: Json, document: Json) -> str | None:
    """Return the warning about an unknown transaction, for a document whose history starts at 0.

    A development network needs none, because its money is only for tests.
    """
    if run_steps(session.client(), is_development_chain, status):
        return None
    began_ms = document["first_time_ms"]
    # The user may know only the expiry, which can lie after the old chain's last block.
    latest_expiry_ms = began_ms + VALIDITY_WINDOW_MS_MAX
    return (
        f"this chain began at {time_text(began_ms)}. If it continues an export, only the old chain "
        "knows an earlier transaction, even one that was paid. Such a transaction's expiry can be "
        f"as late as {time_text(latest_expiry_ms)}. Ask the operators to look it up there before "
        "you sign it again or refund it"
    )
