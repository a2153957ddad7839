"""Errors for invalid consensus data, each with a stable code.

These errors are permanent: the same data can never become valid. If data may become valid later,
such as a block whose timestamp is still in the future, the check raises no error. It gives the
verdict ``NOT_YET`` instead, and is repeated later.
"""

from typing import ClassVar


class ConsensusError(Exception):
    """Base class for the rejection of invalid consensus data."""

    code: ClassVar[str] = "consensus_error"
    """Stable identifier of the error, used in logs and metrics."""


class InvalidCertificate(ConsensusError):
    """A certificate is malformed, lacks a quorum, or contains an invalid signature."""

    code = "invalid_certificate"


class InvalidHeader(ConsensusError):
    """A block breaks an ancestry rule (A1-A3) or a header rule (V1-V5).

    The message starts with the rule's label. :mod:`consensus.rules` lists the rules.
    """

    code = "invalid_header"
