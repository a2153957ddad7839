"""The proof files that a verifier must accept or reject (protocol sections 6.1, 6.3 and 10).

An invalid file violates one rule, unless its case is about the order of two checks.
"""

import json
from dataclasses import replace
from typing import Any, Final

from msgspec import Raw
from msgspec.msgpack import Ext, decode

from ledger.crypto import tag, tagged_hash
from ledger.genesis import genesis_json
from ledger.validators import Validator, ValidatorSet
from ledger.values import ZERO_DIGEST, encode
from node.history.proofs import with_checksum
from tests.support import zip215
from tests.support.genesis import names, validator
from tools.generate.forgery import (
    CHAIN_ID,
    GENESIS,
    GENESIS_HASH,
    GENESIS_SET,
    OTHER,
    VIEW,
    Edit,
    Signed,
    proof,
    put,
    sign_as_alice_and_bob,
    state_claim,
    transaction_claim,
)

OK: Final = "ok"
DAMAGED: Final = "light_damaged_proof"
FOREIGN: Final = "light_foreign_header"
NOT_FINAL: Final = "light_not_finalized"
NO_BOUNDARY: Final = "light_not_a_boundary"
WRONG_MEMBERS: Final = "light_wrong_members"
MISMATCH: Final = "light_checkpoint_mismatch"
INVALID: Final = "invalid_proof"
NOT_EXECUTED: Final = "light_not_executed"

# Indexes of the fields of a proof file, and of a certificate.
CHANGES, CERTIFIED, CERTIFICATE, HISTORY_PATH, HEADER, CLAIM = range(2, 8)
EPOCH, VALUE, BITMAP, SIGNATURES = 2, 4, 5, 6

Case = tuple[str, str, bytes] | tuple[str, str, bytes, dict[int, bytes]]
"""A description, the expected code, the file, and optionally the verifier's checkpoints."""


def _edited(new: Any, *indexes: int) -> bytes:
    """Return a proof of a state key in which one value was replaced after signing."""
    return proof(edit=put(new, *indexes))


def _transaction(**options: Any) -> bytes:
    return proof(claim=transaction_claim(**options))


def _edited_transaction(new: Any, *indexes: int) -> bytes:
    """Return a proof of a transaction in which one value was replaced after signing."""
    return proof(claim=transaction_claim(), edit=put(new, *indexes))


def _state(*arguments: Any, **options: Any) -> bytes:
    return proof(claim=state_claim(*arguments, **options))


def _with_events(events: Any) -> bytes:
    """Return a proof of a receipt with these events, which the validators have signed."""
    return _transaction(receipt=put(events, 4))


def _append(extra: Any) -> Edit:
    return lambda value: [*decode(encode(value)), extra]


def _drop_last(value: Any) -> Any:
    return decode(encode(value))[:-1]


def _long_array(items: list[Any]) -> Raw:
    """Encode a short array with two bytes for its length."""
    return Raw(b"\xdc" + len(items).to_bytes(2) + encode(items)[1:])


def _nested(depth: int) -> Raw:
    return Raw(b"\x91" * (depth - 1) + b"\x90")


def _encoding() -> list[Case]:
    valid = proof()
    content = valid[:-34]
    as_string = content + b"\xd9\x20" + tagged_hash(tag("MBI-PROOF-v1"), content)
    return [
        ("a state claim", OK, valid),
        ("a transaction claim", OK, _transaction()),
        ("an empty file", DAMAGED, b""),
        ("a wrong digest", DAMAGED, valid[:-32] + OTHER),
        ("the digest is a string", DAMAGED, as_string),
        ("version 2", DAMAGED, _edited(2, 0)),
        ("another chain id", DAMAGED, _edited(OTHER, 1)),
        ("a tenth field", DAMAGED, proof(edit=_append(ZERO_DIGEST))),
        ("bytes after the claim", DAMAGED, with_checksum(content + b"\xc0" + valid[-34:])),
        ("a truncated claim", DAMAGED, with_checksum(content[:-1] + valid[-34:])),
        ("a long form of the number of changes", DAMAGED, _edited(_long_array, CHANGES)),
        ("a long form of an array", DAMAGED, _edited(_long_array, CERTIFICATE)),
        ("a long form of an integer", DAMAGED, _edited(Raw(b"\xcc\x01"), CERTIFIED, 0)),
        ("a signed form of an integer", DAMAGED, _edited(Raw(b"\xd0\x01"), HEADER, 0)),
        ("a long form of a byte string", DAMAGED, _edited(Raw(b"\xc5\x00\x01d"), CLAIM, 1)),
        ("invalid UTF-8", DAMAGED, _transaction(receipt=put(Raw(b"\xa1\xff"), 2))),
        ("a map in the events", DAMAGED, _with_events([{}])),
        ("a float in the events", DAMAGED, _with_events([1.5])),
        ("an extension type in the events", DAMAGED, _with_events([Ext(1, b"x")])),
        ("-2 in the events", DAMAGED, _with_events([-2])),
        ("events that are nested 8 deep", OK, _with_events(_nested(8))),
        ("events that are nested 9 deep", DAMAGED, _with_events(_nested(9))),
    ]


