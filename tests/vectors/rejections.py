"""What no node may accept: encodings, numbers, names and texts, each with the code that refuses it.

Their signatures are not over these bytes: a transaction is refused for its form before anybody
looks at them. What signatures themselves must not be is in ``tests.vectors.zip215``.
"""

from __future__ import annotations

import sys
import unicodedata
from typing import Any

from ledger.crypto import sha256
from ledger.instruments.assets import Transfer
from ledger.transaction import Transaction, decode_transaction
from ledger.values import Amount, encode
from tests.world.chain import Chain
from tests.world.genesis import GENESIS_TIME_MS, MYR, address, key_weight

CHAIN = Chain()
BASE = CHAIN.wire(
    "alice",
    Transfer(None, address("bob"), MYR, Amount(5)),
    nonce=7,
    until_ms=GENESIS_TIME_MS + 60_000,
)
FIELDS = Transaction.__struct_fields__
BOB, KEY = address("bob"), key_weight("bob").public_key
DOCUMENT = sha256(b"a document")


def changed(**fields: Any) -> bytes:
    """Return the transaction above with other fields, whatever they are."""
    transaction = decode_transaction(CHAIN.chain_id, BASE).transaction
    return encode([fields.get(name, getattr(transaction, name)) for name in FIELDS])


def operation(*values: Any) -> bytes:
    """Return the transaction above with this operation: its tag, then its fields."""
    return changed(operations=[values])


def with_keys(keys: list[Any], transfer: int = 1, admin: int = 1) -> bytes:
    """Return a transaction that sets these keys and thresholds."""
    return operation(2, None, keys, transfer, admin)


REJECTED: list[tuple[str, bytes, str]] = [
    ("one byte more", BASE + b"\x00", "malformed_encoding"),
    ("one byte less", BASE[:-1], "malformed_encoding"),
    ("nothing", b"", "malformed_encoding"),
    ("a map", b"\x80", "malformed_encoding"),
    ("a long header of a short array", b"\xdc\x00\x08" + BASE[1:], "non_canonical_encoding"),
    (
        "a nonce in two bytes",
        BASE.replace(b"\x07\xcf", b"\xcc\x07\xcf", 1),
        "non_canonical_encoding",
    ),
    ("more than 64 KiB", changed(memo="x" * 65_536), "too_large"),
    ("version 2", changed(version=2), "unsupported_version"),
    ("a negative nonce", changed(nonce=-1), "malformed_encoding"),
    ("an end after 2^53-1", changed(until_ms=2**53), "malformed_encoding"),
    ("a sender of 19 bytes", changed(sender=BOB[:19]), "malformed_encoding"),
    ("no operation", changed(operations=[]), "malformed_encoding"),
    ("101 operations", changed(operations=[(12, None, DOCUMENT)] * 101), "malformed_encoding"),
    ("an unknown tag", operation(255, None), "malformed_encoding"),
    ("one field more", operation(7, None, BOB, MYR, 5, 0), "malformed_encoding"),
    ("an amount of 0", operation(7, None, BOB, MYR, 0), "malformed_encoding"),
    ("an amount of 2^63", operation(7, None, BOB, MYR, 2**63), "malformed_encoding"),
    ("an amount of 1.0", operation(7, None, BOB, MYR, 1.0), "malformed_encoding"),
    ("an amount that is true", operation(7, None, BOB, MYR, True), "malformed_encoding"),
    ("no signer", changed(signers=[], signatures=[]), "malformed_encoding"),
    ("a signer twice", changed(signers=[KEY] * 2, signatures=[bytes(64)] * 2), "invalid_signers"),
    ("a signer without signature", changed(signers=[bytes(32), KEY]), "invalid_signers"),
    ("a key twice", with_keys([(KEY, 1), (KEY, 1)]), "invalid_operation"),
    ("a threshold that no keys reach", with_keys([(KEY, 1)], admin=2), "invalid_operation"),
    ("a threshold of 0", with_keys([(KEY, 1)], transfer=0), "malformed_encoding"),
    ("a weight of 1001", with_keys([(KEY, 1001)]), "malformed_encoding"),
    ("a key of low order", with_keys([(b"\x01" + bytes(31), 1)]), "weak_public_key"),
    (
        "an account without number",
        operation(1, None, "bank", [(KEY, 1)], 1, 1),
        "non_canonical_encoding",
    ),
    (
        "an account with number 2^32",
        operation(1, None, "bank", [(KEY, 1)], 1, 1, 2**32),
        "malformed_encoding",
    ),
    ("a reference with a space", operation(21, None, "INV 1", DOCUMENT), "invalid_name"),
    ("a reference with an umlaut", operation(21, None, "INVÄ", DOCUMENT), "invalid_name"),
    ("the licence to enforce", operation(14, None, "bank", 11, "", 9, None), "invalid_operation"),
    ("a memo of 257 bytes", changed(memo="x" * 255 + "é"), "invalid_text"),
    ("a memo with a line feed", changed(memo="a\nb"), "invalid_text"),
    ("a memo that turns its direction", changed(memo="a\u202eb"), "invalid_text"),
    ("a memo with a no-break space", changed(memo="a\u00a0b"), "invalid_text"),
    ("a memo that is not composed", changed(memo="e\u0301"), "invalid_text"),
    ("a memo younger than Unicode 3.2", changed(memo="\U0001f600"), "invalid_text"),
]
"""What it is, wire bytes, and the code."""


def excluded_characters() -> list[str]:
    """Return the ranges of characters that no free text may hold, as ``first-last`` in hex."""
    hidden = {"Cc", "Cf", "Cs", "Co", "Cn", "Zl", "Zp", "Zs"}
    ranges: list[tuple[int, int]] = []
    for code in range(sys.maxunicode + 1):
        if code == ord(" ") or unicodedata.ucd_3_2_0.category(chr(code)) not in hidden:
            continue
        if ranges and ranges[-1][1] == code - 1:
            ranges[-1] = (ranges[-1][0], code)
        else:
            ranges.append((code, code))
    return [f"{first:04x}-{last:04x}" for first, last in ranges]


def rejections() -> dict[str, Any]:
    """Return the document."""
    return {
        "chain_id": CHAIN.chain_id.hex(),
        "transactions": [
            {"case": case, "wire": wire.hex(), "code": code}
            for case, wire, code in REJECTED
            if code != "too_large"
        ],
        "excluded_characters": excluded_characters(),
    }
