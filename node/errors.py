"""Errors of the running node.

::

    NodeError
    ├── ConfigError          the configuration cannot be used
    ├── HomeError            the node's directory is missing something or belongs to another chain
    ├── KeyFileError         a key file cannot be used: see ``node.keyfiles``
    └── FatalError           the process must end: disk failure, disagreement, dead task

``InvariantViolation`` of the ledger is not listed: nothing handles it, it ends the process.
"""

from __future__ import annotations


class NodeError(Exception):
    """Root: expected, and handled at the edge that caused it."""

    code = "node_error"


class ConfigError(NodeError):
    """The configuration cannot be used."""

    code = "config_invalid"


class HomeError(NodeError):
    """The node's home directory cannot be used as it is."""

    code = "home_invalid"


class FatalError(NodeError):
    """The process must end with a non-zero code; code and message are its last line."""

    code = "fatal"

    def __init__(self, message: str, *, cause: str = "fatal") -> None:
        """``cause``: code of what forced the end, for instance ``disk_full``."""
        self.cause = cause
        super().__init__(message)
