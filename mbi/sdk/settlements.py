"""Reads settlements from a node, and checks their terms against their ids (protocol section 4.6).

An affirmation signs only a settlement's id. The *terms* are the operation that created the
settlement, and the id is their hash. Without this check, a node could show a signer other terms.
"""

from msgspec.structs import replace

from ledger.errors import LedgerError
from ledger.instruments.orders import OrderHold, settlement_terms
from ledger.instruments.settlements import Leg, ProposeSettlement, Settlement, SettlementOutcome
from ledger.instruments.settlements import settlement_id as hash_terms
from ledger.json_codec import operation_from_json, parse_hex, record_from_json
from ledger.operation import Operation
from ledger.text import validate_text_fields
from ledger.values import DIGEST_BYTES, Digest, format_address, to_datetime
from mbi import results
from mbi.errors import IntegrityViolation, OutcomeUnknown
from mbi.sdk import queries
from mbi.sdk.requests import as_usage_error
from mbi.sdk.steps import Steps
from mbi.sdk.transport.pool import NodePool
from mbi.sdk.urls import plain_text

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
    record, terms = _verify(settlement_id, response)
    return terms if record.outcome is SettlementOutcome.OPEN else None


def _verify(id_hex: str, response: object) -> tuple[Settlement, Terms | None]:
    """Return a settlement with its checked terms. Only one that has ended may lack them."""
    id_ = Digest(bytes.fromhex(id_hex))
    record, creation = _parse(response)
    if record.outcome is SettlementOutcome.OPEN:
        terms = settlement_terms(id_, record)
    elif creation is None and not record.legs and not record.witnesses:
        return record, None
    else:
        terms = _ended_terms(id_, record, creation)
    if terms is None:
        raise IntegrityViolation(
            f"the terms that the node reports for settlement {id_hex} do not match that id; "
            "do not trust this node, and use another one"
        )
    return record, terms


def _parse(response: object) -> tuple[Settlement, Operation | None]:
    """Convert the API's form of a settlement to a record and the operation in its ``terms``."""
    document = response.get("settlement") if isinstance(response, dict) else None
    if not isinstance(document, dict):
        raise IntegrityViolation("the node's response is invalid: it has no settlement")
    fields = document | {name: document.get(name) or [] for name in ("legs", "witnesses")}
    if fields.get("outcome") == "expired":
        fields["outcome"] = "open"  # The ledger keeps it open until it is cancelled.
    creation = fields.pop("terms", None)
    for name in ("ordered_by", "ended_by"):  # These come from events, and not from the record.
        fields.pop(name, None)
    try:
        _, record = record_from_json(Settlement, fields, "settlement")
        validate_text_fields(record)
        assert isinstance(record, Settlement)
        return record, None if creation is None else operation_from_json(creation, "terms")
    except LedgerError as error:
        raise IntegrityViolation(f"the node's response is invalid: {error}") from error


def _ended_terms(id_: Digest, record: Settlement, creation: Operation | None) -> Terms | None:
    """Return the operation if it matches the id, and the record's legs and witnesses match it."""
    if not isinstance(creation, Terms) or creation.source is None:
        return None
    if isinstance(creation, ProposeSettlement):
        agrees = (record.legs, record.witnesses) == (creation.legs, creation.witnesses)
    else:
        # A hold may have locked less than its order names.
        legs = tuple(replace(leg, amount=max(leg.amount, creation.amount)) for leg in record.legs)
        agrees = (legs, record.witnesses) == (_legs(creation), (creation.source,))
    return creation if agrees and hash_terms(creation.source, creation) == id_ else None


def settlement(pool: NodePool, settlement_id: str) -> Steps[results.Settlement | None]:
    """Implement :meth:`mbi.Client.settlement`."""
    from mbi import ops  # This import is slow.

    settlement_id = plain_text(settlement_id)
    with as_usage_error():
        parse_hex(settlement_id, "the settlement's id", DIGEST_BYTES)
    response = yield from queries.find(pool, f"/v1/settlements/{settlement_id}")
    if response is None:
        return None
    _, terms = _verify(settlement_id, response)
    if terms is None:
        raise OutcomeUnknown(
            f"the node says that settlement {settlement_id} was "
            f"{response['settlement']['outcome']}, but lacks the block with its terms; ask a node "
            "that keeps the whole history, or the old chain if this one continues an export"
        )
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
        outcome=response["settlement"]["outcome"],
        proposer=format_address(terms.source),
        legs=legs,
        witnesses=tuple(map(format_address, exchange.witnesses)) if exchange else (),
        lock=exchange.lock if exchange else None,
        until=to_datetime(terms.until_ms),
        order_document=order.document if order else None,
        waiting=tuple(response["settlement"]["waiting"]),
    )


def _legs(terms: Terms) -> tuple[Leg, ...]:
    if isinstance(terms, ProposeSettlement):
        return terms.legs
    leg = Leg(giver=terms.owner, receiver=terms.beneficiary, asset=terms.asset, amount=terms.amount)
    return (leg,)
