"""Every route answers as the OpenAPI document says, and refuses what it does not know."""

from __future__ import annotations

import ast
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any, Final
from unittest.mock import patch

import pytest
from jsonschema import Draft202012Validator

from ledger.genesis import parse_genesis
from ledger.values import format_address
from mbi.wallet import operation
from node.core.clock import now_ms
from node.http import openapi
from node.http.problems import problem_kinds
from node.http.routes.blocks import epochs
from node.http.routing import PageRequest
from tests.unit.node.http.conftest import Served
from tests.world.chain import Chain
from tests.world.genesis import make_network
from tests.world.node import make_observer

DOCUMENT: Final = openapi.openapi_document()
READS: Final = {
    path: methods["get"] for path, methods in DOCUMENT["paths"].items() if "get" in methods
}
LISTS: Final = [
    path for path, one in READS.items() if "Page" in json.dumps(one["responses"]["200"])
]
ENDLESS: Final = "/v1/events"
NOT_THERE: Final = ("/v1/settlements/{id}", "/v1/anchors/{address}/{reference}")
"""What the chain of these tests has none of."""


def check(schema: Any, value: Any) -> None:
    """Fail if a value is not what a schema of the document says."""
    whole = {**schema, "components": DOCUMENT["components"]}
    assert [error.message[:300] for error in Draft202012Validator(whole).iter_errors(value)] == []


def filled(served: Served, path: str) -> str:
    """Put something that is there into the places of a path."""
    places = {"block": "1", "address": served.bob, "kind": "asset", "name": "gov-1"}
    places |= {"code": "expired", "key": "05", "id": "issuer", "reference": "none"}
    if "/licences/" in path:
        places = served.api.get("/v1/licences")["items"][0]
    if "/assets/" in path or "/history/" in path:
        places["id"] = "issuer%2FMYR"
    if "/transactions/" in path or "/settlements/" in path:
        places["id"] = served.payment
    return path.format(**places) + ("?q=alice" if path == "/v1/search" else "")


@pytest.mark.parametrize("path", [path for path in READS if path != ENDLESS])
def test_answer_is_what_the_document_says(served: Served, path: str) -> None:
    answer = served.api.request("GET", filled(served, path))
    response = READS[path]["responses"]["default" if path in NOT_THERE else "200"]
    assert answer.status == (404 if path in NOT_THERE else 200), answer.body[:300]
    ((media_type, content),) = response["content"].items()
    assert answer.content_type == media_type
    if "schema" in content:
        check(content["schema"], answer.document)


def test_document_is_for_generators() -> None:
    """Operations have names of their own, places in paths parameters, and records types."""
    operations = [one for methods in DOCUMENT["paths"].values() for one in methods.values()]
    assert len({one["operationId"] for one in operations}) == len(operations)
    for path, methods in DOCUMENT["paths"].items():
        places = {part[1:-1] for part in path.split("/") if part.startswith("{")}
        for method in methods.values():
            named = {one["name"] for one in method["parameters"] if one["in"] == "path"}
            assert named == places, path
    used = {text.split('"')[0] for text in json.dumps(DOCUMENT).split("#/components/schemas/")[1:]}
    assert used <= DOCUMENT["components"]["schemas"].keys()
    answer_early = [one["operationId"] for one in operations if "202" in one["responses"]]
    assert answer_early == ["submit_transaction"]


@pytest.mark.parametrize("path", ["/openapi.json", "/v1/schema"])
def test_first_description_reads_each_source_once(served: Served, path: str) -> None:
    """A whole file was parsed for each class and each of its bases: no vote left for 2 s."""
    for function in vars(openapi).values():
        if hasattr(function, "cache_clear"):
            function.cache_clear()
    with patch("ast.parse", wraps=ast.parse) as parse:
        served.api.get(path)
    assert 0 < parse.call_count == len({call.args[0] for call in parse.call_args_list})


def test_genesis_is_not_written_anew_for_whoever_asks(served: Served) -> None:
    """It may have a million records."""
    with patch("ledger.genesis.record_to_json", side_effect=AssertionError):
        answer = served.api.request("GET", "/v1/genesis")
    assert parse_genesis(answer.body) == served.node.genesis


