"""Mutual TLS 1.3 from node keys alone, without a certificate authority (protocol section 9.1).

A node's identity is an Ed25519 key, and the public key is its node id. TLS needs certificates, so
each node signs one for its own key whenever it starts. That certificate never expires.

Python's ``ssl`` module has no callback for verifying a certificate, so each allowed peer is treated
as its own certificate authority. The issuer name in a peer's certificate is derived from the peer's
node id. For each allowed peer, this node loads a *trust anchor*: a certificate that binds that
issuer name to the peer's public key. OpenSSL does not check the signature on a trust anchor, so
this node can build the anchor from the peer's public key alone, and sign it with the local key.

TLS thus rejects strangers before any of their data reaches the message parser. However, an allowed
peer, being an authority, could sign a certificate for some other key. The node must therefore still
check, after the handshake, that the key in the certificate is on its peer list.
"""

import os
import ssl
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from consensus.ports import PeerId
from p2p.errors import ChannelError
from p2p.tls import MeteredContext

VALID_FROM: Final = datetime(1970, 1, 1, tzinfo=UTC)
VALID_UNTIL: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The special expiry date that RFC 5280 defines for a certificate that never expires."""


class Identity:
    """A node key, and the TLS contexts that authenticate with it.

    The contexts accept only the peers that were passed to :meth:`allow`.

    Args:
        seed: The 32-byte seed of the Ed25519 node key.
    """

    def __init__(self, seed: bytes) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(seed)
        self.node_id = PeerId(self._key.public_key().public_bytes_raw())
        self._allowed: frozenset[PeerId] = frozenset()
        self._contexts: dict[int, ssl.SSLContext] = {}
        """The client and the server context, by ``ssl.PROTOCOL_*``. Each is built on first use."""

    def allow(self, node_ids: Iterable[PeerId]) -> None:
        """Replace the peers that may complete a handshake. Open connections are not affected."""
        allowed = frozenset(node_ids)
        if allowed != self._allowed:
            self._allowed = allowed
            # Python cannot remove a trust anchor from a context, so the contexts are rebuilt.
            self._contexts.clear()

    def server_context(self) -> ssl.SSLContext:
        """Return the context for an inbound connection. Building it may raise ``OSError``."""
        return self._context(ssl.PROTOCOL_TLS_SERVER)

    def client_context(self) -> ssl.SSLContext:
        """Return the context for an outbound connection. Building it may raise ``OSError``."""
        return self._context(ssl.PROTOCOL_TLS_CLIENT)

    def _context(self, protocol: int) -> ssl.SSLContext:
        if protocol not in self._contexts:
            self._contexts[protocol] = self._build_context(protocol)
        return self._contexts[protocol]

    def _build_context(self, protocol: int) -> ssl.SSLContext:
        context = MeteredContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Peers are identified by public key, because a validator's host name may change.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        # The flags are explicit, so that every Python version accepts the same certificates.
        context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            # Session resumption would skip the certificate check, and would save little time
            # because connections last for days.
            context.num_tickets = 0
        for node_id in self._allowed:
            context.load_verify_locations(cadata=self._trust_anchor(node_id))
        private_key = self._key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        with _as_path(self._own_certificate()) as cert_path, _as_path(private_key) as key_path:
            context.load_cert_chain(cert_path, key_path)
        return context

    def _own_certificate(self) -> bytes:
        """Return the certificate that this node presents, in PEM."""
        builder = _certificate_builder(self.node_id, unit="node")
        # A peer that verifies certificates strictly by RFC 5280 requires this extension.
        issuer_key = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        builder = builder.add_extension(issuer_key, critical=False)
        return builder.sign(self._key, algorithm=None).public_bytes(Encoding.PEM)

    def _trust_anchor(self, node_id: PeerId) -> bytes:
        """Return the certificate, in DER, against which a peer's certificate is verified."""
        builder = _certificate_builder(node_id, unit="anchor")
        may_issue = x509.BasicConstraints(ca=True, path_length=0)
        builder = builder.add_extension(may_issue, critical=True)
        return builder.sign(self._key, algorithm=None).public_bytes(Encoding.DER)


def node_id_of(certificate_der: bytes) -> PeerId:
    """Return the node id in a DER-encoded certificate, without verifying the certificate.

    Raises:
        ChannelError: The certificate is malformed, or its key is not an Ed25519 key.
    """
    # Parsing can fail even after a successful handshake. A peer makes its own certificate, and can
    # craft one that OpenSSL accepts but `cryptography` rejects, with errors of many types.
    try:
        key = x509.load_der_x509_certificate(certificate_der).public_key()
    except Exception as error:
        raise ChannelError("unknown_peer", "the certificate is malformed") from error
    if not isinstance(key, Ed25519PublicKey):
        detail = f"expected an Ed25519 certificate, received {type(key).__name__}"
        raise ChannelError("unknown_peer", detail)
    return PeerId(key.public_bytes_raw())


def _certificate_builder(node_id: PeerId, unit: str) -> x509.CertificateBuilder:
    """Prepare a certificate for a node's public key, with that node's trust anchor as the issuer.

    ``unit`` is the organizational unit in the subject's name. It is "node" for the certificate that
    the node presents, and "anchor" for the trust anchor.
    """
    return x509.CertificateBuilder(
        issuer_name=_name(node_id, unit="anchor"),
        subject_name=_name(node_id, unit),
        public_key=Ed25519PublicKey.from_public_bytes(node_id),
        serial_number=1,
        not_valid_before=VALID_FROM.replace(tzinfo=None),
        not_valid_after=VALID_UNTIL.replace(tzinfo=None),
    )


def _name(node_id: PeerId, unit: str) -> x509.Name:
    unit_name = x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit)
    common_name = x509.NameAttribute(NameOID.COMMON_NAME, node_id.hex())
    return x509.Name([unit_name, common_name])


@contextmanager
def _as_path(content: bytes) -> Iterator[str]:
    """Provide a path from which ``content`` can be read once.

    The ``ssl`` module loads keys only from paths. This path refers to a pipe, which keeps the
    private key off the disk and works on a read-only file system. The content must fit into the
    pipe's buffer, because it is written before anything reads it.
    """
    read_end, write_end = os.pipe()
    try:
        with os.fdopen(write_end, "wb") as pipe:
            pipe.write(content)
        yield f"/dev/fd/{read_end}"
    finally:
        os.close(read_end)
