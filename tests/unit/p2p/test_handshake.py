"""From the accepted socket to the accepted hello: who gets past TLS, the list and the deadlines."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization as pem
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, generate_private_key
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import ExtendedKeyUsageOID

from ledger.values import encode
from p2p.errors import IdentityError
from p2p.messages import Hello
from p2p.peers import PeerConfig
from p2p.protocol import encode_frame
from tests.unit.p2p.certificates import DAY, Authority, Files
from tests.unit.p2p.conftest import Lab, at, hello_of, listed
from tests.unit.waiting import DEADLINE_S, until

MINUTE = timedelta(minutes=1)


BAD: dict[str, dict[str, Any]] = {
    "other CA": {},
    "expired": {"valid_from": -2 * DAY, "valid_to": -MINUTE},
    "not yet valid": {"valid_from": MINUTE},
    "self-signed": {"self_signed": True},
    "server-only use": {"uses": (ExtendedKeyUsageOID.SERVER_AUTH,)},
    "client-only use": {"uses": (ExtendedKeyUsageOID.CLIENT_AUTH,)},
    "no certificate": {},
    "TLS 1.2": {},
}
"""What is wrong with a certificate, or with how it is used."""


def made_badly(lab: Lab, kind: str) -> Files:
    authority = Authority() if kind == "other CA" else lab.authority
    return authority.issue(lab.directory, "two", **BAD[kind])


@pytest.mark.parametrize("kind", sorted(BAD.keys() - {"client-only use"}))
async def test_a_dialler_without_a_valid_certificate_reaches_no_code_of_ours(
    lab: Lab, kind: str
) -> None:
    """Refused in the TLS handshake; not a byte of ours is sent or read."""
    made = made_badly(lab, kind)
    node = lab.start(lab.issue("one"), [listed(made)])
    context = lab.client_context(None if kind == "no certificate" else made)
    if kind == "TLS 1.2":
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    received = []
    with contextlib.suppress(ssl.SSLError, ConnectionError):
        peer = await lab.connect(node, made, context)
        peer.send(hello_of(made))
        received = await peer.receive_all()
    assert received == []
    await until(lambda: node.refused("tls_handshake_failed") == 1)
    assert node.seen.connected == []
    assert node.info(made.node_id).traffic.bytes_in == 0


@pytest.mark.parametrize("kind", sorted(BAD.keys() - {"server-only use", "no certificate"}))
async def test_a_listener_without_a_valid_certificate_hears_nothing(lab: Lab, kind: str) -> None:
    """P1, seen from the dialler: it does not introduce itself to an impostor."""
    made = made_badly(lab, kind)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.certificate_path, made.key_path)
    if kind == "TLS 1.2":
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    heard: list[bytes] = []

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heard.append(await reader.read(1))
        writer.close()

    server = await asyncio.start_server(listen, "127.0.0.1", 0, ssl=context)
    port = server.sockets[0].getsockname()[1]
    peer = PeerConfig("two", made.node_id, "127.0.0.1", port)
    node = lab.start(lab.issue("one"), [peer])
    await until(lambda: node.info(made.node_id).last_error == "dial_failed")
    assert [data for data in heard if data] == []
    assert node.seen.connected == []
    await node.stop()
    server.close()
    await server.wait_closed()


@pytest.mark.parametrize(
    ("certified", "claimed", "code"),
    [("x", "x", "unknown_peer"), ("me", "me", "unknown_peer"), ("a", "b", "identity_mismatch")],
)
async def test_the_right_ca_opens_nothing(
    lab: Lab, certified: str, claimed: str, code: str
) -> None:
    """Not to who is off the list, to the node's own key though listed, or in another's name."""
    files = {name: lab.issue(name) for name in ("me", "a", "b", "x")}
    node = lab.start(files["me"], [listed(files[name]) for name in ("me", "a", "b")])
    peer = await lab.connect(node, files[certified])
    peer.send(hello_of(files[claimed]))
    assert await peer.farewell() == code
    assert node.seen.connected == []
    assert node.refused(code) == 1


async def test_an_address_that_answers_as_another_member_is_not_accepted(lab: Lab) -> None:
    """We dialled B's address and found A there, certified and listed; then B's new address."""
    one, a, b = lab.issue("one"), lab.issue("a"), lab.issue("b")
    found = lab.start(a, [listed(one)])
    wrong = PeerConfig("b", b.node_id, "127.0.0.1", found.network.port)
    node = lab.start(one, [listed(a, "a"), wrong])
    await until(lambda: node.refused("identity_mismatch") > 0)
    assert node.seen.connected == []
    assert found.seen.connected == []
    moved = lab.start(b, [listed(one)])
    node.network.update_peers([at(moved, "b")])
    await until(lambda: node.seen.connected == [b.node_id])


@pytest.mark.parametrize("said", [b"", bytes.fromhex("1603010200010001fc0303") + bytes(400)])
async def test_a_tls_handshake_without_an_end_is_closed_at_the_deadline(
    lab: Lab, said: bytes
) -> None:
    """Silence, or single bytes: progress does not buy time. Counted by reason and by address."""
    lab.limit(tls_handshake_s=0.15)
    node = lab.start(lab.issue("one"), [])
    reader, writer = await asyncio.open_connection("127.0.0.1", node.network.port)
    ended = asyncio.create_task(reader.read(1))
    for byte in said:
        if ended.done():
            break
        writer.write(bytes([byte]))
        await asyncio.wait([ended], timeout=0.02)
    with contextlib.suppress(ConnectionError):
        async with asyncio.timeout(DEADLINE_S):
            assert await ended == b""
    writer.close()
    await until(lambda: node.refused("tls_handshake_timeout") == 1)


async def test_a_peer_that_never_completes_its_hello_is_closed_at_the_deadline(lab: Lab) -> None:
    """TLS done, then the hello comes byte by byte and never ends."""
    lab.limit(hello_s=0.15)
    two = lab.issue("two")
    node = lab.start(lab.issue("one"), [listed(two)])
    peer = await lab.connect(node, two)
    received = asyncio.create_task(peer.farewell())
    hello = encode_frame(encode(hello_of(two)))
    for byte in hello[:-1]:
        if received.done():
            break
        peer.writer.write(bytes([byte]))
        await asyncio.wait([received], timeout=0.02)
    assert await received == "hello_timeout"
    assert node.refused("hello_timeout") == 1
    assert node.seen.connected == []


async def test_a_flood_of_stalled_handshakes_does_not_keep_an_honest_peer_out(lab: Lab) -> None:
    """300 silent sockets; the newest handshake always finds room, the table stays bounded."""
    lab.limit(handshakes_max=32)
    one, two = lab.issue("one"), lab.issue("two")
    node = lab.start(one, [listed(two)])
    for _ in range(300):
        _, writer = await asyncio.open_connection("127.0.0.1", node.network.port)
        lab.ends.callback(writer.close)
    lab.limit()
    honest = lab.start(two, [at(node)])
    await until(lambda: honest.seen.connected == [one.node_id])
    await until(lambda: node.seen.connected == [two.node_id])
    await until(lambda: node.refused("tls_handshake_evicted") >= 268)


async def test_churn_leaves_nothing_behind(lab: Lab) -> None:
    """Connections that end half-way through the handshake leave no task and no channel."""
    node = lab.start(lab.issue("one"), [])
    await asyncio.sleep(0)
    tasks_before = len(asyncio.all_tasks())
    for _ in range(40):
        _, writer = await asyncio.open_connection("127.0.0.1", node.network.port)
        writer.write(b"\x16\x03\x01")
        writer.close()
    await until(lambda: node.network.refusals.total() == 40)
    await until(lambda: len(asyncio.all_tasks()) <= tasks_before)


@pytest.mark.parametrize("dialled_by_small", [True, False])
async def test_of_two_directions_the_one_of_the_smaller_id_wins(
    lab: Lab, *, dialled_by_small: bool
) -> None:
    """A second connection in the other direction replaces, or yields to, the first."""
    files = sorted([lab.issue("a"), lab.issue("b")], key=lambda f: f.node_id)
    dialler, listener = files if dialled_by_small else files[::-1]
    node = lab.start(listener, [listed(dialler)])
    dialling = lab.start(dialler, [at(node)])
    await until(lambda: bool(node.seen.connected and dialling.seen.connected))
    # Now the listener's own dial arrives at the dialler, by hand.
    peer = await lab.connect(dialling, listener)
    peer.send(hello_of(listener))
    first = await peer.receive()
    assert isinstance(first, Hello)
    if dialled_by_small:
        assert await peer.farewell() == "duplicate_connection"
        assert dialling.seen.disconnected == []
    else:
        await until(lambda: len(dialling.seen.connected) == 2)
        channel = dialling.info(listener.node_id).channel
        assert channel is not None
        assert channel.is_inbound


async def test_a_second_connection_in_one_direction_yields_to_the_first(lab: Lab) -> None:
    """A second process with a copied key does not push out the first."""
    node, first = await lab.pair()
    twin = await lab.connect(node, first.files)
    twin.send(hello_of(first.files))
    assert await twin.farewell() == "duplicate_connection"
    assert node.seen.disconnected == []
    assert first.seen.disconnected == []


# --- The node's own key and certificates ----------------------------------------------------------


@pytest.mark.parametrize("name", ["one.pem", "one.crt", "ca.crt"])
async def test_a_missing_or_truncated_file_is_named(lab: Lab, name: str) -> None:
    files, path = lab.issue("one"), lab.directory / name
    path.write_bytes(path.read_bytes()[:60])
    with pytest.raises(IdentityError, match=name):
        lab.start(files, [])
    path.unlink()
    with pytest.raises(IdentityError, match=rf"{name}: No such file"):
        lab.start(files, [])


def with_key(key: Any, passphrase: bytes = b"") -> Callable[[Lab], object]:  # of any algorithm
    protection = pem.BestAvailableEncryption(passphrase) if passphrase else pem.NoEncryption()
    text = key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, protection)
    return lambda lab: (lab.directory / "two.pem").write_bytes(text)


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda lab: (lab.directory / "two.pem").chmod(0o644), "chmod 600"),
        (with_key(generate_private_key(SECP256R1())), "Ed25519"),
        (with_key(Ed25519PrivateKey.generate()), r"for the key in .*two\.pem"),
        (with_key(Ed25519PrivateKey.generate(), b"passphrase"), "unencrypted PKCS#8"),
        (lambda lab: made_badly(lab, "other CA"), r"issued by .*ca\.crt"),
        (lambda lab: made_badly(lab, "expired"), "valid from"),
        (lambda lab: made_badly(lab, "not yet valid"), "valid from"),
    ],
)
async def test_files_that_would_open_no_connection_are_refused(
    lab: Lab, spoil: Callable[[Lab], object], reason: str
) -> None:
    """At the start, without asking on the terminal, and without quoting the key."""
    files = lab.issue("two")
    spoil(lab)
    with pytest.raises(IdentityError, match=reason) as refusal:
        lab.start(files, [])
    assert files.key_path.read_text().splitlines()[1] not in str(refusal.value)
