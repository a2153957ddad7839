"""Reads and writes the file in which operators collect the approvals of a governance change.

A governance change replaces the validator set, the network's parameters or an organisation's
settings. An *approval* is one validator's signature of the change.

A change file is JSON. It is passed between operators, so its format and all of its signatures are
verified whenever it is read.
"""

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from ledger.crypto import sha256, verify
from ledger.errors import LedgerError
from ledger.instruments.governance import (
    Approval,
    Change,
    ChangeNetwork,
    ChangeNumberField,
    SetValidators,
    ValidatorExists,
    change_preimage,
)
from ledger.json_codec import from_json, load_json, to_json
from ledger.text import validate_text_fields
from ledger.validators import VALIDATORS_MAX, ValidatorSet
from ledger.values import Digest, TimeField, Wire
from mbi.cli.common.confirm import fingerprint
from mbi.errors import UsageError
from node.home.files import replace_file
from storage.files import path_exists, read_file

FILE_BYTES_MAX: Final = 256 * 1024
"""Maximum size of a change file, which is enough for 128 validators and their signatures."""


class ChangeFile(Wire, frozen=True):
    """The content of a change file: a proposed change and the signatures collected so far."""

    chain_id: Digest
    number: ChangeNumberField
    """Sequence number of the change, one higher than that of the last applied change."""
    until_ms: TimeField
    """The last block time at which the change can be applied."""
    change: Change
    signatures: Annotated[tuple[Approval, ...], Meta(max_length=2 * VALIDATORS_MAX)]
    """The approvals. The limit allows for both the current and a proposed validator set."""

    def preimage(self) -> bytes:
        """Return the message that the validators sign."""
        return change_preimage(self.chain_id, self.number, self.until_ms, self.change)

    def fingerprint(self) -> str:
        """Return a short hash of the signed message. It stays the same as approvals are added."""
        return fingerprint(sha256(self.preimage()))

    def with_approvals(self, approvals: Iterable[Approval]) -> ChangeFile:
        """Return a copy with more approvals: one per key, sorted by key as the ledger requires."""
        by_key = {approval.consensus_key: approval for approval in (*self.signatures, *approvals)}
        return replace(self, signatures=tuple(by_key[key] for key in sorted(by_key)))

    def operation(self) -> ChangeNetwork:
        """Return the operation that applies the change. Any account may send it."""
        return ChangeNetwork(
            source=None,
            number=self.number,
            until_ms=self.until_ms,
            change=self.change,
            signatures=self.signatures,
        )


def read_change_file(file: Path) -> ChangeFile:
    """Read a change file. Raise ``UsageError`` if it is malformed or has an invalid signature."""
    try:
        content = from_json(ChangeFile, load_json(read_file(file, FILE_BYTES_MAX), FILE_BYTES_MAX))
        validate_change(content)
    except LedgerError as error:
        raise UsageError(f"{file}: {error}") from error
    preimage = content.preimage()
    for approval in content.signatures:
        if not verify(approval.consensus_key, preimage, approval.signature):
            raise UsageError(
                f"{file}: the signature of {approval.consensus_key.hex()} is not valid, so the "
                "file was altered after it was approved; ask its author for the original"
            )
    return content


def read_pending_change(file: Path, network_id: Digest, number: int) -> ChangeFile | None:
    """Read a file that may contain a proposal for the network's next change.

    Args:
        file: The change file, which need not exist.
        network_id: The chain id of the network.
        number: The sequence number of the network's next change.

    Returns:
        The content, or None if the file is missing or the chain has passed its number.

    Raises:
        UsageError: The file is malformed, has an invalid signature, is for another chain, or has a
            later number. The caller must not replace it.
    """
    if not path_exists(file):
        return None
    content = read_change_file(file)
    advice = (
        "check --node, or choose another file name, or delete the file if its network is gone or "
        "was reset"
    )
    if content.chain_id != network_id:
        raise UsageError(
            f"{file} is for the chain {content.chain_id.hex()}, but the node belongs to the chain "
            f"{network_id.hex()}; {advice}"
        )
    if content.number > number:
        raise UsageError(
            f"{file} is change {content.number}, but the node expects change {number}, so it may "
            f"be behind; {advice}"
        )
    # The caller copies the returned values into a new proposal. A file with an earlier sequence
    # number is outdated, and copying its values would undo the changes that were applied since.
    return content if content.number == number else None


def validate_change(content: ChangeFile) -> None:
    """Raise a LedgerError for a malformed change, before anybody spends time on approving it."""
    validate_text_fields(content.change)
    content.operation().validate()
    if isinstance(content.change, SetValidators):
        validators = ValidatorSet(content.change.validators)  # Raises if a key occurs twice.
        if len({validator.name for validator in validators}) < len(validators):
            raise ValidatorExists("two validators have the same name")


def require_chain(file: Path, content: ChangeFile, expected_id: str, owner: str) -> None:
    """Raise ``UsageError`` unless a change is for the expected chain.

    Args:
        file: The path of the change file, for the error message.
        content: The content of the file.
        expected_id: The chain id in hex.
        owner: The node or home directory that ``expected_id`` came from, for the error message.
    """
    if content.chain_id.hex() != expected_id:
        raise UsageError(
            f"{file} is for the chain {content.chain_id.hex()}, but {owner} belongs to the chain "
            f"{expected_id}"
        )


def merge_approvals(content: ChangeFile, copy: Path) -> ChangeFile:
    """Return ``content`` plus the approvals in ``copy``, another file with the same change."""
    other = read_change_file(copy)
    if other.preimage() != content.preimage():
        raise UsageError(
            f"{copy} contains another change, with the fingerprint {other.fingerprint()} instead "
            f"of {content.fingerprint()}; all operators must approve copies of one proposal"
        )
    return content.with_approvals(other.signatures)


def write_change_file(file: Path, content: ChangeFile) -> None:
    """Create or replace a change file atomically."""
    text = json.dumps(to_json(content), indent=2, ensure_ascii=False) + "\n"
    replace_file(file, text.encode())
