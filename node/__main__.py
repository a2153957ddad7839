"""The node process: ``python -m node --home HOME`` runs a node until SIGTERM or SIGINT.

``mbi node start`` becomes this process, and `mbi` has all other commands. Exit codes: 0 stopped as
told, 1 failed, 2 configuration. The last line on standard error says why a node has stopped.
"""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path
from typing import Final

from node.errors import ConfigError, HomeError
from node.keyfiles import KeyFileError
from p2p.errors import IdentityError
from storage.errors import OpenError, StorageError

EXIT_CONFIGURATION: Final = 2


def main() -> int:
    """Run the node; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m node", description="Run one MBI node.")
    meaning = "directory with config.toml, genesis.json and keys/"
    parser.add_argument("--home", required=True, type=Path, help=meaning)
    home: Path = parser.parse_args().home
    # aiohttp reads the system's list of certificate authorities when it is imported, a fifth of the
    # time that a node takes to start. A node trusts no authority but that of its network.
    os.environ["SSL_CERT_FILE"] = os.devnull
    from node.process import EXIT_FAILED, run_process

    try:
        return run_process(home, os.environ)
    except (ConfigError, HomeError, IdentityError, KeyFileError, OpenError) as error:
        return _complain(error.code, error, EXIT_CONFIGURATION)
    except StorageError as error:
        return _complain(error.code, error, EXIT_FAILED)
    except OSError as error:
        # With a name it is a path that the operator can change.
        status = EXIT_FAILED if error.filename is None else EXIT_CONFIGURATION
        return _complain("system_refused", error, status)


def _complain(code: str, error: Exception, status: int) -> int:
    print(f"{code}: {error}", file=sys.stderr)  # noqa: T201 - the last line an operator sees
    return status


if __name__ == "__main__":
    sys.exit(main())
