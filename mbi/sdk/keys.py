"""Private keys, and the interface for keys that are held elsewhere."""

import os
import re
import secrets
from pathlib import Path
from typing import Final, Protocol, Self

from ledger.crypto import SEED_BYTES, SigningKey, validate_public_key
from ledger.errors import LedgerError, hide_secrets
from ledger.instruments import accounts
from ledger.values import PublicKey, Signature, format_address
from mbi.errors import MbiError, UsageError
from mbi.sdk.urls import plain_text
from node.errors import KeyFileError
from storage.files import is_directory

DEV_DIRECTORY_PREFIX: Final = "mbi-dev-"
"""The start of the name of the temporary directory in which ``mbi dev`` keeps a network."""
_DEV_KEY_DIRECTORY: Final = re.compile(rf"(.*/)?{DEV_DIRECTORY_PREFIX}(\w{{8}}|XXXX)/accounts")
"""``tempfile`` appends eight random characters to the prefix. The README shows them as XXXX."""


class Signer(Protocol):
    """An Ed25519 key. Implement this interface for a key in a signing service."""

    @property
    def public_key(self) -> bytes:
        """The 32 bytes of the public key."""

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature of a message (RFC 8032)."""


class Key(SigningKey):
    """An Ed25519 private key. It cannot be pickled, and ``repr`` omits the secret.

    Never pass ``key.sign`` bytes that somebody else chose, such as a login challenge, because they
    can be a transaction.
    """

    __slots__ = ("_seed",)

    def __init__(self, seed: bytes) -> None:
        """Derive the key from its 32 secret bytes, or raise :class:`UsageError`."""
        if not isinstance(seed, bytes) or len(seed) != SEED_BYTES:
            raise UsageError(f"expected a seed of {SEED_BYTES} bytes; for a file, use Key.load")
        super().__init__(seed)
        self._seed = seed

    @classmethod
    def generate(cls) -> Self:
        """Create a random key. To transact with it, have an organisation register its account."""
        return cls(secrets.token_bytes(SEED_BYTES))

    @classmethod
    def load(cls, path: str | os.PathLike[str], passphrase: str | bytes | None = None) -> Key:
        """Read a key file that was written by :meth:`save`, ``mbi keys`` or OpenSSL.

        A passphrase that is text is encoded as UTF-8.

        The file may instead hold the PKCS#11 URI of a key in hardware. The passphrase is then the
        token's PIN, and signing raises :class:`MbiError` if the token fails.

        Raises:
            UsageError: The file is missing, malformed or readable by other users, or the
                passphrase is wrong, or the token is unusable.
        """
        from node.home import keyfiles  # This import is slow and rarely needed.

        file = expand_home(path)
        reject_stale_key_directory(file.parent)
        passphrase = _encode_passphrase(passphrase)
        try:
            if keyfiles.is_hardware_key(file):
                return _KeyInHardware(keyfiles.open_key(file, passphrase))
            return cls(keyfiles.read_key(file, passphrase))
        except KeyFileError as error:
            raise UsageError(str(error)) from error

    def save(self, path: str | os.PathLike[str], passphrase: str | bytes | None = None) -> None:
        """Write the key to a new file with mode 0600, encrypted if there is a passphrase.

        A passphrase that is text is encoded as UTF-8. For a random passphrase, use
        ``secrets.token_urlsafe()``, because random bytes often contain a line break.

        Raises:
            UsageError: The file exists or cannot be created, the passphrase is empty or contains a
                line break, the key is in hardware, or ``mbi dev`` would delete an encrypted file.
        """
        from node.home.keyfiles import write_key

        file = expand_home(path)
        reject_stale_key_directory(file.parent)
        passphrase = _encode_passphrase(passphrase)
        if passphrase:
            reject_temporary_key_file(file, "to keep the key, save it in another directory")
        if passphrase and (b"\n" in passphrase or b"\r" in passphrase):
            raise UsageError(
                "the passphrase contains a line break, so the command line could not open the key; "
                "remove the line break"
            )
        try:
            write_key(file, self._seed, passphrase)
        except (KeyFileError, ValueError) as error:
            raise UsageError(str(error)) from error

    @property
    def address(self) -> str:
        """The address that an account gets if it is registered with this key as its only key."""
        return default_address(self)

    def __repr__(self) -> str:
        return f"Key(public_key={self.public_key.hex()})"


class _KeyInHardware(Key):
    """Gives a key in a token the methods and the error types of the SDK."""

    def __init__(self, key: SigningKey) -> None:
        self._key = key
        self.public_key = key.public_key

    def sign(self, message: bytes) -> Signature:
        try:
            return self._key.sign(message)
        except KeyFileError as error:
            raise MbiError(str(error)) from error

    def save(self, path: str | os.PathLike[str], passphrase: str | bytes | None = None) -> None:
        raise UsageError("a key in hardware cannot be saved; back it up with the vendor's tool")


def _encode_passphrase(passphrase: str | bytes | None) -> bytes | None:
    try:
        return passphrase.encode() if isinstance(passphrase, str) else passphrase
    except UnicodeEncodeError:  # This error holds the passphrase, so it is not passed on.
        raise UsageError("the passphrase is not valid Unicode; pass it as bytes") from None


def address_of(public_key: bytes) -> str:
    """Return the address that an account gets if it is registered with only this key.

    A public key has no checksum, so a mistyped one can be registered and paid, although nobody can
    sign with it. Ask its owner for the address too, which has a checksum, and compare the two.

    Args:
        public_key: The 32 bytes of an Ed25519 public key.

    Raises:
        UsageError: The bytes are no public key. This catches only some typing errors.
    """
    if not isinstance(public_key, bytes):
        raise UsageError(
            f"expected a public key in bytes, got {type(public_key).__name__}; "
            "convert hex digits with bytes.fromhex"
        )
    try:
        validate_public_key(public_key)
    except LedgerError:  # Its message quotes the bytes, which could be a private key.
        raise UsageError(
            f"these {len(public_key)} bytes are not an Ed25519 public key; check for a typing error"
        ) from None
    return format_address(accounts.address_of(PublicKey(public_key)))


def default_address(signer: Signer) -> str:
    """Return the address that an account gets if it is registered with only the signer's key."""
    return format_address(accounts.address_of(PublicKey(signer.public_key)))


