"""The ``mbi`` command: one module per group of commands, loaded when used."""

from __future__ import annotations

import contextlib
import importlib
import os
import sys
from typing import cast

import click

from ledger.errors import LedgerError
from mbi.cli.base import MbiGroup, Session
from mbi.cli.catalog import COMMANDS, RECORD_COMMANDS
from mbi.errors import ExitCode, MbiError
from node.errors import NodeError
from p2p.errors import IdentityError
from storage.errors import OpenError, StorageError


class _Commands(MbiGroup):
    """Imports a command only when it is called, so that help and completion stay quick."""

    def list_commands(self, _: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module = importlib.import_module(COMMANDS[cmd_name][0])
        command = (
            module.records(cmd_name) if cmd_name in RECORD_COMMANDS else getattr(module, cmd_name)
        )
        return cast("click.Command", command)

    def format_commands(self, _: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, purpose) for name, (_, purpose) in COMMANDS.items()])


@click.group(cls=_Commands)
@click.version_option(package_name="mbi-node", prog_name="mbi")
def cli() -> None:
    r"""Run, use and measure an MBI network.

    \b
    First steps:
      mbi dev                          a network on this machine until Ctrl-C
      mbi tx send --from alice --to bob --asset issuer/MYR --amount 100 --wait
      mbi bench run --rate 500         measure it
      mbi doctor                       what is wrong with my machine?

    \b
    Exit codes: 0 ok, 1 operation failed, 2 usage or configuration, 3 node unreachable or not
    ready, 4 outcome unknown (too late, or the answer was lost), 5 integrity violation, 130
    interrupted.
    """


def main() -> None:
    """Run the command line and exit with its code."""
    sys.exit(run(sys.argv[1:]))


def run(words: list[str]) -> int:
    """Run the command line; return the exit code. Every expected error becomes one clear line."""
    # Known before parsing, so that an error in the words before it is printed as JSON, too.
    session = Session(is_json="--json" in words)
    try:
        # A command returns nothing, unless it ended with an `Exit`: then click returns its code.
        return cli.main(words, prog_name="mbi", standalone_mode=False, obj=session) or ExitCode.OK
    except click.ClickException as error:
        context = getattr(error, "ctx", None)
        where = f"; see: {context.command_path} --help" if context else ""
        failure = ExitCode.USAGE, "usage", f"{error.format_message().rstrip('.')}{where}"
    except (click.Abort, KeyboardInterrupt):
        failure = ExitCode.INTERRUPTED, "interrupted", "interrupted"
    except MbiError as error:
        failure = error.exit_code, error.code, str(error)
    except (LedgerError, NodeError, IdentityError, OpenError) as error:
        failure = ExitCode.USAGE, error.code, str(error)
    except StorageError as error:
        failure = ExitCode.FAILED, error.code, str(error)
    except OSError as error:
        failure = _refused(error)
    exit_code, code, detail = failure
    # The output itself may be what was refused.
    with contextlib.suppress(OSError, click.exceptions.Exit):
        session.output.error(detail)
        session.output.document(
            {"error": {"code": code, "detail": detail, "exit_code": int(exit_code)}}
        )
    return exit_code


def _refused(error: OSError) -> tuple[ExitCode, str, str]:
    """Say what the operating system refused: a path that the user can change, or anything else."""
    reason = error.strerror or str(error)
    if error.filename is None:
        return ExitCode.FAILED, "system_refused", f"the system refused: {reason}"
    path = os.fsdecode(error.filename)
    return ExitCode.USAGE, "system_refused", f"{path} cannot be used: {reason}"
