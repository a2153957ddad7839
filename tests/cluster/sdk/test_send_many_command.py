"""``mbi tx send-many`` pays each address once in a run, and reports every line."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import mbi
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, register, registration
from tests.cluster.sdk.proxy import BATCH, Incoming, Proxy, Reply, lose_response
from tests.unit.mbi.commands import mbi as command
from tests.unit.mbi.commands import mbi_error, mbi_json
from tests.unit.mbi.lost_interrupt import stop_by_lost_ctrl_c

pytestmark = pytest.mark.usefixtures("terminal")


@dataclass
class Run:
    net: Devnet
    name: str
    payees: list[str]

    @property
    def line(self) -> str:
        return f"tx send-many wages.csv --from alice --asset {MYR} --run {self.name}"

    def write(self, amounts: Sequence[object]) -> None:
        rows = (f"{to},{amount}\n" for to, amount in zip(self.payees, amounts, strict=False))
        Path("wages.csv").write_text("to,amount\n" + "".join(rows))

    def balances(self) -> list[Decimal]:
        return [self.net.client.balance(payee, MYR) for payee in self.payees]


@pytest.fixture
def run(net: Devnet, terminal: None) -> Run:
    """A list that pays 1.00, 2.00 and 3.00 to new accounts, under a name of the greatest length."""
    keys = [mbi.Key.generate() for _ in range(3)]
    net.account("issuer").send(*map(registration, keys))
    new = Run(net, f"w{secrets.token_hex(10)}", [key.address for key in keys])
    new.write([1, 2, 3])
    return new


def outcomes(document: Any) -> list[str]:
    return [line["outcome"] for line in document["lines"]]


def test_run_pays_each_address_once_whatever_the_order(run: Run) -> None:
    run.write([1, 2])
    first = mbi_json(f"{run.line} --yes")
    assert outcomes(first) == ["paid", "paid"]
    assert first["totals"]["paid"] == {"count": 2, "amount": "300"}
    paid = run.net.client.wait(first["lines"][1]["transaction_id"])
    assert paid["idempotency_key"] == f"{run.name}/{run.payees[1]}"

    run.payees.reverse()
    run.write([3, 2, 1])
    preview = " ".join(command(f"{run.line} --yes").err.split())
    assert f"to pay 1 line, 3.00 {MYR}" in preview
    assert f"paid earlier 2 lines, 3.00 {MYR} (300 minor units), the first at 2" in preview
    assert "nothing was sent, because every line was paid earlier" in command(run.line).out
    assert run.balances() == [3, 2, 1]

    run.name = run.name[1:]
    command(f"{run.line} --yes")
    assert run.balances() == [6, 4, 2]


def test_nothing_is_sent_without_confirmation_or_in_a_dry_run(run: Run, proxy: Proxy) -> None:
    assert "--yes" in command(run.line, 2).err
    document = mbi_json(f"{run.line} --dry-run")
    assert [line["amount"] for line in document["lines"]] == ["100", "200", "300"]
    assert outcomes(document) == ["not_sent"] * 3
    assert not proxy.bodies(BATCH)


@pytest.mark.parametrize("name", ["Wages", "a/b", "a_b", "=-a", "a" * 22, "''"])
def test_other_names_are_refused(run: Run, name: str) -> None:
    line = run.line.replace(f" {run.name}", name if name.startswith("=") else f" {name}")
    assert "21 lower-case" in mbi_error(line)


def test_nothing_is_sent_unless_everything_can_be_paid(run: Run, proxy: Proxy) -> None:
    run.write([1, "1e3", 3])
    assert "line 3: expected an amount" in command(f"{run.line} --yes", 2).err
    run.write([1, 2, 99_000_000])
    assert mbi_json(f"{run.line} --yes", 1)["error"]["reason"] == "insufficient_balance"

    run.write([1, 2, 3])
    alice = run.net.account("alice")
    keys = [f"{run.name}/{payee}" for payee in run.payees]
    other = alice.pay(run.payees[0], "9.00", MYR, idempotency_key=keys[0])
    given_up = alice.give_up(keys[2])
    error = command(f"{run.line} --yes", 1).err
    assert f"line 2: used for another request, by transaction {other.id}" in error
    assert f"line 4: given up, by transaction {given_up.id}" in error
    assert not proxy.bodies(BATCH)


def test_failed_line_is_reported_and_a_repeat_pays_only_that(run: Run) -> None:
    newcomer = mbi.Key.generate()
    run.payees[1] = newcomer.address
    run.write([1, 2, 3])
    _, out, err = command(f"{run.line} --yes", 1)
    row = out.splitlines()[1].split()
    assert row[:4] == ["3", "failed", "account_unknown", f"{run.name}/{newcomer.address}"]
    assert "has not paid 1 of 3 lines" in err
    assert "give up its key" in err
    register(run.net, newcomer)
    assert outcomes(mbi_json(f"{run.line} --yes")) == ["paid_earlier", "paid", "paid_earlier"]
    assert run.balances() == [1, 2, 3]


@pytest.mark.parametrize(("is_lost", "exit_code"), [(True, 4), (False, 3)])
def test_outage_keeps_the_known_results_and_is_safe_to_repeat(
    run: Run, proxy: Proxy, monkeypatch: pytest.MonkeyPatch, is_lost: bool, exit_code: int
) -> None:
    monkeypatch.setattr("mbi.cli.tx.pay_run.BATCH_TRANSACTIONS_MAX", 1)
    proxy.always(BATCH, lambda _: Reply(401, b"blocked"))
    if is_lost:
        proxy.once(BATCH, lose_response)
    proxy.once(BATCH, Incoming.forward)
    document = mbi_json(f"{run.line} --yes", exit_code)
    assert outcomes(document) == ["paid", "unknown" if is_lost else "not_sent", "not_sent"]
    assert bool(document["lines"][1]["transaction_id"]) == is_lost
    assert "safe to repeat" in document["error"]["detail"]
    proxy.rule = Incoming.forward
    command(f"{run.line} --yes")
    assert run.balances() == [1, 2, 3]


def test_nothing_is_signed_after_a_lost_ctrl_c(run: Run, proxy: Proxy) -> None:
    assert "safe to repeat" in stop_by_lost_ctrl_c(f"{run.line} --yes", at="/balances")
    assert not proxy.bodies(BATCH)


@pytest.mark.usefixtures("cheap_encryption")
def test_encrypted_key_can_pay(run: Run) -> None:
    run.net.key("alice").save("vault.pem", "four random words here")
    Path("passphrase").write_text("four random words here")
    Path("passphrase").chmod(0o600)
    command(f"{run.line} --yes --passphrase-file passphrase".replace("alice", "vault.pem"))
    assert run.balances() == [1, 2, 3]
