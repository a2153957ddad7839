"""Candidates for the rules of a block's body (protocol section 5.2)."""

from typing import Any

from msgspec.structs import astuple, replace

from ledger.block import transactions_root
from ledger.instruments.accounts import RegisterAccount
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.freezes import FreezeAccount
from ledger.instruments.governance import SetParameters
from ledger.instruments.settlements import AffirmSettlement
from ledger.records import KeyWeight, Parameters
from ledger.transaction import NO_SIGNATURE, TRANSACTION_TAG, Transaction, wire_hash
from ledger.values import Digest, PublicKey, TimeMs, encode
from tests.support.genesis import address, make_key, make_network
from tools.generate.chains.linked import LinkedScript

MINUTE_MS = 60_000
DOCUMENT = Digest(bytes(range(32)))
ANCHOR = AnchorRecord(None, "INV/1", DOCUMENT)
PARAMETERS = Parameters(
    block_transactions_max=3,
    block_bytes_max=16_385,
    block_weight_max=250_000,
    transaction_bytes_max=16_384,
    validity_window_ms=300_000,
    protocol_version=1,
)


def _new_script() -> LinkedScript:
    script = LinkedScript(replace(make_network(1, 1), parameters=PARAMETERS))
    script.section = "5.2"
    return script


def _commitments(script: LinkedScript) -> None:
    wires = [script.anchor(), script.anchor()]
    hashes, size = [wire_hash(wire) for wire in wires], sum(map(len, wires))
    ids = [transaction.id for transaction in script.decoded(wires)]
    script.offer("the header matches the body", "ok", script.child(*wires))
    cases: list[tuple[str, dict[str, Any]]] = [
        ("the count is too low", {"transaction_count": 1}),
        ("the count is too high", {"transaction_count": 3}),
        ("the size is too low", {"body_bytes": size - 1}),
        ("the size is too high", {"body_bytes": size + 1}),
        ("the root has another order", {"transactions_root": transactions_root(hashes[::-1])}),
        ("the root is over the ids", {"transactions_root": transactions_root(ids)}),
    ]
    for case, fields in cases:
        script.offer(case, "body_mismatch", script.child(*wires, **fields))
    block = script.child(transactions_root=DOCUMENT)
    script.offer("an empty block with another root", "body_mismatch", block)


def _signed(chain_id: Digest, transaction: Transaction) -> bytes:
    """Return a transaction with the signature of gov-1, even if it breaks a stateless rule."""
    body = astuple(transaction)[:-1]
    return encode((*body, [make_key("gov-1").sign(TRANSACTION_TAG + chain_id + encode(body))]))


def _signatures(script: LinkedScript) -> None:
    single = script.transaction("gov-1", ANCHOR).transaction
    double = script.transaction("gov-1+com-1", ANCHOR).transaction
    first, second = double.signatures
    weak_key = KeyWeight(PublicKey(b"\x01" + bytes(31)), 1)
    weak = replace(single, operations=(RegisterAccount(None, "gov-1", (weak_key,), 1, 1),))
    altered = encode(replace(single, memo="altered"))
    for case, result, *wires in (
        ("two valid signatures", "ok", encode(double)),
        ("a stranger's valid signature", "ok", script.wire("gov-1", ANCHOR, signers=["alice"])),
        ("a transaction altered after signing", "invalid_signature", altered),
        ("a valid and an altered transaction", "invalid_signature", script.anchor(), altered),
        ("a signature for another chain", "invalid_signature", _signed(DOCUMENT, single)),
        ("a weak key in an operation", "weak_public_key", _signed(script.chain_id, weak)),
        ("a byte after a transaction", "malformed_encoding", encode(single) + b"\0"),
    ):
        script.offer(case, result, script.child(*wires))
    for case, signatures in (
        ("the first of two signatures is invalid", (single.signatures[0], second)),
        ("the second of two signatures is invalid", (first, single.signatures[0])),
        ("two signatures are swapped", (second, first)),
        ("a signature is still blank", (first, NO_SIGNATURE)),
    ):
        wire = encode(replace(double, signatures=signatures))
        script.offer(case, "invalid_signature", script.child(wire))


def _expiry(script: LinkedScript) -> None:
    window_ms = script.state.parameters.validity_window_ms
    for case, result, ahead_ms in (
        ("expires at the block's time", "ok", 0),
        ("expired 1 ms ago", "outside_validity", -1),
        (f"expires at the end of a window of {window_ms} ms", "ok", window_ms),
        (f"expires 1 ms after a window of {window_ms} ms", "outside_validity", window_ms + 1),
    ):
        wire = script.wire("gov-1", ANCHOR, until_ms=script.next_time_ms + ahead_ms)
        script.offer(f"a transaction that {case}", result, script.child(wire))


