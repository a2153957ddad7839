"""Asks a node what a transaction would do, without giving it the transaction's signatures.

A node could submit a signed transaction, or use the secret of a hash lock, although the user only
wanted to try the transaction. Neither is therefore sent (ADR 0040). The SDK and the command line
share these functions.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from ledger.crypto import verify_many
from ledger.errors import Expired
from ledger.instruments.settlements import AffirmSettlement
from ledger.transaction import NO_SIGNATURE, DecodedTransaction
from ledger.values import encode, time_text
from mbi.errors import UsageError
from mbi.results import Json
from mbi.sdk import queries
from mbi.sdk.pool import NodePool
from mbi.sdk.steps import Steps
from mbi.sdk.transactions import Transaction

PREVIEW_PATH: Final = "/v1/transactions/preview"
"""The route that executes a transaction without checking its signatures and its expiry."""


def simulate(pool: NodePool, transaction: Transaction) -> Steps[Json]:
    """Implement :meth:`mbi.Client.simulate`."""
    decoded = transaction.decoded
    require_no_secret(decoded)
    require_valid_signatures(decoded)
    yield from queries.require_chain(pool, transaction.chain_id)
    body = preview_body(decoded)
    simulation: Json = yield from queries.post(pool, PREVIEW_PATH, body, repeatable=True)
    status = yield from pool.get("/v1/status")
    until_ms = decoded.transaction.until_ms
    # A transaction that was submitted before may have taken effect. Calling it expired would invite
    # the caller to sign a replacement.
    was_submitted = simulation["code"] in ("already_final", "already_pending")
    if was_submitted or until_ms >= status["now_ms"]:
        return simulation
    return simulation | {
        "would_succeed": False,
        "code": Expired.code,
        "detail": f"it was valid until {time_text(until_ms)}",
        "operation_index": None,
        "events": [],
        "changes": [],
    }


def preview_body(decoded: DecodedTransaction) -> Json:
    """Return the request body for ``PREVIEW_PATH``: the transaction with blank signatures."""
    blanks = (NO_SIGNATURE,) * len(decoded.transaction.signers)
    unsigned = encode(replace(decoded.transaction, signatures=blanks))
    return {"tx": unsigned.hex()}


def signature_states(decoded: DecodedTransaction) -> dict[str, str]:
    """Return ``signed``, ``not signed`` or ``invalid signature`` for each signer's key in hex."""
    items = decoded.signature_items()
    states = {}
    for (signer, _, signature), is_valid in zip(items, verify_many(items), strict=True):
        if signature == NO_SIGNATURE:
            states[signer.hex()] = "not signed"
        else:
            states[signer.hex()] = "signed" if is_valid else "invalid signature"
    return states


def reveals_secret(decoded: DecodedTransaction) -> bool:
    """Return whether a transaction contains the secret that releases a hash-locked settlement.

    Anyone who sees the transaction learns the secret, and could use it.
    """
    operations = decoded.transaction.operations
    return any(isinstance(item, AffirmSettlement) and item.secret for item in operations)


def require_no_secret(decoded: DecodedTransaction) -> None:
    """Raise :class:`UsageError` if a simulation would give the node the secret of a hash lock."""
    if reveals_secret(decoded):
        raise UsageError(
            "a simulation would reveal the secret of the hash lock to the node, which could use "
            "it; submit this transaction without simulating it"
        )


def require_valid_signatures(decoded: DecodedTransaction) -> None:
    """Raise :class:`UsageError` if a signature is present but invalid."""
    for key, state in signature_states(decoded).items():
        if state == "invalid signature":
            raise UsageError(
                f"the signature of {key} is not valid: the transaction was changed after it was "
                "signed, or it was signed for another chain; check the node and the chain id"
            )
