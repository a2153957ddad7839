"""Errors for invalid consensus data, each with a stable code.

These errors are permanent: the same data can never become valid. A check whose result may change
later does not raise an error, but gives the verdict ``NOT_YET``.
"""

from __future__ import annotations

from typing import ClassVar


class ConsensusError(Exception):
    """Base class for the rejection of invalid consensus data."""

    code: ClassVar[str] = "consensus_error"
    """Stable identifier of the error, used in logs and metrics."""
    permanent: ClassVar[bool] = True
    """Whether the same data will always be rejected."""


class InvalidCertificate(ConsensusError):
    """A certificate is malformed, lacks a quorum, or contains an invalid signature."""

    code = "invalid_certificate"


class InvalidHeader(ConsensusError):
    """A header breaks one of the rules A1-A3 or V1-V5. The message starts with the rule number."""

    code = "invalid_header"
