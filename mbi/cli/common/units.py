"""Parses and formats times for the command line, and finds the asset of an amount.

The ledger counts milliseconds since 1970 and *minor units*, the smallest units of an asset. People
type and see ISO 8601 times, and decimal amounts such as ``12.50``.

To convert an amount, the caller needs the number of decimals, which depends on the asset.
:func:`asset_of` finds that asset in one of the ledger's *structures*, such as an operation or a
record.
"""

import re
from collections.abc import Mapping
from datetime import date, datetime, timedelta
from typing import Any, Final

from ledger.errors import quote_input
from ledger.json_codec import field_types
from ledger.values import DAY_MS, UNIX_EPOCH, AssetField, TimeMs, Wire, time_text
from mbi.cli.common.durations import UNIT_MS
from mbi.errors import UsageError

PLAUSIBLE_TIMES_MS: Final = range(946_684_800_000, 7_258_118_400_000)
"""The years 2000 to 2199. A time outside them is a mistake, such as a Unix time in seconds."""
START_FORMATS: Final = (
    "a time with its offset (2030-12-31T17:00+08:00), or a duration from now (30d, 12h, 10m)"
)
"""The forms of a time that starts a period."""
TIME_FORMATS: Final = f"a date (2030-12-31, which ends at midnight UTC), {START_FORMATS}"

_DURATION: Final = re.compile(r"(\d{1,6}) ?(s|m|h|d|days?)", re.ASCII)
_MILLISECONDS: Final = re.compile(r"\d{1,20}", re.ASCII)
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)


def parse_time(text: str, option: str, now_ms: int, *, is_start: bool = False) -> TimeMs:
    """Parse a time in one of the ``TIME_FORMATS``, or in milliseconds since 1970.

    Args:
        text: The user's input.
        option: The name of the option, for error messages.
        now_ms: The current time, from which a duration counts.
        is_start: Whether the time starts a period instead of ending one. A date alone is then
            rejected, because it would mean the end of that day.

    Returns:
        Milliseconds since 1970. The time may be in the past.

    Raises:
        UsageError: The text is malformed, has no time zone, or is not a plausible time.
    """
    if duration := _DURATION.fullmatch(text):
        count, unit = duration.groups()
        time_ms = now_ms + int(count) * UNIT_MS[unit[0]]  # "day" and "days" count as "d".
    elif _MILLISECONDS.fullmatch(text):
        time_ms = int(text)
    else:
        time_ms = _parse_iso_time(text, option, is_start=is_start)
    if time_ms not in PLAUSIBLE_TIMES_MS:
        hint = "; a plain number counts milliseconds, not seconds" if text.isdecimal() else ""
        raise UsageError(
            f"{option}: {quote_input(text)} is not between the years 2000 and 2199{hint}; "
            f"use {_formats(is_start=is_start)}"
        )
    return TimeMs(time_ms)


def is_relative_time(text: str) -> bool:
    """Return whether a text is a duration from now, and so means a later time at each use."""
    return _DURATION.fullmatch(text) is not None


def _formats(*, is_start: bool) -> str:
    return START_FORMATS if is_start else TIME_FORMATS


def _parse_iso_time(text: str, option: str, *, is_start: bool) -> int:
    try:
        if _DATE.fullmatch(text) and not is_start:
            days = (date.fromisoformat(text) - UNIX_EPOCH.date()).days
            return (days + 1) * DAY_MS - 1  # The last millisecond of that day in UTC.
        moment = datetime.fromisoformat(text)
    except ValueError as error:
        raise UsageError(
            f"{option}: {quote_input(text)} is not a time; use {_formats(is_start=is_start)}"
        ) from error
    if moment.tzinfo is None:
        example = moment.isoformat(timespec="seconds")
        raise UsageError(
            f"{option}: {quote_input(text)} needs a time of day and a time zone, "
            f"as in {example}+08:00, "
            f"or {example}Z for UTC"
        )
    return (moment - UNIX_EPOCH) // timedelta(milliseconds=1)


def relative_time_text(time_ms: int, now_ms: int) -> str:
    """Format a time in UTC with its distance from now, such as ``2030-... (in 3 days)``."""
    distance_ms = abs(time_ms - now_ms)
    distance = f"{distance_ms // 1000} seconds"
    # Use the largest unit that fits at least twice into the distance.
    for name, unit_ms in (("minutes", UNIT_MS["m"]), ("hours", UNIT_MS["h"]), ("days", DAY_MS)):
        if distance_ms >= 2 * unit_ms:
            distance = f"{round(distance_ms / unit_ms)} {name}"
    relation = f"in {distance}" if time_ms >= now_ms else f"{distance} ago"
    return f"{time_text(time_ms)} ({relation})"


def is_structure(value_type: Any) -> bool:
    """Return whether a type is one of the ledger's structures."""
    return isinstance(value_type, type) and issubclass(value_type, Wire)


def asset_of(structure: type[Wire], values: Mapping[str, Any]) -> str | None:
    """Return the id of the asset to which a structure's amounts refer.

    ``values`` has the structure's values by field name. The result is None if the structure has no
    field for an asset. The caller should then use the asset of the enclosing structure. For
    example, the limits in a transfer policy refer to the asset that has the policy.
    """
    # A record's `key_only_fields` are part of its database key instead of its value. The asset of a
    # balance is such a field, and has the type `str` instead of `AssetField`.
    key_types = dict(getattr(structure, "key_only_fields", ()))
    types = {**key_types, **field_types(structure)}
    for name, annotation in types.items():
        if annotation == AssetField or (name, annotation) == ("asset", str):
            return values.get(name)
    return None
