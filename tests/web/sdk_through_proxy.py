"""Uses the Python SDK through a balancer with TLS and a password. ``nginx.test.js`` runs this.

Usage: sdk_through_proxy.py URL CERTIFICATE_FILE KEY_DIRECTORY
"""

import asyncio
import ssl
import sys
from contextlib import closing
from decimal import Decimal

import pytest

import mbi

ASSET = "issuer/MYR"
PAYMENTS = 10


def main(url: str, certificate_file: str, key_directory: str) -> None:
    """Pay, read and watch. Print the client and an error, which must not show the password."""
    tls = ssl.create_default_context(cafile=certificate_file)
    alice_key = mbi.Key.load(f"{key_directory}/alice.pem")
    with mbi.Client(url, ssl_context=tls) as client:
        alice = client.account(alice_key)
        bob = client.account(mbi.Key.load(f"{key_directory}/bob.pem")).address
        balance = client.balance(bob, ASSET)
        ids = []
        for number in range(PAYMENTS):
            receipt = alice.pay(bob, "0.01", ASSET, idempotency_key=f"sdk/../{number}")
            ids.append(receipt.id)
            balance += Decimal("0.01")
            # Consecutive requests go to different nodes.
            assert [client.balance(bob, ASSET), client.balance(bob, ASSET)] == [balance, balance]
        with closing(client.deposits(bob, after=None)) as deposits:
            assert any(deposit.transaction_id == ids[-1] for deposit in deposits)
        sys.stdout.write(f"{client!r}\n")

    async def repeat_last_payment() -> mbi.Receipt:
        async with mbi.AsyncClient(url, ssl_context=tls) as async_client:
            key = f"sdk/../{PAYMENTS - 1}"
            return await async_client.account(alice_key).pay(
                bob, "0.01", ASSET, idempotency_key=key
            )

    repeated = asyncio.run(repeat_last_payment())
    assert (repeated.replayed, repeated.id) == (True, ids[-1])

    with pytest.raises(mbi.MbiError) as rejection:
        mbi.Client(url.replace("@", "-wrong@"), ssl_context=tls, retry=False).get("/v1/assets")
    sys.stdout.write(f"{rejection.value!r}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
