"""Pays bob through the Service until standard input is closed. It runs in a pod of its own."""

import select
import sys

import mbi

ASSET = "issuer/MYR"
PAUSE_S = 0.5


def main() -> None:
    """Print the id of each finalized payment. Any error ends the program."""
    client = mbi.Client("http://mbi:26101", timeout=300)
    alice = client.account(mbi.Key.load("/accounts/alice.pem"))
    bob = client.account(mbi.Key.load("/accounts/bob.pem"))
    while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
        receipt = alice.pay(bob.address, mbi.MinorUnits(1), ASSET)
        sys.stdout.write(f"{receipt.id}\n")


if __name__ == "__main__":
    main()
