"""The resources by which the API reference groups the routes, and the routes' example responses.

The examples in ``examples.json`` were recorded from a real node. After adding or changing a route,
record them again with ``python -m tests.unit.node.http.record_examples``.
"""

from __future__ import annotations

import json
from functools import cache
from importlib.resources import files
from typing import Any, Final

RESOURCES: Final = {
    "Transactions": ("transactions", "mempool"),
    "Accounts": ("accounts", "holdings"),
    "Assets and titles": ("assets", "registers"),
    "Events and history": ("events", "history", "search"),
    "Settlements and orders": ("settlements", "orders", "lone_orders"),
    "Documents": ("anchors", "attestations"),
    "Organisations": ("organisations", "licences"),
    "Blocks and state": ("blocks", "state", "genesis"),
    "Validators": ("consensus", "validators", "epochs", "parameters", "evidence"),
    "Development networks": ("dev",),
    "This API": ("openapi.json", "schema", "problems"),
    "This node": (),
}
"""The first path segments of each resource, not counting ``/v1``, in the order of the reference."""
_DEFAULT_RESOURCE: Final = "This node"


def resource_of(path: str) -> str:
    """Return the name of the resource to which a route's path belongs."""
    segment = path.removeprefix("/v1").split("/")[1]
    matches = (name for name, segments in RESOURCES.items() if segment in segments)
    return next(matches, _DEFAULT_RESOURCE)


@cache
def example_responses() -> dict[str, Any]:
    """Return an example response by operation id. Routes that return binary files have none."""
    examples: dict[str, Any] = json.loads(files(__package__).joinpath("examples.json").read_bytes())
    return examples
