"""Detects an application's module that has the name of one of this project's packages.

Python would import that module in place of the package, and then fail with a puzzling error such as
"No module named 'ledger.errors'". This module must therefore import none of those packages.
"""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from typing import Final

PACKAGE_NAMES: Final = ("ledger", "consensus", "storage", "p2p", "node")
"""The top-level packages that are installed next to ``mbi``."""


def require_own_packages() -> None:
    """Raise ``ImportError`` if another file or folder hides one of the packages."""
    installation = Path(__file__).parent.parent
    for name in PACKAGE_NAMES:
        for path in _source_files(name):
            if path.parent.resolve() != (installation / name).resolve():
                culprit = path.parent if path.parent.name == name else path
                raise ImportError(
                    f"{culprit} hides the package {name!r}, which mbi needs; rename it, or move it "
                    f"into a package of your own. mbi uses the names {', '.join(PACKAGE_NAMES)}"
                )


def _source_files(name: str) -> list[Path]:
    """Return the files that Python has imported under a name, or that it would import."""
    spec = sys.modules[name].__spec__ if name in sys.modules else importlib.util.find_spec(name)
    if spec is None:
        return []
    if spec.origin is not None:
        return [Path(spec.origin)]
    # The name belongs to folders without an __init__.py. They are harmless if they hold only data.
    folders = spec.submodule_search_locations or []
    return [path for folder in folders for path in Path(folder).glob("*.py")]
