"""Detection of private keys in responses, logs and other output, in any common encoding."""

import math
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterator
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key


class KeyLeakDetector:
    """Searches data for the private keys of a local network."""

    def __init__(self, directory: Path) -> None:
        """Load every key file below ``directory``; the files must be unencrypted."""
        self._file_names = {
            encoded: path.name
            for path in sorted(directory.rglob("*.pem"))
            for encoded in encodings(_seed(path))
        }
        assert self._file_names, f"no key files below {directory}"

    def check(self, data: bytes, where: str) -> None:
        """Fail, naming the key file but not the key, if ``data`` holds a private key."""
        found = sorted({name for encoded, name in self._file_names.items() if encoded in data})
        assert not found, f"private key of {', '.join(found)} found in {where}"


def encodings(seed: bytes) -> Iterator[bytes]:
    """Yield the seed as raw bytes, in hex, and in base64 at each of the three alignments."""
    yield seed
    yield seed.hex().encode()
    yield seed.hex().upper().encode()
    for encode in (b64encode, urlsafe_b64encode):
        for shift in range(3):
            # Leave out the characters that also depend on the bytes before or after the seed.
            first = math.ceil(8 * shift / 6)
            last = 8 * (shift + len(seed)) // 6
            yield encode(bytes(shift) + seed)[first:last]


def _seed(path: Path) -> bytes:
    key = load_pem_private_key(path.read_bytes(), password=None)
    assert isinstance(key, Ed25519PrivateKey)
    return key.private_bytes_raw()
