"""A key that was added to an existing account needs ``--sender``, and the commands say so."""

import pytest

from mbi import Client, Key, TransactionRejected
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, register
from tests.unit.mbi.commands import mbi

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("terminal")]

HINT = "name that account with `--sender ADDRESS`"
REMOVED = "is not, or no longer, a key of"


@pytest.fixture
def rotated(net: Devnet) -> tuple[Key, Key]:
    """Return the old and the new key of an account. They are also in old.pem and new.pem."""
    old, new = Key.generate(), Key.generate()
    old.save("old.pem")
    new.save("new.pem")
    net.account("alice").pay(register(net, old), "1.00", MYR)
    changed = mbi(f"tx op set_keys --keys '{new.public_key.hex()} 1' --from ./old.pem --yes")
    assert f"stays {old.address}, so give it as --sender" in " ".join(changed.err.split())
    return old, new


def test_commands_say_what_is_wrong_with_the_new_key_and_the_old_one(
    net: Devnet, rotated: tuple[Key, Key]
) -> None:
    old, new = rotated
    amount = f"--asset {MYR} --amount 1"
    pay = f"tx send --to bob {amount}"
    mbi(f"tx build transfer --to bob {amount} --out draft.json")
    mbi("network propose change.json --set block_transactions_max=999")
    mbi(f"network approve change.json --home {net.network.nodes[0].home} --yes")
    for name, hint in {"new": HINT, "old": f"{old.public_key.hex()} {REMOVED}"}.items():
        for line in (
            pay,
            f"{pay} --dry-run",
            "tx submit draft.json",
            "tx give-up invoice-1",
            "network submit change.json",
        ):
            assert hint in mbi(f"{line} --from ./{name}.pem --yes", 1).err, line
        signing = mbi(f"tx sign draft.json --from ./{name}.pem --yes --out {name}.json")
        assert {"new": HINT, "old": "has removed"}[name] in " ".join(signing.err.split())
        for mode in ("--wait", "--dry-run"):
            assert hint in mbi(f"tx submit {name}.json {mode}", 1).err

    for command in ("show", "balances", "history", "statement"):
        assert "do not register this one" in mbi(f"account {command} ./new.pem", 1).err
    for mode in ("--wait", "--dry-run"):
        error = mbi(f"tx send --to {new.address} {amount} --from alice {mode}", 1).err
        assert "account_unknown" in error
        assert HINT not in error
    mbi(f"{pay} --from ./new.pem --sender {old.address} --wait")


def test_the_sdk_says_what_is_wrong_with_the_new_key_and_the_old_one(
    net: Devnet, rotated: tuple[Key, Key]
) -> None:
    old, new = rotated
    bob = net.key("bob").address
    with Client(net.urls[0]) as client:
        with pytest.raises(TransactionRejected, match="address=ADDRESS"):
            client.account(new).pay(bob, "0.10", MYR)
        with pytest.raises(TransactionRejected, match="sign with its present keys"):
            client.account(old).pay(bob, "0.10", MYR)
        client.account(new, address=old.address).pay(bob, "0.10", MYR)
