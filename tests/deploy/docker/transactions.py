"""Helpers that submit a transfer through the published port and look it up on each node."""

from functools import partial

import mbi
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.deploy.docker.compose import ComposeNetwork


def finalize_transfer(network: ComposeNetwork) -> str:
    """Submit a transfer to the observer, wait until it is finalized, and return its id."""
    document = network.network_file()
    sender, receiver = document["accounts"][:2]
    key = mbi.Key(bytes.fromhex(sender["private_key"]))
    url = f"http://127.0.0.1:{network.port}"
    with mbi.Client(url, chain_id=document["chain_id"], timeout=DEADLINE_S) as client:
        receipt = client.account(key).pay(receiver["address"], mbi.MinorUnits(1), sender["asset"])
    return receipt.id


def is_finalized(network: ComposeNetwork, identifier: str, service: str) -> bool:
    """Return whether a node reports the transaction as finalized."""
    response = network.get_inside(service, f"/v1/transactions/{identifier}")
    return response.status == 200 and bool(response.document["status"] == "finalized")


def wait_final(network: ComposeNetwork, identifier: str, *services: str) -> None:
    """Wait until each of these nodes has executed the transaction."""
    for service in services:
        condition = partial(is_finalized, network, identifier, service)
        wait_until(f"{service} has finalized the transaction", condition)