def _shapes() -> list[Case]:
    return [
        ("a time of 2^53 - 1", OK, proof(header={"time_ms": 2**53 - 1})),
        ("a time of 2^53", DAMAGED, proof(header={"time_ms": 2**53})),
        ("a time of -1", DAMAGED, proof(header={"time_ms": -1})),
        ("a time of nil", DAMAGED, proof(header={"time_ms": None})),
        ("true as a header's version", DAMAGED, proof(Signed({"version": True}))),
        ("a float as a certificate's tag", DAMAGED, _edited(2.0, CERTIFICATE, 0)),
        ("false as a certificate's epoch", DAMAGED, _edited(False, CERTIFICATE, EPOCH)),
        ("an array as the bitmap", DAMAGED, _edited(list, CERTIFICATE, BITMAP)),
        ("a certificate of 8 fields", DAMAGED, _edited(_append(0), CERTIFICATE)),
        ("a hash of 31 bytes", DAMAGED, proof(header={"parent_hash": bytes(31)})),
        ("a hash of 33 bytes", DAMAGED, proof(header={"parent_hash": bytes(33)})),
        ("a header of 16 fields", DAMAGED, _edited(_drop_last, HEADER)),
        ("a header of 18 fields", DAMAGED, _edited(_append(0), CERTIFIED)),
        ("nil as the next set", DAMAGED, proof(Signed(), Signed(), edit=put(None, CHANGES, 0, 2))),
        ("a byte string as an empty path", DAMAGED, _state(index=0, count=1, path=b"")),
        ("a claim with tag 3", DAMAGED, _edited(3, CLAIM, 0)),
        ("a state claim with tag 1", DAMAGED, _edited(1, CLAIM, 0)),
        ("true as a claim's tag", DAMAGED, _edited_transaction(True, CLAIM, 0)),
        ("a claim with a surplus field", DAMAGED, _edited(_append(0), CLAIM)),
        ("a state proof of 7 fields", DAMAGED, _edited(_append(0), CLAIM, 2)),
        ("a receipt of 4 fields", DAMAGED, _transaction(receipt=_drop_last)),
        ("a byte string as a receipt's code", DAMAGED, _transaction(receipt=put(b"ok", 2))),
        ("a key of 255 bytes", OK, _state(b"e" * 255)),
        ("a key of 256 bytes", DAMAGED, _state(b"e" * 256)),
        ("a next key of 256 bytes", DAMAGED, _state(leaf=(b"d", b"e" * 256, b"\x90"))),
    ]


def _members(government: int, commercial: int) -> tuple[Validator, ...]:
    return ValidatorSet(map(validator, names(government, commercial))).members


def _in_epoch_1(members: tuple[Validator, ...], *absent: str) -> bytes:
    """Return a proof whose certified header these validators signed, except the absent ones."""
    return proof(Signed(next_set=members), Signed(absent=absent))


def _certificates() -> list[Case]:
    def edited(new: Any, *indexes: int) -> bytes:
        return _edited(new, CERTIFICATE, *indexes)

    return [
        ("a certificate with the tag of a vote", NOT_FINAL, edited(1, 0)),
        ("a notarization", NOT_FINAL, proof(Signed(kind=1))),
        ("FINALIZE votes in a notarization", NOT_FINAL, edited(1, 1)),
        ("votes of another epoch", NOT_FINAL, proof(Signed(epoch=1))),
        ("a certificate that names another epoch", NOT_FINAL, edited(1, EPOCH)),
        ("a certificate that names another block", NOT_FINAL, edited(OTHER, VALUE, 1)),
        ("a correctly signed finalization of another block", NOT_FINAL, _edited(1, CERTIFIED, 6)),
        ("votes for another chain", NOT_FINAL, proof(Signed(chain_id=OTHER))),
        ("a parent view equal to the view", NOT_FINAL, proof(Signed(parent_view=VIEW))),
        ("a surplus bitmap byte", NOT_FINAL, edited(b"\x03\x00", BITMAP)),
        ("a bit beyond the set", NOT_FINAL, edited(b"\x07", BITMAP)),
        ("a missing signature", NOT_FINAL, edited(lambda both: both[:64], SIGNATURES)),
        ("a surplus signature", NOT_FINAL, edited(lambda both: both + both[:64], SIGNATURES)),
        ("the first signature twice", NOT_FINAL, edited(lambda both: both[:64] * 2, SIGNATURES)),
        ("the second signature twice", NOT_FINAL, edited(lambda both: both[64:] * 2, SIGNATURES)),
        (
            "an invalid signature that the quorum does not need",
            NOT_FINAL,
            proof(
                Signed(next_set=_members(2, 2)),
                Signed(),
                edit=put(lambda four: four[:-64] + four[:64], CERTIFICATE, SIGNATURES),
            ),
        ),
    ]


