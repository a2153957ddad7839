"""The committed API descriptions match the code. Other tests check the other generated files."""

from pathlib import Path

import pytest

from tools.generate import route_table
from tools.generate.__main__ import GENERATORS, OPENAPI_PATH, SCHEMA_PATH


@pytest.mark.parametrize(
    "path", [OPENAPI_PATH, SCHEMA_PATH, route_table.PATH], ids=lambda path: path.name
)
def test_api_description_is_current(path: Path) -> None:
    is_current = path.read_bytes() == GENERATORS[path]()  # A diff of these files would be slow.
    assert is_current, "run: python -m tools.generate"
