"""Errors of the ledger: expected outcomes of bad input, each with a stable code.

    LedgerError
    ├── EncodingError          bytes that are not the one encoding of a value
    ├── InvalidValueError         keys, names, text, JSON fields, validator sets in a wrong form
    ├── TransactionError       a transaction that no state could make acceptable now
    ├── ExecutionError         a transaction that this state refuses; recorded in a failed receipt
    ├── BlockError             a block that is invalid whatever the state is
    └── GenesisError           a genesis file that describes no network

The code of ``AssetUnknown`` is ``asset_unknown``, and receipts hold it: such a name is protocol.
``permanent`` tells whether the same bytes can never become acceptable. ``InvariantViolation`` is
not in the tree: it means the node itself is wrong, is never caught, and stops the process. The
table of codes is normative: ``docs/protocol.md``, Error codes.
"""

from __future__ import annotations

import re
from typing import ClassVar


def name_of(kind: type) -> str:
    """Return the name of a class in JSON, on the command line and in the documents."""
    return re.sub(r"(?<!^)(?=[A-Z])", "_", kind.__name__).lower()


class LedgerError(Exception):
    """Expected refusal of an input; ``code`` is stable and documented, the message explains."""

    code: ClassVar[str] = "ledger_error"
    permanent: ClassVar[bool] = True

    def __init_subclass__(cls) -> None:
        """Make the name the code, unless the class states one or is a branch of the tree."""
        if "code" not in vars(cls) and not cls.__name__.endswith("Error"):
            cls.code = name_of(cls)


class InvariantViolation(Exception):
    """A rule that the code itself guarantees is broken: stop the node at once, never continue."""

    def __init__(self, invariant: str, detail: str = "") -> None:
        super().__init__(f"invariant {invariant} is broken: {detail}" if detail else invariant)


class StateUnreadable(Exception):
    """Root of what a reader of stored state raises: says something about this node's disk only.

    Execution lets it pass, because a receipt must not depend on the disk of one node.
    """


# --- Encoding -------------------------------------------------------------------------------------


class EncodingError(LedgerError):
    """The bytes are not an encoding of the expected type."""


class MalformedEncoding(EncodingError):
    """Not msgpack, or not of the expected type, length or range."""


class NonCanonicalEncoding(EncodingError):
    """Decodes, but differs from the one canonical encoding of its value."""


class TooLarge(EncodingError):
    """Longer than the limit; refused before decoding."""


# --- Forms of single values -----------------------------------------------------------------------


class InvalidValueError(LedgerError):
    """One value is not in its form."""


class WeakPublicKey(InvalidValueError):
    """Not the canonical encoding of an Ed25519 point of prime order."""


class InvalidAddress(InvalidValueError):
    """Not the text form of an address."""


class InvalidText(InvalidValueError):
    """Free text that is too long, not NFC, or holds characters that cannot be shown safely."""


class InvalidName(InvalidValueError):
    """An identifier of an organisation or asset outside its alphabet."""


class InvalidField(InvalidValueError):
    """A JSON field of the wrong type, range or name; the message names its path."""


class InvalidValidatorSet(InvalidValueError):
    """The members cannot form a validator set."""


class InvalidEvidence(InvalidValueError):
    """The two votes do not prove a fault."""


# --- Transactions ---------------------------------------------------------------------------------


class TransactionError(LedgerError):
    """The transaction breaks a rule that does not depend on the state."""


class UnsupportedVersion(TransactionError):
    """The version of the transaction is not one that this protocol knows."""


class InvalidSigners(TransactionError):
    """The signers are not in strictly ascending order, or not each has one signature."""


class InvalidSignature(TransactionError):
    """A signature does not verify."""


class InvalidOperation(TransactionError):
    """An operation's fields contradict each other."""


class Expired(TransactionError):
    """A final block is later than ``until_ms``."""


class ValidUntilTooFar(TransactionError):
    """``until_ms`` is further ahead than the validity window."""

    permanent = False


# --- Execution ------------------------------------------------------------------------------------


class ExecutionError(LedgerError):
    """The state refuses the transaction; another state may accept the same bytes."""

    permanent = False


class AccountUnknown(ExecutionError):
    """An account that acts or is named is not registered."""


class AccountSuspended(ExecutionError):
    """A suspended account neither acts nor receives."""


class InsufficientSignatures(ExecutionError):
    """The signing keys weigh less than the threshold of an acting account."""


class OrganisationUnknown(ExecutionError):
    """No organisation has this id."""


class NotOrganisationAdmin(ExecutionError):
    """Only the organisation's admin account may do this."""


class NotIssuer(ExecutionError):
    """Only the asset's issuer may do this."""


class LicenceMissing(ExecutionError):
    """The organisation holds no licence of this class, or it has ended."""


class AdminLockout(ExecutionError):
    """The change would leave an organisation without a working admin account."""


class AssetUnknown(ExecutionError):
    """No asset has this id."""


class InsufficientBalance(ExecutionError):
    """The account holds less of the asset than the operation takes."""


# --- Blocks ---------------------------------------------------------------------------------------


class BlockError(LedgerError):
    """The block is invalid for every node, whatever its state."""


class BodyMismatch(BlockError):
    """Count, size or root in the header do not match the transactions."""


# --- Genesis --------------------------------------------------------------------------------------


class GenesisError(LedgerError):
    """The genesis breaks a rule; the message names the JSON path and what is allowed."""

    code = "invalid_genesis"
