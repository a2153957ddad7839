"""Completes a draft, and signs it.

A *draft* is a transaction without its nonce, expiry and signers.

A transaction is valid during a *window* that ends at its expiry and has a length set by the
network, at most ten minutes. By default the current time is in the middle of the window, so a node
accepts the transaction even if the node's clock is ahead or behind. With ``--at``, the window opens
at the given time.
"""

import secrets
from collections.abc import Iterable, Sequence
from typing import Final

from ledger.crypto import SigningKey
from ledger.instruments.accounts import address_of
from ledger.json_codec import validate_asset_ids
from ledger.transaction import DecodedTransaction, decode_transaction, sign_transaction
from ledger.values import DAY_MS, Address, PublicKey, parse_address
from mbi.cli.common.base import Session
from mbi.cli.common.signals import stop_after_ctrl_c
from mbi.cli.common.units import parse_time, relative_time_text
from mbi.cli.tx.default_sender import reject_foreign_keys
from mbi.cli.tx.files import UnsignedTransaction
from mbi.errors import UsageError
from mbi.sdk.simulation import claims, require_time_left, require_valid_signatures, signature_states
from mbi.sdk.transactions import Transaction

AT_MS_MAX: Final = 366 * DAY_MS
"""How far ahead ``--at`` may be. A later time is almost certainly a typing error."""


def resolve_sender(session: Session, sender: str | None) -> Address | None:
    """Return the address for the value of ``--sender``, or None if the option was omitted."""
    return None if sender is None else parse_address(session.resolve_address(sender))


def sdk_transaction(session: Session, decoded: DecodedTransaction) -> Transaction:
    """Return a transaction in the form that the SDK takes."""
    return Transaction(decoded.wire, chain_id=session.view.chain_id.hex())


class InterruptibleKey:
    """A signer for the SDK that signs nothing after Ctrl-C."""

    def __init__(self, key: SigningKey) -> None:
        self.public_key = key.public_key
        self._key = key

    def sign(self, message: bytes) -> bytes:
        """Return the signature, or raise ``KeyboardInterrupt``."""
        stop_after_ctrl_c()
        return self._key.sign(message)


def expiry_ms(session: Session, at: str | None) -> int:
    """Return the end of the window for the value of ``--at``, or raise :class:`UsageError`."""
    view = session.view
    now_ms = view.now_ms()
    if at is None:
        return now_ms + view.window_ms // 2
    opens_ms = parse_time(at, "--at", now_ms, is_start=True)
    until_ms = opens_ms + view.window_ms
    if until_ms <= now_ms or opens_ms > now_ms + AT_MS_MAX:
        when = relative_time_text(opens_ms, now_ms)
        raise UsageError(f"--at must be within the next 366 days, got {when}")
    return until_ms


def prepare(
    session: Session, draft: UnsignedTransaction, signers: Sequence[PublicKey], at: str | None
) -> DecodedTransaction:
    """Complete a draft with its nonce, expiry and signers, without signing it.

    Args:
        session: The command's session.
        draft: The draft. Its default sender is the account of the first signer.
        signers: The public keys of all signers.
        at: The value of ``--at``, or None.

    Returns:
        The transaction with blank signatures. Signing it does not change its id.

    Raises:
        UsageError: ``at`` is malformed, has passed, or is too far ahead, or the draft has no
            sender and a signer suggests another than the default.
        LedgerError: Every node would reject the transaction, or an asset id is malformed.
    """
    validate_asset_ids(tuple(draft.operations), "operations")
    chain_id = session.view.chain_id
    # With no `keys`, nothing is signed. Each of the `cosigners` gets a blank signature.
    wire = sign_transaction(
        chain_id,
        sender=draft.sender or address_of(signers[0]),
        nonce=secrets.randbits(64),
        until_ms=expiry_ms(session, at),
        operations=draft.operations,
        memo=draft.memo or "",
        keys=(),
        cosigners=signers,
        idempotency_key=draft.idempotency_key or "",
    )
    decoded = decode_transaction(chain_id, wire)
    if draft.sender is None:
        reject_foreign_keys(
            session,
            signers,
            operations=draft.operations,
            idempotency_keys=[draft.idempotency_key] if draft.idempotency_key else [],
            is_draft=True,
        )
    return decoded


def signed_by(
    session: Session, decoded: DecodedTransaction, keys: Iterable[SigningKey]
) -> DecodedTransaction:
    """Return the transaction with the signatures of these keys added.

    Args:
        session: The command's session.
        decoded: The transaction. It must list the keys as signers.
        keys: The keys that sign.
    """
    transaction = sdk_transaction(session, decoded)
    for key in keys:
        stop_after_ctrl_c()
        transaction = transaction.sign(key)
    return transaction.decoded


def missing_signers(decoded: DecodedTransaction) -> list[str]:
    """Return the public keys, in hex, of the signers that have not signed yet.

    Raises:
        UsageError: One of the existing signatures is invalid.
    """
    require_valid_signatures(decoded)
    states = signature_states(decoded)
    return [key for key, state in states.items() if state == "not signed"]


def only_after_signing(keys: list[str]) -> str:
    """Return the end of an error message that lists the keys whose signatures are missing."""
    return f"only after these keys have signed it with `mbi tx sign`: {', '.join(keys)}"


def check_claims_before_signing(
    session: Session, decoded: DecodedTransaction, *, secret_is_public: bool
) -> None:
    """Check the claims of a transaction that the user could later post without any check.

    Args:
        session: The command's session. Its view must know the terms of the settlements.
        decoded: The transaction.
        secret_is_public: Whether to check only that each secret opens its hash lock.

    Raises:
        OperationFailed: A claim could fail.
        MbiError: Any other error of :meth:`mbi.Client.check_claims`.
    """
    view = session.view
    view.reject_wrong_secrets(decoded.transaction)
    if secret_is_public:
        return
    transaction = sdk_transaction(session, decoded)
    is_for_later = view.later_opening_ms(decoded.transaction) is not None
    if view.status is None or is_for_later:
        # The state in which the claims will run is unknown.
        for terms in view.terms_for(claims(decoded).values()):
            require_time_left(transaction, terms, view.now_ms())
    else:
        session.client().check_claims(transaction)