def _replays(script: LinkedScript) -> None:
    offer, child = script.offer, script.child
    repeated = "transaction_repeated"

    def wire(sender: str, until_ms: int, reference: str, **options: Any) -> bytes:
        anchor = replace(ANCHOR, reference=reference)
        return script.wire(sender, anchor, nonce=1000, until_ms=until_ms, **options)

    minute_ms = (script.next_time_ms // MINUTE_MS + 1) * MINUTE_MS
    last_ms = minute_ms + MINUTE_MS
    once = wire("gov-1", last_ms, "INV/1")
    variant = script.variant(once, "gov-1").wire
    offer("the same transaction twice", repeated, child(once, once))
    offer("one id with two valid signatures", repeated, child(once, variant))
    other = wire("gov-1", last_ms, "INV/2")
    offer("one id twice, with another transaction between", repeated, child(once, other, variant))
    offer("two transactions with one nonce", "ok", child(once, other))

    forged = wire("gov-1", last_ms, "INV/1", signers=["alice"])
    script.extend("a stranger uses the sender and nonce", child(forged), "insufficient_signatures")
    script.extend("the sender's own transaction still succeeds", child(once))
    offer("a replay", repeated, child(once))
    offer("a replay with another valid signature", repeated, child(variant))
    block = child(once, executed_height=script.head.height - 1)
    offer("a replay before the original is executed", repeated, block)
    offer("a replay of a failed transaction", repeated, child(forged))

    script.extend("a nonce takes effect a second time", child(wire("gov-1", last_ms, "INV/2")))
    script.extend("preparation", child(time_ms=last_ms - 1))
    offer("a replay in its last valid millisecond", repeated, child(once, time_ms=last_ms))


def _idempotency_keys(script: LinkedScript) -> None:
    def attempt(reference: str = "INV/3") -> bytes:
        return script.wire("gov-1", replace(ANCHOR, reference=reference), idempotency_key="a")

    script.section = "2.8"
    script.offer("two attempts with one idempotency key", "ok", script.child(attempt(), attempt()))
    script.extend("an idempotency key is used", script.child(attempt()))
    script.offer("a duplicate and a conflict", "ok", script.child(attempt(), attempt("INV/4")))
    duplicate, conflict = attempt(), attempt("INV/4")
    codes = "idempotency_duplicate", "idempotency_conflict"
    script.extend("a duplicate and a conflict fail", script.child(duplicate, conflict), *codes)
    script.section = "5.2"
    for name, wire in (("duplicate", duplicate), ("conflict", conflict)):
        script.offer(f"a failed {name} a second time", "transaction_repeated", script.child(wire))


def _new_parameters(script: LinkedScript) -> None:
    offer, child = script.offer, script.child
    script.section = "5.3"
    lower = replace(PARAMETERS, block_transactions_max=1, validity_window_ms=1_000)
    until_ms = script.next_time_ms + PARAMETERS.validity_window_ms
    change = script.wire("gov-1", script.sign_change(SetParameters(lower)), until_ms=until_ms)
    before = script.head.height
    script.extend("lower limits are scheduled", child(change))
    block = child(script.anchor(), script.anchor(), executed_height=before)
    offer("the old limits apply until the boundary block", "ok", block)
    script.extend("lower limits take effect", child(next_set=script.members_with()))
    wires = [script.wire("gov-1", ANCHOR, until_ms=script.next_time_ms) for _ in range(2)]
    offer("the new limits apply after the boundary block", "block_too_large", child(*wires))
    script.section = "5.2"
    _expiry(script)
    block = child(change, time_ms=until_ms)
    offer("an id outlasts its epoch and a shorter window", "transaction_repeated", block)


def document() -> dict[str, Any]:
    """Return the content of ``candidates-bodies.json``."""
    script = _new_script()
    _commitments(script)
    _signatures(script)
    _expiry(script)
    _replays(script)
    _idempotency_keys(script)
    _new_parameters(script)
    return script.document()


def _wire_of_size(script: LinkedScript, size: int) -> bytes:
    """Return a light transaction of exactly this many bytes."""
    freeze = FreezeAccount(None, address("com-1"), None, DOCUMENT, "x" * 128, TimeMs(0))
    operations = [freeze] * ((size - 200) // len(encode(freeze)))
    shortest = script.wire("gov-1", *operations, nonce=0, memo="x" * 32)
    wire = script.wire("gov-1", *operations, nonce=0, memo="x" * (32 + size - len(shortest)))
    assert len(wire) == size
    return wire


def _wires_of_weight(script: LinkedScript, weight: int) -> list[bytes]:
    """Return two short transactions whose weights add up to a total near 250,000."""
    heavy = AffirmSettlement(None, DOCUMENT, None)
    first = script.transaction("com-1", *[heavy] * 100, nonce=0, memo="x" * 200)
    operations = [heavy] * 6 + [ANCHOR] * 22
    # Eight bytes of a memo weigh 1.
    tries = (
        script.transaction("gov-1", *operations, nonce=0, memo="x" * length)
        for length in range(0, 256, 8)
    )
    second = next(second for second in tries if first.weight + second.weight == weight)
    return [first.wire, second.wire]


def limits_document() -> dict[str, Any]:
    """Return the content of ``candidates-limits.json``."""
    script = _new_script()
    for excess, result in ((0, "ok"), (1, "block_too_large")):
        count = PARAMETERS.block_transactions_max + excess
        size = PARAMETERS.transaction_bytes_max + excess
        total = PARAMETERS.block_bytes_max + excess
        weight = PARAMETERS.block_weight_max + excess
        small = script.anchor("com-1")
        for case, wires in (
            (f"{count} transactions", [script.anchor() for _ in range(count)]),
            (f"a transaction of {size} bytes", [_wire_of_size(script, size)]),
            (f"a body of {total} bytes", [small, _wire_of_size(script, total - len(small))]),
            (f"a weight of {weight}", _wires_of_weight(script, weight)),
        ):
            script.offer(case, result, script.child(*wires))
    return script.document()