def _quorums() -> list[Case]:
    return [
        ("3 of 4 sign, and half of a chamber", OK, _in_epoch_1(_members(2, 2), "gov-1")),
        ("exactly two thirds sign", NOT_FINAL, _in_epoch_1(_members(1, 2), "com-1")),
        ("no government validator signs", NOT_FINAL, _in_epoch_1(_members(1, 3), "gov-1")),
        ("no commercial validator signs", NOT_FINAL, _in_epoch_1(_members(3, 1), "com-1")),
        ("a third of a chamber signs", NOT_FINAL, _in_epoch_1(_members(3, 4), "gov-1", "gov-2")),
        ("a set with an empty chamber", OK, _in_epoch_1(_members(1, 0))),
        ("8 validators have a bitmap of one byte", OK, _in_epoch_1(_members(4, 4), "com-1")),
        ("9 validators have a bitmap of two bytes", OK, _in_epoch_1(_members(4, 5), "com-1")),
        ("an empty set has no quorum", NOT_FINAL, _in_epoch_1(())),
    ]


def _light_client() -> list[Case]:
    def change(first: Signed, **options: Any) -> bytes:
        return proof(first, Signed(), **options)

    no_boundary = {"next_validator_set_hash": ZERO_DIGEST}
    other_set = {"next_validator_set_hash": OTHER}
    later = Signed(view=VIEW + 2, parent_view=VIEW)
    return [
        ("LC1: header version 2", FOREIGN, proof(Signed({"version": 2}))),
        ("LC1: another epoch", FOREIGN, proof(Signed({"epoch": 1}))),
        ("LC1: another set hash", FOREIGN, proof(Signed({"validator_set_hash": OTHER}))),
        (
            "LC1: another base block",
            FOREIGN,
            proof(Signed(), Signed({"previous_boundary_hash": GENESIS_HASH})),
        ),
        ("LC1: a set change of another epoch", FOREIGN, change(Signed({"epoch": 1}))),
        ("LC2: an ordinary block in a later view", NOT_FINAL, proof(later)),
        ("LC2: an earlier view", NOT_FINAL, change(Signed(view=VIEW - 1, parent_view=1))),
        ("LC2: a boundary block in a later view", OK, change(later)),
        (
            "LC2: a certified boundary block in a later view",
            OK,
            proof(replace(later, header=other_set)),
        ),
        ("LC2: a later view with an earlier parent", NOT_FINAL, change(Signed(view=VIEW + 2))),
        ("LC2: a set change with a notarization", NOT_FINAL, change(Signed(kind=1))),
        ("LC3: two set changes", OK, proof(Signed(next_set=_members(1, 0)), Signed(), Signed())),
        ("LC3: not a boundary block", NO_BOUNDARY, change(Signed(no_boundary))),
        ("LC3: members with another hash", WRONG_MEMBERS, change(Signed(other_set))),
        (
            "LC3: members in another order",
            WRONG_MEMBERS,
            change(Signed(), edit=put(GENESIS_SET[::-1], CHANGES, 0, 2)),
        ),
    ]


def _checkpoints() -> list[Case]:
    file = proof(Signed(), Signed())
    boundary = tagged_hash(tag("MBI-HEAD-v1"), CHAIN_ID, encode(decode(file)[CHANGES][0][0]))
    return [
        ("a checkpoint for each epoch", OK, file, {0: GENESIS_HASH, 1: boundary}),
        ("another block opens epoch 0", MISMATCH, file, {0: OTHER, 1: boundary}),
        ("another block opens epoch 1", MISMATCH, file, {0: GENESIS_HASH, 1: GENESIS_HASH}),
        ("the proof ends before the checkpoint", MISMATCH, proof(), {1: boundary}),
    ]


