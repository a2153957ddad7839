"""The Compose network: health checks, version changes, and data that outlives containers."""

from contextlib import closing
from functools import partial
from typing import Final

import pytest

from tests.cluster.api import Api
from tests.cluster.waiting import wait_until
from tests.deploy.docker.compose import NODES, ComposeNetwork
from tests.deploy.docker.transactions import finalize_transfer, is_finalized, wait_final

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]


CHANGE_SCHEMA: Final = """
import sys
from pathlib import Path
import msgspec
from mbi.storage.leveldb import LevelDBStore
from mbi.storage.signer import DatabaseIdentity
from mbi.storage.schema import IDENTITY_KEY
store = LevelDBStore.open(Path("/var/lib/mbi/data"))
found = msgspec.msgpack.decode(store.get(IDENTITY_KEY), type=DatabaseIdentity)
changed = msgspec.structs.replace(found, schema=found.schema + int(sys.argv[1]))
batch = store.batch()
batch.put(IDENTITY_KEY, msgspec.msgpack.encode(changed))
store.write(batch)
store.close()
"""
"""Adds an offset to the database's schema version, to imitate a newer release or undo that."""


def is_healthy(network: ComposeNetwork, service: str) -> bool:
    """Return whether Docker considers the node healthy according to the image's health check."""
    return bool(network.inspect(service)["State"]["Health"]["Status"] == "healthy")


def test_every_node_passes_the_docker_health_check(network: ComposeNetwork) -> None:
    for service in NODES:
        wait_until(f"{service} is healthy", partial(is_healthy, network, service))


def test_transaction_posted_to_the_published_port_is_final_on_every_node(
    network: ComposeNetwork,
) -> None:
    identifier = finalize_transfer(network)
    wait_final(network, identifier, *NODES)
    height = network.get(f"/v1/transactions/{identifier}").document["height"]
    blocks = [network.get_inside(service, f"/v1/blocks/{height}").document for service in NODES]
    assert len({block["hash"] for block in blocks}) == 1


@pytest.mark.parametrize(
    ("origin", "is_allowed"),
    [
        ("http://localhost:5173", True),
        ("http://127.0.0.1:3000", True),
        ("http://[::1]:8080", True),
        ("https://shop.example", False),
    ],
)
def test_only_local_pages_may_call_the_published_port(
    network: ComposeNetwork, origin: str, is_allowed: bool
) -> None:
    with closing(Api(f"http://127.0.0.1:{network.port}")) as api:
        read = api.request("GET", "/v1/status", Origin=origin)
        preflight = api.request(
            "OPTIONS", "/v1/transactions", Origin=origin, Access_Control_Request_Method="POST"
        )
    assert (read.status, preflight.status) == ((200, 204) if is_allowed else (403, 403))
    for response in (read, preflight):
        assert response.headers["Access-Control-Allow-Origin"] == (origin if is_allowed else None)


def test_sample_economy_is_created_once(network: ComposeNetwork) -> None:
    def has_sample_succeeded() -> bool:
        state = network.inspect("sample")["State"]
        return bool(state["Status"] == "exited" and state["ExitCode"] == 0)

    wait_until("the sample economy is complete", has_sample_succeeded)
    assert len(network.get("/v1/orders").document["items"]) == 1
    latest = network.get("/v1/transactions?limit=1").document["items"][0]["id"]
    network.up()
    wait_until("the service has run again", has_sample_succeeded)
    assert network.get("/v1/transactions?limit=1").document["items"][0]["id"] == latest


def test_node_rejects_a_newer_database_and_leaves_it_intact(
    network: ComposeNetwork,
) -> None:
    """A downgrade fails with a reason, and the newer version can still use the data."""

    def change_schema(by: int) -> None:
        network.compose("stop", "com-2")
        options = ("--rm", "--no-deps", "-T", "--entrypoint", "python")
        network.compose("run", *options, "com-2", "-c", CHANGE_SCHEMA, str(by))
        network.compose("start", "com-2")

    def logs_schema_error() -> bool:
        return "other_schema" in network.compose("logs", "--no-color", "--tail", "3", "com-2")

    change_schema(1)
    wait_until("the node logs the schema error", logs_schema_error)
    identifier = finalize_transfer(network)
    change_schema(-1)
    wait_final(network, identifier, "com-2")


def test_chain_and_keys_survive_the_removal_of_the_containers(network: ComposeNetwork) -> None:
    identifier = finalize_transfer(network)
    wait_final(network, identifier, *NODES)
    before = network.network_file()
    network.compose("down")
    network.up()
    wait_until("all nodes are ready", network.all_ready)
    assert network.network_file() == before
    for service in NODES:
        assert is_finalized(network, identifier, service)


def test_killed_network_resumes_from_the_same_block(
    network: ComposeNetwork,
) -> None:
    """No manual recovery is needed: finalized blocks remain on every node and the chain grows."""
    identifier = finalize_transfer(network)
    height = network.get(f"/v1/transactions/{identifier}").document["height"]
    before = network.get(f"/v1/blocks/{height}").document["hash"]
    network.compose("kill")
    network.compose("start", *NODES)
    wait_until("all nodes are ready", network.all_ready)
    wait_final(network, identifier, *NODES)
    for service in NODES:
        assert network.get_inside(service, f"/v1/blocks/{height}").document["hash"] == before, (
            service
        )
    wait_final(network, finalize_transfer(network), *NODES)
