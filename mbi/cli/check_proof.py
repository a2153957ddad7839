"""Checks a proof file: what became of a transaction, or what the state held under a key.

    python check_proof.py payment.proof genesis.json CHAIN_ID [EPOCH:HASH]...

It shares no code with the node that made the proof: read it, copy it, and run it anywhere with
msgpack and py-ed25519-zebra-bindings. Genesis and chain id are what you trust: take them from your
network, not from whoever hands you the proof. What is proved and what is not, LC1 to LC4 and the
names of the steps are in ``docs/protocol.md``, section 10.
"""

import json
import struct
import sys
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgpack
from ed25519_zebra import ed_verify

PART_BYTES_MAX = 1024 * 1024
"""Of what is decoded at once: a byte of a hostile file can take seventy of memory."""

EPOCH, HEIGHT, VIEW, TIME, TRANSACTIONS_ROOT, TRANSACTION_COUNT = 1, 2, 3, 6, 7, 8
SET_HASH, EXECUTED, HISTORY_ROOT, NEXT_SET, BASE = 11, 12, 14, 15, 16
"""Places of the fields in a header."""

MALFORMED = (LookupError, TypeError, ValueError, struct.error, msgpack.UnpackException)


class ProofRejected(Exception):
    """The file proves nothing: the name of the step that fails, and why."""


def demand(holds: bool, step: str, why: str) -> None:
    """Raise unless a step holds."""
    if not holds:
        raise ProofRejected(f"{step}: {why}")


def tagged_hash(tag: str, *parts: bytes) -> bytes:
    """Return the hash of parts behind a domain tag."""
    return sha256(struct.pack("16s", tag.encode()) + b"".join(parts)).digest()


def merkle_root_from_path(
    leaf: bytes, index: int, count: int, path: list[bytes], step: str
) -> bytes:
    """Return the root that a path leads to from a leaf (protocol 6.1)."""
    demand(0 <= index < count, step, f"no leaf {index} among {count}")
    digest, nodes = leaf, count
    for siblings in path:
        place = index % 16
        size = min(16, nodes - (index - place))
        demand(nodes > 1 and len(siblings) == 32 * (size - 1), step, "a path of another shape")
        digest = tagged_hash("MBI-NODE-v1", siblings[: 32 * place], digest, siblings[32 * place :])
        index, nodes = index // 16, -(-nodes // 16)
    demand(nodes == 1, step, "a path that ends below the root")
    return tagged_hash("MBI-ROOT-v1", struct.pack(">Q", count), digest)


def check_signatures(message: bytes, keys: list[bytes], signatures: bytes, step: str) -> None:
    """Check one signature of each key; they stand side by side."""
    demand(len(signatures) == 64 * len(keys), step, "not one signature of each signer")
    for place, key in enumerate(keys):
        signature = signatures[64 * place : 64 * place + 64]
        demand(ed_verify(signature, message, key), step, f"a signature of key {key.hex()}")


