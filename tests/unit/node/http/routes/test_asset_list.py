"""Titles do not crowd the assets out of lists and searches."""

from typing import Final

import pytest

from tests.support.wallet import operation
from tests.unit.node.http.conftest import Served

REGISTER: Final = "issuer/DEED"
TITLES: Final = [f"{REGISTER}:{number}/A" for number in range(9)]


@pytest.fixture(scope="module", autouse=True)
def registers(served: Served) -> None:
    """Create a register with titles, and registers whose ids sort just before and after those."""
    issuer = served.wallet("issuer")
    settings = {"name": "Deeds", "asset_class": "land", "decimals": 0, "issuer": served.bob}
    ids = (REGISTER, f"{REGISTER}1", f"{REGISTER}S")
    served.submit(
        issuer.sign([operation("create_asset", {"asset": id, **settings}) for id in ids]).wire
    )
    entry = {
        "register": REGISTER,
        "document": "dd" * 32,
        "owners": [{"owner": served.bob, "shares": "1"}],
    }
    registrations = [
        operation("register_title", {**entry, "reference": title.partition(":")[2]})
        for title in TITLES
    ]
    assert served.submit(served.wallet("bob").sign(registrations).wire)["status"] == "finalized"


def listed_ids(served: Served, url: str) -> list[str]:
    page = served.api.get(url)
    items = page["items"]
    while page["next_cursor"] is not None:
        page = served.api.get(f"{url}&cursor={page['next_cursor']}")
        items += page["items"]
    return [item["id"] for item in items]


@pytest.mark.parametrize("order", ["asc", "desc"])
def test_assets_and_the_titles_of_a_register_are_listed_apart(served: Served, order: str) -> None:
    everything = listed_ids(served, f"/v1/assets?order={order}")
    assets = listed_ids(served, f"/v1/assets?titles=exclude&limit=1&order={order}")
    titles = listed_ids(served, f"/v1/registers/{REGISTER}/titles?limit=2&order={order}")
    assert assets == [id for id in everything if ":" not in id]
    assert titles == sorted(TITLES, reverse=order == "desc")


@pytest.mark.parametrize("id", ["issuer/MYR", "issuer/NONE", TITLES[0]])
def test_only_a_register_has_titles(served: Served, id: str) -> None:
    assert served.api.request("GET", f"/v1/registers/{id}/titles").status == 404


def test_search_finds_an_asset_that_sorts_after_many_titles(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    asset_count = len(listed_ids(served, "/v1/assets?titles=exclude"))
    monkeypatch.setattr("node.http.routes.search.SCAN_ASSETS_MAX", asset_count)
    assert [item["name"] for item in served.api.get("/v1/search?q=myr")["items"]] == ["issuer/MYR"]
