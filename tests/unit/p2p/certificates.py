"""Writes valid and deliberately invalid certificates, from the text of protocol section 9.1."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from consensus.ports import PeerId

DAY = timedelta(days=1)


@dataclass(frozen=True)
class Credentials:
    """A node's key, and the path of a file that contains the key and a certificate for it."""

    key: Ed25519PrivateKey
    path: Path

    @property
    def node_id(self) -> PeerId:
        return PeerId(self.key.public_key().public_bytes_raw())


def write_certificate(
    credentials: Credentials,
    *,
    issuer: Credentials | None = None,
    signer: Credentials | None = None,
    valid_from: timedelta = -DAY,
    valid_to: timedelta = DAY,
    extension: x509.ExtensionType | None = None,
) -> None:
    """Write the credentials' file. By default, the node is its own issuer and signer."""
    issuer_id = (issuer or credentials).node_id
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(f"CN={credentials.node_id.hex()},OU=node"))
        .issuer_name(x509.Name.from_rfc4514_string(f"CN={issuer_id.hex()},OU=anchor"))
        .public_key(credentials.key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + valid_from)
        .not_valid_after(now + valid_to)
    )
    if extension is not None:
        builder = builder.add_extension(extension, critical=False)
    certificate = builder.sign((signer or credentials).key, None)
    key = credentials.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    credentials.path.write_bytes(certificate.public_bytes(Encoding.PEM) + key)
