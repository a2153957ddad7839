"""Reads the committed test vectors, without running their generators."""

import json
from pathlib import Path
from typing import Any, Final

FOLDER: Final = Path(__file__).parents[2] / "docs" / "vectors"


def load(name: str) -> Any:
    """Return the content of ``docs/vectors/NAME.json``."""
    return json.loads((FOLDER / f"{name}.json").read_bytes())


def patched(document: Any, patch: list[dict[str, Any]]) -> Any:
    """Return a copy of a document after a JSON Patch (RFC 6902) of add, remove and replace."""
    result = json.loads(json.dumps(document))
    for step in patch:
        *parents, last = step["path"].split("/")[1:]
        target = result
        for name in parents:
            target = target[int(name) if isinstance(target, list) else name]
        if last == "-":
            target.append(step["value"])
            continue
        position = int(last) if isinstance(target, list) else last
        if step["op"] != "add":
            del target[position]
        if step["op"] == "remove":
            continue
        if isinstance(target, list):
            target.insert(position, step["value"])
        else:
            target[position] = step["value"]
    return result
