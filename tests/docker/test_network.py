"""The compose network beyond the README: health, versions, and what outlives its containers."""

from __future__ import annotations

from functools import partial
from typing import Final

import pytest

from tests.cluster.waiting import wait_until
from tests.docker.compose import NODES, ComposeNetwork
from tests.docker.transactions import finalise, has_final, wait_final

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]


CHANGE_SCHEMA: Final = """
import sys
from pathlib import Path
import msgspec
from storage.leveldb import LevelDBStore
from storage.signer import DatabaseIdentity
from storage.schema import IDENTITY_KEY
store = LevelDBStore.open(Path("/var/lib/mbi/data"))
found = msgspec.msgpack.decode(store.get(IDENTITY_KEY), type=DatabaseIdentity)
changed = msgspec.structs.replace(found, schema=found.schema + int(sys.argv[1]))
batch = store.batch()
batch.put(IDENTITY_KEY, msgspec.msgpack.encode(changed))
store.write(batch)
store.close()
"""
"""Makes the database look like one that a newer version has written, or undoes that."""


def is_healthy(network: ComposeNetwork, service: str) -> bool:
    """Tell whether the engine found the node ready by the image's health check."""
    return bool(network.inspect(service)["State"]["Health"]["Status"] == "healthy")


def test_every_node_is_healthy_for_the_engine(network: ComposeNetwork) -> None:
    for service in NODES:
        wait_until(f"{service} is healthy", partial(is_healthy, network, service))


def test_transaction_posted_to_the_published_port_is_final_on_every_node(
    network: ComposeNetwork,
) -> None:
    identifier = finalise(network)
    wait_final(network, identifier, *NODES)
    height = network.get(f"/v1/transactions/{identifier}").document["height"]
    blocks = [network.ask(service, f"/v1/blocks/{height}").document for service in NODES]
    assert len({block["hash"] for block in blocks}) == 1


def test_older_version_refuses_the_data_of_a_newer_one_and_leaves_it_whole(
    network: ComposeNetwork,
) -> None:
    """Going back is refused with a reason; the newer version goes on with the same data."""

    def change_schema(by: int) -> None:
        network.compose("stop", "com-2")
        options = ("--rm", "--no-deps", "-T", "--entrypoint", "python")
        network.compose("run", *options, "com-2", "-c", CHANGE_SCHEMA, str(by))
        network.compose("start", "com-2")

    def says_why() -> bool:
        return "other_schema" in network.compose("logs", "--no-color", "--tail", "3", "com-2")

    change_schema(1)
    wait_until("refused", says_why)
    identifier = finalise(network)
    change_schema(-1)
    wait_final(network, identifier, "com-2")


def test_chain_and_keys_survive_the_removal_of_the_containers(network: ComposeNetwork) -> None:
    identifier = finalise(network)
    wait_final(network, identifier, *NODES)
    before = network.network_file()
    network.compose("down")
    network.up()
    wait_until("all ready", network.all_ready)
    assert network.network_file() == before
    for service in NODES:
        assert has_final(network, identifier, service)


def test_network_that_was_killed_as_a_whole_goes_on_from_the_same_block(
    network: ComposeNetwork,
) -> None:
    """Nobody chooses a block; what was final is there on every node, then the chain grows."""
    identifier = finalise(network)
    height = network.get(f"/v1/transactions/{identifier}").document["height"]
    before = network.get(f"/v1/blocks/{height}").document["hash"]
    network.compose("kill")
    network.compose("start", *NODES)
    wait_until("all ready", network.all_ready)
    wait_final(network, identifier, *NODES)
    for service in NODES:
        assert network.ask(service, f"/v1/blocks/{height}").document["hash"] == before, service
    wait_final(network, finalise(network), *NODES)
