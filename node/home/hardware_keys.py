"""Ed25519 keys that stay inside a PKCS#11 token, such as a hardware security module.

The key file then holds only the key's URI (RFC 7512), and its passphrase is the token's PIN. This
module needs the optional package ``python-pkcs11``, so it is imported only for such a file.
"""

import re
import threading
from functools import cache
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import pkcs11

from ledger.crypto import SigningKey, verify
from ledger.values import PUBLIC_KEY_BYTES, PublicKey, Signature
from node.errors import KeyFileError, TokenUnavailable

_URI: Final = re.compile(r"pkcs11:token=([^;?]+);object=([^;?]+)\?module-path=(/[^&\n]+)")
_LOCK: Final = threading.Lock()
"""Guards every call of the library, which crashes if threads load a module or share a session."""


class HardwareKey(SigningKey):
    """A key pair in a token.

    Args:
        path: The key file, for error messages.
        uri: The content of the key file.
        pin: The token's user PIN.

    Raises:
        KeyFileError: The URI, the module, the PIN or the key is wrong.
        TokenUnavailable: The token is absent or has failed.
    """

    def __init__(self, path: Path, uri: str, pin: str) -> None:
        self._path = path
        match = _URI.fullmatch(uri)
        if match is None or "pin-value" in uri:  # No message may quote a URI with a PIN.
            reason = "expected exactly pkcs11:token=LABEL;object=LABEL?module-path=/PATH"
            raise KeyFileError("key_file_damaged", path, reason)
        self._token_label, key_label, module_path = map(unquote, match.groups())
        try:
            with _LOCK:
                self._find_key_pair(self._open_session(module_path, pin), key_label)
        except pkcs11.PKCS11Error as error:
            raise self._unavailable(error) from error
        # A key of another type must fail now, before anyone relies on its public key.
        self.sign(b"A test of the key pair")

    def sign(self, message: bytes) -> Signature:
        """Return the token's signature of a message.

        Raises:
            KeyFileError: The signature is invalid. Peers would ban a node that sent it.
            TokenUnavailable: The token is absent or has failed.
        """
        try:
            with _LOCK:
                signature = self._private_key.sign(message, mechanism=pkcs11.Mechanism.EDDSA)
        except pkcs11.PKCS11Error as error:
            raise self._unavailable(error) from error
        if not verify(self.public_key, message, Signature(signature)):
            reason = "the token's signature is invalid; check that the key is an Ed25519 pair"
            raise KeyFileError("key_file_algorithm", self._path, reason)
        return Signature(signature)

    def _open_session(self, module_path: str, pin: str) -> pkcs11.Session:
        try:
            module = pkcs11.lib(module_path)
        except pkcs11.PKCS11Error as error:
            # A subclass is an error code of the module itself, which was loaded but could not
            # initialize. Its token may come back.
            if type(error) is not pkcs11.PKCS11Error:
                raise
            reason = f"cannot load {module_path} ({error!r}); check the module's path"
            raise KeyFileError("token_module", self._path, reason) from error
        token = module.get_token(token_label=self._token_label)
        # A supervisor that restarts a node with a wrong PIN must not be able to lock the token.
        if token.flags & (pkcs11.TokenFlag.USER_PIN_FINAL_TRY | pkcs11.TokenFlag.USER_PIN_LOCKED):
            reason = (
                f"token {self._token_label!r} is locked or allows only one more attempt, so the "
                "PIN was not tried; log in or unlock it with the vendor's tool"
            )
            raise KeyFileError("token_locked", self._path, reason)
        try:
            return _log_in(module_path, self._token_label, pin)
        except (pkcs11.PinIncorrect, pkcs11.PinLenRange, pkcs11.UserAlreadyLoggedIn) as error:
            reason = (
                f"the passphrase is not the PIN of token {self._token_label!r}; correct it before "
                "you try again, because wrong PINs can lock the token"
            )
            raise KeyFileError("passphrase_wrong", self._path, reason) from error
        except (pkcs11.PinExpired, pkcs11.PinInvalid, pkcs11.PinLocked) as error:
            reason = f"the PIN is unusable ({error!r}); reset it with the vendor's tool"
            raise KeyFileError("token_locked", self._path, reason) from error

    def _find_key_pair(self, session: pkcs11.Session, label: str) -> None:
        key_type = pkcs11.KeyType.EC_EDWARDS
        try:
            private_key = session.get_key(pkcs11.ObjectClass.PRIVATE_KEY, key_type, label)
            public_key = session.get_key(pkcs11.ObjectClass.PUBLIC_KEY, key_type, label)
        except (pkcs11.NoSuchKey, pkcs11.MultipleObjectsReturned) as error:
            reason = f"token {self._token_label!r} needs exactly one Ed25519 key pair {label!r}"
            raise KeyFileError("token_key_missing", self._path, reason) from error
        if not isinstance(private_key, pkcs11.SignMixin):
            reason = f"the token does not allow key {label!r} to sign; set its attribute CKA_SIGN"
            raise KeyFileError("key_file_algorithm", self._path, reason)
        self._private_key = private_key
        # Some tokens put a DER header before the public key, and others do not.
        self.public_key = PublicKey(public_key[pkcs11.Attribute.EC_POINT][-PUBLIC_KEY_BYTES:])

    def _unavailable(self, error: pkcs11.PKCS11Error) -> TokenUnavailable:
        reason = (
            f"token {self._token_label!r} is not available ({type(error).__name__}); check its "
            "label, its connection and its module's settings, and start this program again"
        )
        return TokenUnavailable("token_unavailable", self._path, reason)


@cache  # A process can log in to a token only once, so all keys in the token share the session.
def _log_in(module_path: str, token_label: str, pin: str) -> pkcs11.Session:
    return pkcs11.lib(module_path).get_token(token_label=token_label).open(user_pin=pin)
