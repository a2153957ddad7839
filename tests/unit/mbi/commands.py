"""Helpers that run the ``mbi`` command inside the test process."""

import io
import json
import shlex
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, NamedTuple

from mbi import cli


class Outcome(NamedTuple):
    """The exit code, stdout and stderr of one command."""

    code: int
    out: str
    err: str


def mbi(line: str, code: int | None = 0) -> Outcome:
    """Run ``mbi`` with a shell-style command line. Assert the exit code unless it is None."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        exit_code = cli.run(shlex.split(line, comments=True))
    printed = out.getvalue() + err.getvalue()
    assert code in (None, exit_code), f"mbi {line}: exit code {exit_code}\n{printed}"
    return Outcome(exit_code, out.getvalue(), err.getvalue())


def mbi_json(line: str, code: int = 0) -> Any:
    """Run a command with ``--json`` and return the parsed output."""
    return json.loads(mbi(f"{line} --json", code).out)


def mbi_error(line: str, code: int = 2) -> str:
    """Assert that a command fails and prints only a one-line error, and return that line."""
    _, out, err = mbi(line, code)
    assert (out, err.startswith("error: "), err.count("\n")) == ("", True, 1), out + err
    return err
