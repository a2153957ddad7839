"""Ed25519 key files, in the formats of common tools.

An encrypted key is an OpenSSH private key, whose passphrase is stretched with bcrypt; `ssh-keygen`
reads and changes it. A key that is not encrypted is PKCS#8 in PEM, which TLS needs. Files are
created with mode 0600, never replaced, and refused if other users could read them (ADR 0009).

The module holds no passphrases and shows no secrets: errors name the file and the reason only.
"""

from __future__ import annotations

import os
import shlex
import stat
from pathlib import Path
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
    load_ssh_private_key,
)

from node.errors import NodeError

KEY_FILE_BYTES_MAX: Final = 16 * 1024
"""A key file has about 500 bytes; anything far larger is some other file."""

PASSPHRASE_BYTES_MAX: Final = 1024
"""Bounds what is read from a passphrase file."""

PRIVATE_FILE_MODE: Final = 0o600


class KeyFileError(NodeError):
    """A key file cannot be used; the message names the file and the reason in one line."""

    def __init__(self, code: str, path: Path, reason: str) -> None:
        super().__init__(f"key file {path}: {reason}")
        self.code = code


def encode_key(seed: bytes, passphrase: bytes | None) -> bytes:
    """Return the PEM text of a private key, encrypted unless ``passphrase`` is None; costs 0.2 s.

    Raises ``ValueError`` on a seed that is not 32 bytes or an empty passphrase.
    """
    key = Ed25519PrivateKey.from_private_bytes(seed)
    if passphrase is None:
        return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    if not passphrase:
        raise ValueError("an empty passphrase protects nothing; give None to write a plain key")
    protection = BestAvailableEncryption(passphrase)
    return key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, protection)


def write_key(path: Path, seed: bytes, passphrase: bytes | None) -> None:
    """Create a key file with mode 0600, never in the place of another."""
    create_private_file(path, encode_key(seed, passphrase))


def create_private_file(path: Path, content: bytes) -> None:
    """Create a file only its owner can read, durably; raises KeyFileError if it exists."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, PRIVATE_FILE_MODE)
    except FileExistsError as error:
        raise KeyFileError(
            "key_file_exists", path, "exists already; choose another name"
        ) from error
    except OSError as error:
        raise KeyFileError("key_file", path, f"cannot be created: {error.strerror}") from error
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def replace_private_file(path: Path, content: bytes) -> None:
    """Write a file only its owner can read so that others see all of the old or of the new one."""
    fresh = path.with_name(f".{path.name}.{os.getpid()}")
    fresh.unlink(missing_ok=True)
    create_private_file(fresh, content)
    fresh.replace(path)


def read_key(path: Path, passphrase: bytes | None, *, require_encryption: bool = False) -> bytes:
    """Return the 32-byte seed of an Ed25519 key file.

    ``passphrase`` is ignored for a file that is not encrypted. Raises a
    :class:`KeyFileError` whose code names the one thing that is wrong.
    """
    content = _read_private_file(path)
    needs_passphrase = _needs_passphrase(path, content)
    if needs_passphrase and passphrase is None:
        raise KeyFileError("passphrase_required", path, "is encrypted and no passphrase was given")
    if require_encryption and not needs_passphrase:
        cure = f"encrypt it with: mbi keys import NAME --file {shlex.quote(str(path))}"
        raise KeyFileError("key_file_unencrypted", path, f"is not encrypted; {cure}")
    try:
        key = _load(content, passphrase if needs_passphrase else None)
    except ValueError:
        reason = "wrong passphrase, or the content is damaged"
        raise KeyFileError("passphrase_wrong", path, reason) from None
    if not isinstance(key, Ed25519PrivateKey):
        kind = type(key).__name__.removesuffix("PrivateKey").lstrip("_")
        raise KeyFileError("key_file_algorithm", path, f"holds a {kind} key; expected Ed25519")
    return key.private_bytes_raw()


def is_encrypted(path: Path) -> bool:
    """Tell whether a key file needs a passphrase; raises as :func:`read_key` does."""
    return _needs_passphrase(path, _read_private_file(path))


def read_passphrase_file(path: Path) -> bytes:
    """Return the first line of a passphrase file, which obeys the same permission rule as a key."""
    content = _read_private_file(path)
    line = content.split(b"\n", 1)[0].removesuffix(b"\r")
    if not line or len(line) > PASSPHRASE_BYTES_MAX:
        reason = f"the first line must hold a passphrase of 1 to {PASSPHRASE_BYTES_MAX} bytes"
        raise KeyFileError("key_file_damaged", path, reason)
    return line


def _read_private_file(path: Path) -> bytes:
    try:
        # Not blocking: a pipe under this name must not make us wait for its writer.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except FileNotFoundError as error:
        raise KeyFileError("key_file_missing", path, "does not exist") from error
    except OSError as error:
        raise KeyFileError("key_file", path, f"cannot be read: {error.strerror}") from error
    try:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise KeyFileError("key_file_damaged", path, "is not a regular file")
        if status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            cure = f"run: chmod 600 {shlex.quote(str(path))}"
            reason = f"mode {stat.S_IMODE(status.st_mode):04o} lets other users in; {cure}"
            raise KeyFileError("key_file_permissions", path, reason)
        if status.st_size > KEY_FILE_BYTES_MAX:
            reason = f"has {status.st_size} bytes, a key file has at most {KEY_FILE_BYTES_MAX}"
            raise KeyFileError("key_file_damaged", path, reason)
        return os.read(descriptor, KEY_FILE_BYTES_MAX)
    finally:
        os.close(descriptor)


def _needs_passphrase(path: Path, content: bytes) -> bool:
    """Tell a whole encrypted key from a plain one; raises a :class:`KeyFileError` for others.

    Parsing comes before the passphrase, so a truncated file is never called a wrong passphrase.
    """
    if not content.startswith(b"-----BEGIN "):
        raise KeyFileError("key_file_damaged", path, "is not a private key in PEM form")
    # The library's messages can quote what it parsed, so they are not passed on.
    try:
        _load(content, None)
    except TypeError:
        return True
    except UnsupportedAlgorithm:
        reason = "uses an encryption or a kind of key that is not supported; expected Ed25519"
        raise KeyFileError("key_file_algorithm", path, reason) from None
    except ValueError:
        reason = "is truncated or damaged; restore it from your backup"
        raise KeyFileError("key_file_damaged", path, reason) from None
    return False


def _load(content: bytes, passphrase: bytes | None) -> object:
    """Return the key; raises ``TypeError`` if it is whole and lacks its passphrase."""
    is_openssh = content.startswith(b"-----BEGIN OPENSSH ")
    return (load_ssh_private_key if is_openssh else load_pem_private_key)(content, passphrase)
