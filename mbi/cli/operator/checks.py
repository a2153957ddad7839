"""The findings of ``mbi doctor``."""

from __future__ import annotations

from typing import NamedTuple


class CheckResult(NamedTuple):
    """The result of one check."""

    name: str
    value: str
    """Description of the finding, with advice if there is a problem."""
    ok: bool = True
