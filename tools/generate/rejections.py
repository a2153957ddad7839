"""Transactions that violate a stateless rule, and similar ones that satisfy all of these rules.

The signatures of a rejected transaction do not match its bytes. That does not matter, because it is
rejected before its signatures are verified. ``signatures.json`` covers invalid signatures, and
``limits`` covers the range or length of each field.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from ledger.crypto import sha256
from ledger.instruments.assets import Transfer
from ledger.text import ALLOWED_RANGES
from ledger.transaction import TRANSACTION_TAG, Transaction, decode_transaction
from ledger.values import Amount, encode
from tests.support import zip215
from tests.support.chain import Chain
from tests.support.genesis import GENESIS_TIME_MS, MYR, address, key_weight, make_key

CHAIN = Chain()
BASE = CHAIN.wire(
    "alice",
    Transfer(None, address("bob"), MYR, Amount(5)),
    nonce=7,
    until_ms=GENESIS_TIME_MS + 60_000,
)
FIELDS = Transaction.__struct_fields__
BOB = address("bob")
CAROL = address("carol")
DAVE = address("dave")
KEY = key_weight("bob").public_key
WEAK_KEY = b"\x01" + bytes(31)
MIXED_KEY = zip215.sign(7, b"", zip215.IDENTITY, zip215.ORDER_8)[0]
DOCUMENT = sha256(b"a document")
TITLE = "land/JOHOR:1"
LEG = (BOB, CAROL, MYR, 5)
NO_POLICY = (False, None, None, False)
LOW, HIGH = sorted(make_key(name).public_key for name in ("gov-1", "com-1"))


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


def with_anchor(reference: str) -> bytes:
    """Return a transaction that records an anchor with this reference."""
    return with_operation(21, None, reference, DOCUMENT)


def with_organisation(id_: str, name: str = "Name", key: bytes = KEY) -> bytes:
    """Return a transaction that registers an organisation."""
    return with_operation(13, None, id_, name, 1, [(key, 1)], 1, 1, 0)


def with_licence(licence_class: int, sandbox: Any = None, holder: str = "bank") -> bytes:
    """Return a transaction that grants a licence."""
    return with_operation(14, None, holder, licence_class, "", 9, sandbox)


def with_asset(
    id_: str = MYR, asset_class: int = 1, policy: Any = NO_POLICY, decimals: int = 0
) -> bytes:
    """Return a transaction that creates an asset."""
    return with_operation(4, None, id_, "Name", asset_class, decimals, BOB, policy)


def with_shares(*shares: int) -> bytes:
    """Return a transaction that registers a title with these shares."""
    return with_operation(16, None, "land/JOHOR", "1", DOCUMENT, [(BOB, each) for each in shares])


def with_proposal(legs: list[Any], witnesses: Sequence[bytes] = (), lock: Any = None) -> bytes:
    """Return a transaction that proposes a settlement."""
    return with_operation(10, None, 0, legs, witnesses, lock, 9)


def with_hold(beneficiary: bytes, second: bytes, basis: str = "") -> bytes:
    """Return a transaction that orders a hold on bob's money."""
    return with_operation(20, None, BOB, MYR, 5, beneficiary, second, DOCUMENT, basis, 9)


def with_change(change: Any, approvers: Sequence[bytes] = (LOW,)) -> bytes:
    """Return a transaction that submits a change. Only execution verifies its approvals."""
    return with_operation(9, None, 1, 9, change, [(key, bytes(64)) for key in approvers])


def with_powers(*powers: int) -> bytes:
    """Return a transaction that gives an organisation these powers."""
    return with_change((3, "bank", 1, powers, BOB))


def with_validators(*members: tuple[str, bytes]) -> bytes:
    """Return a transaction that sets validators, each given as (name, consensus key)."""
    return with_change((1, [(name, "bank", 2, key, KEY) for name, key in members]))


def with_memo_bytes(encoded: bytes) -> bytes:
    """Return a transaction whose memo has this encoding."""
    return with_fields(memo=msgspec.Raw(encoded))


Case = tuple[str, bytes, str]
"""A description, the wire bytes and the error code."""

