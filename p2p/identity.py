"""A node's identity: an Ed25519 key with a certificate from the network's certificate authority.

The public key is the node id. TLS 1.3 proves that the remote side holds the private key of a
certificate that the certificate authority (CA) issued. The node then checks that the public key is
on its peer list, so a valid certificate alone does not grant access. Host names and addresses in
certificates are ignored. This module does not issue certificates.
"""

from __future__ import annotations

import shlex
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from consensus.ports import PeerId
from p2p.errors import ChannelError, IdentityError

WORLD_ACCESS: Final = 0o007
"""File mode bits that give access to users outside the file's owner and group."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Identity:
    """This node's id and the TLS contexts that present its certificate."""

    node_id: PeerId
    expires_at: datetime
    """Expiry time of the certificate, in UTC."""
    server_context: ssl.SSLContext
    """Context for inbound connections."""
    client_context: ssl.SSLContext
    """Context for outbound connections."""


def load_identity(key_path: Path, certificate_path: Path, ca_path: Path) -> Identity:
    """Load this node's key and certificate, and check that peers would accept them.

    Args:
        key_path: PEM file with the node's unencrypted Ed25519 private key (PKCS#8).
        certificate_path: PEM file with the node's X.509 certificate.
        ca_path: PEM file with the certificate of the network's CA.

    Returns:
        The node id and the TLS contexts (protocol section 9.1).

    Raises:
        IdentityError: A file is missing, unreadable or of the wrong type; other users can access
            the key; or the certificate is for another key, was issued by another CA, or is not
            valid at the current time.
    """
    load_key = partial(load_pem_private_key, password=None)
    key = _load(key_path, load_key, "an unencrypted PKCS#8 private key")
    if not isinstance(key, Ed25519PrivateKey):
        raise IdentityError(f"{key_path}: expected an Ed25519 key, found {type(key).__name__}")
    if key_path.stat().st_mode & WORLD_ACCESS:
        command = shlex.join(["chmod", "600", str(key_path)])
        raise IdentityError(f"{key_path}: other users can access this private key; run: {command}")
    certificate, ca = (
        _load(path, x509.load_pem_x509_certificate, "an X.509 certificate")
        for path in (certificate_path, ca_path)
    )
    node_id = PeerId(key.public_key().public_bytes_raw())
    if certificate.public_key() != key.public_key():
        raise IdentityError(f"{certificate_path}: expected a certificate for the key in {key_path}")
    try:
        certificate.verify_directly_issued_by(ca)
    except (InvalidSignature, ValueError, TypeError) as error:
        raise IdentityError(f"{certificate_path}: expected it to be issued by {ca_path}") from error
    now = datetime.now(UTC)
    if not certificate.not_valid_before_utc <= now <= certificate.not_valid_after_utc:
        raise IdentityError(
            f"{certificate_path}: expected a certificate valid at {now:%Y-%m-%d}, it is valid from"
            f" {certificate.not_valid_before_utc:%Y-%m-%d}"
            f" to {certificate.not_valid_after_utc:%Y-%m-%d}"
        )
    return Identity(
        node_id=node_id,
        expires_at=certificate.not_valid_after_utc,
        server_context=_tls_context(ssl.PROTOCOL_TLS_SERVER, key_path, certificate_path, ca_path),
        client_context=_tls_context(ssl.PROTOCOL_TLS_CLIENT, key_path, certificate_path, ca_path),
    )


def node_id_of(certificate_der: bytes) -> PeerId:
    """Return the node id in a DER-encoded certificate, without verifying the certificate.

    Raises:
        ChannelError: The certificate's key is not an Ed25519 key, so it is not a node id.
    """
    key = x509.load_der_x509_certificate(certificate_der).public_key()
    if not isinstance(key, Ed25519PublicKey):
        detail = f"expected an Ed25519 certificate, received {type(key).__name__}"
        raise ChannelError("unknown_peer", detail)
    return PeerId(key.public_bytes_raw())


def _tls_context(
    protocol: int, key_path: Path, certificate_path: Path, ca_path: Path
) -> ssl.SSLContext:
    """Return a TLS 1.3 context that requires the remote side to have a certificate from the CA."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Peers are identified by public key, because a validator's host name may change.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cafile=ca_path)
    # Without a password callback, OpenSSL would prompt for a passphrase on the terminal.
    context.load_cert_chain(certificate_path, key_path, password=lambda: b"")
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        # Session resumption would skip the certificate check, and would save little time because
        # connections last for days.
        context.num_tickets = 0
    return context


def _load(path: Path, parse: Callable[[bytes], T], expected: str) -> T:
    try:
        return parse(path.read_bytes())
    except OSError as error:
        raise IdentityError(f"{path}: {error.strerror}") from error
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        # The library's message is left out because it could quote the private key.
        raise IdentityError(f"{path}: expected {expected} in PEM") from error
