"""The entry point of the node process: ``python -m node --home HOME``.

``mbi node start`` replaces itself with this program, which runs until SIGTERM or SIGINT. The exit
code is 0 after such a signal, 1 after a failure, and 2 if the configuration or the home directory
is unusable. After a failure, the last line on standard error gives the reason.
"""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path
from typing import Final

from node.errors import ConfigError, HomeError
from node.keyfiles import KeyFileError
from storage.errors import OpenError, StorageError

EXIT_CONFIGURATION: Final = 2


def main() -> int:
    """Run the node and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m node", description="Run one MBI node.")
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
    from node.process import EXIT_FAILED, run_process

    try:
        return run_process(home, os.environ)
    except (ConfigError, HomeError, KeyFileError, OpenError) as error:
        _print_error(error.code, error)
        return EXIT_CONFIGURATION
    except StorageError as error:
        _print_error(error.code, error)
        return EXIT_FAILED
    except OSError as error:
        _print_error("os_error", error)
        # An error about a specific path is one that the operator can fix in the home directory.
        return EXIT_FAILED if error.filename is None else EXIT_CONFIGURATION


def _print_error(code: str, error: Exception) -> None:
    print(f"{code}: {error}", file=sys.stderr)  # noqa: T201 - logging may not be configured yet


if __name__ == "__main__":
    sys.exit(main())
