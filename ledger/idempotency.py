"""Idempotency keys, which let a request take effect at most once (protocol section 2.8).

A nonce prevents the replay of one signed transaction, but not a second transaction for the same
payment. *Anchors* close this gap. An anchor is a document hash that an account records under a
*reference*, and an account can use each reference only once. The client chooses an idempotency key
for its request, and starts every attempt with an anchor whose reference is that key. Once one
attempt has succeeded, every other attempt fails with ``anchor_exists``.

The ledger treats these anchors like any others. Their format is a convention that the node and the
client libraries share. A request that was first made with a library can therefore be retried
through the node's HTTP API, or with another library.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ledger.crypto import tag, tagged_hash
from ledger.errors import InvalidName
from ledger.instruments.anchors import AnchorRecord
from ledger.operation import Operation
from ledger.values import encode, validate_anchor_reference

REQUEST_TAG: Final = tag("MBI-REQUEST-v1")


def idempotency_record(key: str, operations: Sequence[Operation], memo: str) -> AnchorRecord:
    """Return the anchor operation that records a request's idempotency key.

    The anchor must be the first operation of the transaction. Otherwise a repeated payment could
    fail with ``insufficient_balance`` instead of ``anchor_exists``, and the client would not notice
    that it has already paid.

    Args:
        key: The idempotency key. It is public and never expires. Each sender has separate keys.
        operations: The operations of the request, without the anchor.
        memo: The memo of the transaction.

    Returns:
        An anchor whose document is the hash of the request. A client compares this hash with the
        recorded one to tell a repeated request from a different request with the same key.

    Raises:
        InvalidName: The key is not a valid anchor reference.
    """
    try:
        validate_anchor_reference(key)
    except InvalidName as error:
        raise InvalidName(
            "expected an idempotency key of 1 to 64 letters, digits and the characters . _ : / - "
            f"that begins with a letter or digit, got {key[:80]!r}; for any other id, use its "
            "SHA-256 hash in hex"
        ) from error
    request_hash = tagged_hash(REQUEST_TAG, encode((tuple(operations), memo)))
    return AnchorRecord(source=None, reference=key, document=request_hash)
