"""Builds proof files with the keys of all validators, so that any single rule can be violated.

A proof is built from plain lists. The arguments replace values before they are hashed or signed,
and therefore leave every other check of the proof intact. No block is executed: a light client
cannot tell, because it relies on the validators for all rules outside protocol section 10.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledger.block import Header, block_hash
from ledger.crypto import sha256, tag, tagged_hash
from ledger.genesis import chain_id, genesis_block
from ledger.instruments.anchors import AnchorRecord
from ledger.merkle import DenseTree, dense_root, history_leaf
from ledger.transaction import receipt_leaf
from ledger.validators import Validator, ValidatorSet, Value, vote_signing_bytes
from ledger.values import ZERO_DIGEST, encode
from node.history.proofs import with_checksum
from tests.support.chain import make_header
from tests.support.genesis import GENESIS_TIME_MS, address, key_of, make_genesis, make_key

GENESIS: Final = make_genesis()
CHAIN_ID: Final = chain_id(GENESIS)
GENESIS_HASH: Final = block_hash(CHAIN_ID, genesis_block(GENESIS))
GENESIS_SET: Final = ValidatorSet(GENESIS.validators).members
OTHER: Final = sha256(b"another hash")

CLAIM_HEIGHT: Final = 1
VIEW: Final = 5
"""The view of every header that has a certificate."""

Edit = Callable[[Any], Any]
"""A function that receives the correct value and returns the value to use instead."""


def unchanged(value: Any) -> Any:
    return value


def put(new: Any, *indexes: int) -> Edit:
    """Return an edit that replaces a nested element with a value, or applies an edit to it."""

    def edit(value: Any) -> Any:
        if not indexes:
            return new(value) if callable(new) else new
        copy = list(msgspec.structs.astuple(value) if isinstance(value, msgspec.Struct) else value)
        copy[indexes[0]] = put(new, *indexes[1:])(copy[indexes[0]])
        return copy

    return edit


def tree(leaf: bytes, index: int, count: int) -> tuple[Any, list[bytes]]:
    """Return the root of a tree that has this leaf among arbitrary others, and the leaf's path."""
    leaves = [leaf if i == index else sha256(i.to_bytes(4)) for i in range(count)]
    return dense_root(leaves), list(DenseTree(bytearray(b"".join(leaves))).path(index))


def unchecked_root(leaf: bytes, index: int, count: int, path: Sequence[bytes]) -> Any:
    """Return the root that a verifier computes if it checks neither the index nor the path."""
    for siblings in path:
        split = 32 * (index % 16)
        leaf = tagged_hash(tag("MBI-NODE-v1"), siblings[:split], leaf, siblings[split:])
        index //= 16
    return tagged_hash(tag("MBI-ROOT-v1"), count.to_bytes(8), leaf)


class Claim(NamedTuple):
    """A claim, with the header of its block and the roots that the history has for that block."""

    fields: list[Any]
    header: Header
    state_root: Any
    receipts_root: Any


def state_claim(
    key: bytes = b"d",
    leaf: tuple[bytes, bytes, bytes] = (b"d", b"m", b"\x90"),
    index: int = 1,
    count: int = 2,
    path: list[bytes] | None = None,
) -> Claim:
    """Return a claim about ``key``. The leaf is a key, its next key and its value.

    A given path is part of the state root, whether or not it fits the index and the count.
    """
    leaf_key, next_key, value = leaf
    keys = (bytes([len(each) % 256]) + each for each in (leaf_key, next_key))
    digest = tagged_hash(tag("MBI-STATE-v1"), *keys, value)
    if path is None:
        root, path = tree(digest, index, count)
    else:
        root = unchecked_root(digest, index, count, path)
    fields = [2, key, [*leaf, index, count, path], root, dense_root([])]
    return Claim(fields, make_header(CLAIM_HEIGHT), root, dense_root([]))


def sign_as_alice_and_bob(message: bytes) -> list[bytes]:
    return [key.sign(message) for key in SIGNERS]


SIGNERS: Final = sorted(map(make_key, ("alice", "bob")), key=lambda key: key.public_key)


