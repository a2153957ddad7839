"""Strangers, liars and noise on the ports of nodes, and what must never be seen from outside.

Some nodes never run: a rogue takes their place, with genuine identities, and is this process.
"""

from __future__ import annotations

import contextlib
import http.client
import random
import secrets
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgpack
import psutil
import pytest

from p2p.identity import load_identity
from p2p.protocol import Limits, encode_frame
from tests.cluster.api import NoResponse
from tests.cluster.cluster import Cluster, Node
from tests.cluster.conftest import SEED
from tests.cluster.waiting import DEADLINE_S, wait_until

LIAR, BOASTER, GLUTTON = ROGUES = ("obs-2", "obs-3", "obs-4")
HELLO_TAG: Final = 32
GOODBYE_TAG: Final = 33
GET_CHAIN_TAG: Final = 41
CHAIN_ANSWER_TAG: Final = 42
GLUTTON_REQUESTS: Final = 200
"""In one connection."""
GLUTTON_CONNECTIONS: Final = 16
"""Connections of the flooding peer; together they cost twice the burst allowance."""
NOISE_CONNECTIONS: Final = 50
"""Per port."""
SPARE_DESCRIPTORS: Final = 12
"""Files of the database and connections of clients come and go; a leak would be of hundreds."""
LOG_BYTES_MAX: Final = 1024 * 1024


@pytest.fixture(scope="module")
def besieged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Four validators and an observer run; more observers never do, a rogue has their keys."""
    observers = 1 + len(ROGUES)
    directory = tmp_path_factory.mktemp("besieged") / "net"
    with Cluster.build(directory, observers=observers, seed=SEED) as cluster:
        cluster.start(node for node in cluster.nodes if node.name not in ROGUES)
        cluster.wait_connected()
        yield cluster


def test_nodes_listen_on_loopback_only(besieged: Cluster) -> None:
    """Two ports per node, both on 127.0.0.1."""
    for node in besieged.running:
        sockets = psutil.Process(node.pid).net_connections("tcp")
        listening = [socket.laddr for socket in sockets if socket.status == "LISTEN"]
        assert sorted(listening) == sorted(("127.0.0.1", port) for port in node.entry.ports)


def make_noise(port: int, generator: random.Random) -> None:
    """Connect, send random bytes in random pieces, and go without a word."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 2.0) as noise:
        for _ in range(generator.randrange(1, 4)):
            noise.sendall(generator.randbytes(generator.randrange(1, 4096)))


def send_bad_requests(node: Node) -> None:
    """Send what no HTTP client sends; every answer must be a client error, or the end."""
    port = node.entry.ports[1]
    for head in (
        b"GET / HTTP/9.9\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\n"
        b"Content-Length: 99999999999999\r\n\r\n",
        b"POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n"
        b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"GET /" + b"a" * 20_000 + b" HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"X: y\r\n" * 5_000 + b"\r\n",
    ):
        with socket.create_connection(("127.0.0.1", port), DEADLINE_S) as connection:
            with contextlib.suppress(OSError):
                connection.sendall(head)
                connection.shutdown(socket.SHUT_WR)
            response = http.client.HTTPResponse(connection)
            try:
                response.begin()
            except (OSError, http.client.HTTPException):
                continue
            assert 400 <= response.status < 500, f"{response.status} for {head[:60]!r}"