REJECTED: dict[str, list[Case]] = {
    "1.1": [
        ("a trailing byte", BASE + b"\x00", "malformed_encoding"),
        ("a missing last byte", BASE[:-1], "malformed_encoding"),
        ("empty input", b"", "malformed_encoding"),
        ("a map", b"\x80", "malformed_encoding"),
        ("a long header of a short array", b"\xdc\x00\x09" + BASE[1:], "non_canonical_encoding"),
        (
            "a nonce in two bytes",
            BASE.replace(b"\x07\xcf", b"\xcc\x07\xcf", 1),
            "non_canonical_encoding",
        ),
        ("an unknown tag", with_operation(255, None), "malformed_encoding"),
        ("an extra field", with_operation(7, None, BOB, MYR, 5, 0), "malformed_encoding"),
        ("an amount of 1.0", with_operation(7, None, BOB, MYR, 1.0), "malformed_encoding"),
        ("an amount that is true", with_operation(7, None, BOB, MYR, True), "malformed_encoding"),
        (
            "an account without number",
            with_operation(1, None, "bank", [(KEY, 1)], 1, 1),
            "non_canonical_encoding",
        ),
        ("a transfer without amount", with_operation(7, None, BOB, MYR), "malformed_encoding"),
        ("a tenth field", b"\x9a" + BASE[1:] + b"\xc0", "malformed_encoding"),
        (
            "nil in a field that is not optional",
            with_operation(7, None, None, MYR, 5),
            "malformed_encoding",
        ),
        ("a byte string in place of text", with_fields(memo=b"x"), "malformed_encoding"),
        ("text in place of a byte string", with_fields(sender="x" * 20), "malformed_encoding"),
        (
            "an integer in place of a boolean",
            with_operation(8, None, MYR, BOB, 1),
            "malformed_encoding",
        ),
        ("text that is not UTF-8", with_memo_bytes(b"\xa1\xff"), "malformed_encoding"),
        (
            "text with an encoded surrogate",
            with_memo_bytes(b"\xa3\xed\xa0\x80"),
            "malformed_encoding",
        ),
        (
            "a long header of a short string",
            with_memo_bytes(b"\xd9\x01x"),
            "non_canonical_encoding",
        ),
        (
            "a long header of a byte string",
            with_fields(sender=msgspec.Raw(b"\xc5\x00\x14" + BOB)),
            "non_canonical_encoding",
        ),
        (
            "a positive nonce with a signed header",
            with_fields(nonce=msgspec.Raw(b"\xd1\x01\x00")),
            "non_canonical_encoding",
        ),
        (
            "a wrong type, checked before the canonical form",
            b"\xdc\x00\x09" + with_fields(memo=1)[1:],
            "malformed_encoding",
        ),
    ],
    "1.3": [
        ("a key of low order", with_keys([(b"\x01" + bytes(31), 1)]), "weak_public_key"),
        ("a key with a low-order component", with_keys([(MIXED_KEY, 1)]), "weak_public_key"),
        ("a weak second key", with_keys([(KEY, 1), (WEAK_KEY, 1)]), "weak_public_key"),
        (
            "a weak key of a new account",
            with_operation(1, None, "bank", [(WEAK_KEY, 1)], 1, 1, 0),
            "weak_public_key",
        ),
        (
            "a weak key of a new organisation",
            with_organisation("bank", key=WEAK_KEY),
            "weak_public_key",
        ),
        (
            "a weak key in a recovery",
            with_operation(24, None, BOB, [(WEAK_KEY, 1)], 1, 1, CAROL, DOCUMENT, ""),
            "weak_public_key",
        ),
    ],
    "1.4": [
        ("a negative nonce", with_fields(nonce=-1), "malformed_encoding"),
        ("an expiry after 2^53-1", with_fields(until_ms=2**53), "malformed_encoding"),
        ("an amount of 0", with_operation(7, None, BOB, MYR, 0), "malformed_encoding"),
        ("an amount of 2^63", with_operation(7, None, BOB, MYR, 2**63), "malformed_encoding"),
        (
            "an anchor reference with a space",
            with_operation(21, None, "INV 1", DOCUMENT),
            "invalid_name",
        ),
        ("a reference with an umlaut", with_operation(21, None, "INVÄ", DOCUMENT), "invalid_name"),
        ("an anchor reference that begins with _", with_anchor("_a"), "invalid_name"),
        ("an idempotency key with a space", with_fields(idempotency_key="a b"), "invalid_name"),
        ("an idempotency key with an umlaut", with_fields(idempotency_key="Ä"), "invalid_name"),
        (
            "an idempotency key that begins with _",
            with_fields(idempotency_key="_a"),
            "invalid_name",
        ),
        ("an idempotency key with a line feed", with_fields(idempotency_key="a\n"), "invalid_name"),
        ("a title reference in lower case", with_title("pn 49024"), "invalid_name"),
        ("a title reference with two spaces", with_title("PN  49024"), "invalid_name"),
        ("a title reference with a final space", with_title("PN 49024 "), "invalid_name"),
        ("a title reference with a dot segment", with_title("PN/../1"), "invalid_name"),
        ("a title reference with a single dot as a part", with_title("PN/./1"), "invalid_name"),
        ("a title reference with an empty part", with_title("PN//1"), "invalid_name"),
        ("a title reference with a final slash", with_title("PN/"), "invalid_name"),
        ("a title reference that begins with a bracket", with_title("(D) 1"), "invalid_name"),
        ("a title reference with a colon", with_title("PN:1"), "invalid_name"),
        ("an asset id with a line feed", with_operation(7, None, BOB, "a\nb", 5), "invalid_text"),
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
        ("a memo with a delete character", with_fields(memo="\x7f"), "invalid_text"),
        ("a memo with a zero-width space", with_fields(memo="\u200b"), "invalid_text"),
        ("a memo with a line separator", with_fields(memo="\u2028"), "invalid_text"),
        ("a memo with a private-use character", with_fields(memo="\ue000"), "invalid_text"),
        ("a name that is not in NFC", with_organisation("bank", "e\u0301"), "invalid_text"),
        (
            "a tab in the asset id of a leg",
            with_proposal([(BOB, CAROL, "a\tb", 5)]),
            "invalid_text",
        ),
        ("a tab in the asset id of a sandbox", with_licence(1, ("a\tb", 1, 1)), "invalid_text"),
        ("a tab in the name of a validator", with_validators(("a\tb", LOW)), "invalid_text"),
    ],
    "2.1": [
        ("version 2", with_fields(version=2), "unsupported_version"),
        ("version 2^64-1", with_fields(version=2**64 - 1), "unsupported_version"),
        ("version 0", with_fields(version=0), "unsupported_version"),
        ("a sender of 19 bytes", with_fields(sender=BOB[:19]), "malformed_encoding"),
        ("nil as the idempotency key", with_fields(idempotency_key=None), "malformed_encoding"),
        ("no operation and no idempotency key", with_fields(operations=[]), "operations_missing"),
        (
            "no operation, with an idempotency key and a memo",
            with_fields(operations=[], idempotency_key="a", memo="x"),
            "operations_missing",
        ),
        (
            "101 operations",
            with_fields(operations=[(12, None, DOCUMENT)] * 101),
            "malformed_encoding",
        ),
        ("no signer", with_fields(signers=[], signatures=[]), "malformed_encoding"),
        (
            "a signer twice",
            with_fields(signers=[KEY] * 2, signatures=[bytes(64)] * 2),
            "invalid_signers",
        ),
        ("a signer without signature", with_fields(signers=[bytes(32), KEY]), "invalid_signers"),
        ("a signature without signer", with_fields(signatures=[bytes(64)] * 2), "invalid_signers"),
        (
            "signers in descending order",
            with_fields(signers=[HIGH, LOW], signatures=[bytes(64)] * 2),
            "invalid_signers",
        ),
        (
            "the canonical form, checked before the version",
            b"\xdc\x00\x09" + with_fields(version=2)[1:],
            "non_canonical_encoding",
        ),
        (
            "the version, checked before the signers",
            with_fields(version=2, signers=[LOW, HIGH]),
            "unsupported_version",
        ),
        (
            "the signers, checked before the memo",
            with_fields(signers=[LOW, HIGH], memo="\n"),
            "invalid_signers",
        ),
        (
            "the memo, checked before the operations",
            with_fields(memo="\n", operations=[(21, None, "_", DOCUMENT)]),
            "invalid_text",
        ),
        (
            "the memo, checked before the idempotency key",
            with_fields(memo="\n", idempotency_key="_"),
            "invalid_text",
        ),
        (
            "the idempotency key, checked before the lack of operations",
            with_fields(operations=[], idempotency_key="_", memo="x"),
            "invalid_name",
        ),
        (
            "the idempotency key, checked before the operations",
            with_fields(idempotency_key="_", operations=[(21, None, "\n", DOCUMENT)]),
            "invalid_name",
        ),
        (
            "an operation's text, checked before its other rules",
            with_anchor("a\nb"),
            "invalid_text",
        ),
        (
            "the first operation, checked before the text of the second",
            with_fields(operations=[(21, None, "_", DOCUMENT), (21, None, "\n", DOCUMENT)]),
            "invalid_name",
        ),
        (
            "an invalid operation after a valid one",
            with_fields(operations=[(21, None, "a", DOCUMENT), (21, None, "_", DOCUMENT)]),
            "invalid_name",
        ),
    ],
    "2.7": [
        (
            "a weight above 250,000",
            with_fields(operations=[(17, None, "land/A:1", [BOB] * 16, BOB, DOCUMENT)] * 62),
            "too_heavy",
        ),
    ],
    "3.1": [
        (
            "an account with number 2^32",
            with_operation(1, None, "bank", [(KEY, 1)], 1, 1, 2**32),
            "malformed_encoding",
        ),
    ],
    "3.2": [
        ("a key twice", with_keys([(KEY, 1), (KEY, 1)]), "invalid_operation"),
        ("a threshold above the total weight", with_keys([(KEY, 1)], admin=2), "invalid_operation"),
        (
            "an admin threshold below the transfer threshold",
            with_keys([(KEY, 2)], transfer=2),
            "invalid_operation",
        ),
        ("a threshold of 0", with_keys([(KEY, 1)], transfer=0), "malformed_encoding"),
        ("a weight of 1001", with_keys([(KEY, 1001)]), "malformed_encoding"),
        (
            "a key twice with different weights",
            with_keys([(KEY, 1), (KEY, 2)]),
            "invalid_operation",
        ),
        (
            "a duplicate key, checked before a weak key",
            with_keys([(WEAK_KEY, 1), (WEAK_KEY, 1)]),
            "invalid_operation",
        ),
        (
            "a weak key, checked before the thresholds",
            with_keys([(WEAK_KEY, 1)], admin=2),
            "weak_public_key",
        ),
    ],
    "4.2": [
        ("an organisation id with a capital", with_organisation("Bank"), "invalid_name"),
        ("an organisation id that begins with a digit", with_organisation("1bank"), "invalid_name"),
        ("an organisation id with _", with_organisation("a_bank"), "invalid_name"),
        (
            "an organisation id, checked before the keys",
            with_organisation("Bank", key=WEAK_KEY),
            "invalid_name",
        ),
        (
            "a licence for enforcement",
            with_operation(14, None, "bank", 11, "", 9, None),
            "invalid_operation",
        ),
        ("a sandbox for land", with_licence(6, (MYR, 1, 1)), "invalid_operation"),
        ("a sandbox for membership", with_licence(10, (MYR, 1, 1)), "invalid_operation"),
    ],
    "4.4": [
        ("a new asset without organisation", with_asset("MYR"), "invalid_name"),
        ("a new asset with an invalid organisation", with_asset("Bank/MYR"), "invalid_name"),
        (
            "a new asset with an organisation of 33 characters",
            with_asset("a" * 33 + "/MYR"),
            "invalid_name",
        ),
        ("an asset code in lower case", with_asset("bank/Myr"), "invalid_name"),
        ("an asset code that begins with a digit", with_asset("bank/1MYR"), "invalid_name"),
        ("an asset code of 13 characters", with_asset("bank/" + "A" * 13), "invalid_name"),
        ("a new asset with the id of a title", with_asset(TITLE, 6), "invalid_name"),
        ("an asset of the class membership", with_asset(MYR, 10), "invalid_operation"),
        ("an asset of the class enforcement", with_asset(MYR, 11), "invalid_operation"),
        ("an asset id, checked before the class", with_asset("MYR", 10), "invalid_name"),
        ("a register of land with decimals", with_asset(MYR, 6, decimals=1), "invalid_operation"),
        ("a register of goods with decimals", with_asset(MYR, 9, decimals=2), "invalid_operation"),
        (
            "a register with holder_authorisation",
            with_asset(MYR, 6, (True, None, None, False)),
            "invalid_operation",
        ),
        (
            "a register with transfer_max",
            with_asset(MYR, 7, (False, 1, None, False)),
            "invalid_operation",
        ),
        (
            "a register with day_max",
            with_asset(MYR, 8, (False, None, 1, False)),
            "invalid_operation",
        ),
        (
            "a register with memo_required",
            with_asset(MYR, 9, (False, None, None, True)),
            "invalid_operation",
        ),
        (
            "set_asset with an invalid id",
            with_operation(25, None, "MYR", BOB, NO_POLICY, False, None),
            "invalid_name",
        ),
        (
            "set_asset for a title",
            with_operation(25, None, TITLE, BOB, NO_POLICY, False, None),
            "invalid_name",
        ),
    ],
    "4.5": [
        ("shares that add up to 2^63", with_shares(2**63 - 1, 1), "invalid_operation"),
        (
            "shares that add up to 2^64 + 1",
            with_shares(2**63 - 1, 2**63 - 1, 3),
            "invalid_operation",
        ),
        (
            "a title reference, checked before the shares",
            with_operation(16, None, "land/JOHOR", "a", DOCUMENT, [(BOB, 2**62)] * 2),
            "invalid_name",
        ),
    ],
    "4.6": [
        (
            "a leg whose giver is its receiver",
            with_proposal([LEG, (BOB, BOB, MYR, 5)]),
            "invalid_operation",
        ),
        ("a witness twice", with_proposal([LEG], [DAVE, DAVE]), "invalid_operation"),
        ("a witness that is a giver", with_proposal([LEG], [BOB]), "invalid_operation"),
        ("a witness that is a receiver", with_proposal([LEG], [DAVE, CAROL]), "invalid_operation"),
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
        (
            "a hash lock on a title",
            with_proposal([(BOB, CAROL, TITLE, 1)], lock=DOCUMENT),
            "invalid_operation",
        ),
    ],
    "4.7": [
        ("a hold whose beneficiary is the owner", with_hold(BOB, CAROL), "invalid_operation"),
        ("a hold whose second agency is the owner", with_hold(CAROL, BOB), "invalid_operation"),
    ],
    "4.9": [
        (
            "validators in descending order",
            with_validators(("a", HIGH), ("b", LOW)),
            "invalid_operation",
        ),
        (
            "a consensus key twice in a set",
            with_validators(("a", LOW), ("b", LOW)),
            "invalid_operation",
        ),
        ("powers in descending order", with_powers(2, 1), "invalid_operation"),
        ("a power twice", with_powers(1, 1), "invalid_operation"),
        (
            "approvals in descending order",
            with_change((3, "bank", 1, [], BOB), [HIGH, LOW]),
            "invalid_operation",
        ),
        (
            "an approval twice",
            with_change((3, "bank", 1, [], BOB), [LOW, LOW]),
            "invalid_operation",
        ),
        ("an unknown kind of change", with_change((4,)), "malformed_encoding"),
    ],
}
"""The rejected transactions, by protocol section."""

