"""Leader rotation, and the validity rules that need only headers and certificates.

Leaders take turns in a fixed rotation that alternates between the two chambers (protocol section
8.2). The order is public and predictable. That is acceptable in a permissioned network, and it lets
an auditor confirm that every organisation gets its turns.

The leader and the voters apply the same validity rules (protocol section 8.7). A notarization or a
finalization is a quorum of votes for a view's block, and a nullification is a quorum of votes to
skip a view. The ancestry rules decide which block a proposal may extend:

* A1  ``view of the latest finalized block <= parent's view < proposal's view``.
* A2  The parent is the finalized block, or has a notarization or finalization in its view.
* A3  **Every** view between the parent's view and the proposal's view has a nullification. Such
  a view may be skipped even if it also has a notarization.

The header rules compare a header with its parent:

* V1  The version, epoch, height, proposer, validator set, hash links and sizes are correct, and the
  header commits to a certificate of its parent.
* V2  The timestamp is later than the parent's by at least the *time gap*. The gap is normally 1 ms,
  and grows while no block becomes final (see :func:`time_gap_ms`).
* V3  ``parent.executed_height <= executed_height <= parent.height``. Execution lags behind voting,
  and ``executed_height`` is the height of the earlier block whose state root the header carries.
* V4  If ``height - executed_height`` exceeds :data:`EXECUTION_LAG_MAX`, the block must be empty.
* V5  A header that names the next validator set belongs to a *boundary block*. Such a block has no
  transactions, and no child in its own epoch (EP1).

EP1 to EP3 are the protocol's rules for ending an epoch. If a boundary block is notarized but not
yet final, later leaders propose the same block again. Such a proposal is called *repeated*.

The remaining checks need a clock, the ledger state or the block's body. The node performs them when
the consensus engine emits ``RequestValidation``. They cover the timestamp against the clock (V2),
the state and history roots (V3), the choice of the next validator set (V5) and the transactions
(V6).
"""

from dataclasses import dataclass
from hashlib import sha256
from itertools import islice, zip_longest
from struct import pack
from typing import Final

from consensus.errors import InvalidHeader
from consensus.messages import SKIPS_MAX, Certificate, Proposal, certificate_hash
from consensus.views import ViewStates
from ledger.block import BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX, HEADER_VERSION, Header
from ledger.validators import Chamber, ValidatorSet, Value, VoteKind, members_of
from ledger.values import ZERO_DIGEST, Digest, Epoch, View

EXECUTION_LAG_MAX: Final = 8
"""Maximum number of heights by which a block with transactions may be ahead of execution. The limit
applies back-pressure when execution is slower than consensus."""

TIME_GAP_STEP: Final = 16
"""Number of heights ahead of execution with which the time gap doubles (V2)."""

TIME_BITS: Final = 53
"""Every clock stays below ``2**TIME_BITS`` milliseconds, so a gap of that length never passes."""


def leader_order(chain_id: Digest, epoch: Epoch, validators: ValidatorSet) -> tuple[int, ...]:
    """Return the leader rotation of an epoch (protocol section 8.2).

    The two chambers are interleaved, and the result is rotated by a hash of the chain id and the
    epoch, so that different epochs start with different leaders.

    Args:
        chain_id: The id of the chain.
        epoch: The number of the epoch.
        validators: The validator set of the epoch.

    Returns:
        Every validator index exactly once, in the order that :func:`leader` expects.
    """
    government = members_of(validators.chamber_mask(Chamber.GOVERNMENT))
    commercial = members_of(validators.chamber_mask(Chamber.COMMERCIAL))
    interleaved = [
        index for pair in zip_longest(government, commercial) for index in pair if index is not None
    ]
    digest = sha256(chain_id + pack(">Q", epoch)).digest()
    offset = int.from_bytes(digest, "big") % validators.size
    return tuple(interleaved[offset:] + interleaved[:offset])


def leader(order: tuple[int, ...], view: View) -> int:
    """Return the index of the validator that may propose in ``view``."""
    return order[view % len(order)]


