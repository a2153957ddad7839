"""Balances, holders and search. The different views of the state must agree."""

from typing import Any

import pytest

from ledger.crypto import SigningKey
from ledger.instruments.accounts import address_of
from ledger.operation import Operation
from ledger.values import format_address
from node.core.clock import now_ms
from node.home.keyfiles import read_key
from storage.relations import related_ids
from storage.schema import Topic
from tests.support.wallet import Wallet, operation
from tests.unit.node.http.conftest import Served

MYR = "issuer/MYR"


def all_items(served: Served, path: str) -> list[Any]:
    """Return all items of a list, requested in pages of two. The path must end with ? or &."""
    items: list[Any] = []
    cursor = ""
    while True:
        page = served.api.get(f"{path}limit=2{cursor}")
        items += page["items"]
        if page["next_cursor"] is None:
            return items
        cursor = f"&cursor={page['next_cursor']}"


def test_balances_are_listed_in_either_order(served: Served) -> None:
    path = f"/v1/accounts/{format_address(served.alice.sender)}/balances?"
    ascending = all_items(served, path)
    assert len(ascending) > 1
    assert all_items(served, path + "order=desc&") == ascending[::-1]


def test_holdings_and_locked_amounts_add_up_to_the_supply(served: Served) -> None:
    """A locked amount counts for its giver, whose account lists it until the settlement ends."""
    alice = format_address(served.alice.sender)
    leg = {"giver": alice, "receiver": served.bob, "asset": MYR, "amount": "7"}
    return_leg = {"giver": served.bob, "receiver": alice, "asset": MYR, "amount": "9"}
    terms = {"salt": 7, "legs": [leg, return_leg], "witnesses": [], "until_ms": now_ms() + 60_000}
    proposal = operation("propose_settlement", terms)
    settlement = served.submit(served.alice.sign([proposal]).wire)

    def locked_amounts() -> list[Any]:
        found = served.api.get(f"/v1/accounts/{alice}")["locked"]
        return [(entry["settlement"], entry["amount"], entry["decimals"]) for entry in found]

    events = served.api.get(f"/v1/transactions/{settlement['id']}")["events"]
    settlement_id = events[0]["settlement"]
    assert (settlement_id, "7", 2) in locked_amounts()
    holders = all_items(served, f"/v1/assets/{MYR}/holders?")
    supply = int(served.api.get(f"/v1/assets/{MYR}")["asset"]["supply"])
    locked_total = sum(int(value) for _, value, _ in locked_amounts())
    assert sum(int(entry["amount"]) for entry in holders) == supply
    assert sum(int(entry["locked"]) for entry in holders) == locked_total
    assert {"alice", "bob"} <= {entry["name"] for entry in holders}
    assert all_items(served, "/v1/history/asset/issuer/UNUSED?") == []
    cancel = operation("cancel_settlement", {"settlement": settlement_id})
    served.submit(served.alice.sign([cancel]).wire)
    assert settlement_id not in {locked_id for locked_id, _, _ in locked_amounts()}
    open_settlements = related_ids(served.node.home.store, Topic.account(served.alice.sender))
    assert bytes.fromhex(settlement_id) not in list(open_settlements), (
        "ended settlements must leave the index"
    )


def key_of(served: Served, name: str) -> SigningKey:
    return SigningKey(read_key(served.network.accounts_directory / f"{name}.pem", None))


def sign_as(served: Served, names: str, *operations: Operation) -> bytes:
    """Return a transaction that the named accounts sign and the first of them sends."""
    keys = [key_of(served, name) for name in names.split()]
    return Wallet(served.node.chain_id, keys).sign(operations).wire


