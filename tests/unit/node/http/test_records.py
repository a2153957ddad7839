"""What accounts have, had and lack: it has to add up, whichever way it is asked for."""

from __future__ import annotations

from typing import Any

import pytest

from ledger.values import format_address
from mbi.wallet import operation
from node.core.clock import now_ms
from node.http.routes import records
from storage.relations import related_ids
from storage.schema import Topic
from tests.unit.node.http.conftest import Served

MYR = "issuer/MYR"


def everything(served: Served, path: str) -> list[Any]:
    """Return a whole list, asked for in pages of two."""
    items: list[Any] = []
    cursor = ""
    while True:
        page = served.api.get(f"{path}limit=2{cursor}")
        items += page["items"]
        if page["next_cursor"] is None:
            return items
        cursor = f"&cursor={page['next_cursor']}"


def amount(served: Served, address: str, query: str = "") -> int:
    """Return what an account has of the money."""
    balances = served.api.get(f"/v1/accounts/{address}/balances{query}")["items"]
    return next(int(one["amount"]) for one in balances if one["asset"] == MYR)


def own_change(item: Any, address: str) -> int:
    """Return what a transaction did to the money of an account."""
    changes = item["changes"]
    return sum(int(one["amount"]) for one in changes if one["account"] == address)


def test_statement_has_the_balance_after_each_transaction(served: Served) -> None:
    alice = format_address(served.alice.sender)
    served.pay(10**15)  # fails, so it is no line of a statement of money
    path = f"/v1/accounts/{alice}/transactions?asset={MYR}&"
    items = everything(served, path)
    balance = amount(served, alice)
    for item in items:
        assert int(item["balance"]) == balance == amount(served, alice, f"?height={item['height']}")
        balance -= own_change(item, alice)
    assert balance == amount(served, alice, "?height=0")
    item = items[1]
    one = f"{path}from={item['time_ms']}&to={item['time_ms'] + 1}&"
    assert everything(served, one) == [item]
    assert [one["id"] for one in everything(served, path + "order=asc&")] == [
        one["id"] for one in reversed(items)
    ]


def test_balances_are_listed_in_either_order(served: Served) -> None:
    path = f"/v1/accounts/{format_address(served.alice.sender)}/balances?"
    ascending = everything(served, path)
    assert len(ascending) > 1
    assert everything(served, path + "order=desc&") == ascending[::-1]


def test_what_is_too_long_ago_is_not_guessed(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = f"/v1/accounts/{served.bob}/transactions?asset={MYR}&"
    time_ms = everything(served, path)[-1]["time_ms"] + 1
    monkeypatch.setattr(records, "LOOKED_AT_MAX", 2)
    answer = served.api.request("GET", f"/v1/accounts/{served.bob}/balances?height=0")
    assert answer.document["code"] == "too_long_ago"
    assert [one["balance"] for one in everything(served, f"{path}to={time_ms}&")] == [None]


def test_all_that_holders_have_is_the_supply(served: Served) -> None:
    """What waits in a settlement is nobody's: the account says so until it is back."""
    alice = format_address(served.alice.sender)
    leg = {"giver": alice, "receiver": served.bob, "asset": MYR, "amount": "7"}
    answer = {"giver": served.bob, "receiver": alice, "asset": MYR, "amount": "9"}
    terms = {"salt": 7, "legs": [leg, answer], "witnesses": [], "until_ms": now_ms() + 60_000}
    proposal = operation("propose_settlement", terms)
    settlement = served.submit(served.alice.sign([proposal]).wire)

    def aside() -> list[Any]:
        found = served.api.get(f"/v1/accounts/{alice}")["locked"]
        return [(one["settlement"], one["amount"], one["decimals"]) for one in found]

    events = served.api.get(f"/v1/transactions/{settlement['id']}")["events"]
    name = events[0]["settlement"]
    assert (name, "7", 2) in aside()
    holders = everything(served, f"/v1/assets/{MYR}/holders?")
    supply = int(served.api.get(f"/v1/assets/{MYR}")["asset"]["supply"])
    waiting = sum(int(value) for _, value, _ in aside())
    assert sum(int(one["amount"]) for one in holders) == supply - waiting
    assert {"alice", "bob"} <= {one["name"] for one in holders}
    assert everything(served, f"/v1/history/asset/{250 * 'x'}?") == []
    cancel = operation("cancel_settlement", {"settlement": name})
    served.submit(served.alice.sign([cancel]).wire)
    assert name not in {one for one, _, _ in aside()}
    waiting_in = related_ids(served.node.home.store, Topic.account(served.alice.sender))
    assert bytes.fromhex(name) not in list(waiting_in), "what has ended would crowd out the rest"


def test_accounts_of_an_organisation_are_those_that_it_sponsors(served: Served) -> None:
    own = [one for one in everything(served, "/v1/accounts?") if one["organisation"] == "issuer"]
    assert len(own) > 2
    assert everything(served, "/v1/organisations/issuer/accounts?") == own


def test_search_finds_what_pages_show_by_its_beginning(served: Served) -> None:
    wanted = {
        f"/tx/{served.payment}": [served.payment, served.payment[:7]],
        f"/account/{served.bob}": [served.bob, served.bob[:9], "Bob"],
        f"/asset/{MYR}": [MYR, "issuer/M", "myr"],
        "/asset/gov-2/LAND:GRN-1024": ["GRN-10", "gov-2/LAND:"],
        "/organisations#com-1": ["bank+on"],
    }
    for page, texts in wanted.items():
        for text in texts:
            found = [one["page"] for one in served.api.get(f"/v1/search?q={text}")["items"]]
            assert found == [page], text


def test_page_of_large_transactions_ends_early(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Fifty held the loop for 4 s and took 170 MB, whenever anybody asked."""
    monkeypatch.setattr("node.http.routes.transactions.PAGE_BYTES", 1000, raising=False)
    alice = format_address(served.alice.sender)
    leg = {"giver": served.bob, "receiver": alice, "asset": MYR, "amount": "1"}
    terms = {"legs": [leg] * 16, "witnesses": [], "until_ms": now_ms() + 60_000}
    asks = [operation("propose_settlement", terms | {"salt": salt}) for salt in range(2)]
    wires = [served.alice.sign([ask]).wire for ask in asks]
    served.post("/v1/transactions/batch", [wire.hex() for wire in wires])
    first, second = map(served.submit, wires)
    owners = ("", f"/blocks/{first['height']}", f"/accounts/{alice}")
    for path in (*(f"/v1{one}/transactions" for one in owners), "/v1/history/event/leg_proposed"):
        page = served.api.get(path)
        rest = served.api.get(f"{path}?cursor={page['next_cursor']}")
        assert [one["id"] for one in page["items"] + rest["items"]] == [second["id"], first["id"]]
