"""Officers who forget to name their shared account never act for the first officer's own."""

from dataclasses import dataclass
from pathlib import Path

import pytest

from mbi import Key, Request, UsageError, ops
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, Connect, new_key, register
from tests.cluster.sdk.pay_runs import Office, new_office
from tests.cluster.sdk.proxy import BATCH, Proxy
from tests.unit.mbi.commands import mbi

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("terminal")]

ANA = "--from ana/ana.pem"
BOTH = f"{ANA} --from ben/ben.pem"
PAYMENT = f"--to bob --asset {MYR} --amount 1"
NAME_IT = "If all keys sign for one account, name it"
FINISH = "finish with that account"


@dataclass
class Officers:
    """Ana has an account of her own, and also signs for the treasury together with Ben."""

    office: Office
    ana: Key
    ben: Key

    @property
    def run_line(self) -> str:
        return f"tx send-many wages.csv --asset {MYR} --run {self.office.run.name} --yes"


@pytest.fixture
def officers(net: Devnet) -> Officers:
    office = new_office(net)
    net.account("company").pay(register(net, office.keys["ana"]), "20.00", MYR)
    return Officers(office=office, ana=office.keys["ana"], ben=office.keys["ben"])


def test_every_command_that_signs_refuses_and_names_the_default_account(
    officers: Officers, proxy: Proxy
) -> None:
    later = f"{ANA} {officers.office.cosigner('ben')} --out signed.json"
    mbi(f"tx build transfer {PAYMENT} --out draft.json")
    for line in (
        f"tx send {PAYMENT} {BOTH}",
        f"tx send {PAYMENT} {BOTH} --dry-run",
        f"tx op set_keys --keys 'bob 1' {BOTH}",
        f"tx submit draft.json {BOTH}",
        f"tx sign draft.json {later}",
        f"tx give-up invoice-1 {BOTH}",
        f"{officers.run_line} {BOTH}",
        f"{officers.run_line} {later}",
    ):
        error = mbi(f"{line} --yes", 2).err
        assert f"the sender would be {officers.ana.address}" in error, line
        assert officers.ben.public_key.hex() in error
        assert NAME_IT in error
    assert not proxy.bodies(BATCH)
    assert not Path("signed.json").exists()
    for option in ("--sender", "--source"):
        mbi(f"tx send {PAYMENT} {BOTH} {option} {officers.office.treasury}")


def test_advice_is_to_finish_what_the_default_account_has_begun(
    net: Devnet, officers: Officers
) -> None:
    run = officers.office.run
    own = net.client.account(officers.ana)
    own.pay(net.key("bob").address, "1.00", MYR, idempotency_key="paid")
    own.give_up("dropped")
    # This run has no anchor, like one that release 0.2.0 began.
    own.pay(run.payees[2], "3.00", MYR, idempotency_key=run.key(2))
    payment = f"tx send {PAYMENT} --idempotency-key paid"
    for line in (payment, "tx give-up paid", officers.run_line):
        error = mbi(f"{line} {BOTH}", 2).err
        assert FINISH in error
        assert NAME_IT not in error
    assert "does not stop another account's" in mbi(f"tx give-up dropped {BOTH}", 2).err

    for line in (payment, f"{officers.run_line} --revision 2"):
        mbi(f"{line} {ANA}")
    assert net.client.balance(officers.ana.address, MYR) == 20 - 1 - 6
    Path("wages.csv").write_text(f"to,amount\n{officers.office.treasury},1.00\n")
    assert f"already begun the run {run.name}" in mbi(f"{officers.run_line} {BOTH}", 2).err


def test_clients_refuse_and_look_at_every_key_of_a_list(
    net: Devnet, officers: Officers, connect: Connect, proxy: Proxy
) -> None:
    transfer = ops.Transfer(to=net.key("bob").address, asset=MYR, amount="1.00")
    used = new_key()
    net.client.account(officers.ana).send(transfer, idempotency_key=used)
    client = connect(proxy.url)
    account = client.account(officers.ana, officers.ben)
    with pytest.raises(UsageError, match=f"would be {officers.ana.address}.*{NAME_IT}"):
        account.send(transfer)
    with pytest.raises(UsageError, match=NAME_IT):
        account.give_up(new_key())
    with pytest.raises(UsageError, match=f"{used}.*{FINISH}"):
        account.send_many([Request(transfer, idempotency_key=key) for key in (new_key(), used)])
    assert not proxy.bodies(BATCH)

    treasury = officers.office.treasury
    path = f"/v1/accounts/{treasury}"
    client.account(officers.ana, officers.ben, address=treasury).send(transfer)
    assert not proxy.bodies(path)
    for _ in range(2):
        account.send(ops.Transfer(source=treasury, to=transfer.to, asset=MYR, amount="1.00"))
    assert len(proxy.bodies(path)) == 1


def test_replacing_keys_shows_the_change_and_asks(net: Devnet, officers: Officers) -> None:
    treasury, new = officers.office.treasury, Key.generate()
    keys = f"--keys '{new.public_key.hex()} 1'"
    agencies = "--from gov-1-admin --from gov-2-admin --second gov-2-admin --from issuer"
    for line in (
        f"tx op set_keys {keys} --sender {treasury} {BOTH}",
        f"tx op recover_account {keys} --account {treasury} {agencies} --document wages.csv",
    ):
        summary = " ".join(mbi(line, 2).err.split()).partition("Summary for")[2]
        assert f"all keys of {treasury}" in summary
        assert all(key.public_key.hex() in summary for key in officers.office.keys.values())
        assert new.address in summary
        assert "run the command again with --yes" in summary
    assert len(net.client.get(f"/v1/accounts/{treasury}")["account"]["keys"]) == 3
