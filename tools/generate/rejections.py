"""Malformed transactions that every node must reject, each with its error code.

Their signatures do not match their bytes. That does not matter, because a malformed transaction is
rejected before its signatures are verified. ``signatures.json`` covers invalid signatures.
"""

from __future__ import annotations

from typing import Any

from ledger.crypto import sha256
from ledger.instruments.assets import Transfer
from ledger.text import ALLOWED_RANGES
from ledger.transaction import Transaction, decode_transaction
from ledger.values import Amount, encode
from tests.support.chain import Chain
from tests.support.genesis import GENESIS_TIME_MS, MYR, address, key_weight

CHAIN = Chain()
BASE = CHAIN.wire(
    "alice",
    Transfer(None, address("bob"), MYR, Amount(5)),
    nonce=7,
    until_ms=GENESIS_TIME_MS + 60_000,
)
FIELDS = Transaction.__struct_fields__
BOB = address("bob")
KEY = key_weight("bob").public_key
DOCUMENT = sha256(b"a document")


def with_fields(**fields: Any) -> bytes:
    """Return ``BASE`` with some fields replaced by arbitrary values."""
    transaction = decode_transaction(CHAIN.chain_id, BASE).transaction
    return encode([fields.get(name, getattr(transaction, name)) for name in FIELDS])


def with_operation(*values: Any) -> bytes:
    """Return ``BASE`` with one operation, given as its tag followed by its fields."""
    return with_fields(operations=[values])


def with_keys(keys: list[Any], transfer: int = 1, admin: int = 1) -> bytes:
    """Return a transaction that sets these keys and thresholds."""
    return with_operation(2, None, keys, transfer, admin)


def with_title(reference: str) -> bytes:
    """Return a transaction that registers a title with this reference."""
    return with_operation(16, None, "land/JOHOR", reference, DOCUMENT, [(BOB, 1)])


REJECTED: list[tuple[str, bytes, str]] = [
    ("a trailing byte", BASE + b"\x00", "malformed_encoding"),
    ("a missing last byte", BASE[:-1], "malformed_encoding"),
    ("empty input", b"", "malformed_encoding"),
    ("a map", b"\x80", "malformed_encoding"),
    ("a long header of a short array", b"\xdc\x00\x08" + BASE[1:], "non_canonical_encoding"),
    (
        "a nonce in two bytes",
        BASE.replace(b"\x07\xcf", b"\xcc\x07\xcf", 1),
        "non_canonical_encoding",
    ),
    ("more than 64 KiB", with_fields(memo="x" * 65_536), "too_large"),
    ("version 2", with_fields(version=2), "unsupported_version"),
    ("a negative nonce", with_fields(nonce=-1), "malformed_encoding"),
    ("an expiry after 2^53-1", with_fields(until_ms=2**53), "malformed_encoding"),
    ("a sender of 19 bytes", with_fields(sender=BOB[:19]), "malformed_encoding"),
    ("no operation", with_fields(operations=[]), "malformed_encoding"),
    ("101 operations", with_fields(operations=[(12, None, DOCUMENT)] * 101), "malformed_encoding"),
    (
        "a weight above 250,000",
        with_fields(operations=[(17, None, "land/A:1", [BOB] * 16, BOB, DOCUMENT)] * 62),
        "too_heavy",
    ),
    ("an unknown tag", with_operation(255, None), "malformed_encoding"),
    ("an extra field", with_operation(7, None, BOB, MYR, 5, 0), "malformed_encoding"),
    ("an amount of 0", with_operation(7, None, BOB, MYR, 0), "malformed_encoding"),
    ("an amount of 2^63", with_operation(7, None, BOB, MYR, 2**63), "malformed_encoding"),
    ("an amount of 1.0", with_operation(7, None, BOB, MYR, 1.0), "malformed_encoding"),
    ("an amount that is true", with_operation(7, None, BOB, MYR, True), "malformed_encoding"),
    ("no signer", with_fields(signers=[], signatures=[]), "malformed_encoding"),
    (
        "a signer twice",
        with_fields(signers=[KEY] * 2, signatures=[bytes(64)] * 2),
        "invalid_signers",
    ),
    ("a signer without signature", with_fields(signers=[bytes(32), KEY]), "invalid_signers"),
    ("a key twice", with_keys([(KEY, 1), (KEY, 1)]), "invalid_operation"),
    ("a threshold above the total weight", with_keys([(KEY, 1)], admin=2), "invalid_operation"),
    (
        "an admin threshold below the transfer threshold",
        with_keys([(KEY, 2)], transfer=2),
        "invalid_operation",
    ),
    ("a threshold of 0", with_keys([(KEY, 1)], transfer=0), "malformed_encoding"),
    ("a weight of 1001", with_keys([(KEY, 1001)]), "malformed_encoding"),
    ("a key of low order", with_keys([(b"\x01" + bytes(31), 1)]), "weak_public_key"),
    (
        "an account without number",
        with_operation(1, None, "bank", [(KEY, 1)], 1, 1),
        "non_canonical_encoding",
    ),
    (
        "an account with number 2^32",
        with_operation(1, None, "bank", [(KEY, 1)], 1, 1, 2**32),
        "malformed_encoding",
    ),
    (
        "an anchor reference with a space",
        with_operation(21, None, "INV 1", DOCUMENT),
        "invalid_name",
    ),
    ("a reference with an umlaut", with_operation(21, None, "INVÄ", DOCUMENT), "invalid_name"),
    ("a title reference in lower case", with_title("pn 49024"), "invalid_name"),
    ("a title reference with two spaces", with_title("PN  49024"), "invalid_name"),
    ("a title reference with a final space", with_title("PN 49024 "), "invalid_name"),
    ("a title reference with a dot segment", with_title("PN/../1"), "invalid_name"),
    ("an asset id with a line feed", with_operation(7, None, BOB, "a\nb", 5), "invalid_text"),
    (
        "a licence for enforcement",
        with_operation(14, None, "bank", 11, "", 9, None),
        "invalid_operation",
    ),
    (
        "a hash lock with a witness",
        with_operation(10, None, 0, [(bytes(20), BOB, MYR, 5)], [b"w" * 20], DOCUMENT, 9),
        "invalid_operation",
    ),
    (
        "a hash lock with two legs",
        with_operation(10, None, 0, [(bytes(20), BOB, MYR, 5)] * 2, [], DOCUMENT, 9),
        "invalid_operation",
    ),
    ("a memo of 257 bytes", with_fields(memo="x" * 255 + "é"), "invalid_text"),
    ("a memo with a line feed", with_fields(memo="a\nb"), "invalid_text"),
    ("a memo with a right-to-left override", with_fields(memo="a\u202eb"), "invalid_text"),
    ("a memo with a no-break space", with_fields(memo="a\u00a0b"), "invalid_text"),
    ("a memo that is not in NFC", with_fields(memo="e\u0301"), "invalid_text"),
    (
        "a memo with a character added after Unicode 14.0",
        with_fields(memo="\U0001fae8"),
        "invalid_text",
    ),
]
"""The cases as (description, wire bytes, error code)."""


def rejections() -> dict[str, Any]:
    """Return the content of ``rejections.json``."""
    return {
        "chain_id": CHAIN.chain_id.hex(),
        "transactions": [
            {"case": case, "wire": wire.hex(), "code": code}
            for case, wire, code in REJECTED
            if code != "too_large"
        ],
        "allowed_characters": ALLOWED_RANGES.split(),
    }
