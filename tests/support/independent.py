"""A second, minimal implementation of the wire format, written from ``docs/protocol.md`` alone.

It imports nothing from the project. It assembles msgpack itself and uses hashlib and the
cryptography package. Agreement with the node shows that the document is sufficient to write a
client.
"""

import hashlib
import itertools
from collections.abc import Sequence

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

BECH32_ALPHABET = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
TRANSFER_TAG = 7


def tag(name: str) -> bytes:
    """Return a domain tag: ASCII, padded to 16 bytes with zeros (section 1.2)."""
    return name.encode() + b"\x00" * (16 - len(name))


def sha256(data: bytes) -> bytes:
    """Return the SHA-256 hash."""
    return hashlib.sha256(data).digest()


# --- Section 1: canonical msgpack ---------------------------------------------------------------


def integer(value: int) -> bytes:
    """Encode a non-negative integer in the fewest bytes."""
    if value < 0x80:
        return bytes([value])
    for head, size in ((0xCC, 1), (0xCD, 2), (0xCE, 4), (0xCF, 8)):
        if value < 1 << 8 * size:
            return bytes([head]) + value.to_bytes(size, "big")
    raise ValueError(value)


def binary(value: bytes) -> bytes:
    """Encode a byte string."""
    for head, size in ((0xC4, 1), (0xC5, 2), (0xC6, 4)):
        if len(value) < 1 << 8 * size:
            return bytes([head]) + len(value).to_bytes(size, "big") + value
    raise ValueError(len(value))


def text(value: str) -> bytes:
    """Encode a text."""
    data = value.encode()
    if len(data) < 32:
        return bytes([0xA0 | len(data)]) + data
    for head, size in ((0xD9, 1), (0xDA, 2), (0xDB, 4)):
        if len(data) < 1 << 8 * size:
            return bytes([head]) + len(data).to_bytes(size, "big") + data
    raise ValueError(len(data))


def array(items: Sequence[bytes]) -> bytes:
    """Encode an array of encoded items."""
    if len(items) < 16:
        return bytes([0x90 | len(items)]) + b"".join(items)
    return b"\xdc" + len(items).to_bytes(2, "big") + b"".join(items)


NIL = b"\xc0"


# --- Section 3: keys and addresses --------------------------------------------------------------


def public_key_of(seed: bytes) -> bytes:
    """Return the Ed25519 public key of a 32-byte seed."""
    return Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()


def account_address(
    keys: Sequence[tuple[bytes, int]], transfer: int, admin: int, number: int
) -> bytes:
    """Return the first 20 bytes of the tagged hash of keys with weights, thresholds and number."""
    pairs = array([array([binary(key), integer(weight)]) for key, weight in keys])
    terms = array([pairs, integer(transfer), integer(admin), integer(number)])
    return sha256(tag("MBI-ADDR-v1") + terms)[:20]


def address_of(public_key: bytes) -> bytes:
    """Return the address of a single key's default account."""
    return account_address([(public_key, 1)], 1, 1, 0)


