"""``--csv``: writes the list's own columns with the outcome of each line, for a finance office."""

import csv
import io
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ledger.values import time_text
from mbi.cli.tx.pay_run.payment_list import SHEET_HEADINGS, PaymentList
from mbi.cli.tx.pay_run.run import PayRun
from mbi.errors import UsageError
from node.home.files import create_file, replace_file
from node.http.statement_csv import escape_formulas
from storage.files import is_directory, is_file, is_link, path_exists

HEADER_BYTES_MAX: Final = 1024 * 1024
"""The part of an existing file that is read to recognize a sheet."""
_HEADER_END: Final = re.compile((r"\W+".join(SHEET_HEADINGS) + r'"?\s*\Z').encode())
"""Matches the end of a sheet's first line, also after a spreadsheet has saved it again."""


def require_writable(path: Path) -> None:
    """Raise :class:`UsageError` unless a path is that of a new file or of an earlier sheet."""
    if not is_directory(path.parent) or not os.access(path.parent, os.W_OK):
        raise UsageError(f"--csv cannot write to the folder {path.parent}; choose another")
    is_taken = is_link(path) or path_exists(path)
    if is_taken and not _is_sheet(path):
        raise UsageError(
            f"{path} already exists, and is not a sheet as --csv writes it; choose another name"
        )


def save_sheet(path: Path, source: PaymentList, run: PayRun) -> None:
    """Write a new file or replace an earlier sheet, or raise ``OSError``."""
    text = io.StringIO()
    writer = csv.writer(text)
    writer.writerow(_as_text([*source.headings, *SHEET_HEADINGS]))
    for cells, line in zip(source.payment_rows(), run.lines, strict=True):
        time = "" if line.time_ms is None else time_text(line.time_ms)
        results = [line.outcome, line.transaction_id or "", time, line.detail or ""]
        writer.writerow(_as_text([*cells, *results]))
    # Hours may have passed since the path was checked.
    write = replace_file if _is_sheet(path) else create_file
    # Without a byte order mark, Excel would not read UTF-8.
    write(path, text.getvalue().encode("utf-8-sig"))


def _as_text(cells: Iterable[str]) -> list[str]:
    """Escape formulas. A spreadsheet that expects semicolons starts a cell at a line break too."""
    return [escape_formulas(" ".join(cell.splitlines())) for cell in cells]


def _is_sheet(path: Path) -> bool:
    if not is_file(path):
        return False
    with path.open("rb") as file:
        return _HEADER_END.search(file.readline(HEADER_BYTES_MAX)) is not None
