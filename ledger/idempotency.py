"""Idempotency keys, which let a request take effect at most once (protocol section 2.8).

The block rules prevent the replay of one transaction, but not a second transaction for the same
payment. The sender can therefore name its *request*, which is the operations and the memo, with an
idempotency key. Of all transactions of one sender with one key, at most one ever succeeds. That one
is the *original*. Every later one is a *duplicate* if it has the same request, and otherwise a
*conflict*. A transaction that fails does not use up its key.

Each original adds an entry to an append-only log. The log is not in the state tree, which has only
a running hash of it, so a node need not keep used keys in memory, or read them to start (ADR 0049).
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import Final

from ledger.crypto import tag, tagged_hash
from ledger.errors import ExecutionError
from ledger.operation import Operation
from ledger.records import IdempotencyLog
from ledger.transaction import Transaction
from ledger.values import ZERO_DIGEST, Address, Digest, TimeField, Wire, encode

REQUEST_TAG: Final = tag("MBI-REQUEST-v1")
IDEMPOTENCY_KEY_TAG: Final = tag("MBI-IDEM-KEY-v1")
IDEMPOTENCY_LOG_TAG: Final = tag("MBI-IDEM-LOG-v1")

EMPTY_IDEMPOTENCY_LOG: Final = IdempotencyLog(count=0, digest=ZERO_DIGEST)


class IdempotencyEntry(Wire, frozen=True):
    """The use of an idempotency key by a transaction that succeeded."""

    key_hash: Digest
    """The hash of the sender's address and the idempotency key."""
    request_hash: Digest
    """The hash of the transaction's operations and memo."""
    transaction_id: Digest
    time_ms: TimeField
    """The time of the transaction's block."""


class IdempotencyDuplicate(ExecutionError):
    """An earlier transaction with this idempotency key has carried out the same request.

    Do not sign the request again. The field original_id names the transaction that carried it out.
    This transaction has no effect of its own, so it is not a new payment to its receiver.
    """

    permanent = True


class IdempotencyConflict(ExecutionError):
    """The sender has used this idempotency key for a different request, or has given it up.

    First inspect the transaction in the field original_id, because it may be the same payment with
    another memo or other times. Use a new key only if both requests are meant to take effect.
    """

    permanent = True


def idempotency_key_hash(sender: Address, idempotency_key: str) -> Digest:
    """Return the hash by which the entry of a sender's idempotency key is found."""
    return tagged_hash(IDEMPOTENCY_KEY_TAG, sender + idempotency_key.encode())


def request_hash(operations: Sequence[Operation], memo: str) -> Digest:
    """Return the hash of what all attempts of one request have in common.

    It omits the chain id, so that a network that continues an exported state knows its requests.
    """
    return tagged_hash(REQUEST_TAG, encode((operations, memo)))


GIVING_UP_HASH: Final = request_hash(operations=(), memo="")
"""The hash of the empty request, which *gives up* an idempotency key: it only uses the key, so that
no earlier attempt can succeed any more."""


def used_key_error(
    transaction: Transaction, original: IdempotencyEntry
) -> IdempotencyDuplicate | IdempotencyConflict:
    """Return the error for a transaction whose idempotency key ``original`` has used."""
    key = transaction.idempotency_key
    original_id = original.transaction_id.hex()
    if original.request_hash == request_hash(transaction.operations, transaction.memo):
        if not transaction.operations:
            return IdempotencyDuplicate(
                f"the idempotency key {key} was given up earlier, by transaction {original_id}"
            )
        return IdempotencyDuplicate(
            f"the request with the idempotency key {key} was carried out earlier, by transaction "
            f"{original_id}; do not sign it again"
        )
    if original.request_hash == GIVING_UP_HASH:
        return IdempotencyConflict(
            f"the idempotency key {key} was given up by transaction {original_id}, so no request "
            "with it can take effect; the payment may have been refunded"
        )
    return IdempotencyConflict(
        f"the idempotency key {key} was used for a different request, by transaction "
        f"{original_id}; inspect it before you use another key, because it may be the same payment"
    )


def extend_log(log: IdempotencyLog, entries: Iterable[IdempotencyEntry]) -> IdempotencyLog:
    """Return the state's record of the log after these entries have been appended."""
    count = log.count
    digest: bytes = log.digest
    for entry in entries:
        count += 1
        digest = sha256(IDEMPOTENCY_LOG_TAG + digest + encode(entry)).digest()
    return IdempotencyLog(count=count, digest=Digest(digest))