@dataclass(frozen=True, slots=True)
class EpochRules:
    """The parameters against which all headers of an epoch are validated."""

    epoch: Epoch
    validators: ValidatorSet
    order: tuple[int, ...]
    """The leader rotation, as returned by :func:`leader_order`."""
    base_hash: Digest
    """The hash of the base block: genesis, or the boundary block of the previous epoch."""


def validate_header(header: Header, parent: Header, parent_hash: Digest, rules: EpochRules) -> None:
    """Apply the parts of V1-V5 that need only a header and its parent.

    Args:
        header: The header to validate.
        parent: The header of its parent, which must already be valid.
        parent_hash: The block hash of ``parent``.
        rules: The parameters of the epoch.

    Raises:
        InvalidHeader: A rule is broken. The message names the first such rule.
    """
    for field, received, expected in (
        ("version", header.version, HEADER_VERSION),
        ("epoch", header.epoch, rules.epoch),
        ("height", header.height, parent.height + 1),
        ("parent_hash", header.parent_hash, parent_hash),
        ("proposer", header.proposer, leader(rules.order, header.view)),
        ("validator_set_hash", header.validator_set_hash, rules.validators.hash),
        ("previous_boundary_hash", header.previous_boundary_hash, rules.base_hash),
    ):
        if received != expected:
            raise InvalidHeader(f"V1: expected {field} {expected!r}, received {received!r}")
    for rule, field, value, low, high in (
        ("V1", "transaction_count", header.transaction_count, 0, BLOCK_TRANSACTIONS_MAX),
        ("V1", "body_bytes", header.body_bytes, 0, BLOCK_BYTES_MAX),
        ("V3", "executed_height", header.executed_height, parent.executed_height, parent.height),
    ):
        if not low <= value <= high:
            raise InvalidHeader(f"{rule}: expected {field} from {low} to {high}, received {value}")
    execution_lag = header.height - header.executed_height
    earliest_ms = parent.time_ms + time_gap_ms(execution_lag)
    if header.time_ms < earliest_ms:
        raise InvalidHeader(
            f"V2: expected a time of at least {earliest_ms}, received {header.time_ms}"
        )
    if header.transaction_count and execution_lag > EXECUTION_LAG_MAX:
        raise InvalidHeader(
            f"V4: a block that is {execution_lag} heights ahead of execution must be empty, "
            f"but it has {header.transaction_count} transactions"
        )
    if is_boundary(parent) and parent_hash != rules.base_hash:
        raise InvalidHeader(
            f"V5: the boundary block {parent_hash.hex()} cannot have a child in its own epoch"
        )
    if is_boundary(header) and (header.transaction_count or header.body_bytes):
        raise InvalidHeader(
            f"V5: a boundary block must be empty, but it has {header.transaction_count} "
            f"transactions and {header.body_bytes} body bytes"
        )


