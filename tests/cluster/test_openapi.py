"""A real node gives every response that the OpenAPI document declares.

``Api`` checks each response against the document, so a route cannot escape that check.
"""

import json
from contextlib import closing
from typing import Any, Final

import pytest

from mbi.testing import Devnet
from tests.cluster.api import Api, Response
from tests.support.openapi import OPERATIONS
from tools.generate.api_examples import example_request, make_history

pytestmark = pytest.mark.cluster

NOT_SEEN_HERE: Final = {
    ("events", "200"): "The body does not end. tests/unit/node/http/test_openapi.py checks it.",
}


def send(api: Api, method: str, target: str, body: Any) -> Response:
    encoded = None if body is None else json.dumps(body).encode()
    return api.request(method, target, encoded, Content_Type="application/json")


def test_every_declared_route_and_status_is_seen() -> None:
    declared = {
        (operation["operationId"], status)
        for operation in OPERATIONS.values()
        for status in operation["responses"]
    }
    seen = set()
    with Devnet() as devnet, closing(Api(devnet.urls[0])) as api:
        parameters = make_history(devnet)
        for (method, path), operation in OPERATIONS.items():
            name = operation["operationId"]
            target, body = example_request(devnet, name, path, parameters)
            without_query, _, _ = target.partition("?")
            # Without its query, a submission is answered before it is final.
            for variant in dict.fromkeys([without_query, target, f"{without_query}?unknown=1"]):
                if name != "events" or "unknown" in variant:
                    status = send(api, method, variant, body).status
                    seen.add((name, "default" if status >= 400 else str(status)))
    assert declared - seen == NOT_SEEN_HERE.keys()
