"""Establishing a connection: TLS, the peer list, timeouts and duplicates."""

import asyncio
import contextlib
import ssl
from datetime import timedelta
from unittest.mock import patch

import pytest
from cryptography import x509

from ledger.values import encode
from p2p.errors import ChannelError
from p2p.identity import node_id_of
from p2p.messages import Hello
from p2p.peers import PeerConfig
from p2p.protocol import encode_frame
from p2p.tls import MeteredTls
from tests.unit.p2p.certificates import DAY, Credentials, write_certificate
from tests.unit.p2p.conftest import Lab, inbound_config, make_hello, outbound_config
from tests.unit.waiting import DEADLINE_S, NEVER_S, until

MINUTE = timedelta(minutes=1)


TLS_DEFECTS = {
    "unlisted key": "unknown_peer",
    "false issuer": "unknown_peer",
    "expired": "unknown_peer",
    "not yet valid": "unknown_peer",
    "no certificate": "tls_handshake_failed",
    "TLS 1.2": "tls_handshake_failed",
}
"""Each defect, and the code under which a node counts a client that has it."""


def issue_defective(lab: Lab, kind: str) -> tuple[Credentials, Credentials]:
    """Return the credentials of a listed peer, and the credentials that are presented instead."""
    listed = lab.issue("two")
    presented = lab.issue("stranger") if kind in ("unlisted key", "false issuer") else listed
    if kind == "false issuer":
        write_certificate(presented, issuer=listed)
    elif kind == "expired":
        write_certificate(presented, valid_to=-MINUTE)
    elif kind == "not yet valid":
        write_certificate(presented, valid_from=DAY / 2)
    return listed, presented


@pytest.mark.parametrize("kind", TLS_DEFECTS)
async def test_a_client_without_a_valid_certificate_is_rejected_by_tls(lab: Lab, kind: str) -> None:
    """The node neither sends nor reads any protocol data."""
    listed, defective = issue_defective(lab, kind)
    node = lab.start(lab.issue("one"), [inbound_config(listed)])
    context = lab.client_context(None if kind == "no certificate" else defective)
    if kind == "TLS 1.2":
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    received = []
    with contextlib.suppress(ssl.SSLError, ConnectionError):
        peer = await lab.connect(node, defective, context)
        peer.send(make_hello(defective))
        received = await peer.receive_all()
    assert received == []
    await until(lambda: node.rejection_count(TLS_DEFECTS[kind]) == 1)
    assert node.recorder.connected == []
    assert node.peer(listed.node_id).traffic.bytes_in == 0


@pytest.mark.parametrize("kind", sorted(TLS_DEFECTS.keys() - {"no certificate"}))
async def test_a_server_without_a_valid_certificate_receives_no_hello(lab: Lab, kind: str) -> None:
    listed, defective = issue_defective(lab, kind)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(defective.path)
    if kind == "TLS 1.2":
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    received: list[bytes] = []

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.read(1))
        writer.close()

    server = await asyncio.start_server(listen, "127.0.0.1", 0, ssl=context)
    port = server.sockets[0].getsockname()[1]
    peer = PeerConfig("two", listed.node_id, "127.0.0.1", port)
    # The server could accept another dial as the test ends, and uvloop would then hang on closing.
    lab.set_limits(backoff_first_s=NEVER_S)
    node = lab.start(lab.issue("one"), [peer])
    expected = "dial_failed" if kind == "TLS 1.2" else "identity_mismatch"
    await until(lambda: node.peer(listed.node_id).last_error == expected)
    assert [data for data in received if data] == []
    assert node.recorder.connected == []
    await node.stop()
    server.close()
    await server.wait_closed()


@pytest.mark.parametrize(
    ("certified", "claimed", "code"),
    [("x", "x", "unknown_peer"), ("me", "me", "unknown_peer"), ("a", "b", "identity_mismatch")],
)
async def test_a_valid_certificate_alone_does_not_grant_access(
    lab: Lab, certified: str, claimed: str, code: str
) -> None:
    """A listed peer certifies an unlisted key or the node's own key, or claims another's id."""
    credentials = {name: lab.issue(name) for name in ("me", "a", "b", "x")}
    node = lab.start(
        credentials["me"], [inbound_config(credentials[name]) for name in ("me", "a", "b")]
    )
    write_certificate(credentials[certified], issuer=credentials["a"], signer=credentials["a"])
    peer = await lab.connect(node, credentials[certified])
    peer.send(make_hello(credentials[claimed]))
    assert await peer.receive_goodbye_reason() == code
    assert node.recorder.connected == []
    assert node.rejection_count(code) == 1


async def test_a_revoked_key_is_disconnected_and_fails_the_next_handshake(lab: Lab) -> None:
    node, thief = await lab.start_pair()
    node.network.update_peers([])
    await until(lambda: thief.recorder.disconnected == [node.id])
    await until(lambda: "check that this node's id is among" in thief.peer(node.id).reason)
    assert node.rejection_count("unknown_peer") > 0
    assert node.recorder.connected == [thief.id]
    node.network.update_peers([inbound_config(thief.credentials)])
    await until(lambda: node.network.connected() == [thief.id])