def reject_stale_key_directory(directory: Path, source: str = "the key file's path") -> None:
    """Raise :class:`UsageError` for the key directory of an ``mbi dev`` that has stopped.

    Args:
        directory: A key directory, which need not exist.
        source: Where the directory's name came from, such as ``MBI_KEYS``.
    """
    if _DEV_KEY_DIRECTORY.fullmatch(str(directory)) and _is_deleted(directory):
        alternative = ", or unset MBI_KEYS to use your own keys" if source == "MBI_KEYS" else ""
        raise UsageError(
            f"the key directory {directory} (from {source}) does not exist; `make dev` and "
            "`mbi dev` create new keys at each start and delete them when they stop, so copy the "
            f"new `export MBI_KEYS` line from the output of the running network{alternative}"
        )


def _is_deleted(directory: Path) -> bool:
    try:
        return not is_directory(directory)
    except OSError:
        return False  # It may belong to another user. Opening a key then reports the reason.


def reject_temporary_key_file(file: Path, advice: str) -> None:
    """Raise :class:`UsageError` for a key file that ``mbi dev`` would delete when it stops.

    Args:
        file: The key file, which need not exist.
        advice: What to do instead. It ends the error message.
    """
    for directory in Path(os.path.realpath(file)).parents:
        # The whole directory of the network is deleted. It is recognized by its key directory.
        keys = directory / "accounts"
        if _DEV_KEY_DIRECTORY.fullmatch(str(keys)) and not _is_deleted(keys):
            raise UsageError(
                f"{file} would be deleted when `make dev` or `mbi dev` stops; {advice}"
            )


def expand_home(path: str | os.PathLike[str]) -> Path:
    """Replace a leading ``~`` by the home directory. Raise :class:`UsageError` if there is none."""
    if not isinstance(path, str | os.PathLike):
        raise UsageError(f"expected the path of a file, got {type(path).__name__}")
    parsed = Path(plain_text(path))
    if str(parsed).startswith("~") and not os.fspath(path).startswith("~"):
        # `Path` has dropped the dot of ./~/demo. Only an absolute path stays literal if it is
        # expanded again, or is pasted from a message.
        return parsed.absolute()
    try:
        return parsed.expanduser()
    except RuntimeError as error:
        raise UsageError(
            f"the home directory in {hide_secrets(str(path))} is unknown; set HOME, "
            "or give a path without ~"
        ) from error