def _order() -> list[Case]:
    unfinalized = Signed({"next_validator_set_hash": ZERO_DIGEST}, kind=1)
    false_claim = state_claim(b"a")
    return [
        ("format before LC1", DAMAGED, proof(Signed({"epoch": 1}), edit=put(3, CLAIM, 0))),
        ("LC1 before LC2", FOREIGN, proof(Signed({"epoch": 1}, kind=1))),
        ("LC2 before LC3", NOT_FINAL, proof(unfinalized, Signed())),
        ("finality before checkpoints", NOT_FINAL, proof(Signed(kind=1)), {0: OTHER}),
        ("checkpoints before the claim", MISMATCH, proof(claim=false_claim), {0: OTHER}),
        ("the claim before LC4", INVALID, proof(claim=false_claim, edit=put([], HISTORY_PATH))),
    ]


def _paths() -> list[Case]:
    """Return cases whose root is the one that a verifier without the violated rule computes."""
    return [
        ("a tree of one leaf", OK, _state(index=0, count=1)),
        ("the last leaf of a full page", OK, _state(index=15, count=16)),
        ("a leaf that is alone in its page", OK, _state(index=16, count=17)),
        ("a tree of three levels", OK, _state(index=273, count=275)),
        ("an index equal to the count", INVALID, _state(index=2, count=2, path=[OTHER])),
        ("index 1 in a tree of one leaf", INVALID, _state(index=1, count=1, path=[])),
        ("an empty tree", INVALID, _state(index=0, count=0, path=[])),
        ("a sibling too many", INVALID, _state(path=[OTHER * 2])),
        ("a sibling too few", INVALID, _state(count=3, path=[OTHER])),
        ("a sibling of 33 bytes", INVALID, _state(path=[OTHER + b"\0"])),
        ("a path that ends below the top", INVALID, _state(index=16, count=17, path=[b""])),
        ("a path that goes on above the top", INVALID, _state(path=[OTHER, b""])),
    ]


def _state_proofs() -> list[Case]:
    sentinel = {"leaf": (b"", b"d", b""), "index": 0}
    last = (b"d", b"", b"\x90")
    return [
        ("a key between the leaf's key and the next", OK, _state(b"e")),
        ("a key that extends the leaf's key", OK, _state(b"d\0")),
        ("a key above the last leaf", OK, _state(b"\xff", last)),
        ("a key below the first record", OK, _state(b"a", **sentinel)),
        ("a key below the leaf's key", INVALID, _state(b"c")),
        ("a key below the last leaf", INVALID, _state(b"c", last)),
        ("the next key", INVALID, _state(b"m")),
        ("a key above the next key", INVALID, _state(b"m\0")),
        ("the empty key of the sentinel", INVALID, _state(b"", **sentinel)),
        ("another value", INVALID, _edited(b"\xc0", CLAIM, 2, 2)),
        ("another next key", INVALID, _edited(b"z", CLAIM, 2, 1)),
        ("another leaf number", INVALID, _edited(0, CLAIM, 2, 3)),
    ]


def _signed_by(key: bytes, signature: bytes) -> bytes:
    return _transaction(body=put([key], 7), sign=lambda _: [signature])


