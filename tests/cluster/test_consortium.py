"""Follows the local network guide's evaluation of named members, and changes their set."""

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from mbi import Client, Key
from tests.cluster.cluster import free_port
from tests.cluster.test_network_commands import GUIDE, blocks, follow, keys_of_epoch
from tests.cluster.waiting import wait_until
from tests.unit.mbi.commands import mbi, mbi_json

MEMBERS = {"mof", "lhdn", "jpn", "bank-a", "bank-b"}
MYR = "issuer/MYR"


@pytest.fixture
def commands(user: None) -> Iterator[list[str]]:
    """The guide's six commands for a network in ``demo``, which is stopped at the end."""
    (block,) = blocks("Your own members")
    _export, *lines = block.replace("pilot", "demo").splitlines()
    yield [line.removeprefix("mbi ") for line in lines]
    mbi("localnet stop --dir demo")


def test_six_commands_compare_named_members_with_seven_validators(
    commands: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mbi.bench.search.LOADS", (16,))
    monkeypatch.setattr("mbi.bench.search.PROBE_S", 1)
    monkeypatch.setenv("MBI_KEYS", "another-network")
    init, start, run_five, stop, run_seven, compare = commands
    short = "--duration 1 --accounts 10"
    port = free_port(7)
    mbi(f"{init} --port {port}")
    mbi(start)
    assert "from the funder, which is not returned" in mbi(f"{run_five} {short}").err
    five = json.loads(Path("five/result.json").read_text())
    assert {node["name"] for node in five["nodes"]} == MEMBERS
    mbi(stop)
    mbi(f"{run_seven} {short} --port {port}")
    rows = mbi_json(compare)["rows"]
    assert [row["name"] for row in rows] == ["five", "seven"]
    assert [row["differences"] for row in rows] == [["5 validators"], ["7 validators"]]
    assert rows[0]["figures"]["throughput_per_s"]["median"] == five["throughput_per_s"]
    assert all("only one run" in row["marks"] for row in rows)


def pay_until(done: Event, url: str, receipts: list[object]) -> None:
    """Pay from one member to another. Any failure ends this with an exception."""
    payee = Key.load("demo/accounts/bank-b-admin.pem").address
    with Client(url) as client:
        payer = client.account(Key.load("demo/accounts/mof-admin.pem"))
        while not done.wait(0.05):
            receipts.append(payer.pay(payee, "0.01", MYR))


def test_set_of_named_members_changes_while_they_pay_each_other(
    commands: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    init, start, *_ = commands
    url = mbi_json(f"{init} --port {free_port(6)}")["nodes"][0]["http"]
    monkeypatch.setenv("MBI_NODE", url)
    monkeypatch.setenv("MBI_KEYS", "demo/accounts")
    mbi(start)
    mbi("localnet populate")
    mbi(f"tx send --from issuer --to mof-admin --asset {MYR} --amount 1000")
    tutorial = (GUIDE.parent / "guide/6-joining.md").read_text().replace("\\\n", "")
    register = re.findall(r"```sh\n(.*?)```", tutorial, re.DOTALL)[0]
    admit, remove = blocks("Admitting and removing a validator")

    done = Event()
    receipts: list[object] = []
    with ThreadPoolExecutor() as pool:
        paying = pool.submit(pay_until, done, url, receipts)
        try:
            follow(register)
            follow(admit.replace("com-4", "ministry").replace("company", "ministry"))
            assert keys_of_epoch(1).keys() == MEMBERS | {"ministry"}
            follow(remove.replace("com-4", "lhdn"))
            assert keys_of_epoch(2).keys() == MEMBERS - {"lhdn"} | {"ministry"}
            count = len(receipts)
            wait_until("the members pay again", lambda: len(receipts) > count or paying.done())
        finally:
            done.set()
        paying.result()
    with Client(url) as client:
        payee = Key.load("demo/accounts/bank-b-admin.pem").address
        assert client.balance(payee, MYR) * 100 == len(receipts)

    # The removed member's node is an observer now, and a stopped node gets no load.
    mbi("localnet node stop jpn --dir demo")
    result = mbi_json("bench run --dir demo --rate 10 --duration 1 --accounts 3")
    assert {node["name"] for node in result["nodes"]} == MEMBERS - {"jpn"} | {"ministry"}
