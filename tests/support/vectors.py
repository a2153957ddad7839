"""Reads the committed test vectors, without running their generators."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

FOLDER: Final = Path(__file__).parents[2] / "docs" / "vectors"


def load(name: str) -> Any:
    """Return the content of ``docs/vectors/NAME.json``."""
    return json.loads((FOLDER / f"{name}.json").read_bytes())