async def test_a_malformed_certificate_is_an_ordinary_rejection(lab: Lab) -> None:
    pem_text = lab.issue("two").path.read_text().partition("-----BEGIN PRIVATE")[0]
    certificate = ssl.PEM_cert_to_DER_cert(pem_text)
    version_3 = bytes.fromhex("a003020102")
    unknown_version = certificate.replace(version_3, bytes.fromhex("a003020107"))
    for malformed in (b"", certificate[:-1], unknown_version):
        with pytest.raises(ChannelError, match="malformed"):
            node_id_of(malformed)


async def test_a_certificate_field_that_python_cannot_decode_is_ignored(lab: Lab) -> None:
    listed = lab.issue("two")
    dns_name_that_is_not_utf8 = x509.UnrecognizedExtension(
        x509.SubjectAlternativeName.oid, bytes.fromhex("30038201ff")
    )
    write_certificate(listed, extension=dns_name_that_is_not_utf8)
    node = lab.start(lab.issue("one"), [inbound_config(listed)])
    peer = await lab.connect(node, listed)
    assert isinstance(await peer.receive(), Hello)


@pytest.mark.parametrize("step", ["do_handshake", "getpeercert", "cipher"])
@pytest.mark.parametrize("is_inbound", [True, False])
async def test_an_unexpected_error_in_a_tls_handshake_fails_only_its_connection(
    lab: Lab, step: str, is_inbound: bool
) -> None:
    original = getattr(MeteredTls, step)

    def fail_on_one_side(tls: MeteredTls, **options: bool) -> object:
        result = original(tls, **options)
        if tls.server_side == is_inbound:
            raise SystemError
        return result

    two = lab.issue("two")
    with patch.object(MeteredTls, step, fail_on_one_side):
        listener = lab.start(lab.issue("one"), [inbound_config(two)])
        dialer = lab.start(two, [outbound_config(listener)])
        node = listener if is_inbound else dialer
        await until(lambda: node.rejection_count("tls_handshake_failed (SystemError)") > 1)
        assert is_inbound or "SystemError" in dialer.peer(listener.id).reason
    await until(lambda: bool(listener.network.connected() and dialer.network.connected()))


@pytest.mark.parametrize("is_inbound", [True, False])
async def test_an_error_in_the_first_callback_of_a_channel_stops_the_network(
    lab: Lab, is_inbound: bool
) -> None:
    two = lab.issue("two")
    listener = lab.start(lab.issue("one"), [inbound_config(two)])
    dialer = lab.start(two, [outbound_config(listener)])
    node = listener if is_inbound else dialer
    with patch.object(node.network, "hello", return_value=object()):  # This cannot be encoded.
        await until(node.task.done)
    with pytest.RaisesGroup(TypeError):
        await node.task


async def test_nodes_connect_over_ipv6(lab: Lab) -> None:
    lab.host = "::1"
    two = lab.issue("two")
    try:
        node = lab.start(lab.issue("one"), [inbound_config(two)])
    except OSError:
        pytest.skip("this machine has no IPv6 loopback address")
    dialer = lab.start(two, [PeerConfig("one", node.id, "::1", node.network.port)])
    await until(lambda: bool(node.recorder.connected and dialer.recorder.connected))
    assert dialer.peer(node.id).address == f"[::1]:{node.network.port}"
    assert node.peer(dialer.id).address.startswith("[::1]:")


async def test_another_listed_peer_at_the_dialed_address_is_rejected(lab: Lab) -> None:
    """The node dials B's address and finds A there. It connects once B's address is corrected."""
    one = lab.issue("one")
    a = lab.issue("a")
    b = lab.issue("b")
    wrong_node = lab.start(a, [inbound_config(one)])
    wrong = PeerConfig("b", b.node_id, "127.0.0.1", wrong_node.network.port)
    node = lab.start(one, [inbound_config(a, "a"), wrong])
    await until(lambda: node.rejection_count("identity_mismatch") > 0)
    assert node.recorder.connected == []
    assert wrong_node.recorder.connected == []
    moved = lab.start(b, [inbound_config(one)])
    node.network.update_peers([outbound_config(moved, "b")])
    await until(lambda: node.recorder.connected == [b.node_id])


@pytest.mark.parametrize("sent", [b"", bytes.fromhex("1603010200010001fc0303") + bytes(400)])
async def test_an_incomplete_tls_handshake_times_out(lab: Lab, sent: bytes) -> None:
    """Sending single bytes does not extend the timeout."""
    lab.set_limits(tls_handshake_s=0.15)
    node = lab.start(lab.issue("one"), [])
    reader, writer = await asyncio.open_connection("127.0.0.1", node.network.port)
    ended = asyncio.create_task(reader.read(1))
    for byte in sent:
        if ended.done():
            break
        writer.write(bytes([byte]))
        await asyncio.wait([ended], timeout=0.02)
    with contextlib.suppress(ConnectionError):
        async with asyncio.timeout(DEADLINE_S):
            assert await ended == b""
    writer.close()
    await until(lambda: node.rejection_count("tls_handshake_timeout") == 1)