ACCEPTED: dict[str, list[tuple[str, bytes]]] = {
    "1.1": [
        ("the transaction from which the other cases are derived", BASE),
    ],
    "1.4": [
        ("an anchor reference with every kind of character", with_anchor("0aZ._:/-")),
        ("an anchor reference with dot parts", with_anchor("a//../.")),
        (
            "an idempotency key with every kind of character",
            with_fields(idempotency_key="0aZ._:/-"),
        ),
        ("a title reference with every kind of character", with_title("H.S.(D) 44-1/A 3")),
        ("a title reference with three dots as a part", with_title("1/...")),
        ("a memo of 256 bytes in 128 characters", with_fields(memo="é" * 128)),
        ("a memo with the two allowed zero-width characters", with_fields(memo="\u200c \u200d")),
        ("a memo with a character added in Unicode 14.0", with_fields(memo="\U0001fae0")),
        ("a memo that is in NFC but not in NFKC", with_fields(memo="\ufb01")),
        ("a combining mark that has no composed form", with_fields(memo="q\u0301")),
    ],
    "2.1": [
        ("an idempotency key without operations", with_fields(operations=[], idempotency_key="a")),
    ],
    "2.7": [
        ("a transfer with an idempotency key", with_fields(idempotency_key="a")),
        ("a transfer with a source", with_operation(7, CAROL, BOB, MYR, 5)),
        ("a transfer of a title", with_operation(7, None, BOB, TITLE, 1)),
        ("a burn of a title", with_operation(6, None, TITLE, 1)),
        ("a mint of a title, which weighs no consent", with_operation(5, None, TITLE, BOB, 1)),
        ("a charge by two owners", with_operation(17, None, TITLE, [BOB, CAROL], DAVE, DOCUMENT)),
        (
            "a charge on an id without a colon",
            with_operation(17, None, MYR, [BOB, CAROL], DAVE, DOCUMENT),
        ),
    ],
    "3.2": [
        ("thresholds that equal the total weight", with_keys([(LOW, 2), (HIGH, 3)], 5, 5)),
        ("keys in descending order", with_keys([(HIGH, 1), (LOW, 1)])),
    ],
    "4.2": [
        ("an organisation id with every kind of character", with_organisation("a0-")),
        ("a licence for membership", with_licence(10)),
        ("a sandbox for vouchers", with_licence(5, (MYR, 1, 1))),
        (
            "a licence with ids that only execution looks up",
            with_licence(1, ("no id", 1, 1), "No Id"),
        ),
    ],
    "4.4": [
        ("an asset code with every kind of character", with_asset("bank/A0.")),
        ("the longest id of an asset", with_asset("a" * 32 + "/" + "A" * 12)),
        ("vouchers with a policy", with_asset(MYR, 5, (True, 1, 1, True))),
        ("vouchers with decimals", with_asset(MYR, 5, decimals=2)),
        ("a register of goods", with_asset(MYR, 9)),
        (
            "a transfer of an asset that only execution looks up",
            with_operation(7, None, BOB, "no id", 5),
        ),
    ],
    "4.5": [
        ("shares that add up to 2^63-1", with_shares(2**63 - 2, 1)),
    ],
    "4.6": [
        ("a hash lock with one leg and no witness", with_proposal([LEG], lock=DOCUMENT)),
        (
            "a title and two witnesses without a hash lock",
            with_proposal([LEG, (CAROL, BOB, TITLE, 1)], [DAVE, bytes(20)]),
        ),
    ],
    "4.7": [
        ("a hold whose beneficiary is the second agency", with_hold(CAROL, CAROL)),
    ],
    "4.9": [
        ("validators in ascending order", with_validators(("b", LOW), ("a", HIGH))),
        ("a validator's weak key, which only execution checks", with_validators(("a", WEAK_KEY))),
        (
            "powers and approvals in ascending order",
            with_change((3, "bank", 1, [1, 2], BOB), [LOW, HIGH]),
        ),
    ],
}
"""The descriptions and unsigned bytes of the accepted transactions, by protocol section."""


