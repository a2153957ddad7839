"""The list of code that ``make mutation`` mutates is up to date.

The campaign is too slow for ``make test``, so a renamed function would otherwise go unnoticed.
"""

from __future__ import annotations

import ast
import fnmatch
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
GROUPS = tomllib.loads((ROOT / "tools/mutation/targets.toml").read_text())["group"]
TARGETS = {path: patterns for group in GROUPS for path, patterns in group["modules"].items()}


def function_names(body: list[ast.stmt], prefix: str = "") -> Iterator[str]:
    """Yield qualified names as the campaign does, but without its much slower parser."""
    for node in body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield prefix + node.name
        elif isinstance(node, ast.ClassDef):
            yield from function_names(node.body, f"{prefix}{node.name}.")


@pytest.mark.parametrize("path", TARGETS)
def test_every_mutation_target_exists(path: str) -> None:
    names = list(function_names(ast.parse((ROOT / path).read_text()).body))
    missing = [pattern for pattern in TARGETS[path] if not fnmatch.filter(names, pattern)]
    assert not missing, f"No function in {path} matches {missing}. Update targets.toml."
