"""A list of payments and its command line, for the tests of ``mbi tx send-many``."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import mbi
from mbi import ops
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, registration
from tests.cluster.sdk.proxy import Reply, Rule
from tests.unit.mbi.commands import mbi as command


@dataclass
class Run:
    net: Devnet
    payees: list[str]
    name: str = field(default_factory=lambda: f"w{secrets.token_hex(10)}")
    """It has the greatest length."""
    asset: str = MYR

    @property
    def line(self) -> str:
        return f"tx send-many wages.csv --from alice --asset {self.asset} --run {self.name}"

    def key(self, index: int) -> str:
        return f"{self.name}/{self.payees[index]}"

    def write(self, amounts: Sequence[object], memos: Sequence[str] = ()) -> None:
        cells = zip(self.payees, amounts, memos or [""] * len(amounts), strict=False)
        rows = (f"{to},{amount},{memo}\n" for to, amount, memo in cells)
        Path("wages.csv").write_text("to,amount,memo\n" + "".join(rows))

    def balances(self) -> list[Decimal]:
        return [self.net.client.balance(payee, self.asset) for payee in self.payees]


def new_run(net: Devnet) -> Run:
    """Write a list that pays 1.00, 2.00 and 3.00 to new accounts."""
    keys = [mbi.Key.generate() for _ in range(3)]
    net.account("issuer").send(*map(registration, keys))
    run = Run(net, [key.address for key in keys])
    run.write([1, 2, 3])
    return run


@dataclass
class Office:
    """An account that needs two of its three keys, each of which is in a folder of its own."""

    run: Run
    treasury: str
    keys: dict[str, mbi.Key]

    def line(self, officer: str, options: str) -> str:
        return (
            f"tx send-many wages.csv --sender {self.treasury} --asset {MYR} --run {self.run.name} "
            f"--key-dir {officer} --from {officer} --yes {options}"
        )

    def cosigner(self, officer: str) -> str:
        return f"--cosigner {self.keys[officer].public_key.hex()}"

    def approve(self, options: str = "", out: str = "approval.json") -> None:
        command(self.line("ana", f"{self.cosigner('ben')} --out {out} {options}"))

    @property
    def second(self) -> str:
        return self.line("ben", "--approval approval.json")


def new_office(net: Devnet) -> Office:
    keys = {name: mbi.Key.generate() for name in ("ana", "ben", "chu")}
    for name, key in keys.items():
        Path(name).mkdir(mode=0o700)
        key.save(f"{name}/{name}.pem")
    weights = [ops.KeyWeight(public_key=key.public_key, weight=1) for key in keys.values()]
    registration = ops.RegisterAccount(
        organisation="issuer", keys=weights, transfer_threshold=2, admin_threshold=2
    )
    treasury = net.account("issuer").send(registration).events[0].data["account"]
    net.account("company").pay(treasury, "20.00", MYR)
    return Office(new_run(net), treasury, keys)


def outcomes(document: Any) -> list[str]:
    return [line["outcome"] for line in document["lines"]]


def firewall(forbidden: bytes) -> Rule:
    return lambda request: (
        Reply(403, b"blocked") if forbidden in request.body else request.forward()
    )


def suggested_give_up(error: str) -> str:
    """Return the arguments of the first command in an error that gives up a key."""
    return "tx give-up " + error.split(" tx give-up ")[1].splitlines()[0]
