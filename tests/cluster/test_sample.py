"""The sample economy: what it leaves to look at, and that it can be interrupted and repeated."""

from hashlib import sha256
from typing import Final
from urllib.request import urlopen

import pytest

from mbi import Account, Client, Key
from mbi.localnet.sample import CERTIFICATE, LAND, populate
from mbi.testing import Devnet
from tests.unit.mbi.commands import mbi_json

TRANSACTIONS: Final = 19


class CrashError(Exception):
    """Stands for the end of the program's process."""


class CrashingClient(Client):
    """A client that stops its program as soon as the chain has one more transaction."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._before = len(transaction_ids(self))

    def account(self, *signers: Key) -> Account:  # type: ignore[override]
        if len(transaction_ids(self)) > self._before:
            raise CrashError
        return super().account(*signers)


def transaction_ids(client: Client) -> list[str]:
    return [item["id"] for item in client.items("/v1/transactions")]


@pytest.mark.usefixtures("user")
def test_interrupted_runs_add_up_to_one_sample_economy(devnet: Devnet) -> None:
    """The program is stopped after every transaction, and the clock moves between the runs."""
    client = devnet.client
    admins = (devnet.key("gov-1-admin"), devnet.key("gov-2-admin"))
    for _ in range(TRANSACTIONS - 1):
        with CrashingClient(client.url) as crashing, pytest.raises(CrashError):
            populate(crashing, *admins)
        devnet.advance(days=1)
    sights = populate(client, *admins)
    statuses = [item["status"] for item in client.items("/v1/transactions")]
    assert statuses == TRANSACTIONS * ["finalized"]

    title = client.get(f"/v1/assets/{LAND}:LOT-5012")["asset"]
    assert [item["is_charge"] for item in title["encumbrances"]] == [True]
    (hold,) = (item for item in client.items("/v1/settlements") if item["outcome"] == "open")
    assert hold["hold"]["is_joint"]
    with urlopen(f"{client.url}/explorer/sample-certificate.txt") as response:
        offered = response.read()
    assert offered == CERTIFICATE.read_bytes()
    (attestation,) = client.items(f"/v1/attestations/{sha256(offered).hexdigest()}")
    assert attestation["status"] == "valid"

    before = transaction_ids(client)
    devnet.advance(days=4000)  # Every licence, offer and order has expired by then.
    keys = devnet.network.accounts_directory
    links = mbi_json(f"localnet populate --node {client.url} --key-dir {keys}")["sample"]
    assert links == {sight.description: client.url + sight.path for sight in sights}
    assert transaction_ids(client) == before
