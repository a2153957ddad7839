"""Generate the table of routes in ``docs/api-reference.md`` from the OpenAPI document."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tools.generate.openapi import openapi_document
from tools.generate.tables import with_tables

PATH: Final = Path(__file__).parents[2] / "docs" / "api-reference.md"


def _rows() -> Iterator[str]:
    document = openapi_document()
    groups: dict[str, list[str]] = {tag["name"]: [] for tag in document["tags"]}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = path if method == "get" else f"{method.upper()} {path}"
            groups[operation["tags"][0]].append(f"`{route}`")
    yield "| Subject | Routes |\n|---|---|"
    for subject, routes in groups.items():
        yield f"| {subject} | {', '.join(routes)} |"


def page() -> str:
    """Return the API reference with its table regenerated."""
    return with_tables(PATH.read_text(), {"routes": _rows})
