"""Hints for a user who signs with the new key or an old key of an account whose keys changed."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from ledger.errors import AccountUnknown, InsufficientSignatures
from ledger.transaction import Transaction
from ledger.values import PublicKey, format_address
from mbi.cli.common.node_view import NodeView
from mbi.errors import MbiError, OperationFailed

SENDER_HINT: Final = (
    "if this key was added to an existing account, name that account with `--sender ADDRESS`"
)
NEW_DRAFT_HINT: Final = f"{SENDER_HINT} in a new draft"
"""The hint for commands that take the sender from a file, and so have no ``--sender``."""


def strangers_hint(strangers: Iterable[PublicKey], account: str) -> str:
    """Return the hint about signing keys that do not belong to an account."""
    keys = ", ".join(key.hex() for key in strangers)
    return (
        f"{keys} is not, or no longer, a key of {account}, so check --sender, or use one of its "
        "present keys"
    )


def is_sender_unknown(view: NodeView, transaction: Transaction) -> bool:
    """Return whether the node says that the sender is not registered."""
    with suppress(MbiError):
        path = f"/v1/accounts/{format_address(transaction.sender)}"
        return view.get(path) is None
    return False


@contextmanager
def key_hints(view: NodeView, transaction: Transaction, *, is_from_file: bool) -> Iterator[None]:
    """Add a hint to the error for an unknown sender, or for a key that its account lacks.

    Args:
        view: Provides the accounts.
        transaction: The transaction that is submitted or simulated.
        is_from_file: Whether it is from a signed file, whose sender no option can change.
    """
    try:
        yield
    except OperationFailed as error:
        hint = None
        # The unknown account could also be another one, such as a receiver.
        if error.reason == AccountUnknown.code and is_sender_unknown(view, transaction):
            hint = NEW_DRAFT_HINT if is_from_file else SENDER_HINT
        elif error.reason == InsufficientSignatures.code:
            with suppress(MbiError):
                hint = _hint_about_signers(view, transaction)
        if hint is not None:
            error.args = (f"{error}; {hint}",)
        raise


def _hint_about_signers(view: NodeView, transaction: Transaction) -> str | None:
    """Name the signers that are foreign to the first acting account that lacks signatures."""
    sources = [operation.source for operation in transaction.operations if operation.source]
    for actor in map(format_address, [transaction.sender, *sources]):
        found = view.get(f"/v1/accounts/{actor}")
        if found is None:
            continue
        weights = {key["public_key"]: int(key["weight"]) for key in found["account"]["keys"]}
        weight = sum(weights.get(signer.hex(), 0) for signer in transaction.signers)
        strangers = [signer for signer in transaction.signers if signer.hex() not in weights]
        if strangers and weight < int(found["account"]["transfer_threshold"]):
            return strangers_hint(strangers, actor)
    return None
