"""The expected errors of a node. Each has a stable ``code`` that is shown to the operator.

::

    NodeError
    ├── ConfigError       the configuration is invalid
    ├── HomeError         the home directory is incomplete or damaged
    ├── HaltedError       the node halted in an earlier run
    ├── KeyFileError      a key file is unusable (``node.home.keyfiles``)
    ├── InvalidSnapshot   a snapshot is forged, truncated or damaged
    ├── Mismatch          an audit has found an inconsistency (``node.history.audit``)
    └── FatalError        the process must stop, for example after a failed disk write

The ledger's ``InvariantViolation`` is not a ``NodeError``. It indicates a bug and stops the node.
"""

from __future__ import annotations

from ledger.errors import PicklableError


class NodeError(PicklableError):
    """The base class of the errors that are reported as one line, without a traceback."""

    code = "node_error"


class ConfigError(NodeError):
    """A configuration file or environment variable is missing or invalid."""

    code = "config_invalid"


class HomeError(NodeError):
    """The node's home directory is incomplete, inconsistent or damaged."""

    code = "home_invalid"


class InvalidSnapshot(NodeError):
    """A snapshot is forged, truncated or damaged."""

    code = "invalid_snapshot"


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