def test_noise_on_every_port_changes_nothing(besieged: Cluster) -> None:
    """Nodes finalise meanwhile, leak no descriptors and flood no log."""
    generator = random.Random(SEED)
    before = {node: psutil.Process(node.pid).num_fds() for node in besieged.running}
    logged = {node: node.entry.log_path.stat().st_size for node in besieged.running}

    def has_closed(node: Node) -> bool:
        return psutil.Process(node.pid).num_fds() <= before[node] + SPARE_DESCRIPTORS

    for round_number in range(NOISE_CONNECTIONS):
        for node in besieged.running:
            for port in node.entry.ports:
                make_noise(port, generator)
        if round_number % 10 == 0:
            besieged.finalize_one(besieged.running[round_number // 10 % len(besieged.running)])
    for node in besieged.running:
        send_bad_requests(node)
    besieged.finalize_one(besieged.nodes[0])
    besieged.assert_equal_chains()
    for node in besieged.running:
        wait_until(f"{node.name} has closed what strangers opened", partial(has_closed, node))
        assert node.entry.log_path.stat().st_size - logged[node] < LOG_BYTES_MAX


@contextlib.contextmanager
def rogue_on(
    cluster: Cluster, node: Node, name: str
) -> Iterator[tuple[Callable[[bytes], None], Iterator[Any]]]:
    """Say hello as an observer that does not run; return a way to send, and the node's messages."""
    keys = cluster.node(name).home / "keys"
    identity = load_identity(keys / "node.pem", keys / "node.crt", keys / "ca.crt")
    hello = [HELLO_TAG, 1, 1, cluster.chain_id, identity.node_id, 0, "rogue"]
    raw = socket.create_connection(("127.0.0.1", node.entry.ports[0]), DEADLINE_S)
    with identity.client_context.wrap_socket(raw) as channel, channel.makefile("rb") as stream:

        def heard() -> Iterator[Any]:
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                while length := int.from_bytes(stream.read(4)):
                    if len(payload := stream.read(length)) == length:
                        yield msgpack.unpackb(payload)

        channel.sendall(encode_frame(msgpack.packb(hello)))
        yield channel.sendall, heard()


def lies(chain_id: bytes) -> list[bytes]:
    """Return messages that decode, or nearly, and are false or absurd."""
    digest, signature = secrets.token_bytes(32), secrets.token_bytes(64)
    vote: list[Any] = [1, 1, 0, 0, 1, [0, digest], 0, signature]
    messages: list[Any] = [
        [99, "unknown"],
        [1],
        vote,
        [*vote[:4], 2**63 - 1, *vote[5:]],
        [*vote[:6], 2**31, signature],
        [36, [secrets.token_bytes(300)]],
        [36, [chain_id * 3]],
        [5, secrets.token_bytes(16)],
        {1: 2},
        "text",
        [[[[[[[[[[[[[[[[[[]]]]]]]]]]]]]]]]]],
    ]
    return [*(msgpack.packb(message) for message in messages), b"\xdd\xff\xff\xff\xff", b"\xc1"]


def test_lying_member_is_cut_and_nobody_else_suffers(besieged: Cluster) -> None:
    """Absurd messages of an authenticated peer cost it its connection only."""
    for node in besieged.running:
        with rogue_on(besieged, node, LIAR) as (send, heard):
            assert next(heard)[0] == HELLO_TAG
            with contextlib.suppress(ConnectionError, ssl.SSLError, TimeoutError):
                for _ in range(20):
                    for lie in lies(besieged.chain_id):
                        send(encode_frame(lie))
            farewell = list(heard)
            assert not farewell or farewell[-1][0] in range(1, 50)
        peer = node.peers()[LIAR]
        assert not peer["connected"]
        assert peer["banned_seconds"] > 0
        besieged.finalize_one(node)
    besieged.assert_equal_chains()
    for node in besieged.running:
        others = [peer for name, peer in node.peers().items() if name not in ROGUES]
        assert all(peer["connected"] and not peer["banned_seconds"] for peer in others)


def test_frame_that_is_too_long_is_refused_before_it_comes(besieged: Cluster) -> None:
    """A length of 2^32-1 ends the connection at once; nothing is reserved for it."""
    node = besieged.validators[1]
    memory = psutil.Process(node.pid).memory_info().rss
    with rogue_on(besieged, node, BOASTER) as (send, heard):
        send(b"\xff\xff\xff\xff" + b"x" * 1000)
        messages = list(heard)
    assert messages[-1][:2] == [GOODBYE_TAG, "frame_too_large"]
    assert psutil.Process(node.pid).memory_info().rss - memory < 64 * 1024 * 1024
    besieged.finalize_one(node)


def flood_with_requests(cluster: Cluster, node: Node) -> bool:
    """Send many chain requests on a new connection; return whether a response arrived."""
    request = encode_frame(msgpack.packb([GET_CHAIN_TAG, 1, 1, 64]))
    with rogue_on(cluster, node, GLUTTON) as (send, heard):
        send(request * GLUTTON_REQUESTS)
        return any(message[0] == CHAIN_ANSWER_TAG for message in heard)


def test_who_connects_again_still_owes(besieged: Cluster) -> None:
    """All connections of a peer draw on one token bucket, and transfers finalize meanwhile."""
    node = besieged.validators[2]
    limits = Limits()

    def reconnect_repeatedly() -> float:
        started_s = time.monotonic()
        for _ in range(GLUTTON_CONNECTIONS):
            # The node rejects a connection while it still considers the previous one open.
            wait_until("a request is served", partial(flood_with_requests, besieged, node))
        return time.monotonic() - started_s

    with ThreadPoolExecutor() as pool:
        flood = pool.submit(reconnect_repeatedly)
        while not flood.done():
            besieged.finalize_one(node)
    # A slow machine only increases the tokens available, so it cannot fail this assertion.
    available = limits.messages_burst + limits.messages_per_s * flood.result()
    assert GLUTTON_CONNECTIONS * limits.connection_cost <= available


def test_no_private_key_is_seen_from_outside(besieged: Cluster) -> None:
    """Not in any answer, metric, log, argument or variable, after all the errors above."""
    identifier = besieged.finalize_one(besieged.nodes[0])
    places = {
        "{id}": identifier,
        "{block}": "latest",
        "{height}": "1",
        "{address}": besieged.address("alice"),
    }
    for node in besieged.running:
        paths = [
            path
            for path, methods in node.api.get("/openapi.json")["paths"].items()
            if "get" in methods and not path.endswith("/events")
        ]
        assert "/metrics" in paths
        for path in paths:
            for name, value in places.items():
                path = path.replace(name, value)
            # Every answer passes the search, see `Api`; errors are answers too.
            with contextlib.suppress(NoResponse):
                assert node.api.request("GET", path).status < 500, path
        for name in ("cmdline", "environ"):
            data = Path(f"/proc/{node.pid}/{name}").read_bytes()
            besieged.secrets.check(data, f"{name} of {node.name}")
        besieged.secrets.check(node.entry.log_path.read_bytes(), f"log of {node.name}")


def test_the_search_for_keys_finds_them(besieged: Cluster) -> None:
    """A canary that never sings shows nothing: the search sees each key in its own file."""
    for path in sorted(besieged.network.directory.rglob("*.pem")):
        with pytest.raises(AssertionError, match="private key of"):
            besieged.secrets.check(path.read_bytes(), "its own file")
    with pytest.raises(AssertionError, match="private key of"):
        besieged.secrets.check(besieged.network.accounts[0].private_key.encode(), "hex")
