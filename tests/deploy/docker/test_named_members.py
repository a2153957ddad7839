"""A Compose network of named members."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.cluster.waiting import wait_until
from tests.deploy.docker.compose import ComposeNetwork, run
from tests.unit.mbi.commands import mbi

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]

MEMBERS: Final = "--government mof,null --commercial bank-a,x-bank"
"""YAML gives ``null`` another meaning, and Compose the prefix ``x-``."""


@pytest.fixture
def named(image: None, tmp_path: Path) -> Iterator[ComposeNetwork]:
    mbi(f"localnet compose --dir {tmp_path} {MEMBERS} --observers 0")
    network = ComposeNetwork(f"mbi-named-{os.getpid()}", directory=tmp_path)
    try:
        yield network
    finally:
        network.down()


def test_named_members_run_even_if_no_node_has_prepared_its_volume(named: ComposeNetwork) -> None:
    named.compose("run", "--rm", "init")  # It creates no container of a node.
    named.up()
    wait_until("the first member is ready", lambda: named.get("/readyz").status == 200)
    validators = named.get("/v1/consensus").document["validators"]
    assert {item["name"]: item["chamber"] for item in validators} == {
        "mof": "government",
        "null": "government",
        "bank-a": "commercial",
        "x-bank": "commercial",
    }
    assert run("docker", "wait", named.container("sample")).strip() == "0"
    send = "tx send --from alice --to bank-a-admin --asset issuer/MYR --amount 1"
    for node in ("null", "x-bank"):
        url = f"http://{node}:26101"
        assert "finalized" in named.compose("run", "--rm", "mbi", *send.split(), "--node", url)
