"""Where a command's words go: results to stdout, everything else to stderr.

With ``--json`` stdout carries exactly one JSON document (or JSON lines for streams) and nothing
else. Colours follow the terminal and ``NO_COLOR``.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

import click

_STEERING: Final = re.compile(
    r"\x1b(?!\[[0-9;]*m)|[\x00-\x08\x0b-\x1a\x1c-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
)
"""What a terminal obeys, but for colours: a node that is not one's own may send it."""


class Output:
    """Prints for people or for programs."""

    def __init__(self, is_json: bool) -> None:
        self.is_json = is_json

    def answer(self, document: Mapping[str, Any], text: str = "", title: str = "") -> None:
        """Print the answer of a command: a line for people if there is one, else its fields."""
        self.document(document)
        if text:
            self.text(text)
        else:
            self.fields(document, title)

    def document(self, value: Any) -> None:
        """Print the one JSON document of a command; nothing in human mode."""
        if self.is_json:
            print_line(json.dumps(value, indent=2, ensure_ascii=False))

    def stream_item(self, value: Any) -> None:
        """Print one line of a JSON stream; nothing in human mode."""
        if self.is_json:
            print_line(json.dumps(value, ensure_ascii=False))

    def text(self, line: str, style: str = "") -> None:
        """Print one line of the result for people."""
        if not self.is_json:
            print_line(_STEERING.sub("?", _styled(line, style)))

    def fields(self, values: Mapping[str, Any], title: str = "") -> None:
        """Print names and values below each other; empty values are left out."""
        if title:
            self.text(title, "bold")
        shown = {name: value for name, value in values.items() if value not in (None, "", [], {})}
        width = max(map(len, shown), default=0)
        for name, value in shown.items():
            self.text(_styled(f"  {name.ljust(width)}  ", "dim") + _plain(value))

    def table(self, columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
        """Print a table."""
        lines = [list(columns), *([_plain(value) for value in row] for row in rows)]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        for number, line in enumerate(lines):
            cells = (cell.ljust(width) for cell, width in zip(line, widths, strict=True))
            self.text("  ".join(cells).rstrip(), "" if number else "bold")

    def note(self, line: str, style: str = "dim") -> None:
        """Tell about progress, on stderr."""
        print_line(_STEERING.sub("?", _styled(line, style)), err=True)

    def warn(self, line: str) -> None:
        """Tell about something that needs attention, on stderr."""
        self.note(f"warning: {line}", "yellow")

    def error(self, line: str) -> None:
        """Tell why the command failed, on stderr."""
        self.note(_styled("error: ", "bold red") + line, "")

    def progress(self, label: str, length: int) -> AbstractContextManager[Any]:
        """Return a progress display on stderr; invisible unless stderr is a terminal."""
        is_hidden = not sys.stderr.isatty()
        return click.progressbar(length=length, label=label, file=sys.stderr, hidden=is_hidden)

    @contextmanager
    def busy(self, message: str) -> Iterator[None]:
        """Say on a terminal what takes a while, as long as it does."""
        is_shown = sys.stderr.isatty()
        if is_shown:
            click.echo(f"{message} ...", err=True, nl=False)
        try:
            yield
        finally:
            if is_shown:
                click.echo("\r\x1b[K", err=True, nl=False)


def print_line(text: str, *, err: bool = False) -> None:
    """Print in either mode; a reader who has seen enough (``| head``) ends the command well."""
    try:
        click.echo(text, err=err, color=False if "NO_COLOR" in os.environ else None)
    except BrokenPipeError:
        # The interpreter flushes once more at its end, which must find an open file.
        os.dup2(os.open(os.devnull, os.O_WRONLY), (sys.stderr if err else sys.stdout).fileno())
        raise click.exceptions.Exit(0) from None


def _styled(text: str, style: str) -> str:
    """Return a text in a style like ``bold green``."""
    words = style.split()
    colour = next((word for word in words if word not in ("bold", "dim")), None)
    return click.style(text, colour, bold="bold" in words, dim="dim" in words) if words else text


def _plain(value: Any) -> str:
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, dict | list):
        return json.dumps(value, ensure_ascii=False)
    return str(value)