def signed(wire: bytes, names: Sequence[str] = ("alice",)) -> bytes:
    """Replace a transaction's signers and signatures with those of the named keys."""
    keys = sorted(map(make_key, names), key=lambda key: key.public_key)
    body = [*msgspec.msgpack.decode(wire)[:7], [key.public_key for key in keys]]
    preimage = TRANSACTION_TAG + CHAIN.chain_id + encode(body)
    return encode([*body, [key.sign(preimage) for key in keys]])


def id_and_weight(wire: bytes) -> dict[str, Any]:
    """Return the expected results of decoding a valid transaction."""
    decoded = decode_transaction(CHAIN.chain_id, wire)
    return {"id": decoded.id.hex(), "weight": decoded.weight}


def rejections() -> dict[str, Any]:
    """Return the content of ``rejections.json``."""
    return {
        "chain_id": CHAIN.chain_id.hex(),
        "transactions": [
            {"case": case, "section": section, "wire": wire.hex(), "code": code}
            for section, cases in REJECTED.items()
            for case, wire, code in cases
        ],
        "accepted": [
            {"case": case, "section": section, "wire": signed(wire).hex()}
            | id_and_weight(signed(wire))
            for section, cases in ACCEPTED.items()
            for case, wire in cases
        ],
        "allowed_characters": ALLOWED_RANGES.split(),
    }
