"""Reads settlements from a node, and checks their terms against their ids (protocol section 4.6).

An affirmation signs only a settlement's id. The *terms* are the operation that created the
settlement, and the id is their hash. Without this check, a node could show a signer other terms.
"""

from __future__ import annotations

from datetime import timedelta

from ledger.errors import LedgerError
from ledger.instruments.orders import OrderHold, settlement_terms
from ledger.instruments.settlements import Leg, ProposeSettlement, Settlement, SettlementOutcome
from ledger.json_codec import parse_hex, record_from_json
from ledger.text import validate_text_fields
from ledger.values import DIGEST_BYTES, UNIX_EPOCH, Digest, format_address
from mbi import results
from mbi.errors import IntegrityViolation
from mbi.sdk import queries
from mbi.sdk.pool import NodePool
from mbi.sdk.requests import as_usage_error
from mbi.sdk.steps import Steps

Terms = ProposeSettlement | OrderHold
"""The operation that created a settlement. Its ``source`` is the account that performed it."""


def verify_terms(settlement_id: str, response: object) -> Terms | None:
    """Return the terms in a node's record of a settlement, or None if the settlement has ended.

    Args:
        settlement_id: The id that was requested, in hex.
        response: The node's response to ``GET /v1/settlements/{id}``.

    Raises:
        IntegrityViolation: The record is malformed, or its terms do not match the id.
    """
    document = response.get("settlement") if isinstance(response, dict) else None
    try:
        _, record = record_from_json(Settlement, document, "settlement")
        validate_text_fields(record)
    except LedgerError as error:
        raise IntegrityViolation(f"the node's response is invalid: {error}") from error
    assert isinstance(record, Settlement)
    # The record of a settlement that has ended has no legs. Any legs must therefore match the id.
    if record.outcome is not SettlementOutcome.OPEN and not record.legs:
        return None
    terms = settlement_terms(Digest(bytes.fromhex(settlement_id)), record)
    if terms is None or record.outcome is not SettlementOutcome.OPEN:
        raise IntegrityViolation(
            f"the terms that the node reports for settlement {settlement_id} do not match that id; "
            "do not trust this node, and use another one"
        )
    return terms


def settlement(pool: NodePool, settlement_id: str) -> Steps[results.Settlement | None]:
    """Implement :meth:`mbi.Client.settlement`."""
    from mbi import ops  # This import is slow.

    with as_usage_error():
        parse_hex(settlement_id, "the settlement's id", DIGEST_BYTES)
    response = yield from queries.find(pool, f"/v1/settlements/{settlement_id}")
    if response is None or (terms := verify_terms(settlement_id, response)) is None:
        return None
    assert terms.source is not None
    exchange = terms if isinstance(terms, ProposeSettlement) else None
    order = terms if isinstance(terms, OrderHold) else None
    legs = tuple(
        ops.Leg(
            giver=format_address(leg.giver),
            receiver=format_address(leg.receiver),
            asset=leg.asset,
            amount=ops.MinorUnits(leg.amount),
        )
        for leg in _legs(terms)
    )
    return results.Settlement(
        id=settlement_id,
        proposer=format_address(terms.source),
        legs=legs,
        witnesses=tuple(map(format_address, exchange.witnesses)) if exchange else (),
        lock=exchange.lock if exchange else None,
        until=UNIX_EPOCH + timedelta(milliseconds=terms.until_ms),
        order_document=order.document if order else None,
        waiting=tuple(response["settlement"]["waiting"]),
    )


def _legs(terms: Terms) -> tuple[Leg, ...]:
    if isinstance(terms, ProposeSettlement):
        return terms.legs
    leg = Leg(giver=terms.owner, receiver=terms.beneficiary, asset=terms.asset, amount=terms.amount)
    return (leg,)
