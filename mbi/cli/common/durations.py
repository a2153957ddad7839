"""The units of a duration, and the type of every option that takes seconds."""

import math
import re
from typing import Any, Final

import click

from ledger.errors import quote_input

UNIT_MS: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}

_WITH_UNIT: Final = re.compile(rf"(\d+|\d*\.\d+) ?({'|'.join(UNIT_MS)})", re.ASCII)


class Seconds(click.ParamType[float]):
    """A positive duration in seconds, written as a plain number or with a unit, as in ``500ms``.

    Args:
        minimum_s: The shortest duration.
        maximum_s: The longest duration.
        is_whole: Whether fractions of a second are refused. The value is then an ``int``.
    """

    name = "seconds"

    def __init__(self, *, minimum_s: float = 0, maximum_s: float, is_whole: bool = False) -> None:
        self._minimum_s = minimum_s
        self._maximum_s = maximum_s
        self._is_whole = is_whole

    def parse(self, text: str) -> float:
        """Return the seconds, or raise ``ValueError`` with a message for the user."""
        seconds = _read_seconds(text)
        is_in_range = seconds > 0 and self._minimum_s <= seconds <= self._maximum_s
        if not is_in_range or (self._is_whole and not seconds.is_integer()):
            raise ValueError(
                f"{quote_input(text)} is not {self._describe_range()}; a plain number counts "
                f"seconds, or add one of the units {', '.join(UNIT_MS)}, as in {self._example()}"
            )
        return int(seconds) if self._is_whole else seconds

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Parse an option's value or its default."""
        try:
            return self.parse(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)

    def _describe_range(self) -> str:
        start = f"from {self._minimum_s:g}" if self._minimum_s else "above 0 and up"
        unit = "whole seconds" if self._is_whole else "seconds"
        return f"a duration {start} to {self._maximum_s:,} {unit}"

    def _example(self) -> str:
        return "2m" if self._is_whole else "500ms"


def _read_seconds(text: str) -> float:
    """Return the seconds in a text, or NaN, which is in no range, if it is malformed."""
    if match := _WITH_UNIT.fullmatch(text):
        count, unit = match.groups()
        return round(float(count) * UNIT_MS[unit] / 1000, 9)  # Otherwise 1.1h is not whole.
    try:
        return float(text)
    except ValueError:
        return math.nan