async def test_an_incomplete_hello_times_out(lab: Lab) -> None:
    """The Hello arrives one byte at a time, without its last byte."""
    lab.set_limits(hello_s=0.15)
    two = lab.issue("two")
    node = lab.start(lab.issue("one"), [inbound_config(two)])
    peer = await lab.connect(node, two)
    received = asyncio.create_task(peer.receive_goodbye_reason())
    hello = encode_frame(encode(make_hello(two)))
    for byte in hello[:-1]:
        if received.done():
            break
        peer.writer.write(bytes([byte]))
        await asyncio.wait([received], timeout=0.02)
    assert await received == "hello_timeout"
    assert node.rejection_count("hello_timeout") == 1
    assert node.recorder.connected == []


async def test_an_honest_peer_connects_during_a_flood_of_stalled_handshakes(lab: Lab) -> None:
    """With 300 silent sockets and room for 32 handshakes, the oldest handshakes are evicted."""
    lab.set_limits(handshakes_max=32)
    one = lab.issue("one")
    two = lab.issue("two")
    node = lab.start(one, [inbound_config(two)])
    for _ in range(300):
        _, writer = await asyncio.open_connection("127.0.0.1", node.network.port)
        lab.cleanup.callback(writer.close)
    lab.set_limits()
    honest = lab.start(two, [outbound_config(node)])
    await until(lambda: honest.recorder.connected == [one.node_id])
    await until(lambda: node.recorder.connected == [two.node_id])
    await until(lambda: node.rejection_count("tls_handshake_evicted") >= 268)


async def test_channels_without_a_hello_count_as_handshakes(lab: Lab) -> None:
    """Otherwise a listed peer could use up the node's file descriptors."""
    lab.set_limits(handshakes_max=1)
    two = lab.issue("two")
    node = lab.start(lab.issue("one"), [inbound_config(two)])
    await lab.connect(node, two)
    await until(lambda: len(node.network.channels) == 1)
    await asyncio.sleep(0.01)  # The task of its handshake ends.
    reader, writer = await asyncio.open_connection("127.0.0.1", node.network.port)
    lab.cleanup.callback(writer.close)
    assert await reader.read() == b""
    assert node.rejection_count("out_of_resources") == 1


async def test_a_peer_that_delays_its_shutdown_keeps_no_other_out(lab: Lab) -> None:
    lab.set_limits(handshakes_max=1, tls_close_s=NEVER_S)
    one, two, three = lab.issue("one"), lab.issue("two"), lab.issue("three")
    node = lab.start(one, [inbound_config(two), inbound_config(three)])
    faulty = await lab.connect(node, two)
    await until(lambda: len(node.network.channels) == 1)
    faulty.transport.pause_reading()
    (channel,) = node.network.channels
    channel.close(ChannelError("hello_timeout", "no Hello"))
    lab.start(three, [outbound_config(node)])
    await until(lambda: node.recorder.connected == [three.node_id])
    await until(channel.socket_closed.is_set)


async def test_aborted_handshakes_leak_no_tasks(lab: Lab) -> None:
    node = lab.start(lab.issue("one"), [])
    await asyncio.sleep(0)
    tasks_before = len(asyncio.all_tasks())
    for _ in range(40):
        _, writer = await asyncio.open_connection("127.0.0.1", node.network.port)
        writer.write(b"\x16\x03\x01")
        writer.close()
    await until(lambda: node.network.rejections.total() == 40)
    await until(lambda: len(asyncio.all_tasks()) <= tasks_before)


@pytest.mark.parametrize("dialed_by_smaller_id", [True, False])
async def test_the_connection_dialed_by_the_smaller_node_id_is_kept(
    lab: Lab, *, dialed_by_smaller_id: bool
) -> None:
    """A second connection in the opposite direction either replaces the first or is closed."""
    credentials = sorted([lab.issue("a"), lab.issue("b")], key=lambda f: f.node_id)
    dialer, listener = credentials if dialed_by_smaller_id else credentials[::-1]
    node = lab.start(listener, [inbound_config(dialer)])
    dialing = lab.start(dialer, [outbound_config(node)])
    await until(lambda: bool(node.recorder.connected and dialing.recorder.connected))
    # Simulate the listener dialing in the opposite direction.
    peer = await lab.connect(dialing, listener)
    peer.send(make_hello(listener))
    first = await peer.receive()
    assert isinstance(first, Hello)
    if dialed_by_smaller_id:
        assert await peer.receive_goodbye_reason() == "duplicate_connection"
        assert dialing.recorder.disconnected == []
    else:
        await until(lambda: len(dialing.recorder.connected) == 2)
        channel = dialing.peer(listener.node_id).channel
        assert channel is not None
        assert channel.is_inbound


async def test_a_second_connection_in_the_same_direction_is_closed(lab: Lab) -> None:
    node, first = await lab.start_pair()
    duplicate = await lab.connect(node, first.credentials)
    duplicate.send(make_hello(first.credentials))
    assert await duplicate.receive_goodbye_reason() == "duplicate_connection"
    assert node.recorder.disconnected == []
    assert first.recorder.disconnected == []
