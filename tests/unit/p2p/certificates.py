"""Issues valid and deliberately invalid certificates for tests."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from consensus.ports import PeerId
from mbi.localnet.builder import make_certificate

BOTH_USES = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)
DAY = timedelta(days=1)


@dataclass(frozen=True)
class Credentials:
    """A node's id and the paths of its key and certificate."""

    node_id: PeerId
    key_path: Path
    certificate_path: Path


class Authority:
    """A certificate authority."""

    def __init__(self) -> None:
        self.key = Ed25519PrivateKey.generate()
        self._certificate = make_certificate(self.key.private_bytes_raw())
        self.name = x509.load_pem_x509_certificate(self._certificate).subject

    def write(self, directory: Path) -> Path:
        path = directory / "ca.crt"
        path.write_bytes(self._certificate)
        return path

    def issue(
        self,
        directory: Path,
        name: str,
        *,
        uses: tuple[x509.ObjectIdentifier, ...] = BOTH_USES,
        valid_from: timedelta = -DAY,
        valid_to: timedelta = DAY,
        self_signed: bool = False,
    ) -> Credentials:
        """Write ``NAME.pem`` and ``NAME.crt``. The validity period is relative to now."""
        key = Ed25519PrivateKey.generate()
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        now = datetime.now(UTC)
        certificate = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(subject if self_signed else self.name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now + valid_from)
            .not_valid_after(now + valid_to)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .sign(key if self_signed else self.key, None)
        )
        key_path = directory / f"{name}.pem"
        key_path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        key_path.chmod(0o600)
        certificate_path = directory / f"{name}.crt"
        certificate_path.write_bytes(certificate.public_bytes(Encoding.PEM))
        return Credentials(PeerId(key.public_key().public_bytes_raw()), key_path, certificate_path)