def test_freezes_and_recoveries_are_in_the_log_of_orders(served: Served) -> None:
    dave = format_address(address_of(key_of(served, "dave").public_key))
    second = format_address(address_of(key_of(served, "gov-2-admin").public_key))
    path = f"/v1/accounts/{dave}"
    order = {
        "account": dave,
        "second": second,
        "document": "00" * 32,
        "basis": "",
    }
    until_ms = now_ms() + 600_000
    freeze = operation("freeze_account", order | {"until_ms": until_ms})
    keys = served.api.get(path)["account"]["keys"]
    thresholds = {"transfer_threshold": 1, "admin_threshold": 1}
    recovery = operation("recover_account", order | thresholds | {"keys": keys})
    lift = operation("freeze_account", order | {"until_ms": 0})
    signers = "gov-1-admin gov-2-admin issuer"

    sent = [served.submit(sign_as(served, signers, freeze))["id"]]
    assert served.api.get(path)["is_frozen"]
    assert served.api.get("/v1/orders")["items"][0]["frozen_until_ms"] == {dave: until_ms}
    payment = operation("transfer", {"to": served.bob, "asset": MYR, "amount": "1"})
    rejection = served.post("/v1/transactions", {"tx": sign_as(served, "dave", payment).hex()})
    assert rejection.document["code"] == "account_frozen"

    sent.append(served.submit(sign_as(served, signers, recovery))["id"])
    sent.append(served.submit(sign_as(served, signers, recovery, lift))["id"])
    assert not served.api.get(path)["is_frozen"]
    assert [entry["id"] for entry in all_items(served, "/v1/orders?")][:3] == sent[::-1]
    assert [entry["id"] for entry in all_items(served, "/v1/orders?order=asc&")][-3:] == sent


def test_titles_are_shown_with_the_current_settings_of_their_register(served: Served) -> None:
    register = served.api.get("/v1/assets/gov-2/LAND")["asset"]
    settings = {name: register[name] for name in ("issuer", "policy", "is_paused")}
    terms = "11" * 32
    change = operation("set_asset", settings | {"asset": register["id"], "terms": terms})
    served.submit(sign_as(served, "gov-2-admin", change))
    title = served.api.get("/v1/assets/gov-2/LAND:GRN-1024")["asset"]
    assert title["terms"] == terms
    assert title in all_items(served, "/v1/assets?")


def test_search_finds_objects_by_a_prefix_of_their_id_or_name(served: Served) -> None:
    queries_by_page = {
        f"/tx/{served.payment}": [served.payment, served.payment[:7]],
        f"/account/{served.bob}": [served.bob, served.bob[:9], "Bob"],
        f"/asset/{MYR}": [MYR, "issuer/M", "myr"],
        "/asset/gov-2/LAND:GRN-1024": ["GRN-10", "gov-2/LAND:"],
        "/organisations#com-1": ["bank+on"],
    }
    for page, texts in queries_by_page.items():
        for text in texts:
            found = [entry["page"] for entry in served.api.get(f"/v1/search?q={text}")["items"]]
            assert found == [page], text


def test_page_of_large_transactions_ends_early(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without this limit, fifty large transactions block the event loop for seconds."""
    monkeypatch.setattr("node.http.transaction_models.PAGE_BYTES", 1000)
    alice = format_address(served.alice.sender)
    leg = {"giver": served.bob, "receiver": alice, "asset": MYR, "amount": "1"}
    terms = {"legs": [leg] * 16, "witnesses": [], "until_ms": now_ms() + 60_000}
    proposals = [operation("propose_settlement", terms | {"salt": salt}) for salt in range(2)]
    wires = [served.alice.sign([proposal]).wire for proposal in proposals]
    served.post("/v1/transactions/batch", [wire.hex() for wire in wires])
    first, second = map(served.submit, wires)
    scopes = ("", f"/blocks/{first['height']}", f"/accounts/{alice}")
    for path in (
        *(f"/v1{scope}/transactions" for scope in scopes),
        "/v1/history/event/leg_proposed",
    ):
        page = served.api.get(path)
        rest = served.api.get(f"{path}?cursor={page['next_cursor']}")
        assert [entry["id"] for entry in page["items"] + rest["items"]] == [
            second["id"],
            first["id"],
        ]
