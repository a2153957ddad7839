"""Validates topics, the names by which clients select events and histories.

The topics here have the form ``KIND:ID``, such as ``asset:issuer/MYR``. A misspelled topic would
select nothing, and to the client that would look like a chain without activity. A topic is
therefore rejected unless its id is well formed. The id may name an object that does not exist yet.
"""

from collections.abc import Callable
from typing import Final

from ledger.json_codec import parse_hex
from ledger.registry import EVENT_NAMES
from ledger.values import (
    DIGEST_BYTES,
    format_address,
    parse_address,
    validate_asset_id,
    validate_organisation_id,
)


def _validate_address(text: str) -> None:
    # Topics are compared as text, so only the canonical spelling can match.
    if format_address(parse_address(text)) != text:
        raise ValueError("expected an address in lower case")


def _validate_hash(text: str) -> None:
    parse_hex(text, "the id", DIGEST_BYTES)  # Called only because it raises for malformed text.


def _validate_event_type(text: str) -> None:
    if text not in EVENT_NAMES.values():
        raise ValueError(f"expected one of the event types {', '.join(EVENT_NAMES.values())}")


ID_VALIDATORS: Final[dict[str, Callable[[str], None]]] = {
    "transaction": _validate_hash,
    "account": _validate_address,
    "asset": validate_asset_id,
    "organisation": validate_organisation_id,
    "settlement": _validate_hash,
    "event": _validate_event_type,
}
"""Maps the ``KIND`` of a topic to the function that validates its ``ID``. Each function raises a
LedgerError or ValueError if the id is malformed."""
