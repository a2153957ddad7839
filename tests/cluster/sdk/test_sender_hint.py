"""A key that was added to an existing account needs ``--sender``, and the commands say so."""

import pytest

from mbi import Key
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, register
from tests.unit.mbi.commands import mbi

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("terminal")]

HINT = "name that account with `--sender ADDRESS`"


def test_hint_appears_only_for_the_account_that_was_derived_from_the_key(net: Devnet) -> None:
    old, new = Key.generate(), Key.generate()
    old.save("old.pem")
    new.save("new.pem")
    net.account("alice").pay(register(net, old), "1.00", MYR)
    thresholds = "--transfer-threshold 1 --admin-threshold 1"
    mbi(f"tx op set_keys --keys '{new.public_key.hex()} 1' {thresholds} --from ./old.pem --wait")

    amount = f"--asset {MYR} --amount 1"
    pay = f"tx send --to bob {amount}"
    mbi(f"tx build transfer --to bob {amount} --out draft.json")
    mbi("network propose change.json --set block_transactions_max=999")
    mbi(f"network approve change.json --home {net.network.nodes[0].home} --yes")
    for line in (pay, f"{pay} --dry-run", "tx submit draft.json", "network submit change.json"):
        assert HINT in mbi(f"{line} --from ./new.pem --yes", 1).err

    assert HINT not in mbi("tx sign draft.json --from ./new.pem --yes --out signed.json").err
    for line in (
        "tx submit signed.json",
        f"{pay} --from ./new.pem --sender {new.address}",
        f"tx send --to {new.address} {amount} --from alice",
    ):
        for mode in ("--wait", "--dry-run"):
            error = mbi(f"{line} {mode}", 1).err
            assert "account_unknown" in error
            assert HINT not in error
    mbi(f"{pay} --from ./new.pem --sender {old.address} --wait")