def transaction_claim(
    *,
    body: Edit = unchanged,
    sign: Callable[[bytes], list[bytes]] = sign_as_alice_and_bob,
    wire: Edit = unchanged,
    receipt: Edit = unchanged,
    index: int = 1,
    count: int = 2,
) -> Claim:
    """Return a claim about a transaction, whose block contains the edited wire and receipt."""
    anchor = AnchorRecord(None, "A", OTHER)
    keys = [key.public_key for key in SIGNERS]
    until_ms = GENESIS_TIME_MS + 60_000
    signed = body([1, address("alice"), 2**64 - 1, until_ms, [anchor], "", "invoice-1", keys])
    message = tag("MBI-TX-v1") + CHAIN_ID + encode(signed)
    wire_bytes = wire(encode([*signed, sign(message)]))
    outcome = receipt([sha256(message), 0, "anchor_exists", 0, []])
    root, path = tree(tagged_hash(tag("MBI-WIRE-v1"), wire_bytes), index, count)
    receipts_root, receipt_path = tree(receipt_leaf(encode(outcome)), index, count)
    header = replace(make_header(CLAIM_HEIGHT), transactions_root=root, transaction_count=count)
    fields = [1, wire_bytes, outcome, index, path, receipt_path, OTHER]
    return Claim(fields, header, OTHER, receipts_root)


@dataclass(frozen=True)
class Signed:
    """How the last header of one epoch in a proof, and its certificate, are made."""

    header: dict[str, Any] = field(default_factory=dict)
    """Fields of the header that differ from the correct ones."""
    next_set: Sequence[Validator] = GENESIS_SET
    """The validators of the next epoch, if the header is part of a set change."""
    absent: Sequence[str] = ()
    """The names of the validators that do not sign."""
    kind: Any = 3
    epoch: Any = None
    """The epoch of the votes, if it is not that of the header."""
    view: Any = VIEW
    parent_view: Any = VIEW - 1
    chain_id: Any = CHAIN_ID

    def certify(self, header: Header, members: Sequence[Validator]) -> list[Any]:
        epoch = header.epoch if self.epoch is None else self.epoch
        value = Value(self.parent_view, block_hash(CHAIN_ID, header))
        message = vote_signing_bytes(self.chain_id, self.kind, epoch, self.view, value)
        signers = [i for i, member in enumerate(members) if member.name not in self.absent]
        bitmap = sum(1 << i for i in signers).to_bytes((len(members) + 7) // 8, "little")
        signatures = b"".join(key_of(members[i]).sign(message) for i in signers)
        return [2, self.kind, epoch, self.view, value, bitmap, signatures]


def proof(
    *epochs: Signed,
    claim: Claim | None = None,
    header: dict[str, Any] | None = None,
    executed_height: int = CLAIM_HEIGHT,
    history_path: list[bytes] | None = None,
    edit: Edit = unchanged,
) -> bytes:
    """Return a proof file with a correct checksum.

    Args:
        *epochs: The set changes, followed by the certified header. The default is a correct header
            of epoch 0.
        claim: The default is a correct state claim.
        header: Fields to replace in the header of the claim's block.
        executed_height: The last height that the certified header covers.
        history_path: A path that is part of the history root, whether or not it fits the tree.
        edit: A change of the file's fields, after everything is hashed and signed.
    """
    claim = claim or state_claim()
    claim_header = replace(claim.header, **(header or {}))
    leaf = history_leaf(block_hash(CHAIN_ID, claim_header), claim.state_root, claim.receipts_root)
    if history_path is None:
        history_root, history_path = tree(leaf, claim_header.height, executed_height + 1)
    else:
        history_root = unchecked_root(leaf, claim_header.height, executed_height + 1, history_path)

    epochs = epochs or (Signed(),)
    members: Sequence[Validator] = GENESIS_SET
    base_hash = GENESIS_HASH
    changes = []
    for number, epoch in enumerate(epochs):
        next_set_hash = tagged_hash(tag("MBI-VSET-v1"), encode(epoch.next_set))
        fields: dict[str, Any] = {
            "epoch": number,
            "view": VIEW,
            "validator_set_hash": tagged_hash(tag("MBI-VSET-v1"), encode(members)),
            "executed_height": executed_height,
            "history_root": history_root,
            "next_validator_set_hash": next_set_hash if number < len(epochs) - 1 else ZERO_DIGEST,
            "previous_boundary_hash": base_hash,
        }
        final = replace(make_header(executed_height + VIEW * (number + 1)), **fields | epoch.header)
        changes.append([final, epoch.certify(final, members), epoch.next_set])
        members = epoch.next_set
        base_hash = block_hash(CHAIN_ID, final)
    certified, certificate, _ = changes.pop()
    file = [1, CHAIN_ID, changes, certified, certificate, history_path, claim_header, claim.fields]
    return with_checksum(encode(edit([*file, ZERO_DIGEST])))
