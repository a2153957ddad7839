"""``mbi audit proof --account --asset``, and what ``mbi audit check`` says about its proofs."""

from pathlib import Path

import pytest

from mbi import Key
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, register
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("terminal")]


def prove(net: Devnet, options: str, exit_code: int = 0) -> str:
    file = mbi_json(f"audit proof {options}")["file"]
    genesis = net.network.directory / "genesis.json"
    return " ".join(mbi(f"audit check {file} --genesis {genesis}", exit_code).out.split())


def test_balance_is_absent_then_present_and_then_zero(net: Devnet) -> None:
    key = Key.generate()
    options = f"--account {register(net, key)} --asset {MYR}"
    assert f'account {key.address} asset "{MYR}"' in prove(net, f"{options} --out absent", 1)
    net.account("alice").pay(key.address, "12.50", MYR)
    assert f"amount 12.50 {MYR}" in prove(net, f"{options} --out present")
    net.client.account(key).pay(net.key("alice").address, "12.50", MYR)
    assert f"amount 0.00 {MYR}" in prove(net, f"{options} --out zero")


def test_money_and_a_title_get_their_own_files_and_notes(net: Devnet) -> None:
    title = f"--register gov-2/LAND --reference 'H.S.(D) 7/1' --document {'ab' * 32}"
    mbi(f"tx op register_title {title} --owners 'bob 3, carol 4' --from gov-2-admin --wait")
    money = prove(net, f"--account bob --asset {MYR}")
    shares = prove(net, "--account bob --asset 'gov-2/LAND:H.S.(D) 7/1'")
    for shown in (money, shares):
        assert "leaves out amounts that are locked" in shown
    assert "amount 3 gov-2/LAND:H.S.(D) 7/1" in shares
    assert "counts shares" in shares
    assert "counts shares" not in money


@pytest.mark.parametrize(
    ("options", "exit_code", "error"),
    [
        (f"--account bbo --asset {MYR}", 2, "the name of a key"),
        (f"--account {Key(b'x' * 32).address} --asset {MYR}", 1, "not_found"),
        ("--account bob --asset issuer/MRY", 1, "not_found"),
        ("--account bob --asset 'gov-2/LAND:GRN 1024'", 1, "not_found"),
        (f"--account bob --asset {MYR}/holders", 2, "expected"),
        ("--account bob --asset gov-2/LAND", 2, "is a register"),
        ("--account bob", 2, "specify either"),
        (f"--key 01 --asset {MYR}", 2, "specify either"),
        (f"--account bob --asset {MYR} --latest", 2, "only to transactions"),
    ],
)
def test_mistake_proves_nothing(options: str, exit_code: int, error: str) -> None:
    assert error in mbi_error(f"audit proof {options} --out the.proof", exit_code)
    assert not Path("the.proof").exists()
