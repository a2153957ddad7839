"""Says who acted only as far as a receipt proves it (protocol section 10.1).

A transaction's ``sender`` and an operation's ``source`` and ``second`` are names that anyone can
fill in. The functions here take transactions and settlements in the JSON form of the HTTP API.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from mbi.results import Json

UNPROVEN_SENDER: Final = "in the name of"
"""The label of a sender whose signatures the ledger is not known to have accepted."""
UNKNOWN_AGENCIES: Final = "(in a block that this node does not have)"


def label_sender(fields: Mapping[str, Any], proven_accounts: Sequence[str]) -> Json:
    """Return a transaction's fields, with ``sender`` renamed unless that account is proven."""
    label = "sender" if proven_accounts else UNPROVEN_SENDER
    return {label if name == "sender" else name: value for name, value in fields.items()}


def attribution_note(
    operations: Sequence[Json], proven_accounts: Sequence[str], *, has_succeeded: bool
) -> str | None:
    """Explain which of a transaction's names are not proven, or return None if all of them are."""
    if not proven_accounts:
        return "this does not prove who sent the transaction"
    if not has_succeeded:
        proven = " and ".join(proven_accounts)
        return f"this proves only that {proven} signed; any other account is only named"
    if any(operation.get("second") for operation in operations):
        return "`second` is only a name; the agencies that acted are the `agencies` of the events"
    return None


def has_given_up_key(transaction: Json) -> bool | None:
    """Return whether a transaction succeeded without operations, or None if it is unknown."""
    if transaction["status"] == "unknown":
        return None
    return transaction["status"] == "finalized" and transaction.get("operations") == []


def agencies_text(agencies: Sequence[str] | None) -> str:
    """List the ids of agencies. The API gives None if the block with their event is pruned."""
    return UNKNOWN_AGENCIES if agencies is None else " and ".join(agencies)


def describe_agencies(settlement: Json) -> dict[str, str]:
    """Return the agencies of a settlement or court order, each labelled with what it did."""
    fields = {"ordered by": agencies_text(settlement["ordered_by"])}
    if settlement["agencies"]:
        fields["named to confirm"] = settlement["agencies"][1]
    ended_by = settlement["ended_by"]
    if not settlement["is_order"]:
        if settlement["outcome"] == "cancelled":
            label = "ended" if ended_by is None else "cancelled by agency"
            fields[label] = agencies_text(ended_by)
    elif settlement["outcome"] == "delivered":
        fields["confirmed by"] = agencies_text(ended_by)
    elif settlement["outcome"] == "cancelled":
        if ended_by:
            fields["lifted by"] = agencies_text(ended_by)
        else:
            fields["ended"] = UNKNOWN_AGENCIES if ended_by is None else "after its expiry"
    return {label: text for label, text in fields.items() if text}
