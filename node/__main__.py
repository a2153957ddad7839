"""The entry point of the node process.

``mbi node start`` replaces itself with this program, which runs until SIGTERM or SIGINT. The exit
code is 0 after such a signal, 1 after a failure that a restart may cure, and 2 after a failure that
needs an operator. After a failure, the last line on standard error gives the reason.
"""

import argparse
import errno
import os
import sys
from contextlib import suppress
from pathlib import Path

from node import PACKAGE
from node.errors import ConfigError, HaltedError, HomeError, KeyFileError
from node.process.streams import discard_unwritable_output
from storage.errors import OpenError, StorageError
from storage.files import describe_os_error


def main() -> int:
    """Run the node and return the exit code."""
    parser = argparse.ArgumentParser(prog=f"python -m {PACKAGE}", description="Run one MBI node.")
    parser.add_argument(
        "--home",
        required=True,
        type=Path,
        help="the directory that contains config.toml, genesis.json and keys/",
    )
    home: Path = parser.parse_args().home
    # Importing aiohttp loads the system's certificate authorities, which takes a fifth of the
    # start-up time. A node trusts only the keys of its peers, so the system's list
    # is replaced by an empty file before that import.
    os.environ["SSL_CERT_FILE"] = os.devnull
    from node.process.run import EXIT_FAILED, EXIT_NEEDS_OPERATOR, exit_code_for, run_process

    try:
        return run_process(home, os.environ)
    except (ConfigError, HaltedError, HomeError, OpenError) as error:
        _print_error(error.code, error)
        return EXIT_NEEDS_OPERATOR
    except (KeyFileError, StorageError) as error:
        _print_error(error.code, error)
        return exit_code_for(error)
    except OSError as error:
        if error.filename is None or error.errno == errno.ENOSPC:
            _print_error("os_error", error)
            return EXIT_FAILED
        # An error about a specific path is one that the operator must fix in the home directory.
        _print_error("os_error", f"{error.filename} cannot be used: {describe_os_error(error)}")
        return EXIT_NEEDS_OPERATOR


def _print_error(code: str, error: Exception | str) -> None:
    with suppress(OSError):  # The log may be on a full disk.
        print(f"{code}: {error}", file=sys.stderr)  # noqa: T201 - logging may not be configured yet


if __name__ == "__main__":
    try:
        sys.exit(main())
    finally:
        discard_unwritable_output()
