"""A check before signing: an omitted field must not lift a restriction.

The JSON form of an operation may omit a field that has a default or can be null (protocol section
2.6). Two operations replace stored restrictions, and their defaults mean "no restriction". Whoever
writes such an operation must therefore state these fields. This is not a rule of the ledger, whose
binary form always has every field.
"""

from collections.abc import Mapping
from typing import Any

from ledger.errors import InvalidField
from ledger.records import AssetPolicy


def validate_request_restrictions(request: Mapping[str, Any]) -> None:
    """Apply :func:`validate_restrictions_stated` to the ``operations`` of a JSON document."""
    for index, operation in enumerate(request["operations"]):
        validate_restrictions_stated(operation, f"$.operations[{index}]")


def validate_restrictions_stated(operation: Mapping[str, Any], path: str) -> None:
    """Check that an operation states all the restrictions that it replaces.

    Args:
        operation: The JSON form of an operation, which the codec has accepted.
        path: The location of the operation in its document, for the error message.

    Raises:
        InvalidField: ``set_asset`` omits a field of its policy, or ``grant_licence`` its sandbox.
    """
    if operation["type"] == "set_asset":
        policy = operation["policy"]
        if missing := [name for name in AssetPolicy.__struct_fields__ if name not in policy]:
            raise InvalidField(
                f"{path}.policy: missing {', '.join(missing)}; this replaces the whole policy, so "
                "state the asset's current value for each field that should not change"
            )
    if operation["type"] == "grant_licence" and "sandbox" not in operation:
        raise InvalidField(
            f"{path}: missing sandbox; this replaces the holder's licence, so state its current "
            "limits to keep them, or null for a full licence"
        )