def verify_finalization(chain_id: bytes, header: Any, certificate: Any, members: Any) -> bytes:
    """LC2: return the hash of a header that a quorum of the members has finalised."""
    step, size = "light_not_finalized", len(members)
    digest = tagged_hash("MBI-HEAD-v1", chain_id, msgpack.packb(header))
    tag, kind, epoch, view, (parent, block), bitmap, signatures = certificate
    demand([tag, kind, epoch, block] == [2, 3, header[EPOCH], digest], step, "another statement")
    is_repeated = header[NEXT_SET] != bytes(32) and header[VIEW] <= parent < view
    demand(view == header[VIEW] or is_repeated, step, "a certificate of another view")
    mask = int.from_bytes(bitmap, "little")
    demand(len(bitmap) == -(-size // 8) and mask >> size == 0, step, "signers who are no members")
    signers = [member for place, member in enumerate(members) if mask >> place & 1]
    demand(3 * len(signers) > 2 * size, step, "no quorum: not more than two thirds")
    for chamber in (1, 2):
        signed, seats = (sum(m[2] == chamber for m in group) for group in (signers, members))
        demand(2 * signed >= seats, step, "no quorum: less than half of a chamber")
    vote = struct.pack(">16s32sQQBQ32s", b"MBI-VOTE-v1", chain_id, epoch, view, 3, parent, block)
    check_signatures(vote, [member[3] for member in signers], signatures, step)
    return digest


def verify_set_changes(
    parts: Iterator[Any], chain_id: bytes, members: Any, checkpoints: Any
) -> Any:
    """Go from the genesis through the set changes; return a final header, and who opened what."""
    changes, members = next(parts), sorted(members, key=lambda member: member[3])
    epoch, base, opened = 0, b"", []
    while True:
        change = next(parts) if epoch < changes else (next(parts), next(parts), None)
        header, certificate, following = change
        # LC1. The base of epoch 0 is the genesis block, which a quorum of the genesis names.
        base = base or header[BASE]
        place = [1, epoch, tagged_hash("MBI-VSET-v1", msgpack.packb(members)), base]
        found = [header[0], header[EPOCH], header[SET_HASH], header[BASE]]
        demand(found == place, "light_foreign_header", f"it does not belong to epoch {epoch}")
        is_trusted = checkpoints.get(epoch, base) == base
        demand(is_trusted, "light_checkpoint_mismatch", f"{base.hex()} opened epoch {epoch}")
        opened.append(f"{epoch}:{base.hex()}")
        base = verify_finalization(chain_id, header, certificate, members)
        if following is None:
            is_late = epoch >= max(checkpoints, default=0)
            demand(is_late, "light_checkpoint_mismatch", f"it ends in epoch {epoch}, before it")
            return header, opened
        # LC3
        demand(header[NEXT_SET] != bytes(32), "light_not_a_boundary", f"end of epoch {epoch}")
        epoch, members = epoch + 1, following
        is_next = header[NEXT_SET] == tagged_hash("MBI-VSET-v1", msgpack.packb(members))
        demand(is_next, "light_wrong_members", f"of epoch {epoch}")


def verify_claim(chain_id: bytes, header: Any, claim: Any) -> tuple[dict[str, Any], bytes, bytes]:
    """Return what is claimed, and the state and receipts roots to which it leads."""
    step = "invalid_proof"
    if claim[0] == 1:
        _, wire, receipt, index, wire_path, receipt_path, state_root = claim
        *body, signatures = msgpack.unpackb(wire)
        message = struct.pack("16s32s", b"MBI-TX-v1", chain_id) + msgpack.packb(body)
        check_signatures(message, body[6], b"".join(signatures), step)
        identifier, count = sha256(message).digest(), header[TRANSACTION_COUNT]
        root = merkle_root_from_path(
            tagged_hash("MBI-WIRE-v1", wire), index, count, wire_path, step
        )
        demand(root == header[TRANSACTIONS_ROOT], step, "a transaction that is not in the block")
        demand(receipt[0] == identifier, step, "a receipt of another transaction")
        leaf = tagged_hash("MBI-RECEIPT-v1", msgpack.packb(receipt))
        facts = {"id": identifier, "code": receipt[2], "index": index, "transaction": wire}
        return (
            facts | {"receipt": receipt},
            state_root,
            merkle_root_from_path(leaf, index, count, receipt_path, step),
        )
    tag, key, (found, following, value, index, count, path), state_root, receipts_root = claim
    leaf = bytes([len(found)]) + found + bytes([len(following)]) + following + value
    root = merkle_root_from_path(tagged_hash("MBI-STATE-v1", leaf), index, count, path, step)
    demand((tag, root) == (2, state_root), step, "a leaf of another state")
    is_absent = found < key and (key < following or not following)
    demand(found == key != b"" or is_absent, step, "a leaf that says nothing about the key")
    facts = {"key": key, "present": found == key, "value": value if found == key else None}
    return facts, state_root, receipts_root


def parts_of(data: bytes) -> Iterator[Any]:
    """Decode the number of set changes, each of them, and the other parts, one at a time."""
    reader = msgpack.Unpacker(max_buffer_size=len(data))
    reader.feed(data)
    changes = reader.read_array_header()
    yield changes
    for _ in range(changes + 5):
        start = reader.tell()
        reader.skip()
        part = data[start : reader.tell()]
        demand(len(part) <= PART_BYTES_MAX, "light_damaged_proof", f"a part of {len(part)} bytes")
        yield msgpack.unpackb(part)
    demand(reader.tell() == len(data), "light_damaged_proof", "it is longer than a proof")


def check_proof(data: bytes, chain_id: bytes, members: Any, checkpoints: Any) -> Any:
    """Return what a file proves to whoever trusts the hash and the validators of a genesis."""
    is_whole = data[-34:] == b"\xc4\x20" + tagged_hash("MBI-PROOF-v1", data[:-34])
    demand(is_whole, "light_damaged_proof", "it has changed since it was made")
    is_ours = data[:36] == b"\x99\x01\xc4\x20" + chain_id
    demand(is_ours, "light_damaged_proof", f"expected a proof for network {chain_id.hex()}")
    try:
        parts = parts_of(data[36:-34])
        certified, opened = verify_set_changes(parts, chain_id, members, checkpoints)
        path, header, claim = parts
        facts, *roots = verify_claim(chain_id, header, claim)
        block = tagged_hash("MBI-HEAD-v1", chain_id, msgpack.packb(header))
        leaf, step = tagged_hash("MBI-HIST-v1", block, *roots), "light_not_executed"
        root = merkle_root_from_path(
            leaf, header[HEIGHT], certified[EXECUTED] + 1, path, step
        )  # LC4
    except MALFORMED as error:
        raise ProofRejected(f"light_damaged_proof: no proof file: {error}") from error
    demand(root == certified[HISTORY_ROOT], step, "the certified history has another result")
    place = {"height": header[HEIGHT], "time_ms": header[TIME]}
    place |= {"certified_by_height": certified[HEIGHT], "set_changes": len(opened) - 1}
    return place | {"checkpoints": opened} | facts


def main(file: str, genesis: str, chain_id: str, *checkpoints: str) -> None:
    """Check the file that the command line names."""
    members = [
        [item["name"], item["organisation"], {"government": 1, "commercial": 2}[item["chamber"]]]
        + [bytes.fromhex(item[name]) for name in ("consensus_key", "node_key")]
        for item in json.loads(Path(genesis).read_text())["validators"]
    ]
    trusted = {int(text[:-65]): bytes.fromhex(text[-64:]) for text in checkpoints}
    facts = check_proof(Path(file).read_bytes(), bytes.fromhex(chain_id), members, trusted)
    print(json.dumps(facts, default=bytes.hex, indent=1))


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except (OSError, ProofRejected, *MALFORMED) as error:
        sys.exit(f"not proven: {error}")