def _transactions() -> list[Case]:
    def signed(edit: Edit) -> bytes:
        return _transaction(sign=lambda message: edit(sign_as_alice_and_bob(message)))

    def add_group_order(signature: bytes) -> bytes:
        scalar = int.from_bytes(signature[32:], "little") + zip215.L
        return signature[:32] + scalar.to_bytes(32, "little")

    def sign_with_torsion(message: bytes) -> tuple[bytes, bytes]:
        return zip215.sign(7, message, zip215.ORDER_8, zip215.ORDER_8)

    with_torsion = _transaction(
        body=put([sign_with_torsion(b"")[0]], 7),
        sign=lambda message: [sign_with_torsion(message)[1]],
    )
    unreduced = zip215.LOW_ORDER_ENCODINGS[-1]
    no_point = (2).to_bytes(32, "little")
    return [
        ("the last of 17 transactions", OK, _transaction(index=16, count=17)),
        (
            "a duplicate",
            OK,
            _transaction(receipt=lambda old: [old[0], 0, "idempotency_duplicate", -1, []]),
        ),
        ("a transaction that is not in the block", INVALID, _edited_transaction([OTHER], CLAIM, 4)),
        ("another index", INVALID, _edited_transaction(0, CLAIM, 3)),
        ("a receipt path that is too short", INVALID, _edited_transaction([], CLAIM, 5)),
        ("the receipt of another transaction", INVALID, _transaction(receipt=put(OTHER, 0))),
        ("wire bytes with a trailing byte", INVALID, _transaction(wire=lambda wire: wire + b"\0")),
        (
            "wire bytes that are not canonical",
            INVALID,
            _transaction(wire=lambda wire: b"\xdc\x00\x09" + wire[1:]),
        ),
        (
            "a transaction of 8 fields",
            INVALID,
            _transaction(body=lambda body: [*body[:6], body[7]]),
        ),
        ("a transaction of 10 fields", INVALID, _transaction(body=lambda body: [*body, body[-1]])),
        ("a float in a transaction", INVALID, _transaction(body=put(1.5, 2))),
        ("an invalid second signature", INVALID, signed(lambda both: [both[0], both[0]])),
        ("a signer without a signature", INVALID, signed(lambda both: both[:1])),
        ("a signature without a signer", INVALID, signed(lambda both: [*both, both[0]])),
        (
            "signatures of 63 and 65 bytes",
            INVALID,
            signed(lambda both: [both[0][:63], both[0][63:] + both[1]]),
        ),
        ("a signature with S + L", INVALID, signed(put(add_group_order, 0))),
        ("a signature with torsion in R and the key", OK, with_torsion),
        ("an unreduced key and R of low order", OK, _signed_by(unreduced, unreduced + bytes(32))),
        ("a key that is not a point", INVALID, _signed_by(no_point, unreduced + bytes(32))),
    ]


def _results() -> list[Case]:
    return [
        ("a block below the executed height", OK, proof(executed_height=16)),
        ("the genesis height", OK, proof(header={"height": 0}, executed_height=0)),
        (
            "a block above the executed height",
            NOT_EXECUTED,
            proof(executed_height=0, history_path=[]),
        ),
        ("a history path that is too long", NOT_EXECUTED, proof(history_path=[OTHER, b""])),
        ("another history path", NOT_EXECUTED, _edited([OTHER], HISTORY_PATH)),
        ("another time in the claim's header", NOT_EXECUTED, _edited(1, HEADER, 6)),
        ("another receipts root", NOT_EXECUTED, _edited(OTHER, CLAIM, 4)),
        ("another state root", NOT_EXECUTED, _edited_transaction(ZERO_DIGEST, CLAIM, 6)),
        ("another code in the receipt", NOT_EXECUTED, _edited_transaction("ok", CLAIM, 2, 2)),
    ]


def _facts(file: bytes) -> dict[str, Any]:
    """Return the statement of a valid proof."""
    *_, header, claim, _ = decode(file)
    facts = {"height": header[2], "time_ms": header[6]}
    if claim[0] == 1:
        transaction_id, _, code, *_ = claim[2]
        return facts | {"id": transaction_id.hex(), "code": code}
    key, (leaf_key, _, value, *_) = claim[1:3]
    return facts | {"key": key.hex(), "value": value.hex() if key == leaf_key else None}


def _checkpoint_texts(checkpoints: dict[int, bytes] | None = None) -> list[str]:
    return [f"{epoch}:{base.hex()}" for epoch, base in (checkpoints or {}).items()]


def _document(*sections: tuple[str, list[Case]]) -> dict[str, Any]:
    cases = [
        {
            "case": case,
            "section": section,
            "file": file.hex(),
            "checkpoints": _checkpoint_texts(*checkpoints),
            "code": code,
            "facts": _facts(file) if code == OK else None,
        }
        for section, table in sections
        for case, code, file, *checkpoints in table
    ]
    genesis = json.loads(genesis_json(GENESIS))
    return {"genesis": genesis, "chain_id": CHAIN_ID.hex(), "proofs": cases}


def file_format() -> dict[str, Any]:
    """Return proofs with faults in their encoding or their types."""
    return _document(("10.3", _encoding()), ("10.3", _shapes()))


def finality() -> dict[str, Any]:
    """Return proofs that test certificates, set changes and checkpoints."""
    return _document(
        ("8.4", _certificates()),
        ("8.1", _quorums()),
        ("10.2", _light_client()),
        ("10.5", _checkpoints()),
    )


def claims() -> dict[str, Any]:
    """Return proofs that test Merkle paths, both kinds of claim, and the order of the steps."""
    return _document(
        ("6.1", _paths()),
        ("6.3", _state_proofs()),
        ("10.4", _transactions()),
        ("10.2", _results()),
        ("10.4", _order()),
    )
