"""The OpenAPI document is complete, and code generators can use it.

The fixture ``exchanges`` checks every response of this package's tests against the document.
"""

import json
from collections.abc import Iterator
from typing import Any, Final
from urllib.request import urlopen

import msgspec
import pytest
from jsonschema_rs import Draft202012Validator

from ledger.block import Block, Header
from ledger.crypto import SigningKey
from ledger.errors import InvalidField
from ledger.genesis import parse_genesis
from ledger.json_codec import codec_for, operation_to_json
from ledger.registry import EVENT_NAMES, OPERATIONS, AnyOperation
from ledger.values import name_of
from node.http.event_ids import END_INDEX, Position
from node.http.routes import events
from tests.support.chain import Chain
from tests.support.node import make_observer
from tests.support.openapi import (
    DOCUMENT,
    Exchange,
    assert_matches_schema,
    check_exchange,
    stream_messages,
)
from tests.support.vectors import load
from tests.unit.node.http.conftest import Served
from tools.generate import vectors
from tools.generate.api_examples import example_errors, routes_with_text
from tools.generate.openapi import EXAMPLES_PATH

POST_ROUTES: Final = {
    path: methods["post"] for path, methods in DOCUMENT["paths"].items() if "post" in methods
}


def test_every_example_response_matches_its_schema() -> None:
    """Run ``python -m tools.generate`` to update the examples."""
    routes = routes_with_text(DOCUMENT)
    errors = {
        route_id: example_errors(DOCUMENT, content) for route_id, (_, content) in routes.items()
    }
    assert {route_id: found for route_id, found in errors.items() if found} == {}
    assert json.loads(EXAMPLES_PATH.read_bytes()).keys() == routes.keys()


@pytest.mark.parametrize("path", POST_ROUTES)
def test_example_request_matches_its_schema(path: str) -> None:
    content = POST_ROUTES[path]["requestBody"]["content"]["application/json"]
    assert_matches_schema(content["schema"], content["example"])


def test_example_request_to_prepare_is_accepted(served: Served) -> None:
    path = "/v1/transactions/prepare"
    example = POST_ROUTES[path]["requestBody"]["content"]["application/json"]["example"]
    assert served.post(path, example).status == 200


def without_one_field(value: Any) -> Iterator[Any]:
    """Yield the copies of a JSON value that lack one field, at any depth."""
    if isinstance(value, dict):
        for name in value:
            yield {other: item for other, item in value.items() if other != name}
            yield from ({**value, name: item} for item in without_one_field(value[name]))
    elif isinstance(value, list) and value:
        yield from ([item, *value[1:]] for item in without_one_field(value[0]))


def test_schema_requires_exactly_the_fields_of_an_operation_that_the_node_requires() -> None:
    schemas = DOCUMENT["components"]["schemas"]
    for case in vectors.OPERATIONS:
        reference = schemas["Operation"]["discriminator"]["mapping"][name_of(type(case))]
        validator = Draft202012Validator({"$ref": reference, "components": DOCUMENT["components"]})
        for request in without_one_field(operation_to_json(case)):
            try:
                codec_for(AnyOperation).read(request, "$")
            except InvalidField:
                assert not validator.is_valid(request), request
            else:
                assert validator.is_valid(request), request


def test_openapi_document_is_usable_by_code_generators() -> None:
    """Operation ids are unique, path parameters are declared, and all references resolve."""
    operations = [route for methods in DOCUMENT["paths"].values() for route in methods.values()]
    assert len({route["operationId"] for route in operations}) == len(operations)
    for path, methods in DOCUMENT["paths"].items():
        parameters = {part[1:-1] for part in path.split("/") if part.startswith("{")}
        for method in methods.values():
            named = {item["name"] for item in method["parameters"] if item["in"] == "path"}
            assert named == parameters, path
    used = {text.split('"')[0] for text in json.dumps(DOCUMENT).split("#/components/schemas/")[1:]}
    assert used <= DOCUMENT["components"]["schemas"].keys()
    returning_202 = [route["operationId"] for route in operations if "202" in route["responses"]]
    assert returning_202 == ["submit_transaction"]


def test_every_route_and_parameter_has_a_description() -> None:
    for path, methods in DOCUMENT["paths"].items():
        for route in methods.values():
            assert route["summary"].endswith("."), path
            assert "Args:" not in route.get("description", ""), path
            undescribed = [
                item["name"] for item in route["parameters"] if "description" not in item
            ]
            assert undescribed == [], path


def test_union_members_have_a_named_enum_as_discriminator() -> None:
    """Code generators for Go and Java validate only named enumerations."""
    schemas = DOCUMENT["components"]["schemas"]
    discriminators = [schema["discriminator"] for schema in schemas.values() if "oneOf" in schema]
    assert len(discriminators) >= 2
    for discriminator in discriminators:
        mapping = discriminator["mapping"]
        for reference in mapping.values():
            member = schemas[reference.rpartition("/")[2]]
            kind = member["properties"][discriminator["propertyName"]]
            tags = [tag for tag in mapping if mapping[tag] == reference]
            assert schemas[kind["$ref"].rpartition("/")[2]]["enum"] == tags


