"""Records the example responses of the OpenAPI document from a temporary network.

``python -m tools.generate`` replaces only the examples that are missing or no longer match their
schema. Delete an example from ``api_examples.json`` to have it recorded again.
"""

import json
from datetime import timedelta
from typing import Any, Final
from urllib.request import urlopen

from jsonschema_rs import Draft202012Validator

from mbi import ops
from mbi.testing import Devnet
from tools.generate.json_schemas import Schema
from tools.generate.openapi import EXAMPLES_PATH, REQUEST_EXAMPLES

MYR: Final = "issuer/MYR"
DOCUMENT_HASH: Final = "5e" * 32
INVOICE: Final = "invoice-17"
ENTRIES_MAX: Final = 2
"""Lists are cut to this length, because further entries show nothing new."""
TEXT_LINES_MAX: Final = 8
MAP_ENTRIES_MAX: Final = {"operations": 1, "events": 1, "records": 1, "paths": 0, "schemas": 0}
"""The entries to keep of the long maps. Code generators would follow a `$ref` in an example."""


def routes_with_text(document: Schema) -> dict[str, tuple[str, dict[str, Any]]]:
    """Return the path and response content of each route that returns JSON or text, by its id."""
    routes = {}
    for path, methods in document["paths"].items():
        for route in methods.values():
            ((media_type, content),) = route["responses"]["200"]["content"].items()
            if media_type == "application/json" or media_type.startswith("text/"):
                routes[route["operationId"]] = (path, content)
    return routes


def example_errors(document: Schema, content: dict[str, Any]) -> list[str]:
    """Return the reasons why the example of a response is missing or does not match its schema."""
    if "example" not in content:
        return ["there is no example"]
    if isinstance(content["example"], str):
        return []  # The first lines of a text, such as the event stream.
    schema = {**content["schema"], "components": document["components"]}
    errors = Draft202012Validator(schema).iter_errors(content["example"])
    return [error.message[:200] for error in errors]


def _shorten(value: Any, name: str = "") -> Any:
    if isinstance(value, list):
        return [_shorten(item) for item in value[:ENTRIES_MAX]]
    if isinstance(value, dict):
        names = list(value)[: MAP_ENTRIES_MAX.get(name)]
        return {key: _shorten(value[key], key) for key in names}
    return value


def make_history(devnet: Devnet) -> dict[str, Any]:
    """Create one object of each kind, and return the values for the parameters of the paths."""
    alice = devnet.account("alice")
    bob = devnet.key("bob").address
    agency = devnet.account("gov-1-admin")
    tomorrow = devnet.now() + timedelta(days=1)
    hold = ops.OrderHold(
        owner=bob,
        asset=MYR,
        amount="50.00",
        beneficiary=agency.address,
        second=devnet.key("gov-2-admin").address,
        document=DOCUMENT_HASH,
        basis="Court order 17",
        until=tomorrow,
    )
    agency.send(hold)
    agency.send(ops.AttestDocument(organisation="gov-1", document=DOCUMENT_HASH))
    alice.send(ops.AnchorRecord(reference=INVOICE, document=DOCUMENT_HASH))
    legs = [
        ops.Leg(giver=alice.address, receiver=bob, asset=MYR, amount="7.00"),
        ops.Leg(giver=bob, receiver=alice.address, asset=MYR, amount="5.00"),
    ]
    proposal = alice.send(ops.ProposeSettlement(legs=legs, until=tomorrow))
    payment = alice.pay(bob, "12.50", MYR, memo="Rent", idempotency_key=INVOICE)
    return {
        "address": alice.address,
        "block": payment.height,
        "code": "expired",
        "document": DOCUMENT_HASH,
        "key": "05",  # The key of the network's parameters.
        "kind": "asset",
        "register": "gov-2/LAND",
        # The meaning of {id} depends on the first segment of the path.
        "assets": MYR,
        "history": MYR,
        "organisations": "issuer",
        "settlements": proposal.settlement_id,
        "transactions": payment.id,
    }


def _request_body(devnet: Devnet, route_id: str) -> Any:
    """Return the body for a POST route, or None for a GET route."""
    if route_id not in REQUEST_EXAMPLES:
        return None
    key = devnet.key("alice")
    payment = {"type": "transfer", "to": devnet.key("bob").address, "asset": MYR, "amount": "1250"}
    request = {"public_key": key.public_key.hex(), "operations": [payment]}
    prepared = devnet.client.post("/v1/transactions/prepare", request)
    signed = {"tx": prepared["prefix"] + key.sign(bytes.fromhex(prepared["message"])).hex()}
    bodies = {
        "prepare_transaction": {**request, "idempotency_key": "invoice-18"},
        "submit_transaction": signed,
        "submit_batch": [signed["tx"]],
        "simulate_transaction": signed,
        "look_up_idempotency_keys": {"sender": key.address, "keys": [INVOICE, "invoice-19"]},
        "faucet": {"address": key.address, "amount": "1000"},
        "move_clock": {"now_ms": prepared["until_ms"]},
    }
    return bodies[route_id]


def example_request(
    devnet: Devnet, route_id: str, path: str, parameters: dict[str, Any]
) -> tuple[str, Any]:
    """Return a request that succeeds after :func:`make_history`, whose result is ``parameters``.

    The request is its path with the query, and its body, which is None for a GET route.
    """
    queries = {
        "search": "?q=alice",
        "find_anchor": f"?reference={INVOICE}",
        "find_idempotency_key": f"?key={INVOICE}",
        "events": f"?topics=account:{parameters['address']}&after_height={parameters['block'] - 1}",
        "submit_transaction": "?wait=finalized",
    }
    resource = path.removeprefix("/v1").split("/")[1]
    target = path.format(id=parameters.get(resource), **parameters) + queries.get(route_id, "")
    return target, _request_body(devnet, route_id)


def _record(devnet: Devnet, target: str, body: Any) -> Any:
    if body is not None:
        return _shorten(devnet.client.post(target, body))
    with urlopen(devnet.urls[0] + target) as response:
        if response.headers.get_content_type() == "application/json":
            return _shorten(json.load(response))
        return "".join(response.readline().decode("utf-8-sig") for _ in range(TEXT_LINES_MAX))


def record_examples(document: Schema) -> None:
    """Record the examples that are missing or outdated in an OpenAPI document, and save all."""
    routes = routes_with_text(document)
    recorded = {
        route_id: content["example"]
        for route_id, (_, content) in routes.items()
        if not example_errors(document, content)
    }
    outdated = [route_id for route_id in routes if route_id not in recorded]
    if outdated:
        with Devnet(validators=4) as devnet:
            parameters = make_history(devnet)
            # The routes that change the chain come last, so that all others show the same history.
            outdated.sort(key=lambda route_id: route_id in REQUEST_EXAMPLES)
            for route_id in outdated:
                path, _ = routes[route_id]
                recorded[route_id] = _record(
                    devnet, *example_request(devnet, route_id, path, parameters)
                )
    # One line per route keeps the file short, and lets changes to different routes be merged.
    lines = [f'"{route_id}": {json.dumps(recorded[route_id])}' for route_id in sorted(recorded)]
    EXAMPLES_PATH.write_text("{\n" + ",\n".join(lines) + "\n}\n")
