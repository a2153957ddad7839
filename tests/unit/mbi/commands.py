"""Runs the command in the test's own process."""

from __future__ import annotations

import io
import json
import shlex
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, NamedTuple

from mbi import cli


class Outcome(NamedTuple):
    """What one run of the command gave."""

    code: int
    out: str
    err: str


def mbi(line: str, code: int | None = 0) -> Outcome:
    """Run ``mbi`` with words as a shell splits them; demand this exit code, unless it is None."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        ended = cli.run(shlex.split(line, comments=True))
    assert code in (None, ended), f"mbi {line}: exit code {ended}\n{out.getvalue()}{err.getvalue()}"
    return Outcome(ended, out.getvalue(), err.getvalue())


def mbi_json(line: str, code: int = 0) -> Any:
    """Return the one document that the command prints for programs."""
    return json.loads(mbi(f"{line} --json", code).out)


def mbi_error(line: str, code: int = 2) -> str:
    """Return the one line in which the command says why it fails; it prints nothing else."""
    _, out, err = mbi(line, code)
    assert (out, err.startswith("error: "), err.count("\n")) == ("", True, 1), out + err
    return err
