"""The route that answers whether a document is genuine and still valid (protocol section 4.10)."""

from itertools import islice

from ledger.instruments.attestations import Attestation, AttestationStatus
from ledger.instruments.organisations import Licence
from ledger.records import AssetClass
from ledger.values import Digest, TimeMs
from node.core.clock import now_ms
from node.http.routing import Page, PageRequest, ResponseModel, get
from node.node import Node


class AttestationDetail(ResponseModel):
    """One organisation's attestation of a document, with its current status."""

    organisation: str
    """The id of the attesting organisation. Unlike names, ids are unique."""
    organisation_name: str
    status: AttestationStatus
    is_licensed: bool
    """Whether the organisation's licence to sponsor accounts (class `membership`) is still in
    force. If the licence expires or is revoked, `status` does not change."""
    time_ms: TimeMs
    """The time at which the document was attested."""
    until_ms: TimeMs | None
    """The last time at which the attestation is valid, or null if it does not expire."""
    revoked_ms: TimeMs | None
    """The time of the revocation, or null if there was none."""
    key: bytes
    """The state key of the attestation, for `/v1/state/{key}/proof`."""


@get("/v1/attestations/{document}")
async def document_attestations(
    node: Node, document: Digest, page: PageRequest
) -> Page[AttestationDetail]:
    """List the attestations of a document, ordered by organisation id.

    An attestation is an organisation's statement that a document is genuine. Any member
    organisation can attest any document, so look for the organisation that should have issued the
    document. The list is empty for an unknown document. The list is up to date only if `/v1/status`
    reports `ready`.

    Args:
        document: The SHA-256 hash of the document, as 64 hex digits.
    """
    # The key of an attestation is this prefix followed by the id of the attesting organisation.
    prefix = Attestation.key(document)
    all_keys = node.state.keys(prefix, page.after, descending=page.descending)
    keys = list(islice(all_keys, page.limit))
    has_more = next(all_keys, None) is not None
    # On an idle chain, an attestation may have expired since the latest block, so check the clock.
    time_ms = max(now_ms(), node.chain.head().header.time_ms)
    items = [_describe(node, key, key.removeprefix(prefix).decode(), time_ms) for key in keys]
    position = keys[-1].removeprefix(prefix) if has_more else None
    return Page(items, position, height=node.state.height)


def _describe(node: Node, key: bytes, organisation_id: str, time_ms: int) -> AttestationDetail:
    attestation = node.state.record(key)
    organisation = node.state.organisation(organisation_id)
    assert isinstance(attestation, Attestation)
    assert organisation is not None  # Organisations are never removed.
    licence = node.state.record(Licence.key(organisation_id, AssetClass.MEMBERSHIP))
    return AttestationDetail(
        organisation=organisation.id,
        organisation_name=organisation.name,
        status=attestation.status(time_ms),
        is_licensed=isinstance(licence, Licence) and time_ms <= licence.until_ms,
        time_ms=attestation.time_ms,
        until_ms=attestation.until_ms,
        revoked_ms=attestation.revoked_ms,
        key=key,
    )
