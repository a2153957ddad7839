"""Failed connections and rejected messages leave nothing that holds their buffers."""

import weakref
from dataclasses import replace
from unittest.mock import patch

import pytest

from p2p.errors import ChannelError
from p2p.messages import Goodbye
from p2p.protocol import encode_frame, frame_message
from p2p.tls import MeteredTls
from tests.support.garbage import no_garbage
from tests.unit.p2p.conftest import Lab, inbound_config, make_hello, outbound_config
from tests.unit.waiting import NEVER_S, until


async def test_dials_of_a_peer_with_the_wrong_key_leave_no_garbage(lab: Lab) -> None:
    impostor = lab.start(lab.issue("impostor"), [])
    config = replace(outbound_config(impostor), node_id=lab.issue("two").node_id)
    with no_garbage(MeteredTls):
        node = lab.start(lab.issue("one"), [config])
        await until(lambda: impostor.network.rejections.total() >= 2)
    assert node.peer(config.node_id).last_error == "identity_mismatch"


@pytest.mark.parametrize(
    "sent",
    [
        encode_frame(bytes(1000)) * 6,
        encode_frame(b"\x92\x22" + bytes(1000)) * 6,
        b"\xff" * 4,
        frame_message(Goodbye("shutting_down", "")),
    ],
    ids=["no tag", "wrong fields", "huge frame", "goodbye"],
)
async def test_messages_that_end_a_connection_leave_no_garbage(lab: Lab, sent: bytes) -> None:
    node, peer = await lab.attach_raw_peer()
    with no_garbage(ChannelError):
        peer.writer.write(sent)
        await until(lambda: not node.network.channels)


async def test_a_duplicate_connection_leaves_no_garbage(lab: Lab) -> None:
    own, other = sorted(map(lab.issue, ("one", "two")), key=lambda issued: issued.node_id)
    node = lab.start(own, [outbound_config(lab.start(other, [inbound_config(own)]))])
    await until(lambda: bool(node.recorder.connected))
    with no_garbage(ChannelError):
        duplicate = await lab.connect(node, other)
        duplicate.send(make_hello(other))
        assert await duplicate.receive_goodbye_reason() == "duplicate_connection"


async def test_no_timer_keeps_a_closed_channel_in_memory(lab: Lab) -> None:
    node, peer = await lab.attach_raw_peer()
    [channel] = map(weakref.ref, node.network.channels)
    with patch.object(node.peer(peer.id).traffic, "pause_s", return_value=NEVER_S):
        bytes_before = node.peer(peer.id).traffic.bytes_in
        peer.writer.write(b"\0")
        await until(lambda: node.peer(peer.id).traffic.bytes_in > bytes_before)
    peer.transport.abort()
    await until(lambda: channel() is None)