def test_members_of_a_union_are_told_apart_by_named_types() -> None:
    """Generators for Go and Java check the values of named enumerations, and of no others."""
    schemas = DOCUMENT["components"]["schemas"]
    unions = [one["discriminator"]["mapping"] for one in schemas.values() if "oneOf" in one]
    assert len(unions) >= 2
    for tag, reference in (item for mapping in unions for item in mapping.items()):
        kind = schemas[reference.rpartition("/")[2]]["properties"]["type"]
        assert schemas[kind["$ref"].rpartition("/")[2]]["enum"] == [tag]


@pytest.mark.parametrize("path", LISTS)
def test_pages_of_a_list_are_the_list(served: Served, path: str) -> None:
    """Both ways round, one by one, nothing is left out and nothing comes twice."""
    place = filled(served, path)
    whole = served.api.get(f"{place}?limit=100&order=asc")["items"]
    for order in ("asc", "desc"):
        items: list[Any] = []
        cursor = ""
        while len(items) < len(whole) + 5:  # an idle chain grows, too
            page = served.api.get(f"{place}?limit=1&order={order}{cursor}")
            items += page["items"]
            if page["next_cursor"] is None:
                break
            cursor = f"&cursor={page['next_cursor']}"
        assert items[:: 1 if order == "asc" else -1][: len(whole)] == whole


@pytest.mark.parametrize(
    ("path", "code", "said"),
    [
        ("/v1/blocks?limt=1", "invalid_parameter", "limt: no such parameter; there are: limit"),
        ("/v1/status?x=1", "invalid_parameter", "there are: none"),
        ("/v1/blocks?limit=1&limit=2", "invalid_parameter", "once"),
        ("/v1/blocks/1/transactions?block=2", "invalid_parameter", "once"),
        ("/v1/blocks?limit=0", "invalid_parameter", "from 1"),
        ("/v1/blocks?limit=1e3", "invalid_parameter", "decimal"),
        ("/v1/blocks?order=up", "invalid_parameter", "desc or asc"),
        ("/v1/blocks?cursor=AAAA", "invalid_cursor", "next_cursor"),
        ("/v1/blocks?cursor=%F0%9F%98%80", "invalid_cursor", "next_cursor"),
        ("/v1/search", "invalid_parameter", "q: expected"),
        ("/v1/search?q=" + "x" * 300, "invalid_parameter", "1 to 256"),
        ("/v1/blocks/01", "invalid_parameter", "a height"),
        ("/v1/blocks/" + "9" * 5000, "invalid_parameter", "a height"),
        ("/v1/accounts/mbi1alice", "invalid_parameter", "address"),
        ("/v1/transactions/" + "A" * 64, "invalid_parameter", "lower-case hex"),
        (f"/v1/transactions/{64 * 'a'}/proof?until=last", "invalid_parameter", "first or latest"),
        ("/v1/licences/issuer/fishing", "invalid_parameter", "deposit"),
        ("/v1/licences/nobody/deposit", "not_found", "no licence of class deposit"),
        ("/v1/blocks/999999", "not_found", "latest has height"),
        ("/v1/blocks/0/certificate", "not_found", "nobody signs the genesis"),
        ("/v1/nothing", "not_found", "/openapi.json"),
        ("/explorer/%2e%2e/server.py", "not_found", "no file"),
        ("/explorer/%00.js", "not_found", "no file"),
        ("/explorer/" + "a" * 253 + ".js", "not_found", "no file"),
    ],
)
def test_refusal_says_what_to_do(served: Served, path: str, code: str, said: str) -> None:
    answer = served.api.request("GET", path)
    problem = answer.document
    assert (problem["code"], problem["status"]) == (code, answer.status)
    assert said in problem["detail"]
    assert answer.content_type == "application/problem+json"
    check(DOCUMENT["components"]["schemas"]["ProblemDocument"], problem)


def test_certificate_and_validators_have_routes_of_their_own(served: Served) -> None:
    get = served.api.get
    assert get("/v1/blocks/1/certificate") == get("/v1/blocks/1")["certificate"]
    assert [one["name"] for one in get("/v1/validators")["items"]] == ["gov-1"]


