"""The grouping of the routes in the API reference, and their example responses.

A *resource* is a group of related routes, such as "Accounts". It becomes a tag in OpenAPI.

The examples in ``examples.json`` were recorded from a real node. After adding or changing a route,
record them again with ``python -m tools.generate.api_examples``.
"""

from __future__ import annotations

import json
from functools import cache
from importlib.resources import files
from typing import Any, Final

RESOURCES: Final = {
    "Transactions": ("transactions", "mempool"),
    "Accounts": ("accounts",),
    "Assets and titles": ("assets", "registers"),
    "Events and history": ("events", "history", "search"),
    "Settlements and orders": ("settlements", "orders"),
    "Documents": ("anchors", "attestations"),
    "Organisations": ("organisations", "licences"),
    "Blocks and state": ("blocks", "state", "genesis"),
    "Validators": ("consensus", "epochs", "parameters", "evidence"),
    "Development networks": ("dev",),
    "This API": ("openapi.json", "schema", "problems"),
    "This node": (),
}
"""The resources in the order of the API reference. A route belongs to the resource that lists the
first segment of its path after ``/v1``. All other routes belong to ``_DEFAULT_RESOURCE``."""
_DEFAULT_RESOURCE: Final = "This node"


def resource_of(path: str) -> str:
    """Return the name of the resource to which a route's path belongs."""
    segment = path.removeprefix("/v1").split("/")[1]
    matches = (name for name, segments in RESOURCES.items() if segment in segments)
    return next(matches, _DEFAULT_RESOURCE)


@cache
def example_responses() -> dict[str, Any]:
    """Return the example responses by route function name. Binary responses have no example."""
    examples: dict[str, Any] = json.loads(files(__package__).joinpath("examples.json").read_bytes())
    return examples
