"""Posting a transfer to the published port, and asking every node for it."""

from __future__ import annotations

from functools import partial

from ledger.crypto import SigningKey
from ledger.values import Digest
from mbi.client import Client
from mbi.wallet import Wallet
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.docker.compose import ComposeNetwork


def finalise(network: ComposeNetwork) -> str:
    """Post a transfer to the published port and return its id when the observer has it final."""
    document = network.network_file()
    sender, receiver = document["accounts"][:2]
    key = SigningKey(bytes.fromhex(sender["private_key"]))
    wallet = Wallet(Digest(bytes.fromhex(document["chain_id"])), [key])
    wire = wallet.transfer(sender["asset"], receiver["address"], 1).wire
    answer = Client(f"http://127.0.0.1:{network.port}").submit_and_wait(wire, DEADLINE_S)
    assert answer.status == "finalized", answer.document
    return answer.id


def has_final(network: ComposeNetwork, identifier: str, service: str) -> bool:
    """Tell whether a node has executed the transaction."""
    answer = network.ask(service, f"/v1/transactions/{identifier}")
    return answer.status == 200 and bool(answer.document["status"] == "finalized")


def wait_final(network: ComposeNetwork, identifier: str, *services: str) -> None:
    """Wait until each of these nodes has executed the transaction."""
    for service in services:
        has_it = partial(has_final, network, identifier, service)
        wait_until(f"{service} has it", has_it)