def test_no_generated_client_has_to_guess_among_alternatives() -> None:
    """A Java client took the first object that fitted, cut off fractions, and rejected null."""
    schemas = DOCUMENT["components"]["schemas"]
    for name, schema in schemas.items():
        for field in (schema, *schema.get("properties", {}).values()):
            choices = field.get("anyOf", [])
            named = [schemas[each["$ref"].rpartition("/")[2]] for each in choices if "$ref" in each]
            assert len(named) <= 1, name
            assert not any("oneOf" in each for each in named), name
            assert not {"integer", "number"} <= {each.get("type") for each in choices}, name


def test_no_response_lacks_a_schema_or_hides_its_fields_in_a_map() -> None:
    maps = []
    for methods in DOCUMENT["paths"].values():
        for route in methods.values():
            for response in route["responses"].values():
                (content,) = response["content"].values()
                if content["schema"].get("type") == "object":
                    maps.append(route["operationId"])
    # These files have formats of their own, and a map loses nothing of them.
    assert maps == ["openapi", "genesis"]


def test_the_published_document_allows_new_fields() -> None:
    assert '"additionalProperties": false' not in json.dumps(DOCUMENT)


def test_the_message_of_every_operation_and_event_is_declared() -> None:
    tour = load("execution")
    chain = Chain(parse_genesis(json.dumps(tour["genesis"]).encode()))
    for case in tour["blocks"]:
        header = msgspec.msgpack.decode(bytes.fromhex(case["header"]), type=Header)
        chain.add(Block(header, b"", [bytes.fromhex(case["transaction"])], ()))
    feed = events.Feed(make_observer(chain))
    seen = set()
    position = Position(0, END_INDEX)
    while position.completed_height < len(tour["blocks"]):
        messages, position = feed.read(position, frozenset({"blocks", "transactions", "events"}))
        check_exchange(Exchange("GET", "/v1/events", 200, STREAM_HEADERS, messages))
        for message in stream_messages(messages):
            seen.add(message["event"])
            seen.update(operation["type"] for operation in message["data"].get("operations", ()))
    assert seen == {
        "block",
        "transaction",
        *EVENT_NAMES.values(),
        *map(name_of, OPERATIONS.values()),
    }


def test_a_used_key_names_its_original_in_the_error(served: Served) -> None:
    key = SigningKey(bytes.fromhex(served.network.accounts[0].private_key))
    request = {"public_key": key.public_key.hex(), "idempotency_key": "declared"}

    def pay(amount: str) -> Any:
        transfer = {"type": "transfer", "to": served.bob, "asset": "issuer/MYR", "amount": amount}
        prepared = served.post("/v1/transactions/prepare", request | {"operations": [transfer]})
        signature = key.sign(bytes.fromhex(prepared.document["message"]))
        signed = {"tx": prepared.document["prefix"] + signature.hex()}
        return served.post("/v1/transactions?wait=finalized&timeout=30", signed).document

    assert pay("1")["id"] == pay("2")["original_id"]


JSON_HEADERS: Final = {"content-type": "application/json"}
STREAM_HEADERS: Final = {"content-type": "text/event-stream"}


@pytest.mark.parametrize(
    ("target", "status", "headers", "body", "complaint"),
    [
        ("/healthz", 200, JSON_HEADERS, b'{"status": "alive", "new": 1}', "'new'"),
        ("/dev/accounts", 200, JSON_HEADERS, b'{"items": [{"name": "a"}]}', "address"),
        ("/healthz", 201, JSON_HEADERS, b"", "undeclared status"),
        ("/healthz", 500, JSON_HEADERS, b"", "undeclared media type"),
        ("/healthz", 200, JSON_HEADERS | {"new": "1"}, b"", "undeclared headers"),
        ("/v1/new", 200, JSON_HEADERS, b"", "route is not declared"),
        ("/v1/events", 200, STREAM_HEADERS, b'event: alive\ndata: {"height":1,"x":1}\n\n', "'x'"),
    ],
)
def test_the_check_notices_what_is_not_declared(
    target: str, status: int, headers: dict[str, str], body: bytes, complaint: str
) -> None:
    with pytest.raises(AssertionError, match=complaint):
        check_exchange(Exchange("GET", target, status, headers, body))


def test_the_check_sees_the_responses_to_any_client(
    served: Served, exchanges: list[Exchange]
) -> None:
    with urlopen(f"{served.network.nodes[0].http}/v1/events") as stream:
        stream.readline()
    (exchange,) = (each for each in exchanges if each.target == "/v1/events")
    assert next(stream_messages(bytes(exchange.body)))["event"] == "alive"