def test_cursor_belongs_to_its_list(served: Served) -> None:
    cursor = served.api.get("/v1/blocks?limit=1")["next_cursor"]
    for path in ("/v1/transactions?", "/v1/blocks?order=asc&"):
        answer = served.api.request("GET", f"{path}cursor={cursor}")
        assert answer.document["code"] == "invalid_cursor"


def test_made_up_cursor_is_refused(served: Served) -> None:
    """Its first bytes are no secret; a block has no transaction of this number."""
    path = "/v1/history/event/transferred"
    cursor = served.api.get(f"{path}?limit=1")["next_cursor"]
    made_up = urlsafe_b64encode(urlsafe_b64decode(cursor + "==")[:-8] + b"\xff" * 8).decode()
    answer = served.api.request("GET", f"{path}?cursor={made_up.rstrip('=')}")
    assert answer.document["code"] == "invalid_cursor"


def test_every_code_has_a_page(served: Served) -> None:
    for code, kind in problem_kinds().items():
        assert 400 <= kind.status < 600, code
        assert kind.title, code
        assert kind.advice, code
        assert served.api.get(f"/v1/problems/{code}")["title"] == kind.title
        assert served.api.request("GET", f"/problems/{code}").content_type == "text/html"


def test_wire_schema_describes_what_is_signed(served: Served) -> None:
    """A codec that knows this answer can write the bytes of a transfer."""
    transfer = served.api.get("/v1/schema")["operations"]["transfer"]
    fields = {field["name"]: field["type"] for field in transfer["fields"]}
    assert (transfer["tag"], list(fields)) == (7, ["source", "to", "asset", "amount"])
    assert fields["source"] == {"kind": "address", "optional": True}
    assert fields["amount"] == {"kind": "decimal"}


def test_records_are_listed_with_what_their_keys_name(served: Served) -> None:
    """Without it nobody could affirm a settlement from the list, or tell whose document it is."""
    alice = format_address(served.alice.sender)
    anchored = {"account": alice, "reference": "INV/1"}
    leg = {"giver": served.bob, "receiver": alice, "asset": "issuer/MYR", "amount": "5"}
    terms = {"salt": 1, "legs": [leg], "witnesses": [], "until_ms": now_ms() + 60_000}
    served.submit(
        served.alice.sign(
            [
                operation("anchor_record", {"reference": "INV/1", "document": "d" * 64}),
                operation("propose_settlement", terms),
            ]
        ).wire
    )
    anchor = served.api.get("/v1/anchors")["items"][0]
    assert anchored.items() <= anchor.items()
    assert served.api.get(f"/v1/anchors/{alice}/INV/1") == anchor
    for one in served.api.get("/v1/licences")["items"]:
        assert served.api.get(f"/v1/licences/{one['holder']}/{one['licence_class']}") == one
    listed = served.api.get("/v1/settlements")["items"][0]
    assert served.api.get(f"/v1/settlements/{listed['id']}")["settlement"] == listed


async def test_epoch_is_listed_when_the_block_that_opened_it_is_on_disk() -> None:
    """The state knows it a little earlier; who asked in between ended the node."""
    chain = Chain(make_network())
    chain.request(without=["com-3"])
    while not chain.due():
        chain.blocks(1)
    node = make_observer(chain)
    chain.apply(chain.next_block((), chain.due()))
    found = await epochs(node, PageRequest())
    assert [one.epoch for one in found.items] == [0]


def test_made_up_numbers_in_a_cursor_do_no_harm(served: Served) -> None:
    """A balance ended in an internal error; a place beyond a block had it read 256 times."""

    def second_page(path: str, last: int) -> Any:
        cursor = urlsafe_b64decode(served.api.get(path)["next_cursor"] + "==")
        made_up = urlsafe_b64encode(cursor[:-8] + last.to_bytes(8)).decode().rstrip("=")
        return served.api.request("GET", f"{path}&cursor={made_up}").document

    statement = f"/v1/accounts/{served.bob}/transactions?asset=issuer/MYR&order=asc&limit=1"
    assert second_page(statement, 1)["code"] == "invalid_cursor"
    assert second_page("/v1/transactions?limit=1", 9999)["items"]
