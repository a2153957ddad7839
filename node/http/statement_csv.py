"""The CSV form of a statement.

A statement has one *line* for each debit or credit of an account. The API returns the lines in
*pages* (``/v1/accounts/{address}/statement``), and the functions here take lines and pages as
decoded JSON. A file consists of :data:`HEADING`, one row per line, and a last row that marks the
file as complete.
"""

import csv
import io
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from ledger.values import time_text, units_text

COLUMNS: Final = (
    "time",
    "height",
    "transaction",
    "kind",
    "asset",
    "amount",
    "balance",
    "counterparty",
    "counterparty_name",
    "memo",
    "settlement",
    "idempotency_key",
    "is_order",
    "outcome",
    "description",
    "ordered_by",
    "ended_by",
)

HEADING: Final = "\ufeff" + ",".join(COLUMNS) + "\r\n"
"""The first row. It starts with a byte order mark, without which Excel would not read UTF-8."""

_FORMULA_START: Final = re.compile(r"""(^|;)(?=[\s"]*[=+\-@\uff1d\uff0b\uff0d\uff20])""")
"""Matches where a spreadsheet could see a cell that starts with =, +, - or @, and run it as a
formula. A cell starts at the beginning of the text, and also after a semicolon, which is the CSV
separator in many countries. The Unicode escapes are the full-width forms of the four characters."""


def format_lines(lines: Iterable[Mapping[str, Any]]) -> str:
    """Return one row per line, with times in UTC and amounts as decimals, such as 12.50."""
    return _format_rows(
        {
            "time": time_text(line["time_ms"]),
            "height": line["height"],
            "transaction": line["transaction_id"],
            "kind": line["kind"],
            "asset": escape_formulas(line["asset"]),
            "amount": units_text(int(line["amount"]), line["decimals"]),
            "balance": units_text(int(line["balance"]), line["decimals"]),
            "counterparty": line["counterparty"],
            "counterparty_name": escape_formulas(line["counterparty_name"] or ""),
            "memo": escape_formulas(line["memo"] or ""),
            "settlement": line["settlement"],
            "idempotency_key": line["idempotency_key"],
            "is_order": "true" if line["is_order"] else "false",
            "outcome": line["outcome"],
            "description": line["description"],
            "ordered_by": _format_agencies(line["ordered_by"]),
            "ended_by": _format_agencies(line["ended_by"]),
        }
        for line in lines
    )


def format_end(first_page: Mapping[str, Any], line_count: int) -> str:
    """Return the last row, which has the kind ``end`` and says what the file covers."""
    # The column `memo` is left to text that users chose, so that no memo can pass for this text.
    description = f"End of statement. Lines: {line_count}. {describe_period(first_page)}"
    return _format_rows([{"kind": "end", "description": description}])


def describe_period(page: Mapping[str, Any]) -> str:
    """Describe a statement's range of blocks, and its opening and closing balances, in words."""
    text = "Period: no blocks."
    if page["from_height"] <= page["to_height"]:
        text = f"Period: blocks {page['from_height']} to {page['to_height']}."
    # `first_height` is the lowest block that the node has not pruned.
    starts_at_pruning_limit = 0 < page["from_height"] <= page["first_height"]
    if starts_at_pruning_limit:
        text += " The node does not retain earlier blocks."
    opening_label = "Opening balance"
    if page["chain_began_ms"] is not None:
        began = time_text(page["chain_began_ms"])
        text += f" This chain began at {began}, and the statement covers nothing earlier."
        opening_label += f" at {began}"
    if page["is_partial"]:
        text += " No final block had reached the requested time yet, so more lines may follow."
    if page["opening_balance"] is not None:
        opening = units_text(int(page["opening_balance"]), page["decimals"])
        closing = units_text(int(page["closing_balance"]), page["decimals"])
        text += f" {opening_label}: {opening}. Closing balance: {closing}."
    return text


def _format_agencies(agencies: Iterable[str] | None) -> str:
    return "(pruned)" if agencies is None else " ".join(agencies)


def escape_formulas(text: str) -> str:
    """Insert an apostrophe wherever a spreadsheet could start to run the text as a formula."""
    return _FORMULA_START.sub(r"\1'", text)


def _format_rows(rows: Iterable[Mapping[str, Any]]) -> str:
    buffer = io.StringIO()
    csv.DictWriter(buffer, COLUMNS).writerows(rows)
    return buffer.getvalue()
