"""Attestations: an organisation's public statement that a document is genuine.

Examples are degrees, halal certificates and certificates of origin. The ledger stores only the
document's hash. The hash comes first in the state key, so the attestations of one document are
adjacent, and a person who has the file can find all of them and prove that the list is complete.

Any member organisation can attest any hash, so a verifier must check which organisation made an
attestation. Each organisation has its own record for a document, which no other organisation can
create, block or revoke.

See protocol section 4.10.
"""

from typing import Literal

from msgspec.structs import replace

from ledger.context import ExecutionContext
from ledger.errors import ExecutionError
from ledger.instruments.organisations import UntilOutOfRange
from ledger.operation import Event, Operation, Requirement, admin_of
from ledger.records import Account, AssetClass, Record
from ledger.values import Address, Digest, OrganisationField, TimeField, time_text
from ledger.weight import AUTHORITY_WEIGHT, EVENT_WEIGHT, INSERT_WEIGHT, UPDATE_WEIGHT

AttestationStatus = Literal["valid", "expired", "revoked"]


class Attestation(Record, frozen=True):
    """An organisation's statement that a document is genuine. Revoking does not delete it."""

    prefix = b"\x0e"
    key_only_fields = (("document", Digest), ("organisation", str))
    collection = "attestations"

    time_ms: TimeField
    """The time of the block that recorded the attestation."""
    until_ms: TimeField | None
    """The last time at which the attestation is valid. Null if it does not expire."""
    revoked_ms: TimeField | None
    """The time of the block that revoked the attestation. Null if it has not been revoked."""

    def status(self, time_ms: int) -> AttestationStatus:
        """Return the status at a time. A revocation takes precedence over an expiry."""
        if self.revoked_ms is not None:
            return "revoked"
        has_expired = self.until_ms is not None and self.until_ms < time_ms
        return "expired" if has_expired else "valid"


class AttestationExists(ExecutionError):
    """The organisation has already attested this document."""


class AttestationUnknown(ExecutionError):
    """The organisation has not attested this document."""


class AttestationRevoked(ExecutionError):
    """The organisation has revoked its attestation of this document, which cannot be undone."""


class DocumentAttested(Event, frozen=True, tag=30):
    """An organisation attested a document."""

    account_fields = ("admin",)
    object_fields = ("organisation",)

    organisation: OrganisationField
    document: Digest
    until_ms: TimeField | None
    admin: Address


class DocumentRevoked(Event, frozen=True, tag=31):
    """An organisation revoked its attestation of a document."""

    account_fields = ("admin",)
    object_fields = ("organisation",)

    organisation: OrganisationField
    document: Digest
    admin: Address


class AttestDocument(Operation, frozen=True, tag=26):
    """State that a document is genuine. A licensed member organisation's admin must sign."""

    organisation: OrganisationField
    """Id of the organisation that attests the document."""
    document: Digest
    """SHA-256 hash of the document."""
    until_ms: TimeField | None
    """The last time at which the attestation is valid. Null means that it does not expire."""

    def weight(self) -> int:
        return EVENT_WEIGHT + AUTHORITY_WEIGHT + INSERT_WEIGHT

    def requires(self, context: ExecutionContext) -> Requirement:
        # Attesting documents is everyday work, so the transfer threshold is enough.
        return Requirement(admin_of=self.organisation, licence=AssetClass.MEMBERSHIP)

    def apply(self, actor: Account, context: ExecutionContext) -> DocumentAttested:
        if self.until_ms is not None and self.until_ms < context.time_ms:
            raise UntilOutOfRange(f"the expiry {time_text(self.until_ms)} is in the past")
        key = Attestation.key(self.document, self.organisation)
        existing: Attestation | None = context.record(key)
        if existing is not None:
            _validate_not_revoked(existing, self.organisation)
            raise AttestationExists(
                f"{self.organisation} attested this document at {time_text(existing.time_ms)}; "
                "to renew a certificate, issue and attest a new document"
            )
        attestation = Attestation(time_ms=context.time_ms, until_ms=self.until_ms, revoked_ms=None)
        context.put(key, attestation)
        return DocumentAttested(
            organisation=self.organisation,
            document=self.document,
            until_ms=self.until_ms,
            admin=actor.address,
        )


class RevokeDocument(Operation, frozen=True, tag=27):
    """Revoke an attestation permanently. The organisation's admin must meet its admin threshold."""

    organisation: OrganisationField
    """Id of the organisation that attested the document."""
    document: Digest
    """SHA-256 hash of the document."""

    def weight(self) -> int:
        return EVENT_WEIGHT + AUTHORITY_WEIGHT + UPDATE_WEIGHT

    def requires(self, context: ExecutionContext) -> Requirement:
        # An organisation that has lost its licence must still be able to withdraw its statements.
        return admin_of(self.organisation)

    def apply(self, actor: Account, context: ExecutionContext) -> DocumentRevoked:
        key = Attestation.key(self.document, self.organisation)
        attestation: Attestation | None = context.record(key)
        if attestation is None:
            raise AttestationUnknown(
                f"{self.organisation} has not attested the document {self.document.hex()}"
            )
        _validate_not_revoked(attestation, self.organisation)
        context.put(key, replace(attestation, revoked_ms=context.time_ms))
        return DocumentRevoked(
            organisation=self.organisation, document=self.document, admin=actor.address
        )


def _validate_not_revoked(attestation: Attestation, organisation: str) -> None:
    if attestation.revoked_ms is not None:
        raise AttestationRevoked(
            f"{organisation} revoked this document at {time_text(attestation.revoked_ms)}; "
            "a replacement must be a new document"
        )