def time_gap_ms(execution_lag: int) -> int:
    """Return the least time between a block and its parent (V2).

    Only final blocks are executed, so the gap grows exponentially while finality stalls. A run of
    unfinalized blocks therefore always fits into one chain segment (protocol section 8.15).

    Args:
        execution_lag: The block's ``height - executed_height``, which must be positive.
    """
    return 1 << min(execution_lag // TIME_GAP_STEP, TIME_BITS)


def is_boundary(header: Header) -> bool:
    """Return whether a block names the next validator set and therefore ends its epoch (V5)."""
    return header.next_validator_set_hash != ZERO_DIGEST


def value_matches_block(header: Header, parent_view: View | None, view: View, value: Value) -> bool:
    """Return whether a vote or certificate names views that are possible for its block.

    A vote's *value* is a block hash and a ``parent_view``. There are two cases:

    * The vote is from the view in the block's header. ``value.parent_view`` must be the view in
      which the block's parent was certified.
    * The vote is from a later view. Only a boundary block can be proposed again (rule EP2).
      ``value.parent_view`` then refers to a certificate of the block itself, so it must be at
      least the header's view, and below the vote's view.

    Args:
        header: The header of the block. The caller compares its hash with ``value.block_hash``.
        parent_view: The view of the block's parent certificate, or None to skip that comparison.
        view: The view of the vote or certificate.
        value: The block hash and the parent view that were voted for.
    """
    if view == header.view:
        return parent_view is None or parent_view == value.parent_view
    return is_boundary(header) and header.view <= value.parent_view < view


def validate_parent_certificate(
    header: Header, certificate: Certificate | None, rules: EpochRules
) -> View:
    """Check that a header commits to this certificate, and that it certifies the parent (V1).

    The caller must verify the certificate's signatures.

    Args:
        header: The header of the child block.
        certificate: The parent certificate. It must be None if, and only if, the parent is the
            epoch's base block.
        rules: The parameters of the epoch.

    Returns:
        The view in which the parent was certified, or 0 if the parent is the base block.

    Raises:
        InvalidHeader: The certificate is missing or unexpected, does not match the header's hash
            of it, or does not certify the parent in an earlier view.
    """
    if certificate_hash(certificate) != header.parent_certificate_hash:
        raise InvalidHeader("V1: the parent certificate does not match parent_certificate_hash")
    is_child_of_base = header.parent_hash == rules.base_hash
    if certificate is None:
        if not is_child_of_base:
            raise InvalidHeader("V1: expected a certificate of the parent, received none")
        return View(0)
    if certificate.kind is VoteKind.NULLIFY or certificate.value.block_hash != header.parent_hash:
        raise InvalidHeader(
            f"V1: the parent certificate does not certify the parent {header.parent_hash.hex()}"
        )
    if is_child_of_base:
        raise InvalidHeader("V1: a child of the base block must not have a parent certificate")
    if certificate.view >= header.view:
        raise InvalidHeader(
            f"V1: expected a parent certificate below view {header.view}, "
            f"received view {certificate.view}"
        )
    return certificate.view


def missing_ancestry(
    view: View,
    parent_view: View,
    parent_hash: Digest,
    final_block_view: View,
    final_hash: Digest,
    view_states: ViewStates,
) -> list[View]:
    """Apply the ancestry rules A1-A3 to a proposal, and list the certificates that are missing.

    Args:
        view: The view of the proposal.
        parent_view: The view in which the proposal claims that its parent was certified.
        parent_hash: The hash of the parent, or of the block itself in a repeated proposal (EP3).
        final_block_view: The view of the highest finalized block.
        final_hash: The hash of the highest finalized block.
        view_states: The certificates that this node has.

    Returns:
        The views whose certificates are missing, in ascending order. The list is empty if the
        rules hold. A node may be millions of views behind, so only the lowest ``SKIPS_MAX``
        missing nullifications are listed.

    Raises:
        InvalidHeader: A rule is broken, and no further certificate could change that.
    """
    if not final_block_view <= parent_view < view:
        raise InvalidHeader(
            f"A1: expected a parent view from {final_block_view} to {view - 1}, "
            f"received {parent_view}"
        )

    if parent_view == final_block_view:
        certified_hash: Digest | None = final_hash
    else:
        certificate = view_states[parent_view].block_certificate
        certified_hash = None if certificate is None else certificate.value.block_hash
    missing = []
    if certified_hash is None:
        missing.append(parent_view)
    elif certified_hash != parent_hash:
        raise InvalidHeader(f"A2: a block other than the parent is certified in view {parent_view}")

    skipped_views = range(parent_view + 1, view)
    not_nullified = (
        View(skipped) for skipped in skipped_views if not view_states[skipped].is_nullified
    )
    missing.extend(islice(not_nullified, SKIPS_MAX))
    return missing


def is_repeated(proposal: Proposal) -> bool:
    """Return whether a proposal offers a block from an earlier view again (EP2)."""
    return proposal.header.view < proposal.view


def has_matching_certificate(proposal: Proposal) -> bool:
    """Return whether ``proposal.parent_certificate`` matches the signed part of the proposal.

    The leader's signature does not cover this field, so a peer that forwards the proposal could
    replace it. In a new proposal, it must match the hash in the header. In a repeated proposal, it
    must certify the repeated block itself, and its view must equal ``value.parent_view``.
    """
    certificate = proposal.parent_certificate
    if not is_repeated(proposal):
        return certificate_hash(certificate) == proposal.header.parent_certificate_hash
    return (
        certificate is not None
        and certificate.kind is not VoteKind.NULLIFY
        and certificate.view == proposal.value.parent_view
        and certificate.value.block_hash == proposal.value.block_hash
    )