def bech32m(address: bytes) -> str:
    """Return the text form of an address (BIP 350, prefix "mbi")."""
    bits = "".join(f"{byte:08b}" for byte in address)
    data = [int(bits[start : start + 5], 2) for start in range(0, len(bits), 5)]
    values = [ord(c) >> 5 for c in "mbi"] + [0] + [ord(c) & 31 for c in "mbi"] + data + [0] * 6
    checksum = 1
    for value in values:
        top = checksum >> 25
        checksum = (checksum & 0x1FFFFFF) << 5 ^ value
        for bit, generator in enumerate(
            (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
        ):
            if top >> bit & 1:
                checksum ^= generator
    checksum ^= 0x2BC830A3
    data += [checksum >> 5 * (5 - place) & 31 for place in range(6)]
    return "mbi1" + "".join(BECH32_ALPHABET[value] for value in data)


# --- Section 2: transactions --------------------------------------------------------------------


def transfer(to: bytes, asset: str, amount: int) -> bytes:
    """Encode a transfer from the sender (section 4)."""
    return array([integer(TRANSFER_TAG), NIL, binary(to), text(asset), integer(amount)])


def validator(name: str, organisation: str, chamber: int, keys: Sequence[bytes]) -> bytes:
    """Encode a validator with its consensus key and node key (section 7)."""
    return array([text(name), text(organisation), integer(chamber), *map(binary, keys)])


def set_validators(members: dict[bytes, bytes]) -> bytes:
    """Encode a set change from encoded validators by consensus key (section 4.9)."""
    return array([integer(1), array([members[key] for key in sorted(members)])])


def set_parameters(parameters: Sequence[int]) -> bytes:
    """Encode a parameter change (section 4.9)."""
    return array([integer(2), array([integer(x) for x in parameters])])


def set_organisation(organisation: str, weight: int, powers: Sequence[int], admin: bytes) -> bytes:
    """Encode an organisation change (section 4.9)."""
    rights = array([integer(x) for x in powers])
    return array([integer(3), text(organisation), integer(weight), rights, binary(admin)])


def change_network(
    chain_id: bytes, number: int, until_ms: int, change: bytes, seeds: Sequence[bytes]
) -> bytes:
    """Encode the operation for an encoded change, signed with each seed (section 4.9)."""
    message = tag("MBI-CHANGE-v1") + chain_id
    message += array([integer(number), integer(until_ms), change])
    signatures = []
    for seed in sorted(seeds, key=public_key_of):
        signature = Ed25519PrivateKey.from_private_bytes(seed).sign(message)
        signatures.append(array([binary(public_key_of(seed)), binary(signature)]))
    return array([integer(9), NIL, integer(number), integer(until_ms), change, array(signatures)])


def validator_set_hash(members: dict[bytes, bytes]) -> bytes:
    """Hash a set, given its encoded validators by consensus key (section 8.1)."""
    return sha256(tag("MBI-VSET-v1") + array([members[key] for key in sorted(members)]))


def block(
    header: bytes, certificate: bytes, wires: Sequence[bytes], members: Sequence[bytes]
) -> bytes:
    """Encode a block from its encoded parts (section 5.1)."""
    return array(
        [header, binary(certificate), array([binary(wire) for wire in wires]), array(members)]
    )


def body_fields(
    sender: bytes,
    nonce: int,
    until_ms: int,
    operations: Sequence[bytes],
    memo: str,
    seeds: Sequence[bytes],
    idempotency_key: str = "",
) -> list[bytes]:
    """Encode the eight signed fields. The signers are the keys of the seeds."""
    return [
        integer(1),
        binary(sender),
        integer(nonce),
        integer(until_ms),
        array(operations),
        text(memo),
        text(idempotency_key),
        array([binary(key) for key in sorted(map(public_key_of, seeds))]),
    ]


def preimage(chain_id: bytes, fields: Sequence[bytes]) -> bytes:
    """Return the bytes that are signed, and hashed to give the id."""
    return tag("MBI-TX-v1") + chain_id + array(fields)


def sign(chain_id: bytes, fields: Sequence[bytes], seeds: Sequence[bytes]) -> bytes:
    """Return the wire bytes, signed by the keys of all seeds."""
    message = preimage(chain_id, fields)
    ordered = sorted(seeds, key=public_key_of)
    signatures = [Ed25519PrivateKey.from_private_bytes(seed).sign(message) for seed in ordered]
    return array([*fields, array([binary(signature) for signature in signatures])])


def wire_hash(wire: bytes) -> bytes:
    """Return the transaction hash that blocks commit to."""
    return sha256(tag("MBI-WIRE-v1") + wire)


# --- Section 6: trees ---------------------------------------------------------------------------


def dense_root(leaves: Sequence[bytes]) -> bytes:
    """Return the root of the dense tree over leaf digests."""
    level = list(leaves)
    while len(level) > 1:
        level = [
            sha256(tag("MBI-NODE-v1") + b"".join(level[start : start + 16]))
            for start in range(0, len(level), 16)
        ]
    top = level[0] if level else bytes(32)
    return sha256(tag("MBI-ROOT-v1") + len(leaves).to_bytes(8, "big") + top)


def state_root(values: dict[bytes, bytes]) -> bytes:
    """Return the root of an initial state: the sentinel leaf, then the keys in order."""
    keys = [b"", *sorted(values), b""]
    leaves = []
    for key, following in itertools.pairwise(keys):
        value = values.get(key, b"")
        leaf = bytes([len(key)]) + key + bytes([len(following)]) + following + value
        leaves.append(sha256(tag("MBI-STATE-v1") + leaf))
    return dense_root(leaves)
