"""The expected errors of a node. Each has a stable ``code`` that is shown to the operator.

::

    NodeError
    ├── ConfigError       the configuration is invalid
    ├── HomeError         the home directory is incomplete or damaged
    ├── HaltedError       the node halted in an earlier run
    ├── KeyFileError      a key file is unusable
    │   └── TokenUnavailable  the hardware that holds the key is absent or has failed
    ├── InvalidSnapshot   a snapshot is forged, truncated or damaged
    ├── CheckpointMismatch  a chain contradicts a checkpoint, or ends before it
    ├── Mismatch          an audit has found an inconsistency (``node.history.audit``)
    └── FatalError        the process must stop, for example after a failed disk write

The ledger's ``InvariantViolation`` is not a ``NodeError``. It indicates a bug and stops the node.
"""

import os
from pathlib import Path

from ledger.errors import PicklableError, hide_secrets


class NodeError(PicklableError):
    """The base class of the errors that are reported as one line, without a traceback."""

    code = "node_error"


class ConfigError(NodeError):
    """A configuration file or environment variable is missing or invalid."""

    code = "config_invalid"


class HomeError(NodeError):
    """The node's home directory is incomplete, inconsistent or damaged."""

    code = "home_invalid"


class KeyFileError(NodeError):
    """A key file is unusable. The message names the file and the reason in one line.

    Args:
        code: The stable error code, such as ``key_file_missing``.
        path: The key file.
        reason: The problem and its remedy. It must not contain a key or a passphrase.
    """

    def __init__(self, code: str, path: Path, reason: str) -> None:
        super().__init__(f"key file {_shown_path(path)}: {reason}")
        self.code = code


def _shown_path(path: Path) -> str:
    """Hide the missing part of a path, which may be a key or a passphrase given by mistake."""
    existing = next((part for part in (path, *path.parents) if os.path.lexists(part)), Path())
    if existing == path:
        return str(path)
    if path.suffix == ".pem" or path.name == "passphrase":
        return str(existing / hide_secrets(str(path.relative_to(existing))))
    return f"{existing / '***'} (the name is hidden, because it could be a secret)"


class TokenUnavailable(KeyFileError):
    """The token that a key file names is absent or has failed. It may work again later."""


class InvalidSnapshot(NodeError):
    """A snapshot is forged, truncated or damaged."""

    code = "invalid_snapshot"


class CheckpointMismatch(NodeError):
    """A chain opens the epoch of a checkpoint with another block, or ends before that epoch."""

    code = "checkpoint_mismatch"


class HaltedError(NodeError):
    """The node detected a safety violation in an earlier run, and must not simply start again."""

    code = "halted"


class FatalError(NodeError):
    """The node cannot continue. The process prints the cause and the message, and exits."""

    code = "fatal"

    def __init__(self, message: str, *, cause: str = "fatal") -> None:
        super().__init__(message)
        self.cause = cause
        """The error code of the underlying failure, such as ``disk_full``."""
