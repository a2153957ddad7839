"""A single-validator node that runs in a thread and is shared by all tests of the HTTP API."""

import asyncio
import json
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from ledger.crypto import SigningKey
from mbi.localnet.builder import build_network
from mbi.localnet.network import LocalNetwork, plan_nodes
from node.home.config import load_config
from node.home.directory import OpenHome
from node.http import server
from node.node import Node
from tests.cluster.api import Api, Response
from tests.cluster.cluster import free_port
from tests.support.node import in_a_thread
from tests.support.openapi import Exchange, check_exchange
from tests.support.wallet import Wallet
from tests.unit.node.http.recording import recorded_exchanges
from tests.unit.waiting import DEADLINE_S, wait_until

JSON = {"Content_Type": "application/json"}


@dataclass
class Served:
    """A running node, with an API client and test accounts."""

    node: Node
    loop: asyncio.AbstractEventLoop
    """The event loop on which the node runs."""
    network: LocalNetwork
    api: Api
    alice: Wallet
    bob: str
    payment: str = ""
    """The id of a finalized payment from alice to bob."""

    def wallet(self, name: str) -> Wallet:
        """Return the wallet of one of the network's test accounts."""
        account = next(account for account in self.network.accounts if account.name == name)
        return Wallet(self.node.chain_id, [SigningKey(bytes.fromhex(account.private_key))])

    def pay(self, amount: int, memo: str = "") -> Any:
        """Pay bob from alice's account, wait until the payment is final, and return the outcome."""
        return self.submit(self.alice.transfer("issuer/MYR", self.bob, amount, memo).wire)

    def submit(self, wire: bytes) -> Any:
        """Submit a transaction, wait until it is final, and return the outcome."""
        response = self.post("/v1/transactions?wait=finalized&timeout=30", {"tx": wire.hex()})
        assert response.status == 200, response.body
        return response.document

    def post(self, path: str, document: object) -> Response:
        """Send a POST request with a JSON body."""
        return self.api.request("POST", path, json.dumps(document).encode(), **JSON)

    def connect(self, sent: bytes = b"") -> socket.socket:
        """Open a raw socket, for requests that an HTTP client library would not send."""
        connection = socket.create_connection((self.api.host, self.api.port), DEADLINE_S)
        connection.sendall(sent)
        return connection

    def exchange(self, sent: bytes) -> bytes:
        """Send bytes and return everything until the node closes the connection."""
        received = b""
        with self.connect(sent) as connection, suppress(ConnectionError):
            while data := connection.recv(65536):
                received += data
        return received


@pytest.fixture(autouse=True)
def exchanges() -> Iterator[list[Exchange]]:
    """Fail the test if a node sends a response that the OpenAPI document does not declare."""
    with recorded_exchanges() as recorded:
        yield recorded
    for exchange in recorded:
        check_exchange(exchange)


@pytest.fixture(scope="package")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """Run a node whose chain already contains three payments.

    The scope is the package, so the node stops before tests in other packages patch the clock.
    """
    with serving_node(tmp_path_factory.mktemp("http")) as running:
        yield running


@contextmanager
def serving_node(directory: Path) -> Iterator[Served]:
    """Run a new node. Tests with many payments need their own, because others page through all."""
    network = build_network(directory / "network", plan_nodes(1, 0, free_port(1)), seed="http")
    home = network.nodes[0].home_path
    node = Node(OpenHome(home, load_config(home, {})))
    api = Api(network.nodes[0].http)
    with closing(node), in_a_thread(node.run(), server.serve(node)) as loop, closing(api):
        yield _wait_ready_and_pay(node, loop, network, api)


def _wait_ready_and_pay(
    node: Node, loop: asyncio.AbstractEventLoop, network: LocalNetwork, api: Api
) -> Served:
    keys = {
        account.name: SigningKey(bytes.fromhex(account.private_key)) for account in network.accounts
    }
    bob = next(account.address for account in network.accounts if account.name == "bob")
    served = Served(
        node=node,
        loop=loop,
        network=network,
        api=api,
        alice=Wallet(node.chain_id, [keys["alice"]]),
        bob=bob,
    )

    def is_ready() -> bool:
        with suppress(OSError):
            return api.request("GET", "/readyz").status == 200
        return False

    wait_until(is_ready)
    for amount in (100, 200, 300):
        served.payment = served.pay(amount)["id"]
    return served
